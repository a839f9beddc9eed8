//! How many tasks run, where, and with which limits.

use serde_json::{Value, json};

use super::{Project, Service, traefik::HTTP_PREFIX};
use crate::{
    message::Result,
    units::{self, show_size},
    yaml::Node,
};

/// The limits of a job's labels.
const MAX_LABELS: usize = 16;
const MAX_LABEL_BYTES: usize = 256;
const DEFAULT_CPU_PERIOD_US: u64 = 100_000;

impl Service<'_> {
    pub(super) fn deploy(&mut self, node: &Node, project: &mut Project<'_>) -> Result {
        let known =
            ["replicas", "mode", "labels", "resources", "placement", "update_config", "restart_policy"];
        project.note_unknown_keys("deploy", node, &known)?;
        for (key, node) in node.keys()? {
            match key {
                "replicas" => self.set(&["count"], node.whole()?, &node.at),
                "mode" => match node.text()? {
                    "replicated" => {}
                    "global" => self.set(&["kind"], "system", &node.at),
                    "replicated-job" => self.set(&["kind"], "batch", &node.at),
                    other => {
                        let error = node.at.says(format!("covey has no mode `{other}`"));
                        return Err(error.hint("use replicated, global or replicated-job"));
                    }
                },
                "labels" => self.labels(node, project)?,
                "resources" => self.resources(node, project)?,
                "placement" => self.placement(node, project)?,
                "update_config" => self.update(node, project)?,
                _ => {}
            }
        }
        Ok(())
    }

    fn resources(&mut self, node: &Node, project: &mut Project<'_>) -> Result {
        project.note_unknown_keys("resources", node, &["limits", "reservations"])?;
        if let Some(limits) = node.get("limits") {
            project.note_unknown_keys("limits", limits, &["cpus", "memory", "pids"])?;
            limits.keys()?.try_for_each(|(key, node)| self.limit(key, node))?;
        }
        let Some(reservations) = node.get("reservations") else { return Ok(()) };
        project.note_unknown_keys("reservations", reservations, &["cpus", "memory", "devices"])?;
        reservations.items_of("devices")?.iter().try_for_each(|device| self.gpu(device))
    }

    /// Converts a resource limit. Values of 0 and -1 mean no limit in Compose, and are ignored.
    pub(super) fn limit(&mut self, key: &str, node: &Node) -> Result {
        match key {
            _ if node.text()?.parse().is_ok_and(|number: f64| number <= 0.0) => {}
            "cpus" => self.set(&["task", "cpu"], node.text()?, &node.at),
            "memory" | "mem_limit" => self.set(&["task", "memory"], show_size(units::size(node)?), &node.at),
            "pids" | "pids_limit" => self.set(&["task", "pids"], node.whole()?, &node.at),
            _ => {}
        }
        Ok(())
    }

    /// Converts `cpu_quota` and `cpu_period` into a CPU limit.
    pub(super) fn cpu_quota(&mut self, node: &Node) -> Result {
        if is_unset(node) {
            return Ok(());
        }
        let period = self.node.get("cpu_period").filter(|period| !is_unset(period));
        let period_us = period.map_or(Ok(DEFAULT_CPU_PERIOD_US), Node::whole)?;
        let milli = node.whole()?.saturating_mul(1000).div_ceil(period_us.max(1));
        self.set(&["task", "cpu"], format!("{}.{:03}", milli / 1000, milli % 1000), &node.at);
        Ok(())
    }

    pub(super) fn gpu(&mut self, node: &Node) -> Result {
        let count = match node.get("count").map(Node::whole) {
            Some(Ok(count)) => count,
            _ => node.items_of("device_ids")?.len().max(1) as u64,
        };
        self.request_devices("gpu", count, &node.at);
        Ok(())
    }

    /// Converts `runtime: nvidia` into a request for one GPU, unless another key says how many.
    pub(super) fn nvidia_runtime(&mut self, node: &Node) -> Result {
        let service = self.node;
        let reserved = || service.get("deploy")?.get("resources")?.get("reservations")?.get("devices");
        if service.get("gpus").or_else(reserved).is_some() {
            return Ok(());
        }
        self.gpu(node)
    }

    /// Converts reservations into lowest requests. The limits must have been converted before.
    pub(super) fn reservations(&mut self) -> Result {
        let service = self.node;
        let reserved = |key: &str| service.get("deploy")?.get("resources")?.get("reservations")?.get(key);
        if let Some(node) = reserved("cpus").filter(|node| !is_unset(node)) {
            let text = node.text()?;
            let wrong = |_| node.at.says(format!("this must be a number of cores such as 0.5, not `{text}`"));
            let cores = text.parse::<f64>().map_err(wrong)?;
            let limit = self.job.document["task"]["cpu"].as_str().and_then(|text| text.parse::<f64>().ok());
            if let Some(limit) = limit.filter(|limit| cores > *limit) {
                return refuse_reservation(node, "CPU", &limit.to_string());
            }
            self.set_min("cpu", format!("{}m", (cores * 1000.0).round().max(1.0)).into(), node);
        }
        if let Some(node) =
            reserved("memory").or(service.get("mem_reservation")).filter(|node| !is_unset(node))
        {
            let bytes = units::size(node)?;
            let limit = &self.job.document["task"]["memory"];
            let limit = limit.as_str().map_or_else(|| limit.to_string(), str::to_owned);
            if units::bytes(&limit).is_some_and(|limit| bytes > limit) {
                return refuse_reservation(node, "memory", &limit);
            }
            if bytes > 0 {
                self.set_min("memory", show_size(bytes), node);
            }
        }
        Ok(())
    }

    /// Makes a resource automatic with this lowest request. Its limit, if it has one, becomes `max`.
    fn set_min(&mut self, key: &str, min: Value, reservation: &Node) {
        let slot = self.slot(&["task", key]);
        let limit = slot.take();
        if !limit.is_null() {
            *slot = json!({"max": limit});
        }
        self.set(&["task", key, "min"], min, &reservation.at);
    }

    /// Converts a platform such as `linux/arm64/v8` to an architecture constraint, because covey does not
    /// emulate other architectures.
    pub(super) fn platform(&mut self, node: &Node) -> Result {
        let architecture = node.text()?.split('/').find(|part| !["", "linux"].contains(part));
        architecture.into_iter().for_each(|name| self.push(&["require"], format!("arch={name}"), &node.at));
        Ok(())
    }

    fn placement(&mut self, node: &Node, project: &mut Project<'_>) -> Result {
        project.note_unknown_keys(
            "placement",
            node,
            &["constraints", "preferences", "max_replicas_per_node"],
        )?;
        for item in node.items_of("constraints")? {
            let text = item.text()?;
            let split = ["==", "!="]
                .into_iter()
                .find_map(|op| Some((text.split_once(op)?, op.strip_prefix('=').unwrap_or(op))));
            let Some(((field, value), op)) = split else {
                return Err(item.at.says("a constraint needs == or !="));
            };
            match node_label(field.trim()) {
                Some(label) => self.push(&["require"], format!("{label}{op}{}", value.trim()), &item.at),
                None => project.note(&item.at, format!("`{text}` has no effect here: use node.labels.NAME")),
            }
        }
        for item in node.items_of("preferences")? {
            let field = item.need("spread")?.text()?;
            self.push(&["spread"], node_label(field).unwrap_or(field), &item.at);
        }
        if let Some(most) = node.get("max_replicas_per_node") {
            self.set(&["max_per", "node"], most.whole()?, &most.at);
        }
        Ok(())
    }

    fn update(&mut self, node: &Node, project: &mut Project<'_>) -> Result {
        project.note_unknown_keys(
            "update_config",
            node,
            &["parallelism", "order", "delay", "monitor", "failure_action"],
        )?;
        for (key, node) in node.keys()? {
            let at = &node.at;
            match (key, node.as_text()) {
                ("parallelism", Some("0")) => self.set(&["max_unavailable"], "100%", at),
                ("parallelism", _) => self.set(&["max_unavailable"], node.whole()?, at),
                ("order", order) => self.set(&["update", "start_first"], order == Some("start-first"), at),
                ("delay", _) => self.set(&["update", "delay"], units::time(node)?, at),
                ("monitor", _) => self.set(&["update", "watch"], units::time(node)?, at),
                ("failure_action", Some("continue")) => {
                    project.note(at, "`continue`: covey rolls back a failed update")
                }
                ("failure_action", action) => self.set(&["update", "rollback"], action != Some("pause"), at),
                _ => {}
            }
        }
        Ok(())
    }

    /// Copies the labels that are valid and within the limits to the job, and adds a note about the rest.
    pub(super) fn labels(&mut self, node: &Node, project: &mut Project<'_>) -> Result {
        let is_word = |text: &str| {
            !text.is_empty() && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-/:+".contains(&b))
        };
        let mut dropped = Vec::new();
        let is_routed = node.entries()?.any(|(name, _)| name.starts_with(HTTP_PREFIX));
        for (name, value) in node.entries()? {
            // `traefik_domains` reads these.
            if name.starts_with(HTTP_PREFIX) || (is_routed && name == "traefik.enable") {
                continue;
            }
            let text = value.as_text().unwrap_or_default();
            let known = self.job.document["labels"].as_object().into_iter().flatten();
            let sizes: Vec<usize> =
                known.map(|(name, value)| name.len() + value.as_str().map_or(0, str::len)).collect();
            let fits = sizes.len() < MAX_LABELS
                && sizes.iter().sum::<usize>() + name.len() + text.len() < MAX_LABEL_BYTES;
            let is_reserved = ["owner", "kind", "band", "state", "stack"].contains(&name);
            match fits && is_word(name) && is_word(text) && !is_reserved && !name.starts_with("traefik.") {
                true => self.set(&["labels", name], text, &value.at),
                false => dropped.push(name),
            }
        }
        if !dropped.is_empty() {
            let note = node.at.says(format!("these `labels` have no effect here: {}", dropped.join(", ")));
            let is_proxy = !is_routed && dropped.iter().any(|name| name.starts_with("traefik."));
            project.notes.push(if is_proxy {
                note.hint("`x-covey: { domain: NAME }` gives HTTPS")
            } else {
                note
            });
        }
        Ok(())
    }

    pub(super) fn logging(&mut self, node: &Node, project: &mut Project<'_>) -> Result {
        let options = node.get("options");
        if let Some(size) = options.and_then(|options| options.get("max-size")) {
            let files = options.and_then(|options| options.get("max-file")).map_or(Ok(1), Node::whole)?;
            self.set(
                &["task", "logs"],
                show_size(units::size(size)?.saturating_mul(files).max(1 << 20)),
                &size.at,
            );
        }
        if let Some(driver) =
            node.text_of("driver")?.filter(|driver| !["json-file", "local"].contains(driver))
        {
            project.note(
                &node.at,
                format!("the `logging` driver {driver} has no effect here: `covey logs` shows the output"),
            );
            return Ok(());
        }
        options.map_or(Ok(()), |options| {
            project.note_unknown_keys("logging.options", options, &["max-size", "max-file"])
        })
    }
}

/// Whether a reservation means "none". An empty value results from an unset variable.
fn is_unset(node: &Node) -> bool {
    node.as_text().is_some_and(|text| text.is_empty() || text.parse().is_ok_and(|number: f64| number <= 0.0))
}

fn refuse_reservation(node: &Node, resource: &str, limit: &str) -> Result {
    let message = format!("the {resource} reservation of {} is above the limit of {limit}", node.text()?);
    node.at.refuse(message, "lower the reservation, or raise or remove the limit")
}

/// Maps a Swarm node attribute to the corresponding covey node label.
fn node_label(field: &str) -> Option<&str> {
    match field {
        "node.hostname" => Some("node"),
        "node.platform.arch" => Some("arch"),
        _ => field.strip_prefix("node.labels."),
    }
}
