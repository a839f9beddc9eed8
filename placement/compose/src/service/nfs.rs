//! Converts a volume whose `driver_opts` name an NFS share.

use serde_json::{Value, json};

use super::{Project, Service};
use crate::{message::Result, yaml::Node};

/// Whether `driver_opts` name an NFS share.
pub(super) fn is_share(options: &Node) -> bool {
    matches!(options.get("type").and_then(Node::as_text), Some("nfs" | "nfs4"))
}

/// Converts `driver_opts` into the keys of a job's volume.
fn share(options: &Node) -> Result<Value> {
    let device = options.need("device")?.text()?;
    let (mut server, path) = device.split_once(":/").unwrap_or(("", device.trim_start_matches([':', '/'])));
    let mut volume = json!({});
    let mut others = Vec::new();
    for option in options.text_of("o")?.unwrap_or_default().split(',').map(str::trim) {
        match option.strip_prefix("addr=") {
            Some(address) => server = address,
            None if option == "ro" => volume["read_only"] = true.into(),
            None if option.is_empty() || option == "rw" => {}
            None => others.push(option),
        }
    }
    if server.is_empty() {
        return options.at.refuse("the NFS volume names no server", "add `addr=SERVER` to `o`");
    }
    let is_bare_ipv6 = server.contains(':') && !server.starts_with('[');
    let source = if is_bare_ipv6 { format!("[{server}]:/{path}") } else { format!("{server}:/{path}") };
    volume["nfs"] = source.into();
    if !others.is_empty() {
        volume["options"] = others.join(",").into();
    }
    Ok(volume)
}

impl Service<'_> {
    /// Mounts the share of a top-level volume at `target`.
    pub(super) fn mount_share(
        &mut self,
        definition: &Node,
        target: &str,
        read_only: bool,
        project: &mut Project<'_>,
    ) -> Result {
        let options = definition.need("driver_opts")?;
        let mut volume = share(options)?;
        volume["path"] = target.into();
        if read_only {
            volume["read_only"] = true.into();
        }
        let mut many_writers = self.has_replicas();
        for (key, value) in definition.get("x-covey").map(Node::entries).transpose()?.into_iter().flatten() {
            if key != "many_writers" {
                return value
                    .at
                    .refuse(format!("an NFS volume has no `x-covey.{key}`"), "it has `many_writers`");
            }
            many_writers = value.flag()?;
        }
        if many_writers {
            volume["many_writers"] = true.into();
        } else if volume["read_only"].is_null() {
            self.remark_that_it(
                &options.at,
                "writes to an NFS share, so it is a strict singleton unless its mode is `global`: it moves only after its old task has been killed",
            );
        }
        if self.node.text_of("userns_mode")? != Some("host") {
            let text = format!(
                "the NFS server sees different user ids from those inside the container of `{}`",
                self.name
            );
            let hint = "export the share with `all_squash`, or set `userns_mode: host` for the same ids as in Docker";
            project.notes.push(options.at.says(text).hint(hint));
        }
        self.push(&["task", "volumes"], volume, &options.at);
        Ok(())
    }

    fn has_replicas(&self) -> bool {
        let replicas = self.node.get("deploy").and_then(|deploy| deploy.get("replicas"));
        let count = replicas.or(self.node.get("scale")).and_then(Node::as_text);
        count.is_some_and(|count| count.parse::<u32>().is_ok_and(|count| count > 1))
    }
}
