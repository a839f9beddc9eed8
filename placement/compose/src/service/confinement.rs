//! What a container may do: its capabilities, security options, ulimits, groups and DNS servers.

use super::{Project, Service};
use crate::{message::Result, yaml::Node};

/// The capabilities that a container has by default.
const USUAL_CAPABILITIES: &str = "CHOWN DAC_OVERRIDE FOWNER FSETID KILL SETGID SETUID SETPCAP SETFCAP NET_BIND_SERVICE NET_RAW SYS_CHROOT AUDIT_WRITE";
/// Additional capabilities that also work inside a user namespace.
const NAMESPACED_CAPABILITIES: [&str; 4] = ["SYS_PTRACE", "DAC_READ_SEARCH", "IPC_OWNER", "SYS_ADMIN"];
/// Docker's own server for the names of services. The cell's server takes its place.
const DOCKER_DNS_SERVER: &str = "127.0.0.11";
const NEW_PRIVILEGES: [&str; 3] = ["task", "privileges", "new_privileges"];

fn capability_name(item: &Node) -> Result<String> {
    let text = item.text()?.to_ascii_uppercase();
    Ok(text.strip_prefix("CAP_").unwrap_or(&text).to_owned())
}

impl Service<'_> {
    pub(super) fn privileged(&mut self, node: &Node) -> Result {
        if !node.text()?.is_empty() && node.flag()? {
            self.set(&["task", "privileges", "privileged"], true, &node.at);
        }
        Ok(())
    }

    pub(super) fn is_privileged(&self) -> bool {
        matches!(self.node.flag_of("privileged"), Ok(Some(true)))
    }

    /// Converts the value `host` of `pid`, `ipc`, `uts` or `cgroup`.
    pub(super) fn host_namespace(&mut self, key: &str, node: &Node) {
        self.push(&["task", "privileges", "host_namespaces"], key, &node.at);
        if matches!(key, "pid" | "ipc") {
            self.set(&["task", "privileges", "host_users"], true, &node.at);
        }
    }

    pub(super) fn capability(&mut self, item: &Node, project: &mut Project<'_>) -> Result {
        let name = capability_name(item)?;
        if self.is_privileged() {
            return Ok(());
        }
        // The default NET_RAW opens no raw sockets, because a task's user namespace does not own its network.
        if name != "NET_RAW" && USUAL_CAPABILITIES.split(' ').any(|usual| usual == name) {
            return Ok(());
        }
        self.push(&["task", "privileges", "capabilities"], name.as_str(), &item.at);
        if !NAMESPACED_CAPABILITIES.contains(&name.as_str()) {
            self.set(&["task", "privileges", "host_users"], true, &item.at);
            let subject =
                if name == "ALL" { "most capabilities have".to_owned() } else { format!("{name} has") };
            let text = format!(
                "{subject} no effect in a user namespace, so `{}` runs without one, as with Docker",
                self.name
            );
            project.note(&item.at, text);
        }
        Ok(())
    }

    /// Converts `cap_drop`. As in Docker, `cap_add` takes precedence, but its `ALL` excludes what is dropped by name.
    pub(super) fn drop_capabilities(&mut self, node: &Node) -> Result {
        let added = self.node.items_of("cap_add")?.iter().map(capability_name).collect::<Result<Vec<_>>>()?;
        for item in node.items()? {
            let name = capability_name(item)?;
            if added.contains(&name) {
                continue;
            }
            let names = if name == "ALL" && !added.is_empty() { USUAL_CAPABILITIES } else { name.as_str() };
            for dropped in names.split(' ') {
                if !added.iter().any(|kept| kept == dropped) {
                    self.push(&["task", "drop_capabilities"], dropped, &item.at);
                }
            }
        }
        Ok(())
    }

    pub(super) fn security_option(&mut self, item: &Node, project: &mut Project<'_>) -> Result {
        let text = item.text()?;
        let at = &item.at;
        match text.to_ascii_lowercase().replacen('=', ":", 1).as_str() {
            "no-new-privileges" | "no-new-privileges:true" | "no-new-privileges:1" => {
                self.set(&NEW_PRIVILEGES, false, at)
            }
            "no-new-privileges:false" | "no-new-privileges:0" => self.set(&NEW_PRIVILEGES, true, at),
            other if other.starts_with("no-new-privileges") => {
                return Err(at.says("`no-new-privileges` must be true or false"));
            }
            "seccomp:unconfined" => self.set(&["task", "privileges", "no_seccomp"], true, at),
            // covey has its own filter, and applies neither an AppArmor profile nor an SELinux label.
            "seccomp:builtin" | "apparmor:unconfined" | "label:disable" => {}
            _ => project.note(at, format!("`security_opt: {text}` has no effect here")),
        }
        Ok(())
    }

    /// Lets `sudo` work as in Docker, unless it would lead to the node's root.
    pub(super) fn allow_new_privileges_by_default(&mut self) {
        let service = self.node;
        let privileges = &self.job.document["task"]["privileges"];
        if privileges["new_privileges"].is_null() && privileges["host_users"].as_bool() != Some(true) {
            self.set(&NEW_PRIVILEGES, true, &service.at);
        }
    }

    pub(super) fn ulimits(&mut self, node: &Node) -> Result {
        for (name, limit) in node.keys()? {
            let value = match limit.as_text() {
                Some(both) => both.to_owned(),
                None => format!("{}:{}", limit.need("soft")?.text()?, limit.need("hard")?.text()?),
            };
            self.set(&["task", "ulimits", name], value, &limit.at);
        }
        Ok(())
    }

    /// Copies a list to a key of the task. Skips empty items, which result from unset variables.
    pub(super) fn copy_list(&mut self, key: &str, node: &Node) -> Result {
        for item in node.items()? {
            let is_docker_dns = key == "dns_servers" && item.as_text() == Some(DOCKER_DNS_SERVER);
            if !item.is_null() && !item.text()?.is_empty() && !is_docker_dns {
                self.push(&["task", key], item.text()?, &item.at);
            }
        }
        Ok(())
    }
}
