//! `covey ui --domain`: has the cell's proxy serve the page.

use std::net::SocketAddr;

use api::{
    calls,
    documents::{cell::Cell, node::Node},
};
use model::node::PUBLIC_ADDRESS_LABEL;

use crate::{commands::jobs::wait, document, failure::Failure, output::printable, session::Session};

pub(super) async fn set(name: &str, session: &Session) -> Result<(), Failure> {
    let domain = (name != "off").then(|| name.to_owned());
    let response = session.ask(calls::SetPageDomain { domain }).await?;
    let cell: Cell = document::read(&response)?;
    let Some(url) = cell.page else {
        return session.out.print_either(&response, "the page has no domain; `covey ui` still opens it");
    };
    let nodes = session.try_read(calls::ListNodes {}).await.map(|list| list.items).unwrap_or_default();
    let addresses: Vec<String> = nodes.iter().filter_map(public_address).collect();
    if !addresses.is_empty() {
        say!(
            "covey: {} needs an A or AAAA record for the public address of each of these nodes: {}",
            printable(name),
            printable(&addresses.join(", "))
        );
    }
    let unserved =
        wait::until_urls_served([url.clone()].into(), "the page keeps its domain", None, session).await?;
    let state = if unserved.is_empty() { "is served" } else { "is not served yet" };
    let text = format!(
        "the page {state} at {}\n\
         for a link that signs a new admin in: covey user add NAME --admin\n\
         for a link that signs you in:         covey ui --link",
        printable(&url)
    );
    session.out.print_either(&response, &text)
}

/// Returns `NAME (ADDRESS)` if the node is public.
fn public_address(node: &Node) -> Option<String> {
    if node.labels.get("public")? != "true" {
        return None;
    }
    let own: SocketAddr = node.addr.as_ref()?.parse().ok()?;
    let address = node.labels.get(PUBLIC_ADDRESS_LABEL).cloned().unwrap_or_else(|| own.ip().to_string());
    Some(format!("{} ({address})", node.name))
}
