//! The networks of a service, which decide what it can connect to.

use super::{Project, Service};
use crate::{
    message::{Place, Result},
    yaml::Node,
};

/// The network of a service that lists none. It needs no definition.
const DEFAULT: &str = "default";

/// An entry of the top-level `networks`.
struct Network {
    /// The name in a job's `networks`. It begins with `/` if other stacks of the owner can join the network.
    name: String,
    is_internal: bool,
}

impl Project<'_> {
    fn network(&mut self, key: &str, at: &Place) -> Result<Network> {
        let node = match self.definition("networks", key, at) {
            Err(_) if key == DEFAULT => return Ok(Network { name: key.to_owned(), is_internal: false }),
            found => found?,
        };
        self.note_unknown_keys("networks", node, &["name", "external", "internal", "driver", "attachable"])?;
        if let Some(driver) = node.get("driver")
            && !["bridge", "overlay"].contains(&driver.text()?)
        {
            self.note(&driver.at, "`networks.driver` has no effect here: tasks use the cell's network");
        }
        let external_name = match node.get("external") {
            None => None,
            // Older files write `external: { name: NAME }`.
            Some(external) if external.as_text().is_none() => Some(external.text_of("name")?.unwrap_or(key)),
            Some(external) => external.flag()?.then_some(key),
        };
        let shared_name = node.text_of("name")?.filter(|name| !name.is_empty()).or(external_name);
        Ok(Network {
            name: shared_name.map_or_else(|| key.to_owned(), |name| format!("/{name}")),
            is_internal: node.flag_of("internal")?.unwrap_or(false),
        })
    }
}

impl Service<'_> {
    /// Converts the service's `networks`, or joins the default network if it lists none.
    pub(super) fn networks(&mut self, project: &mut Project<'_>) -> Result {
        let service = self.node;
        let listed = service.get("networks");
        let at = &listed.unwrap_or(service).at;
        let mut networks = Vec::new();
        if let Some(listed) = listed {
            for (key, options) in listed.entries()? {
                self.network_options(options, project)?;
                networks.push(project.network(key, &options.at)?);
            }
        }
        if self.job.document["task"]["network"] != "private" {
            if networks.is_empty() {
                return Ok(());
            }
            return at
                .refuse("a service cannot have both `networks` and `network_mode`", "remove one of them");
        }
        if networks.is_empty() {
            networks.push(project.network(DEFAULT, at)?);
        }
        if networks.iter().all(|network| network.is_internal) {
            self.set(&["internal"], true, at);
        }
        if networks.iter().any(|network| network.name != DEFAULT) {
            for network in networks {
                self.push(&["networks"], network.name, at);
            }
        }
        Ok(())
    }

    fn network_options(&mut self, options: &Node, project: &mut Project<'_>) -> Result {
        if let Some(fixed) = options.get("ipv4_address").or(options.get("ipv6_address")) {
            let hint = format!(
                "addresses depend on the node: remove it, and let the others use the name {}",
                self.name
            );
            return fixed.at.refuse("covey cannot give a task a fixed address", hint);
        }
        project.note_unknown_keys("networks", options, &["aliases"])?;
        for alias in options.items_of("aliases")? {
            self.aliases.insert(alias.text()?.to_lowercase(), alias.at.clone());
        }
        Ok(())
    }

    pub(super) fn network_mode(&mut self, node: &Node) -> Result {
        match node.text()? {
            "" | "bridge" | "default" => {}
            mode @ ("host" | "none") => self.set(&["task", "network"], mode, &node.at),
            other => {
                let hint = "use bridge, host, none or service:NAME";
                return node.at.refuse(format!("covey does not support `network_mode: {other}`"), hint);
            }
        }
        Ok(())
    }
}
