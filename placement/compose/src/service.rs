//! Converts one service into a job. Each key is converted, named in a note, or refused.

mod build_secrets;
mod confinement;
mod deploy;
mod devices;
mod docker_socket;
mod dot_dots;
mod files;
mod folders;
pub(crate) mod ignore;
pub(crate) mod mounts;
mod nfs;
mod ports;
mod process;
pub(crate) mod sidecars;
mod traefik;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};

use self::{
    ignore::Ignorable,
    process::{pairs, words},
};
use crate::{
    ALL_SERVICES, Build, Disk, Facts, HeldVolume, Job, JobRules,
    message::{Message, Place, Result},
    paths::{self, NodePath, PATHS_KEY, PER_NODE},
    units::{self, job_name, literal},
    variables::Variables,
    yaml::{Data, Node},
};

/// Notes are limited because each reference to a definition repeats the notes about it.
const MAX_NOTES: usize = 2_000;
/// The variable through which `--force-recreate` gives a job a new version.
const RECREATED_VARIABLE: &str = "COMPOSE_RECREATED";

/// State shared by the conversion of all services.
pub(crate) struct Project<'a> {
    pub(crate) name: String,
    pub(crate) images_of: Option<&'a str>,
    /// The merged files.
    pub(crate) top: &'a Node,
    /// The keys that may be left out.
    pub(crate) ignored: &'a BTreeSet<String>,
    /// The keys that were left out.
    pub(crate) left_out: BTreeSet<String>,
    pub(crate) refused: Vec<ignore::Refused>,
    pub(crate) recreated: &'a BTreeMap<String, u64>,
    pub(crate) disk: &'a dyn Disk,
    pub(crate) facts: &'a Facts,
    pub(crate) converts_traefik_labels: bool,
    pub(crate) rules: JobRules,
    pub(crate) variables: Variables,
    pub(crate) notes: Vec<Message>,
    pub(crate) secrets: BTreeMap<String, Vec<u8>>,
    /// The total size of the files embedded in all jobs.
    pub(crate) sent_bytes: usize,
    pub(crate) predecessors: Vec<crate::Predecessor>,
}

/// A service and its partially converted job.
pub(crate) struct Service<'a> {
    pub(crate) name: &'a str,
    pub(crate) node: &'a Node,
    pub(crate) job: Job,
    /// The service's DNS aliases, in lower case.
    pub(crate) aliases: BTreeMap<String, Place>,
    pub(crate) needs: Vec<Need<'a>>,
    pub(crate) sharing: sidecars::Sharing<'a>,
    pub(crate) published: Vec<ports::Published>,
    /// The container ports from `ports` and `expose`.
    ports: BTreeSet<u16>,
    /// The covey names of the volumes that the service can share.
    pub(crate) volumes: BTreeSet<String>,
    /// The node from which the service mounts relative paths in place.
    folder_node: Option<String>,
    /// Whether another service depends on this one. `must_succeed` means that the other service also waits
    /// for it to finish.
    pub(crate) is_needed: bool,
    pub(crate) must_succeed: bool,
}

/// An entry of `depends_on` or `links`.
pub(crate) struct Need<'a> {
    pub(crate) service: &'a str,
    /// The condition, spelled as in a job's `depends_on`.
    pub(crate) condition: &'static str,
    pub(crate) is_required: bool,
    pub(crate) alias: Option<&'a str>,
    pub(crate) at: &'a Place,
}

impl<'a> Project<'a> {
    /// The existing volumes of the stack's jobs.
    pub(crate) fn held_volumes(&self) -> impl Iterator<Item = &HeldVolume> {
        let prefix = format!("{}-", self.name);
        self.facts.volumes.iter().filter(move |held| match &held.stack {
            Some(stack) => *stack == self.name,
            None => held.job.starts_with(&prefix),
        })
    }

    /// The default name of the image that a service builds.
    pub(crate) fn image_of(&self, service: &str) -> String {
        format!("{}:latest", job_name(self.images_of.unwrap_or(&self.name), service))
    }

    pub(crate) fn note(&mut self, at: &Place, text: impl std::fmt::Display) {
        if self.notes.len() < MAX_NOTES {
            self.notes.push(at.says(text));
        }
    }

    /// Adds a note for each key of a map that is not in `known`.
    fn note_unknown_keys(&mut self, what: &str, node: &Node, known: &[&str]) -> Result {
        let room = MAX_NOTES.saturating_sub(self.notes.len());
        for (key, node) in node.keys()?.filter(|(key, _)| !known.contains(key)).take(room) {
            self.note(&node.at, format!("`{what}.{key}` has no effect here"));
        }
        Ok(())
    }

    /// Adds a note for each extension that resembles `x-covey`. All other extensions are ignored silently.
    fn note_misspelled_extensions(&mut self, node: &Node) {
        for (key, node) in node.entries().into_iter().flatten() {
            let is_similar = key.to_lowercase().starts_with("x-cov") && key.len() <= "x-covey".len() + 1;
            if is_similar && key != "x-covey" {
                self.note(&node.at, format!("`{key}` has no effect here; did you mean `x-covey`?"));
            }
        }
    }

    /// Looks up an entry in the top-level `networks`, `volumes`, `secrets` or `configs`.
    fn definition(&self, kind: &str, name: &str, at: &Place) -> Result<&'a Node> {
        let found = self.top.get(kind).and_then(|all| all.declared(name));
        let hint = format!("add it below `{kind}:` at the top level");
        found.ok_or_else(|| at.says(format!("`{name}` is not defined")).hint(hint))
    }
}

impl<'a> Service<'a> {
    /// Converts the keys that do not depend on other services.
    pub(crate) fn read(
        name: &'a str,
        node: &'a Node,
        project: &mut Project<'a>,
        errors: &mut Vec<Message>,
    ) -> Self {
        let job = job_name(&project.name, name);
        // Settle quickly, since Compose does not wait for containers either. One second still catches a
        // container that exits immediately.
        let task = json!({"network": "private", "settle": "1s"});
        let mut service = Service {
            name,
            node,
            job: Job {
                document: json!({"name": job, "stack": project.name, "task": task}),
                image: project.image_of(name),
                name: job,
                place: node.at.clone(),
                service_name: name.to_owned(),
                ..Job::default()
            },
            aliases: BTreeMap::from([(name.to_lowercase(), node.at.clone())]),
            needs: Vec::new(),
            sharing: sidecars::Sharing::default(),
            published: Vec::new(),
            ports: BTreeSet::new(),
            volumes: BTreeSet::new(),
            folder_node: None,
            is_needed: false,
            must_succeed: false,
        };
        match node.keys() {
            Ok(keys) => errors.extend(keys.filter_map(|(key, node)| service.key(key, node, project).err())),
            Err(error) => errors.push(error),
        }
        errors.extend(service.networks(project).err());
        project.note_misspelled_extensions(node);
        dot_dots::resolve(&mut service.job.document);
        service
    }

    fn key(&mut self, key: &str, node: &'a Node, project: &mut Project<'a>) -> Result {
        let at = &node.at;
        match key {
            // `load`, `stack` and `finish` read these.
            "extends" | "profiles" | "restart" | "command" | "entrypoint" | "environment" | "env_file"
            | "mem_reservation" => {}
            // Ignore empty values, which result from unset variables.
            "container_name" | "hostname" | "user" | "stop_signal" | "working_dir"
                if node.text()?.trim_matches(':').is_empty() => {}
            "image" => {
                self.job.image = node.text()?.to_owned();
                self.job.names_image = true;
            }
            "build" => self.build(node, project)?,
            "pull_policy" if node.text()? == "always" => self.job.pulls = true,
            "pull_policy" if matches!(node.text()?, "missing" | "if_not_present" | "build") => {}
            "pull_policy" if units::is_pull_interval(node.text()?) => {
                self.set(&["pull_every"], units::pull_interval(node)?, at)
            }
            "container_name" => _ = self.aliases.insert(node.text()?.to_lowercase(), at.clone()),
            "hostname" => {
                let name = node.text()?.trim_end_matches('.');
                self.aliases.insert(name.to_lowercase(), at.clone());
                self.set(&["task", key], name, at);
            }
            // `${UID}:${GID}` ends in a colon if only the group is unset.
            "user" => self.set(&["task", key], node.text()?.trim_end_matches(':'), at),
            "stop_signal" => self.set(&["task", key], node.text()?, at),
            "working_dir" => self.set(&["task", "workdir"], node.text()?, at),
            "stop_grace_period" => self.set(&["task", "grace"], units::time(node)?, at),
            "init" | "read_only" => self.set(&["task", key], node.flag()?, at),
            "tty" | "stdin_open" if node.text()?.is_empty() => {}
            "tty" | "stdin_open" => self.set(&["task", key], node.flag()?, at),
            "post_start" | "pre_stop" => self.hooks(key, node, project)?,
            "healthcheck" => self.healthcheck(node, project)?,
            "depends_on" => self.depends_on(node, project)?,
            "links" => {
                for item in node.items()? {
                    let (service, alias) = units::split(item.text()?, ':');
                    let at = &item.at;
                    self.needs.push(Need { service, condition: "started", is_required: true, alias, at });
                }
            }
            "ports" => node.items()?.iter().try_for_each(|item| self.port(item, project))?,
            "expose" => node.items()?.iter().try_for_each(|item| self.expose(item))?,
            // `read` converts this last, because it has a default and depends on `network_mode`.
            "networks" => {}
            "network_mode" | "pid" | "ipc" if sidecars::is_reference(node) => {
                self.share_namespace(key, node, project)?
            }
            "volumes_from" => self.volumes_from(node, project)?,
            "network_mode" => self.network_mode(node, project)?,
            "extra_hosts" => self.extra_hosts(node, project)?,
            "sysctls" => {
                for (name, value) in node.entries()? {
                    self.set(&["task", key, name], value.text()?, &value.at);
                }
            }
            "volumes" => self.mounts(node, project)?,
            "tmpfs" => node.items()?.iter().try_for_each(|item| self.tmpfs(item, project))?,
            "shm_size" => self.mount_tmpfs("/dev/shm", Some(units::size(node)?), at),
            "secrets" | "configs" => {
                let added = node.items()?.iter().try_for_each(|item| self.file(key, item, project));
                self.job.file_errors.extend(added.err());
            }
            "devices" => self.devices(node)?,
            "privileged" => self.privileged(node)?,
            "pid" | "ipc" | "uts" | "cgroup" if node.text()? == "host" => self.host_namespace(key, node),
            "cap_add" => node.items()?.iter().try_for_each(|item| self.capability(item, project))?,
            "cap_drop" => self.drop_capabilities(node)?,
            "security_opt" => {
                node.items()?.iter().try_for_each(|item| self.security_option(item, project))?
            }
            "ulimits" => self.ulimits(node)?,
            "group_add" => self.copy_list("groups", node)?,
            "dns" => self.copy_list("dns_servers", node)?,
            "dns_opt" => self.copy_list("dns_options", node)?,
            "dns_search" => self.copy_list(key, node)?,
            "userns_mode" if node.text()? == "host" => {
                self.set(&["task", "privileges", "host_users"], true, at)
            }
            "labels" => self.labels(node, project)?,
            "logging" => self.logging(node, project)?,
            "deploy" => self.deploy(node, project)?,
            "scale" => self.set(&["count"], node.whole()?, at),
            "cpus" | "mem_limit" | "pids_limit" => self.limit(key, node)?,
            "cpu_quota" => self.cpu_quota(node)?,
            // `cpu_quota` reads this.
            "cpu_period" => {}
            "gpus" => node.items()?.iter().try_for_each(|item| self.gpu(item))?,
            "runtime" if node.text()? == "nvidia" => self.nvidia_runtime(node)?,
            // This only permits other services to join the namespace.
            "ipc" if node.text()? == "shareable" => {}
            "platform" => self.platform(node)?,
            _ => check_unsupported_key(key, node, project)?,
        }
        Ok(())
    }

    /// Converts what depends on several keys, or on other services.
    pub(crate) fn finish(mut self, project: &mut Project<'a>) -> Result<Job> {
        let node = self.node;
        let Some(named) = node.get("image").or(node.get("build")) else {
            return Err(node.at.says(format!("the service `{}` has neither `image` nor `build`", self.name)));
        };
        self.set(&["task", "image"], self.job.image.clone(), &named.at);
        self.command()?;
        self.environment(project)?;
        let recreations = [self.name, ALL_SERVICES].map(|name| project.recreated.get(name).copied());
        if let Some(release) = recreations.into_iter().flatten().max() {
            self.set(&["task", "env", RECREATED_VARIABLE], release.to_string(), &node.at);
        }
        self.restart(project)?;
        self.reservations()?;
        note_ignored(node, project)?;
        let own: Vec<&Node> =
            [project.top, node].into_iter().filter_map(|node| node.get("x-covey")).collect();
        own.iter().try_for_each(|keys| self.override_keys(&mut Vec::new(), keys, project.rules))?;
        // This follows `x-covey`, whose `require` replaces the whole list.
        if let Some(name) = self.folder_node.take() {
            self.push(&["require"], format!("node={name}"), &node.at);
        }
        self.traefik_domains(project)?;
        self.finish_ports(project)?;
        self.allow_new_privileges_by_default();
        self.names();
        Ok(self.job)
    }

    /// The value that `x-covey` will give to a key when the service is finished.
    fn overridden<'p>(&'p self, key: &str, project: &'p Project<'_>) -> Option<&'p str> {
        [self.node, project.top].into_iter().find_map(|node| node.get("x-covey")?.get(key)?.as_text())
    }

    /// Returns the service's task count, or the highest count of its range.
    pub(crate) fn count(&self, project: &Project<'_>) -> u64 {
        let overridden = [self.node, project.top].into_iter().find_map(|node| {
            let count = node.get("x-covey")?.get("count")?;
            count.get("max").unwrap_or(count).as_text()?.parse::<u64>().ok()
        });
        overridden.or(self.job.document["count"].as_u64()).unwrap_or(1)
    }

    /// Returns the host paths that tie this service to others.
    pub(crate) fn node_paths(&self, project: &Project<'_>) -> Vec<NodePath> {
        let is_exempt = self.overridden("kind", project) == Some("system")
            || self.overridden(PATHS_KEY, project) == Some(PER_NODE);
        if is_exempt { Vec::new() } else { paths::node_paths(&self.job.document) }
    }

    /// Applies `x-covey`, which contains job file keys.
    fn override_keys<'n>(&mut self, path: &mut Vec<&'n str>, keys: &'n Node, rules: JobRules) -> Result {
        for (key, node) in keys.entries()? {
            path.push(key);
            if !matches!(node.data, Data::Map(_)) {
                self.job.extended.insert(path.join("."));
            }
            if path[..] == ["domain"] {
                // `route_domains` turns a single route into a list.
                let is_list = matches!(node.data, Data::List(_));
                self.record_places(if is_list { "domain" } else { "domain.0" }, node);
            }
            match &node.data {
                _ if ["name", "stack", "builder"].contains(&path[0]) || path[..] == ["task", "image"] => {
                    return Err(node.at.says(format!("`x-covey` cannot change `{key}`")));
                }
                _ if path[..] == [PATHS_KEY] => match node.text()? {
                    PER_NODE => self.set(&["labels", PATHS_KEY], PER_NODE, &node.at),
                    "shared" => {
                        let labels = self.job.document.get_mut("labels").and_then(Value::as_object_mut);
                        labels.into_iter().for_each(|labels| _ = labels.remove(PATHS_KEY));
                    }
                    other => {
                        let hint = format!("use shared (the default) or {PER_NODE}");
                        return node.at.refuse(format!("`{PATHS_KEY}` cannot be `{other}`"), hint);
                    }
                },
                Data::Map(_) => self.override_keys(path, node, rules)?,
                // As in `command`, Compose has resolved the variables, and any `$` that remains is for the shell.
                Data::List(words) if path[..] == ["backup", "dump"] => {
                    let words: Result<Vec<String>> =
                        words.iter().map(|word| word.text().map(literal)).collect();
                    self.set(path, words?, &node.at);
                }
                _ => self.set(path, to_json_value(node, path, rules), &node.at),
            }
            path.pop();
        }
        Ok(())
    }

    /// Records the source locations of a value and of everything in it.
    fn record_places(&mut self, path: &str, node: &Node) {
        self.job.places.insert(path.to_owned(), node.at.clone());
        match &node.data {
            Data::List(items) => {
                for (position, item) in items.iter().enumerate() {
                    self.record_places(&format!("{path}.{position}"), item);
                }
            }
            Data::Map(entries) => {
                for (key, value) in entries {
                    self.record_places(&format!("{path}.{key}"), value);
                }
            }
            Data::Null | Data::Text(_) => {}
        }
    }

    /// Sets a value in the job document and records its source location.
    pub(crate) fn set(&mut self, path: &[&str], value: impl Into<Value>, at: &Place) {
        *self.slot(path) = value.into();
        for n in 2..path.len() {
            self.job.places.entry(path[..n].join(".")).or_insert_with(|| at.clone());
        }
        self.job.places.insert(path.join("."), at.clone());
    }

    /// Appends a value to a list in the job document, unless it is already present.
    pub(crate) fn push(&mut self, path: &[&str], value: impl Into<Value>, at: &Place) {
        let slot = self.slot(path);
        let value = value.into();
        let mut items = if let Value::Array(items) = slot.take() { items } else { Vec::new() };
        let position = items.iter().position(|known| *known == value).unwrap_or(items.len());
        if position == items.len() {
            items.push(value);
        }
        *slot = Value::Array(items);
        self.job.places.entry(path.join(".")).or_insert_with(|| at.clone());
        self.job.places.insert(format!("{}.{position}", path.join(".")), at.clone());
    }

    fn slot(&mut self, path: &[&str]) -> &mut Value {
        path.iter().fold(&mut self.job.document, |table, key| {
            if !table.is_object() {
                *table = Value::Object(Map::new());
            }
            &mut table[*key]
        })
    }

    /// Adds a remark that is shown when the job is first created.
    pub(crate) fn remark(&mut self, at: &Place, text: String) {
        self.job.remarks.push(at.says(text));
    }

    /// Adds a remark that starts with the service's name.
    pub(crate) fn remark_that_it(&mut self, at: &Place, text: &str) {
        self.remark(at, format!("`{}` {text}", self.name));
    }

    fn build(&mut self, node: &Node, project: &mut Project<'_>) -> Result {
        // `never` forbids a pull, so the image can only come from a build.
        if let Some(policy) = self.node.text_of("pull_policy")?
            && !["", "build", "never"].contains(&policy)
            && self.node.get("image").is_some()
        {
            project.note(
                &node.at,
                format!("`pull_policy` is `{policy}`, so `image` is used instead of a build"),
            );
            return Ok(());
        }
        for key in ["ssh", "additional_contexts"] {
            if let Some(node) = node.get(key) {
                let hint =
                    "build the image yourself, send it with `covey image push`, and name it in `image`";
                let refusal = node.at.says(format!("covey cannot build with `{key}`")).hint(hint);
                let risk = "the steps of the build that need it fail";
                project.refuse_unless_ignored(Ignorable { key: &format!("build.{key}"), risk }, refusal)?;
            }
        }
        let known = [
            "context",
            "dockerfile",
            "dockerfile_inline",
            "target",
            "args",
            "secrets",
            "ssh",
            "additional_contexts",
        ];
        project.note_unknown_keys("build", node, &known)?;
        let context = node.text_of("context")?.unwrap_or(".");
        let is_url = context.contains("://") || context.starts_with("git@");
        let at = &node.get("context").unwrap_or(node).at;
        let context: std::path::PathBuf = if is_url { context.into() } else { at.resolve(context) };
        let dockerfile =
            node.text_of("dockerfile")?.map(|file| if is_url { file.into() } else { context.join(file) });
        let inline = node.text_of("dockerfile_inline")?.map(str::to_owned);
        if inline.is_some() && (is_url || dockerfile.is_some()) {
            let text =
                "`dockerfile_inline` cannot be combined with `dockerfile`, or with a URL as the context";
            return node.at.refuse(text, "remove one of them");
        }
        let arguments = node.get("args").map(|args| pairs(args, &project.variables)).transpose()?;
        let arguments =
            arguments.into_iter().flatten().map(|(name, value, _)| (name.to_owned(), value)).collect();
        let target = node.text_of("target")?.map(str::to_owned);
        // Fall back to `image` if there is no Dockerfile. Projects often publish one Compose file for users
        // with and without the sources.
        let usual = ["Dockerfile", "Containerfile"].map(|name| context.join(name));
        let files = dockerfile.as_ref().map_or(&usual[..], std::slice::from_ref);
        let is_missing = !is_url
            && inline.is_none()
            && files.iter().all(|file| project.disk.knows(file) && project.disk.is_directory(file).is_none());
        if is_missing && self.node.get("image").is_some() {
            let text = format!("there is no {}, so `image` is used as it is", files[0].display());
            project.note(&node.at, text);
            return Ok(());
        }
        let secrets = build_secrets::read(node, project)?;
        self.job.build = Some(Build { context, is_url, dockerfile, inline, secrets, target, arguments });
        Ok(())
    }

    fn depends_on(&mut self, node: &'a Node, project: &mut Project<'_>) -> Result {
        for (service, need) in node.entries()? {
            project.note_unknown_keys("depends_on", need, &["condition", "required"])?;
            let condition = match need.text_of("condition")? {
                None | Some("service_started") => "started",
                Some("service_healthy") => "ready",
                Some("service_completed_successfully") => "succeeded",
                Some(other) => {
                    let hint = "use service_started, service_healthy or service_completed_successfully";
                    return need.at.refuse(format!("`{other}` is not a condition"), hint);
                }
            };
            let is_required = need.flag_of("required")?.unwrap_or(true);
            self.needs.push(Need { service, condition, is_required, alias: None, at: &need.at });
        }
        Ok(())
    }
}

/// Converts the `x-covey` value at `path` to JSON. The key decides on a scalar's type, because a variable is always text.
fn to_json_value(node: &Node, path: &[&str], rules: JobRules) -> Value {
    match &node.data {
        Data::Null => Value::Null,
        Data::Text(text) => match text.parse() {
            Ok(typed @ (Value::Number(_) | Value::Bool(_))) if (rules.takes)(path, &typed) => typed,
            _ => text.as_str().into(),
        },
        Data::List(items) => items.iter().map(|item| to_json_value(item, path, rules)).collect(),
        Data::Map(entries) => entries
            .iter()
            .map(|(key, node)| (key.clone(), to_json_value(node, &[path, &[key.as_str()]].concat(), rules)))
            .collect(),
    }
}

// Notes about the options of a GPU request that covey ignores.

fn note_ignored(service: &Node, project: &mut Project<'_>) -> Result {
    let reserved = || service.get("deploy")?.get("resources")?.get("reservations")?.get("devices");
    for requests in service.get("gpus").into_iter().chain(reserved()) {
        for request in requests.items()?.iter().filter(|request| request.as_text().is_none()) {
            note_gpu_options(request, project)?;
        }
    }
    Ok(())
}

fn note_gpu_options(request: &Node, project: &mut Project<'_>) -> Result {
    for (key, node) in request.keys()? {
        let is_honoured = match key {
            "count" => true,
            "driver" => node.text()? == "nvidia",
            "capabilities" => node.items()?.iter().any(|item| item.as_text() == Some("gpu")),
            _ => false,
        };
        if !is_honoured {
            project
                .note(&node.at, format!("`{key}` has no effect here: covey chooses among the node's GPUs"));
        }
    }
    Ok(())
}

// Converts `post_start` and `pre_stop` into processes of the task.

const HOOK_KEYS: [&str; 5] = ["command", "user", "privileged", "working_dir", "environment"];

impl Service<'_> {
    /// `kind` is the Compose key, which is also the kind of the processes.
    fn hooks(&mut self, kind: &str, node: &Node, project: &mut Project<'_>) -> Result {
        for (index, hook) in node.items()?.iter().enumerate() {
            project.note_unknown_keys(kind, hook, &HOOK_KEYS)?;
            if hook.flag_of("privileged")? == Some(true) && !self.is_privileged() {
                let hint = "give the service what the hook needs with `cap_add`";
                let refusal = hook.at.says("covey cannot run a hook with `privileged`").hint(hint);
                let risk = "the hook has only the rights of its service";
                project
                    .refuse_unless_ignored(Ignorable { key: &format!("{kind}.privileged"), risk }, refusal)?;
            }
            let name = format!("{}-{}", kind.replace('_', "-"), index + 1);
            let command = words(hook.need("command")?)?;
            let mut process = json!({"name": name, "kind": kind, "command": command});
            if let Some(user) = hook.text_of("user")?.filter(|text| !text.is_empty()) {
                process["user"] = json!(user);
            }
            if let Some(directory) = hook.text_of("working_dir")?.filter(|text| !text.is_empty()) {
                process["workdir"] = json!(directory);
            }
            if let Some(environment) = hook.get("environment") {
                for (variable, value, _) in pairs(environment, &project.variables)? {
                    process["env"][variable] = json!(literal(&value));
                }
            }
            self.push(&["task", "process"], process, &hook.at);
        }
        Ok(())
    }
}

// Service keys that have no equivalent in a job.

/// Keys that can be ignored without breaking the container, each with what covey does instead.
const NO_EFFECT: [(&str, &str); 6] = [
    ("attach", "`covey logs` shows the output of a service"),
    (
        "pull_policy pull_refresh_after",
        "an image is pulled if no node has it, with `always`, or on a timer with `daily`, `weekly` or `every_12h`",
    ),
    ("external_links", "other jobs are reached by their names"),
    (
        "memswap_limit mem_swappiness oom_kill_disable oom_score_adj cpu_shares cpu_count cpu_percent \
         cpu_rt_runtime cpu_rt_period cpuset blkio_config storage_opt",
        "covey has `cpus`, `mem_limit` and `mem_reservation`, and measures what a task needs",
    ),
    ("develop", "`covey up` again sends what has changed"),
    (
        "annotations label_file domainname mac_address cgroup cgroup_parent isolation credential_spec userns_mode",
        "",
    ),
];

/// Keys that a container depends on but covey does not support, each with an alternative.
const IMPOSSIBLE: [(&str, &str); 5] = [
    ("pid ipc uts", "every task has its own; `[[task.process]]` runs several programs in one task"),
    ("runtime", "covey is its own runtime; `gpus` asks for a GPU"),
    ("device_cgroup_rules", "name the devices in `devices`"),
    ("use_api_socket", "covey runs containers without Docker"),
    ("provider models", "run it as a service with an `image`"),
];

/// The keys to suggest for a misspelled one.
const COMMON_KEYS: &str = "build cap_add cap_drop command configs container_name cpus depends_on deploy devices dns \
    entrypoint env_file environment expose extends extra_hosts group_add healthcheck hostname image init labels links \
    logging mem_limit mem_reservation network_mode networks platform ports privileged profiles pull_policy read_only \
    restart secrets security_opt shm_size stdin_open stop_grace_period stop_signal sysctls tmpfs tty ulimits user \
    volumes volumes_from working_dir";

/// Says what to do about a key that Compose does not have.
fn hint_for_unknown(key: &str) -> String {
    let distance = |known: &&str| strsim::osa_distance(key, known);
    let alike = COMMON_KEYS.split_whitespace().filter(|known| known.len().abs_diff(key.len()) <= 2);
    match alike
        .min_by_key(distance)
        .filter(|known| distance(known) <= 2 && distance(known) * 3 <= known.len())
    {
        Some(known) => format!("did you mean `{known}`?"),
        None => "check the spelling; keys of a job file belong below `x-covey:`".to_owned(),
    }
}

/// Adds a note for a key that has no effect, unless its value matches what covey does anyway.
///
/// # Errors
/// Fails if the key is unknown or requires something that covey cannot do.
fn check_unsupported_key(key: &str, node: &Node, project: &mut Project<'_>) -> Result {
    let find = |table: &[(&str, &'static str)]| {
        table.iter().find(|(keys, _)| keys.split_whitespace().any(|known| known == key)).map(|(_, way)| *way)
    };
    let is_usual = matches!(node.as_text(), Some("false" | "" | "private" | "runc"));
    let ignorable = Ignorable { key, risk: "the service fails if it depends on that setting" };
    match (find(&NO_EFFECT), find(&IMPOSSIBLE)) {
        (None, None) => {
            let hint = hint_for_unknown(key);
            let refusal = node.at.says(format!("`{key}` is not a key of a Compose service")).hint(hint);
            project.refuse_unless_ignored(ignorable, refusal)?;
        }
        _ if is_usual => {}
        (Some(""), _) => project.note(&node.at, format!("`{key}` has no effect here")),
        (Some(way), _) => project.note(&node.at, format!("`{key}` has no effect here: {way}")),
        (_, Some(way)) => {
            let refusal = node.at.says(format!("covey does not support `{key}`")).hint(way);
            // Without its provider, nothing is left of a service.
            if key == "provider" {
                return Err(refusal);
            }
            project.refuse_unless_ignored(ignorable, refusal)?;
        }
    }
    Ok(())
}

// The networks of a service, which decide what it can connect to.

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
    fn networks(&mut self, project: &mut Project<'_>) -> Result {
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
        for key in ["ipv4_address", "ipv6_address"] {
            let Some(fixed) = options.get(key) else { continue };
            let hint = format!(
                "addresses depend on the node: remove it, and let the others use the name {}",
                self.name
            );
            let refusal = fixed.at.says("covey cannot give a task a fixed address").hint(hint);
            let risk = "whatever connects to that address, or trusts it, stops working";
            project.refuse_unless_ignored(Ignorable { key, risk }, refusal)?;
        }
        project.note_unknown_keys("networks", options, &["aliases", "ipv4_address", "ipv6_address"])?;
        for alias in options.items_of("aliases")? {
            self.aliases.insert(alias.text()?.to_lowercase(), alias.at.clone());
        }
        Ok(())
    }

    fn network_mode(&mut self, node: &Node, project: &mut Project<'_>) -> Result {
        match node.text()? {
            "" | "bridge" | "default" => {}
            mode @ ("host" | "none") => self.set(&["task", "network"], mode, &node.at),
            other => {
                let hint = "use bridge, host, none or service:NAME";
                let refusal =
                    node.at.says(format!("covey does not support `network_mode: {other}`")).hint(hint);
                let risk = "the service joins the stack's network instead";
                project.refuse_unless_ignored(Ignorable { key: "network_mode", risk }, refusal)?;
            }
        }
        Ok(())
    }
}
