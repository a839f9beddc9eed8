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
    fn the_hint_names_a_network_only_within_one_stack() {
        let server = Service { groups: [in_stack("shop", "back")].into(), ..Service::default() };
        let hint = |stack: &str| refusal_hint(&refused(in_stack(stack, "front")), Some(&server));
        assert_eq!(hint("shop"), r#"add "back" to the `networks` of api"#);
        assert_eq!(hint("blog"), r#"add allow = ["ann/blog"] to db"#);
    }
}
