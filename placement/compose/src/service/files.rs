//! Converts data that is sent from the client's machine: files next to the Compose file, `secrets` and
//! `configs`.

use std::{io, path::Path};

use serde_json::{Value, json};

use super::{Project, Service, ignore::Ignorable, mounts::volume_name};
use crate::{
    message::{Message, Place, Result},
    yaml::Node,
};

/// The size limit for the files embedded in one job. The whole job is limited to 256 KiB.
const MAX_JOB_BYTES: usize = 192 << 10;
const MAX_JOB_FILES: usize = 200;
/// The size limit for the files embedded in all jobs, which are submitted in a single request.
const MAX_STACK_BYTES: usize = 1 << 20;

/// Returns the bytes that entries of `task.files` take in a job.
pub(super) fn size(entries: &[Value]) -> usize {
    entries.iter().map(|entry| entry.to_string().len()).sum()
}

/// Names the image that holds the files at `target`. `.invalid` is reserved (RFC 6761), so this cannot name a real registry.
pub(super) fn image_name(job: &str, separator: &str, target: &str) -> String {
    format!("files.invalid/{job}{separator}{}", volume_name(target))
}

pub(super) fn cannot_send(path: &Path, why: &io::Error, at: &Place) -> Message {
    let hint = "copy it to a node and name that absolute path; or use a named volume and `covey task cp`";
    at.says(format!("cannot send {}: {why}", path.display())).hint(hint)
}

impl Service<'_> {
    /// Whether the job and the stack have room for further entries of `task.files`.
    pub(super) fn has_room_for(&self, new: &[Value], project: &Project<'_>) -> bool {
        let known = self.job.document["task"]["files"].as_array().map_or(&[][..], Vec::as_slice);
        known.len() + new.len() <= MAX_JOB_FILES
            && size(known) + size(new) <= MAX_JOB_BYTES
            && project.sent_bytes + size(new) <= MAX_STACK_BYTES
    }

    /// Returns the `task.files` entries that make a client path appear at `target`. If they do not fit in the
    /// job, mounts an image with the files instead and returns no entries.
    pub(super) fn entries_or_image(
        &mut self,
        path: &Path,
        target: &str,
        at: &Place,
        project: &mut Project<'_>,
    ) -> Result<Vec<Value>> {
        if let Ok(new) = project.disk.entries(path, target)
            && self.has_room_for(&new, project)
        {
            project.sent_bytes += size(&new);
            return Ok(new);
        }
        let name = image_name(&self.job.name, "/", target);
        let image = project.disk.image(path, target, &name).map_err(|why| cannot_send(path, &why, at))?;
        self.push(&["task", "volumes"], json!({"image": image, "path": target}), at);
        Ok(Vec::new())
    }

    /// Adds the entries to `task.files`. A changed file restarts the task, because programs read such files
    /// at startup.
    pub(super) fn send(&mut self, entries: Vec<Value>, at: &Place) {
        for mut entry in entries {
            if entry.get("directory").is_none() {
                entry["restart"] = true.into();
            }
            self.push(&["task", "files"], entry, at);
        }
    }

    /// Sets a file's mode. Such a file is owned by the service's user, unless `item` names another owner.
    fn mode(&self, entry: &mut Value, node: &Node, item: &Node, project: &mut Project<'_>) -> Result {
        let text = node.text()?;
        entry["mode"] = format!("{:0>4}", text.trim_start_matches("0o")).into();
        if !text.starts_with('0') {
            project.note(&node.at, format!("the mode {text} is read as an octal number"));
        }
        let user = self.node.text_of("user")?.into_iter().flat_map(|user| user.split(':'));
        for (key, id) in ["uid", "gid"].into_iter().zip(user).filter(|(key, _)| item.get(key).is_none()) {
            match id.parse::<u32>() {
                Ok(number) => entry[key] = number.into(),
                Err(_) if id == "root" => {}
                Err(_) => {
                    let note = node.at.says(format!("the file belongs to root, not to {id}"));
                    project.notes.push(note.hint(format!("set `{key}` to the number of {id}")));
                }
            }
        }
        Ok(())
    }

    /// Converts an item of `secrets` or `configs`.
    pub(super) fn file(&mut self, kind: &str, item: &Node, project: &mut Project<'_>) -> Result {
        let at = &item.at;
        let name = item.as_text().map_or_else(|| item.need("source")?.text(), Ok)?;
        let definition = project.definition(kind, name, at)?;
        project.note_unknown_keys(
            kind,
            definition,
            &["file", "environment", "content", "external", "name"],
        )?;
        let directory = Path::new(if kind == "secrets" { "/run/secrets" } else { "/" });
        let path = directory.join(item.text_of("target")?.unwrap_or(name)).display().to_string();
        let mut entry = json!({"path": path, "restart": true});
        for (key, node) in item.keys().into_iter().flatten() {
            match key {
                "uid" | "gid" => entry[key] = node.whole()?.into(),
                "mode" => self.mode(&mut entry, node, item, project)?,
                "source" | "target" => {}
                _ => project.note(&node.at, format!("`{kind}.{key}` has no effect here")),
            }
        }
        let file =
            definition.get("file").map(|file| file.text().map(|path| file.at.resolve(path))).transpose()?;
        let text = match (definition.text_of("content")?, definition.text_of("environment")?) {
            (None, Some(variable)) => {
                let unset = || definition.at.lacks(variable, "is not set");
                Some(project.variables.get(variable).ok_or_else(unset)?.clone())
            }
            (content, _) => content.map(str::to_owned),
        };
        let unreadable = |why: String| definition.at.says(format!("cannot read the file of `{name}`: {why}"));
        match (kind, file, text) {
            ("secrets", None, None) => {
                let outside = definition.get("external").and_then(|external| external.get("name"));
                let name = outside.or(definition.get("name")).map_or(Ok(name), Node::text)?;
                entry["name"] = name.into();
                self.remark_that_it(
                    at,
                    &format!("waits until the secret exists: covey secret set {name} < FILE"),
                );
            }
            ("secrets", file, text) => {
                let value = match file {
                    Some(file) => {
                        project.disk.read_secret(&file).map_err(|why| unreadable(why.to_string()))?
                    }
                    None => text.map(String::into_bytes),
                };
                let name = format!("{}.{name}", project.name);
                entry["name"] = name.as_str().into();
                project.secrets.extend(value.map(|value| (name, value)));
            }
            (_, None, Some(text)) => entry["content"] = text.into(),
            (_, Some(file), _) => {
                let mut entries = self.entries_or_image(&file, &path, &definition.at, project)?;
                if let [Value::Object(only)] = &mut entries[..] {
                    only.remove("mode");
                    only.extend(entry.as_object().cloned().unwrap_or_default());
                }
                self.send(entries, at);
                return Ok(());
            }
            (_, None, None) => {
                let refusal =
                    definition.at.says("covey has no external configs").hint("use `file` or `content`");
                let ignorable = Ignorable { key: "configs.external", risk: "the service lacks that file" };
                return project.refuse_unless_ignored(ignorable, refusal);
            }
        }
        self.push(&["task", if kind == "secrets" { kind } else { "files" }], entry, at);
        Ok(())
    }
}
