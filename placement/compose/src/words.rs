//! Translates job keys back into the words of a Compose file, for messages about a converted job.

use serde_json::Value;

use crate::{Job, Place};

/// Job keys, each with the Compose keys that can set it. A key comes before the table that contains it.
const KEYS: &[(&str, &[&str])] = &[
    ("task.memory.min", &["mem_reservation", "deploy.resources.reservations.memory"]),
    ("task.memory", &["mem_limit", "deploy.resources.limits.memory"]),
    ("task.cpu.min", &["deploy.resources.reservations.cpus"]),
    ("task.cpu", &["cpus"]),
    ("task.pids", &["pids_limit", "deploy.resources.limits.pids"]),
    ("task.image", &["image", "build"]),
    ("task.command", &["entrypoint", "command"]),
    ("task.args", &["command"]),
    ("task.env", &["environment"]),
    ("task.user", &["user"]),
    ("task.workdir", &["working_dir"]),
    ("task.hostname", &["hostname"]),
    ("task.grace", &["stop_grace_period"]),
    ("task.stop_signal", &["stop_signal"]),
    ("task.network", &["network_mode"]),
    ("task.ports", &["ports", "expose"]),
    ("task.hosts", &["extra_hosts"]),
    ("task.volumes", &["volumes", "tmpfs", "shm_size"]),
    ("task.secrets", &["secrets"]),
    ("task.sysctls", &["sysctls"]),
    ("task.ulimits", &["ulimits"]),
    ("task.privileges.privileged", &["privileged"]),
    ("task.privileges.capabilities", &["cap_add"]),
    ("task.privileges.devices", &["devices"]),
    ("task.ready.start", &["healthcheck.start_period"]),
    ("task.ready.failures", &["healthcheck.retries"]),
    ("task.ready.interval", &["healthcheck.interval"]),
    ("task.ready.timeout", &["healthcheck.timeout"]),
    ("task.ready", &["healthcheck"]),
    ("task.image_check.timeout", &["healthcheck.timeout"]),
    ("task.image_check", &["healthcheck"]),
    ("publish", &["ports"]),
    ("networks", &["networks"]),
    ("depends_on", &["depends_on"]),
    ("count", &["deploy.replicas", "scale"]),
    ("max_per.node", &["deploy.placement.max_replicas_per_node"]),
    ("max_unavailable", &["deploy.update_config.parallelism"]),
];

/// Whether a dotted key is `table`, or is inside it.
fn is_within(key: &str, table: &str) -> bool {
    key.strip_prefix(table).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// Converts an amount of memory or CPU to Compose's notation.
fn compose_value(key: &str, value: &str) -> String {
    if is_within(key, "task.memory")
        && let Some(amount) = value.strip_suffix("iB")
    {
        return amount.to_lowercase();
    }
    match value.strip_suffix('m').and_then(|milli| milli.parse::<u32>().ok()) {
        Some(milli) if is_within(key, "task.cpu") => (f64::from(milli) / 1000.0).to_string(),
        _ => value.to_owned(),
    }
}

impl Job {
    /// Says where a dotted key is written.
    fn file_and_line(&self, key: &str) -> String {
        let place = self.place_of_key(key);
        format!("{}:{}", place.source.path.display(), place.line())
    }

    fn place_of_key(&self, key: &str) -> &Place {
        self.place_of(&key.split('.').map(str::to_owned).collect::<Vec<_>>())
    }

    /// Whether `x-covey` has set a dotted key, a part of it, or a table that contains it.
    fn is_extended(&self, key: &str) -> bool {
        self.extended.iter().any(|other| is_within(key, other) || is_within(other, key))
    }

    /// Returns the Compose key for a dotted job key. Of several spellings, it prefers the one in the file.
    fn compose_key(&self, key: &str) -> Option<&'static str> {
        let (_, names) = KEYS.iter().find(|(table, _)| is_within(key, table) && !self.is_extended(key))?;
        let place = self.place_of_key(key);
        let written = place.source.text.get(place.span.clone());
        names.iter().find(|name| name.rsplit('.').next() == written).or(names.first()).copied()
    }

    /// Names the service, and the Compose key that sets a dotted job key.
    pub fn name_key(&self, key: &str) -> String {
        let service = &self.service_name;
        match self.compose_key(key).or(self.is_extended(key).then_some("x-covey")) {
            Some(name) => format!("`{name}` of the service `{service}`"),
            None => format!("the service `{service}`"),
        }
    }

    /// Like [`Self::name_key`], with the file and the line.
    pub fn locate_key(&self, key: &str) -> String {
        format!("{} ({})", self.name_key(key), self.file_and_line(key))
    }

    /// Like [`Self::locate_key`], if the service sets the key. Of a range, the minimum counts.
    pub fn locate_written(&self, key: &str) -> Option<String> {
        let value = key.split('.').try_fold(&self.document, |outer, step| outer.get(step))?;
        match value.is_object() {
            true => self.locate_written(&format!("{key}.min")),
            false => Some(self.locate_key(key)),
        }
    }

    /// Replaces the names of job keys in a message with those of Compose keys.
    pub fn reword(&self, text: &str) -> String {
        let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"._".contains(c);
        let mut reworded = String::new();
        for piece in text.split_inclusive(is_separator) {
            let word = piece.trim_end_matches(is_separator).trim_end_matches('.');
            // A key without a dot, such as `count`, may be an ordinary word. A key before `=` is part of a command.
            let is_quoted = reworded.ends_with('`') && piece.ends_with('`');
            let is_key = (word.contains('.') || is_quoted)
                && !piece.ends_with('=')
                && KEYS.iter().any(|(key, _)| *key == word);
            match self.compose_key(word).filter(|_| is_key) {
                Some(name) => reworded.push_str(&piece.replacen(word, name, 1)),
                None => reworded.push_str(piece),
            }
        }
        reworded
    }

    /// Says how to write a new value into the files, unless they have it or the key is not within `table`.
    /// `text` is the value as `covey set` reads it.
    pub fn describe_edit(
        &self,
        key: &str,
        value: &Value,
        text: String,
        table: Option<&str>,
    ) -> Option<String> {
        if table.is_some_and(|table| !is_within(key, table)) || key == "task.image" && *value == self.image {
            return None;
        }
        if key == "task.ports"
            && let Some(edit) = self.describe_moved_port(value)
        {
            return Some(edit);
        }
        // JSON is valid YAML.
        let value = if value.is_object() { value.to_string() } else { text };
        let setting = match self.compose_key(key) {
            Some(name) => format!("{name}: {}", compose_value(key, &value)),
            None => {
                key.rsplit('.').chain(["x-covey"]).enumerate().fold(value, |inner, (depth, name)| match depth
                {
                    0 => format!("{name}: {inner}"),
                    _ => format!("{name}: {{ {inner} }}"),
                })
            }
        };
        let line = self.file_and_line(key);
        Some(format!("set `{setting}` in the service `{}` ({line})", self.service_name))
    }

    /// `ports` is a list in which one item has the form `NAME=EXPECTED:FOUND`.
    fn describe_moved_port(&self, ports: &Value) -> Option<String> {
        let mut ports = ports.as_array()?.iter().filter_map(Value::as_str);
        let (expected, found) = ports.find_map(|port| port.split_once('=')?.1.split_once(':'))?;
        let mut published = self.document["publish"].as_array().into_iter().flatten();
        let position =
            published.position(|item| item.as_str().and_then(|it| it.rsplit(':').next()) == Some(expected));
        let key = match position {
            Some(position) => format!("publish.{position}"),
            None if self.is_extended("domain") => "domain".to_owned(),
            None => "task.ports".to_owned(),
        };
        Some(format!("change the container's port from {expected} to {found} in {}", self.locate_key(&key)))
    }
}
