//! `covey join USER@HOST…`: adds other machines to the cell that commands go to.

use std::net::SocketAddr;

use api::{calls, documents::node::NodeState};
use ledger::Role;
use model::error::ErrorCode;
use serde_json::json;

use super::{
    OwnTokens,
    facts::is_public,
    host::{self, Host, NewNode},
    software::Installable,
    until_interrupted,
};
use crate::{
    args::{
        nodes::install::{Join, Machine},
        values::destination::Destination,
    },
    commands::access::{context, token},
    failure::Failure,
    output::{self, printable},
    session::Session,
};

/// Each machine gets a token of its own, which soon expires even if the command cannot revoke it.
const TOKEN_TTL_MS: u64 = 600_000;
/// The most nodes that a new machine tries.
const MAX_CONTACTS: usize = 8;

/// Adds the machines, and then revokes their tokens, whatever the outcome.
pub(crate) async fn join(args: &Join, session: &Session) -> Result<(), Failure> {
    let mut tokens = OwnTokens::default();
    let result = until_interrupted(add_all(args, &mut tokens, session)).await;
    tokens.end(async |id| session.ask(calls::RemoveToken { id }).await).await;
    result
}

/// Sets up one machine after the other, because ssh and sudo may ask questions on the terminal. A failure does not
/// affect the remaining machines.
async fn add_all(args: &Join, tokens: &mut OwnTokens, session: &Session) -> Result<(), Failure> {
    args.check_for_ssh().map_err(|why| Failure::Arguments(why.to_owned()))?;
    let file = args.install.as_deref().map(Installable::open).transpose()?;
    // Only admins may make this call, so nothing is installed for a user who could not finish.
    session.ask(calls::ShowStore {}).await?;
    let contacts = contacts(session).await?;

    let out = &session.out;
    let mut items = Vec::new();
    let mut failed = Vec::new();
    let mut tolerance = None;
    for to in args.destinations() {
        let mut item = match add(to, &args.machine, file.as_ref(), &contacts, tokens, session).await {
            Ok(mut node) => {
                out.print_unless_json(&printable(&node.describe(to)))?;
                tolerance = node.tolerance.take();
                json!(node)
            }
            Err(why) if why.refusal().code == ErrorCode::Interrupted => return Err(why),
            Err(why) => {
                say!("{}", why.explain(&format!("add {to}")));
                failed.push(to.to_string());
                why.document()
            }
        };
        item["host"] = json!(to.to_string());
        items.push(item);
    }
    // With the new addresses, the context keeps working when the first node fails.
    if !session.is_local()
        && let Some(nodes) = session.try_read(calls::ListNodes {}).await
    {
        context::save_node_addresses(&nodes, &session.endpoint);
    }

    let mut document = json!({"items": items, "tolerance": tolerance});
    if failed.is_empty() {
        return out.print_either(&document, &tolerance.as_ref().map(output::tolerance).unwrap_or_default());
    }
    let message = format!("{} of {} failed: {}", failed.len(), items.len(), failed.join(", "));
    let hint = "correct the cause and repeat the command, which is safe for the machines that have joined";
    let failure = Failure::new(ErrorCode::Failed, message, Some(hint));
    if !out.is_json() {
        return Err(failure);
    }
    document["error"] = json!(failure.refusal());
    out.print_json(&document)?;
    Err(Failure::CommandExited(1))
}

/// Returns the addresses through which a machine can join, starting with the nodes that are not behind a router.
async fn contacts(session: &Session) -> Result<Vec<SocketAddr>, Failure> {
    let mut nodes = session.read(calls::ListNodes {}).await?.items;
    nodes.retain(|node| node.state.is(NodeState::Alive) && !node.worker);
    nodes.sort_by_key(|node| node.paths.as_ref().is_some_and(|paths| paths.closed));
    let addresses = nodes.iter().filter_map(|node| node.addr.as_ref()?.parse::<SocketAddr>().ok());
    Ok(addresses.take(MAX_CONTACTS).collect())
}

async fn add(
    to: &Destination,
    machine: &Machine,
    file: Option<&Installable>,
    contacts: &[SocketAddr],
    tokens: &mut OwnTokens,
    session: &Session,
) -> Result<NewNode, Failure> {
    let host = Host::prepare(to, file).await?;
    // A cell that uses only private addresses stays in its private network.
    let is_public_cell = contacts.iter().any(|contact| is_public(contact.ip()));
    let machine = if is_public_cell { host.with_public_address(machine) } else { machine.clone() };
    let mut command = vec!["join".to_owned()];
    command.extend(contacts.iter().map(SocketAddr::to_string));
    command.extend(host::options(&machine));

    host.ssh.report("joining the cell");
    let call = |hash: String| {
        tokens.add(&hash);
        calls::CreateToken { hash, role: Role::Node, name: None, uses: 1, ttl_ms: TOKEN_TTL_MS }
    };
    let (token, _) = token::create(call, session).await?;
    host.covey(&command, Some(&token)).await
}
