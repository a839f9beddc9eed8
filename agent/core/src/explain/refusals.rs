//! Explains a connection that the network policy has refused.

use wire::{diagnosis::RefusedConnection, service::Service};

/// Says who was refused where: `bob/api was refused at ann/db`.
pub fn refusal_text(refusal: &RefusedConnection) -> String {
    format!("{} was refused at {}", refusal.client, refusal.server)
}

/// Returns the change that would admit the connection. `server` is the list's entry of the refusing job.
pub fn refusal_hint(refusal: &RefusedConnection, server: Option<&Service>) -> String {
    let name = &refusal.server.name;
    // Within a stack, `allow` would admit all of its jobs, and so undo the separation of its networks.
    let groups = server.iter().flat_map(|server| &server.groups);
    let mut networks =
        groups.filter(|group| group.shares_stack(&refusal.group)).flat_map(|group| &group.networks);
    if let Some(network) = networks.find(|network| network.stack.is_some()) {
        return format!("add \"{}\" to the `networks` of {}", network.name, refusal.client.name);
    }
    let entry = refusal.group.as_allowed();
    match server.is_some_and(|server| !server.allow.is_empty()) {
        true => format!("add \"{entry}\" to the `allow` of {name}"),
        false => format!("add allow = [\"{entry}\"] to {name}"),
    }
}
