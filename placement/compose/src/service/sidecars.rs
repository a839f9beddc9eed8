//! Converts what a service takes from another one: `network_mode`, `pid`, `ipc` and `volumes_from`.

use std::path::Path;

use serde_json::{Value, json};

use super::{Need, Project, Service, mounts::volume_name};
use crate::{
    Job,
    message::{Message, Place, Result},
    units,
    yaml::Node,
};

/// The keys of a task that configure its network namespace, each with its name in a Compose file.
const NETWORK_KEYS: [(&str, &str); 4] = [
    ("sysctls", "sysctls"),
    ("dns_servers", "dns"),
    ("dns_search", "dns_search"),
    ("dns_options", "dns_opt"),
];

/// What a service shares with others.
#[derive(Default)]
pub(crate) struct Sharing<'a> {
    references: Vec<Reference<'a>>,
    /// The position in the start order of the service whose namespaces this one joins.
    pub(crate) main: Option<usize>,
}

/// A value that names another service.
#[derive(Clone, Copy)]
struct Reference<'a> {
    key: &'static str,
    service: &'a str,
    read_only: bool,
    at: &'a Place,
}

impl Sharing<'_> {
    /// Returns the key that caused the dependency at this place.
    pub(crate) fn key_at(&self, at: &Place) -> Option<&'static str> {
        self.references.iter().find(|reference| std::ptr::eq(reference.at, at)).map(|reference| reference.key)
    }
}

pub(super) fn is_reference(node: &Node) -> bool {
    node.as_text().is_some_and(|text| text.starts_with("service:") || text.starts_with("container:"))
}

/// Finds the service whose container has this name.
fn service_of_container<'a>(name: &str, at: &Place, project: &Project<'a>) -> Result<&'a str> {
    let top = project.top;
    for (service, node) in top.need("services")?.entries()? {
        let default_name = format!("{}-{service}-1", project.name);
        if node.text_of("container_name")?.unwrap_or(&default_name) == name {
            return Ok(service);
        }
    }
    at.refuse(
        format!("no service in this stack has the `container_name` {name}"),
        "add that service to the stack, for example with `include`",
    )
}

/// Applies all references. Each service must come after the services that it refers to.
pub(crate) fn resolve(services: &mut [Service<'_>], project: &mut Project<'_>) -> Result {
    for position in 0..services.len() {
        let (earlier, rest) = services.split_at_mut(position);
        let service = &mut rest[0];
        // Of several `volumes_from` with the same path, the last one applies.
        for reference in service.sharing.references.clone().into_iter().rev() {
            let Some(target) = earlier.iter().position(|other| other.name == reference.service) else {
                continue;
            };
            if reference.key == "volumes_from" {
                earlier[target].mount_image_volumes(reference.at, project);
                service.copy_mounts(&mut earlier[target], reference);
            } else {
                service.join(earlier, target, reference, project)?;
            }
        }
    }
    Ok(())
}

/// Returns an error if a sidecar shares `pid` or `ipc`, and only one of the two jobs has a user namespace.
/// Such a sidecar could never start. Removing the other job's user namespace is left to the user, because
/// that weakens its isolation.
pub(crate) fn check_user_namespace(sidecar: &Job, jobs: &[Job]) -> Option<Message> {
    let task = &sidecar.document["task"];
    let main_name = task["sidecar_of"].as_str()?;
    let main = jobs.iter().find(|job| job.name == main_name)?;
    let shared = task["share"].as_array()?;
    let position = shared.iter().position(is_pid_or_ipc)?;
    let key = shared[position].as_str()?;
    if has_host_users(sidecar) == has_host_users(main) {
        return None;
    }
    let confined = if has_host_users(sidecar) { &main.name } else { &sidecar.name };
    let at = sidecar.places.get(&format!("task.share.{position}")).unwrap_or(&sidecar.place);
    let text = format!(
        "{} cannot share `{key}` with {main_name}, because only {confined} runs in a user namespace",
        sidecar.name
    );
    Some(at.says(text).hint(format!("add `userns_mode: host` to the service of {confined}")))
}

fn has_host_users(job: &Job) -> bool {
    let privileges = &job.document["task"]["privileges"];
    privileges["host_users"] == true
        || privileges["privileged"] == true
        || privileges["host_namespaces"].as_array().is_some_and(|names| names.iter().any(is_pid_or_ipc))
}

fn is_pid_or_ipc(namespace: &Value) -> bool {
    matches!(namespace.as_str(), Some("pid" | "ipc"))
}

impl<'a> Service<'a> {
    pub(super) fn share_namespace(&mut self, key: &str, node: &'a Node, project: &Project<'a>) -> Result {
        let key = match key {
            "pid" => "pid",
            "ipc" => "ipc",
            _ => {
                self.remove_task_key("network");
                "network_mode"
            }
        };
        self.refer(key, node, project)
    }

    pub(super) fn volumes_from(&mut self, node: &'a Node, project: &Project<'a>) -> Result {
        node.items()?.iter().try_for_each(|item| self.refer("volumes_from", item, project))
    }

    /// Reads `[service:|container:]NAME[:ro|:rw]`.
    fn refer(&mut self, key: &'static str, node: &'a Node, project: &Project<'a>) -> Result {
        let at = &node.at;
        let text = node.text()?;
        let container = text.strip_prefix("container:");
        let (name, mode) = units::split(container.or(text.strip_prefix("service:")).unwrap_or(text), ':');
        if !matches!(mode, None | Some("ro" | "rw")) {
            return at.refuse(format!("`{text}` has an unknown mode"), "use ro or rw");
        }
        let service = if container.is_some() { service_of_container(name, at, project)? } else { name };
        self.sharing.references.push(Reference { key, service, read_only: mode == Some("ro"), at });
        self.needs.push(Need { service, condition: "started", is_required: true, alias: None, at });
        Ok(())
    }

    fn join(
        &mut self,
        earlier: &mut [Service<'_>],
        mut target: usize,
        reference: Reference<'_>,
        project: &mut Project<'_>,
    ) -> Result {
        let Reference { key, service: name, at, .. } = reference;
        let namespace = key.trim_end_matches("_mode");
        if let Some(main) = earlier[target].sharing.main {
            if !earlier[target].task_list("share").contains(&json!(namespace)) {
                let hint = format!("let both services share `{key}` with `{}`", earlier[main].name);
                return at.refuse(
                    format!("`{name}` is a sidecar itself, so its own `{key}` cannot be shared"),
                    hint,
                );
            }
            target = main;
        }
        if self.sharing.main.is_some_and(|main| main != target) {
            return at.refuse(
                "a service can share namespaces with only one other service",
                "name the same service in `network_mode`, `pid` and `ipc`",
            );
        }
        let main = &mut earlier[target];
        if self.sharing.main.replace(target).is_none() {
            self.set(&["task", "sidecar_of"], main.job.name.clone(), at);
            self.remark_that_it(at, &format!("runs on the node of `{}`, and restarts with it", main.name));
        }
        if namespace == "network" {
            if main.job.document["task"]["network"] == "host" {
                self.set(&["task", "network"], "host", at);
                return Ok(());
            }
            self.hand_over_network(main, at, project);
        }
        self.push(&["task", "share"], namespace, at);
        Ok(())
    }

    /// Moves the service's names and ports to the service that owns the address.
    fn hand_over_network(&mut self, main: &mut Service<'_>, at: &Place, project: &mut Project<'_>) {
        main.aliases.append(&mut self.aliases);
        main.ports.append(&mut self.ports);
        main.published.append(&mut self.published);
        for (key, written) in NETWORK_KEYS {
            if self.remove_task_key(key) {
                project.note(
                    at,
                    format!("`{written}` has no effect in a shared network: set it in `{}`", main.name),
                );
            }
        }
    }

    /// Mounts named volumes at the image's `VOLUME` paths, so that another service can mount them too. They get the
    /// names that the agent would choose, because they may hold data already.
    fn mount_image_volumes(&mut self, at: &Place, project: &Project<'_>) {
        let Some(image) = project.facts.images.get(&self.job.image) else { return };
        for path in &image.volumes {
            let path = format!("/{}", path.trim_matches('/'));
            if self.has_mount_at(&path) {
                continue;
            }
            let plain = volume_name(&format!("image{path}"));
            let exists = project.held_volumes().any(|held| held.job == self.job.name && held.name == plain);
            let name = if exists { plain } else { volume_name(&format!("image-{}{path}", self.job.name)) };
            self.push(&["task", "volumes"], json!({"name": name, "path": path}), at);
        }
    }

    /// Mounts what `source` mounts, except for a tmpfs and for paths at which this service has its own mount.
    fn copy_mounts(&mut self, source: &mut Service<'_>, reference: Reference<'_>) {
        let is_free = |entry: &&Value| !self.has_mount_at(entry["path"].as_str().unwrap_or_default());
        let files: Vec<Value> = source.task_list("files").iter().filter(is_free).cloned().collect();
        let volumes: Vec<Value> = source.task_list("volumes").iter().filter(is_free).cloned().collect();
        for file in files {
            self.push(&["task", "files"], file, reference.at);
        }
        for mut volume in volumes.into_iter().filter(|volume| volume["tmpfs"].is_null()) {
            if let Some(name) = volume["name"].as_str().map(str::to_owned) {
                source.volumes.insert(name.clone());
                self.volumes.insert(name);
                if reference.read_only {
                    volume["read_only"] = true.into();
                }
            } else if reference.read_only && volume["nfs"].is_string() {
                volume["read_only"] = true.into();
            } else if reference.read_only && volume["write"] == true {
                volume["write"] = false.into();
            }
            self.push(&["task", "volumes"], volume, reference.at);
        }
    }

    /// Ties a service to the node on which its sidecars have their data. `volumes_of` only places a task that
    /// mounts a volume, so a service without one gets an empty volume.
    pub(crate) fn stay_with_group(&mut self) {
        let is_kept = |volume: &Value| volume["name"].is_string() || volume["stay"] == true;
        if !self.task_list("volumes").iter().any(is_kept) {
            let node = self.node;
            let name = volume_name(&format!("sidecars-of-{}", self.name));
            self.push(&["task", "volumes"], json!({"name": name, "path": "/.sidecars"}), &node.at);
        }
    }

    fn has_mount_at(&self, path: &str) -> bool {
        let mut entries = self.task_list("volumes").iter().chain(self.task_list("files"));
        entries.any(|entry| entry["path"].as_str().map(Path::new) == Some(Path::new(path)))
    }

    fn task_list(&self, key: &str) -> &[Value] {
        self.job.document["task"][key].as_array().map_or(&[][..], Vec::as_slice)
    }

    /// Returns whether the task had the key.
    fn remove_task_key(&mut self, key: &str) -> bool {
        self.job.document["task"].as_object_mut().is_some_and(|task| task.remove(key).is_some())
    }
}
