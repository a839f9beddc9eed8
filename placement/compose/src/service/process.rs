//! What runs in the container: its command, environment, health check and rights, and whether it is restarted.

use std::collections::BTreeMap;

use serde_json::json;

use super::{Project, Service};
use crate::{
    Content, FileVariable, load,
    message::{Place, Result},
    units::{self, literal},
    variables::Variables,
    yaml::{Data, Node},
};

/// With the value `no`, this variable tells a node that a service has finished even if it exits with an error.
const RESTART_VARIABLE: &str = "COMPOSE_RESTART";

/// Returns the variables in `environment` or `build.args`. A variable without a value is taken from the
/// client's environment, if it is set there.
pub(super) fn pairs<'a>(node: &'a Node, client: &Variables) -> Result<Vec<(&'a str, String, &'a Place)>> {
    let mut all = Vec::new();
    for (name, value) in node.entries()? {
        let text = if value.is_null() { client.get(name).cloned() } else { Some(value.text()?.to_owned()) };
        all.extend(text.map(|text| (name, text, &value.at)));
    }
    Ok(all)
}

/// Reads a list, or splits a string as a shell would. Unlike in a shell, `#` does not start a comment,
/// because a password or colour may begin with it.
pub(super) fn words(node: &Node) -> Result<Vec<String>> {
    // U+FFFF is a noncharacter, which Unicode reserves for internal uses like this placeholder.
    const HASH: &str = "\u{ffff}";
    let words: Vec<String> = match &node.data {
        Data::Text(text) => {
            let words = shlex::split(&text.replace('#', HASH));
            let words = words.ok_or_else(|| node.at.says("a quote is not closed"))?;
            words.iter().map(|word| word.replace(HASH, "#")).collect()
        }
        _ => node.items()?.iter().map(|item| item.text().map(str::to_owned)).collect::<Result<_>>()?,
    };
    Ok(words.iter().map(|word| literal(word)).collect())
}

impl Service<'_> {
    pub(super) fn command(&mut self) -> Result {
        let service = self.node;
        let mut key = "args";
        if let Some(node) = service.get("entrypoint") {
            match words(node)? {
                // Without the image's entry point, `command` begins with the program.
                words if words.iter().all(String::is_empty) => key = "command",
                words => self.set(&["task", "command"], words, &node.at),
            }
        }
        match service.get("command") {
            Some(node) => self.set(&["task", key], words(node)?, &node.at),
            None if key == "command" => {
                return Err(service.at.says("without an `entrypoint` the service needs a `command`"));
            }
            None => {}
        }
        Ok(())
    }

    pub(super) fn environment(&mut self, project: &mut Project<'_>) -> Result {
        let service = self.node;
        let own = service.get("environment").map(|node| pairs(node, &project.variables)).transpose()?;
        let own = own.unwrap_or_default();
        // The lines of an `env_file` may refer to these.
        project.variables.of_service =
            own.iter().map(|(name, value, _)| ((*name).to_owned(), value.clone())).collect();
        let mut values = BTreeMap::new();
        for item in service.items_of("env_file")? {
            let path = item.at.resolve(item.get("path").unwrap_or(item).text()?);
            if item.flag_of("required")? == Some(false) && !project.disk.has_file(&path, Content::Variables) {
                continue;
            }
            let source = match load::read(project.disk, Content::Variables, &path, &path, Some(&item.at)) {
                Ok(source) => source,
                Err(error) => {
                    self.job.file_errors.push(error);
                    continue;
                }
            };
            let raw = item.text_of("format")? == Some("raw");
            for name in project.variables.read_file(&source, raw, &mut values)? {
                let written = &values[&name];
                let value = project.variables.overrides.get(&name).unwrap_or(written);
                self.set(&["task", "env", &name], literal(value), &item.at);
                project
                    .variables
                    .of_files
                    .insert(name, FileVariable { value: written.clone(), file: path.clone() });
            }
        }
        for (name, value, at) in own {
            self.set(&["task", "env", name], literal(&value), at);
        }
        Ok(())
    }

    /// Converts `healthcheck` to a readiness check. As with Compose, a container whose check fails is not
    /// restarted.
    pub(super) fn healthcheck(&mut self, node: &Node, project: &mut Project<'_>) -> Result {
        if node.flag_of("disable")? == Some(true) {
            self.set(&["task", "image_check"], false, &node.at);
            return Ok(());
        }
        let Some(test) = node.get("test") else {
            return self.check_timing("image_check", node, project);
        };
        let shell = |line: String| vec!["/bin/sh".to_owned(), "-c".to_owned(), line];
        let command = match test.as_text() {
            Some(line) => shell(literal(line)),
            None => match words(test)?.split_first().map(|(kind, rest)| (kind.as_str(), rest)) {
                Some(("NONE", _)) => {
                    self.set(&["task", "image_check"], false, &test.at);
                    return Ok(());
                }
                Some(("CMD", rest)) => rest.to_vec(),
                Some(("CMD-SHELL", rest)) => shell(rest.join(" ")),
                _ => return Err(test.at.says("`test` must begin with CMD, CMD-SHELL or NONE")),
            },
        };
        let check = json!({"command": command, "interval": "30s", "timeout": "30s", "start": "0s"});
        self.set(&["task", "ready"], check, &test.at);
        self.remark_that_it(&node.at, "gets no outside traffic while its `healthcheck` fails");
        self.check_timing("ready", node, project)
    }

    /// Copies the timing of a `healthcheck` to a table of the task.
    fn check_timing(&mut self, table: &str, node: &Node, project: &mut Project<'_>) -> Result {
        let known = ["test", "disable", "interval", "timeout", "start_period", "start_interval", "retries"];
        project.note_unknown_keys("healthcheck", node, &known)?;
        for (key, node) in node.keys()? {
            match key {
                // Zero selects the default.
                "interval" | "timeout" | "start_period" | "start_interval" if units::time(node)? == "0s" => {}
                "interval" | "timeout" | "start_interval" => {
                    self.set(&["task", table, key], units::time(node)?, &node.at)
                }
                "start_period" => self.set(&["task", table, "start"], units::time(node)?, &node.at),
                "retries" => self.set(&["task", table, "failures"], node.whole()?.max(1), &node.at),
                _ => {}
            }
        }
        Ok(())
    }

    /// Converts `restart` and `deploy.restart_policy`, which takes precedence. A service that is meant to finish
    /// becomes a batch job. All others are restarted after a failure unless they forbid it, and after a success only if
    /// they ask for it.
    pub(super) fn restart(&mut self, project: &mut Project<'_>) -> Result {
        let service = self.node;
        let text = service.text_of("restart")?;
        let deployed = service.get("deploy").and_then(|deploy| deploy.get("restart_policy"));
        let at = &deployed.or(service.get("restart")).unwrap_or(service).at;
        let (policy, tries) = match deployed {
            Some(node) => {
                project.note_unknown_keys("restart_policy", node, &["condition", "max_attempts"])?;
                match node.text_of("condition")?.unwrap_or("any") {
                    "any" | "always" | "unless-stopped" => ("always", None),
                    "none" | "no" => ("no", None),
                    "on-failure" => ("on-failure", node.text_of("max_attempts")?),
                    _ => return Err(at.says("`condition` must be none, on-failure or any")),
                }
            }
            None => units::split(text.unwrap_or_default(), ':'),
        };
        let retries = match (policy, tries.map(str::parse::<u32>)) {
            ("" | "no" | "false" | "always" | "unless-stopped", None) => 0,
            ("on-failure", None) => 1000,
            ("on-failure", Some(Ok(tries))) => tries,
            _ => return Err(at.says("`restart` must be no, always, on-failure[:N] or unless-stopped")),
        };
        let is_forbidden = ["no", "false"].contains(&policy);
        let runs_once = is_forbidden && self.ports.is_empty() && !self.is_needed;
        if self.must_succeed || runs_once || self.job.document["kind"] == "batch" {
            self.set(&["kind"], "batch", at);
            self.set(&["retries"], retries, at);
            self.remark_that_it(
                at,
                "is a batch job: once it has succeeded, it runs again only after a change",
            );
        } else if !["always", "unless-stopped"].contains(&policy) {
            self.set(&["task", "restart"], "on-failure", at);
            if is_forbidden {
                self.set(&["task", "env", RESTART_VARIABLE], "no", at);
            }
            if tries.is_some() {
                let note = at.says(
                    "the limit on restarts has no effect: covey restarts a service after every failure",
                );
                project.notes.push(note.hint("if it is meant to end, add `x-covey: { kind: batch }`"));
            }
        }
        Ok(())
    }
}
