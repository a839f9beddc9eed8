//! Converts `post_start` and `pre_stop` into processes of the task.

use serde_json::json;

use super::{
    Project, Service,
    process::{pairs, words},
};
use crate::{message::Result, units::literal, yaml::Node};

const HOOK_KEYS: [&str; 5] = ["command", "user", "privileged", "working_dir", "environment"];

impl Service<'_> {
    /// `kind` is the Compose key, which is also the kind of the processes.
    pub(super) fn hooks(&mut self, kind: &str, node: &Node, project: &mut Project<'_>) -> Result {
        for (index, hook) in node.items()?.iter().enumerate() {
            project.note_unknown_keys(kind, hook, &HOOK_KEYS)?;
            if hook.flag_of("privileged")? == Some(true) && !self.is_privileged() {
                let hint = "give the service what the hook needs with `cap_add`";
                return hook.at.refuse("covey cannot run a hook with `privileged`", hint);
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
