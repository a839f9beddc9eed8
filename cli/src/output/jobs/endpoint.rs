//! Endpoints (`covey endpoints`).

use api::documents::{
    List,
    endpoint::{Endpoint, Service},
};

use super::job::version;
use crate::output::{full_name, notes, table::Table, text};

pub(crate) fn endpoints(list: &List<Endpoint>) -> String {
    let table = Table::new(&list.items)
        .column("TASK", |item| full_name(&item.owner, &item.job, Some(item.index)))
        .column("PORT", |item| text(&item.name))
        .column("ADDRESS", |item| format!("{}:{}", text(&item.addr), item.port))
        .column("NODE", |item| text(&item.node))
        .column(">VERSION", |item| version(item.version));
    table.render("no task with ports is ready") + &notes(&list.coverage)
}

/// Formats a service with one line per port, such as `ann/web http: 10.0.0.1:20001 10.0.0.2:20004`.
pub(crate) fn service(service: &Service) -> String {
    let line = |name: &String| {
        let of_port = service.endpoints.iter().filter(|endpoint| endpoint.name == *name);
        let addresses: Vec<String> = of_port.map(|e| format!("{}:{}", text(&e.addr), e.port)).collect();
        let addresses = if addresses.is_empty() { "none".to_owned() } else { addresses.join(" ") };
        format!("{}/{} {}: {addresses}", text(&service.owner), text(&service.job), text(name))
    };
    service.ports.keys().map(line).collect::<Vec<_>>().join("\n")
}
