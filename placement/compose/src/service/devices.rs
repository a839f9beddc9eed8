//! Converts `devices`, and bind mounts that name a device.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use super::Service;
use crate::{
    message::{Place, Result},
    yaml::Node,
};

pub(super) const ALL_PERMISSIONS: &str = "rwm";
/// The devices that every container has.
const STANDARD_DEVICES: [&str; 7] =
    ["/dev/null", "/dev/zero", "/dev/full", "/dev/random", "/dev/urandom", "/dev/tty", "/dev/ptmx"];

/// Whether a path of the node is a device or a directory of devices. The client can judge only by the name.
pub(super) fn is_device_path(path: &str) -> bool {
    let Ok(below) = Path::new(path).strip_prefix("/dev") else { return false };
    let parts: Vec<&str> = below.iter().filter_map(|part| part.to_str()).collect();
    match parts[..] {
        [] | ["shm" | "log" | "mqueue" | "hugepages" | "pts" | "fd" | "stdin" | "stdout" | "stderr", ..] => {
            false
        }
        // Directories such as /dev/disk/by-id contain only links.
        ["disk" | "serial" | "v4l", ..] => parts.len() > 2,
        _ => true,
    }
}

/// Returns the class in a name of the Container Device Interface, which has the form `VENDOR/CLASS=DEVICE`.
fn cdi_class(name: &str) -> Option<&str> {
    let (kind, device) = name.split_once('=')?;
    let (vendor, class) = kind.split_once('/')?;
    let is_word =
        |part: &str| part.starts_with(|first: char| first.is_ascii_alphanumeric()) && !part.contains('/');
    (is_word(vendor) && is_word(class) && is_word(device)).then_some(class)
}

impl Service<'_> {
    /// Converts `devices`. Nodes offer each CDI class as a resource, so each CDI name requests one device of its class.
    pub(super) fn devices(&mut self, node: &Node) -> Result {
        let mut names_by_class: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for item in node.items()? {
            let source = item.get("source").unwrap_or(item).as_text().unwrap_or_default();
            if let Some(class) = cdi_class(source) {
                names_by_class.entry(class).or_default().insert(source);
            } else {
                self.device(item)?;
            }
        }
        for (class, names) in names_by_class {
            self.request_devices(class, names.len() as u64, &node.at);
        }
        Ok(())
    }

    /// Requests devices of a resource such as `gpu`. If several keys request the same resource, the highest count applies.
    pub(super) fn request_devices(&mut self, resource: &str, count: u64, at: &Place) {
        let requested = self.job.document["task"]["resources"][resource].as_u64();
        if requested.is_some_and(|requested| requested >= count) {
            return;
        }
        self.set(&["task", "resources", resource], count, at);
        let remark = if resource == "gpu" {
            format!(
                "gets {count} of a node's GPUs, chosen by covey; if none is free, it shares with your other services"
            )
        } else {
            format!("gets exclusive use of {count} of a node's `{resource}` devices, chosen by covey")
        };
        self.remark_that_it(at, &remark);
    }

    fn device(&mut self, item: &Node) -> Result {
        let at = &item.at;
        let Some(text) = item.as_text() else {
            let source = item.need("source")?.text()?;
            let target = item.text_of("target")?.unwrap_or(source);
            let permissions = item.text_of("permissions")?.unwrap_or(ALL_PERMISSIONS);
            return self.add_device(source, target, permissions, at);
        };
        let parts: Vec<&str> = text.split(':').collect();
        match parts[..] {
            [source] => self.add_device(source, source, ALL_PERMISSIONS, at),
            [source, target] if target.starts_with('/') => {
                self.add_device(source, target, ALL_PERMISSIONS, at)
            }
            [source, permissions] => self.add_device(source, source, permissions, at),
            [source, target, permissions] => self.add_device(source, target, permissions, at),
            _ => Err(at.says(format!("`{text}` must be SOURCE[:TARGET][:PERMISSIONS]"))),
        }
    }

    pub(super) fn add_device(&mut self, source: &str, target: &str, permissions: &str, at: &Place) -> Result {
        if permissions.is_empty() || !permissions.chars().all(|letter| ALL_PERMISSIONS.contains(letter)) {
            let text = format!("`{permissions}` are not permissions of a device");
            return at.refuse(text, "combine r (read), w (write) and m (mknod)");
        }
        let source = source.trim_end_matches('/');
        let target = target.trim_end_matches('/');
        // Since Linux 5.6, /dev/random no longer blocks, so it needs no replacement.
        let is_same = source == target || (source == "/dev/urandom" && target == "/dev/random");
        if is_same && STANDARD_DEVICES.contains(&target) {
            return Ok(());
        }
        let mut parts = vec![source];
        if target != source {
            if !target.starts_with('/') {
                return Err(
                    at.says(format!("the target of a device must be an absolute path, not `{target}`"))
                );
            }
            parts.push(target);
        }
        if permissions != ALL_PERMISSIONS {
            parts.push(permissions);
        }
        self.push(&["task", "privileges", "devices"], parts.join(":"), at);
        Ok(())
    }
}
