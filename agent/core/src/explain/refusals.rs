//! Explains a connection that the network policy has refused.

use std::collections::BTreeSet;

use wire::{diagnosis::RefusedConnection, service::Service};

/// Says who was refused where: `bob/api was refused at ann/db`.
pub fn refusal_text(refusal: &RefusedConnection) -> String {
    format!("{} was refused at {}", refusal.client, refusal.server)
}

/// A client that was refused at this many jobs is probably scanning.
const MIN_SCANNED_JOBS: usize = 3;

/// Says what to do about a refusal. The policy may have stopped an attack, so admitting the client never comes first.
/// `all` has the recent refusals, including this one.
pub fn refusal_advice(
    refusal: &RefusedConnection,
    server: Option<&Service>,
    all: &[RefusedConnection],
) -> String {
    let client = &refusal.client;
    let servers: BTreeSet<_> = all.iter().filter(|it| it.client == *client).map(|it| &it.server).collect();
    if servers.len() >= MIN_SCANNED_JOBS {
        let count = servers.len();
        return format!(
            "{client} has tried {count} jobs that do not admit it, which looks like a scan; \
             find out why, or end it with `covey stop {client}`"
        );
    }
    format!(
        "if that is unexpected, check what {client} runs; if you trust it with all ports, {}",
        refusal_hint(refusal, server)
    )
}

/// Returns the change that would admit the connection. `server` is the list's entry of the refusing job.
fn refusal_hint(refusal: &RefusedConnection, server: Option<&Service>) -> String {
    let name = &refusal.server.name;
    // Within a stack, `allow` would admit all of its jobs, and so undo the separation of its networks.
    let groups = server.iter().flat_map(|server| &server.groups);
    let mut networks =
        groups.filter(|group| group.shares_stack(&refusal.group)).flat_map(|group| &group.networks);
    if let Some(network) = networks.find(|network| network.stack.is_some()) {
        return format!("add \"{}\" to the `networks` of {}", network.name, refusal.client.name);
    }
    let stack = server.and_then(|server| server.stack.as_ref()).map(|member| member.stack.as_str());
    if let Some(allowed) = &refusal.group.confined_to
        && !allowed.iter().any(|destination| destination.names(&refusal.group.owner, &refusal.server, stack))
    {
        return format!(
            "a copy reaches only its own jobs, unless it is made with --allow {}",
            refusal.server
        );
    }
    let entry = refusal.group.as_allowed();
    match server.is_some_and(|server| !server.allow.is_empty()) {
        true => format!("add \"{entry}\" to the `allow` of {name}"),
        false => format!("add allow = [\"{entry}\"] to {name}"),
    }
}

#[cfg(test)]
mod tests {
    use model::{
        ids::JobKey,
        job::{
            container::Container,
            network::{Allowed, Group},
        },
    };

    use super::*;

    fn refused(group: Group) -> RefusedConnection {
        let client = JobKey { owner: group.owner.clone(), name: "api".into() };
        RefusedConnection { client, group, server: JobKey { owner: "ann".into(), name: "db".into() } }
    }

    fn in_stack(stack: &str, network: &str) -> Group {
        Group::of(
            "ann",
            &Container {
                stack: Some(stack.into()),
                networks: [network.into()].into(),
                ..Container::default()
            },
        )
    }

    #[test]
    fn the_hint_for_another_owner_keeps_what_is_already_allowed() {
        let refusal = refused(Group::of("bob", &Container::default()));
        assert_eq!(refusal_text(&refusal), "bob/api was refused at ann/db");
        assert_eq!(refusal_hint(&refusal, None), r#"add allow = ["bob"] to db"#);
        let server = Service { allow: vec![Allowed::Owner("eve".into())], ..Service::default() };
        assert_eq!(refusal_hint(&refusal, Some(&server)), r#"add "bob" to the `allow` of db"#);
    }

    #[test]
    fn a_scanner_is_never_advised_to_be_admitted() {
        let all = ["db", "web", "cache"].map(|name| RefusedConnection {
            server: JobKey { owner: "ann".into(), name: name.into() },
            ..refused(Group::of("bob", &Container::default()))
        });
        let single = refusal_advice(&all[0], None, &all[..1]);
        assert!(single.starts_with("if that is unexpected") && single.ends_with(r#"["bob"] to db"#));
        let scan = refusal_advice(&all[0], None, &all);
        assert!(scan.contains("looks like a scan") && !scan.contains("allow"), "{scan}");
    }

    #[test]
    fn the_hint_names_a_network_only_within_one_stack() {
        let server = Service { groups: [in_stack("shop", "back")].into(), ..Service::default() };
        let hint = |stack: &str| refusal_hint(&refused(in_stack(stack, "front")), Some(&server));
        assert_eq!(hint("shop"), r#"add "back" to the `networks` of api"#);
        assert_eq!(hint("blog"), r#"add allow = ["ann/blog"] to db"#);
    }
}
