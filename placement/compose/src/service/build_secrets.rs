//! Reads the values of `build.secrets`. They go to the builder, and never into a job.

use std::collections::BTreeMap;

use super::Project;
use crate::{message::Result, yaml::Node};

const KEY: &str = "build.secrets";
const MAX_SECRETS: usize = 64;

/// Returns the secrets of a `build`, by the ids that its Dockerfile uses.
pub(super) fn read(build: &Node, project: &mut Project<'_>) -> Result<BTreeMap<String, Vec<u8>>> {
    let mut secrets = BTreeMap::new();
    let items = build.items_of("secrets")?;
    if !items.is_empty() && project.ignored.contains(KEY) {
        project.left_out.insert(KEY.to_owned());
        return Ok(secrets);
    }
    if items.len() > MAX_SECRETS {
        return Err(build.at.says(format!("a build may have at most {MAX_SECRETS} secrets")));
    }
    for item in items {
        let name = item.as_text().map_or_else(|| item.need("source")?.text(), Ok)?;
        if item.as_text().is_none() {
            project.note_unknown_keys(KEY, item, &["source", "target"])?;
        }
        // The id becomes the name of a file, and a part of the builder's options.
        let id = item.text_of("target")?.unwrap_or(name);
        let is_plain = id.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
        if !is_plain || id.trim_matches('.').is_empty() {
            let hint = "set `target` to a name of letters, digits, `.`, `_` and `-`";
            return item.at.refuse(format!("`{id}` cannot be the id of a build's secret"), hint);
        }
        let definition = project.definition("secrets", name, &item.at)?;
        let value = if let Some(file) = definition.get("file") {
            let read = project.disk.read_secret(&file.at.resolve(file.text()?));
            read.map_err(|why| file.at.says(format!("cannot read the file of `{name}`: {why}")))?
        } else if let Some(variable) = definition.text_of("environment")? {
            let unset = || definition.at.lacks(variable, "is not set");
            Some(project.variables.get(variable).ok_or_else(unset)?.clone().into_bytes())
        } else {
            let hint = "give it `file` or `environment`";
            return item.at.refuse(format!("a build cannot read `{name}` from the cell's secrets"), hint);
        };
        match value {
            Some(value) => _ = secrets.insert(id.to_owned(), value),
            None => {
                project.note(&item.at, format!("the build lacks `{name}`, whose file is on another machine"))
            }
        }
    }
    Ok(secrets)
}
