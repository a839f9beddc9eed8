//! The source of a stack as the cell stores it: what a conversion has read on the client, so that the cell can repeat it.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use api::{
    calls::MAX_SOURCE_BYTES,
    documents::sources::{SourceFile, VariableOrigin, Variables},
};
use compose::{Content, Disk, Facts, InPlace, Input, Message, Stack, clean_path};
use ledger::stacks::{Edit, NodeFolder};
use model::error::{ErrorCode, Refusal};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The value of `PWD` in the cell. It stands for the folder of the main file.
const FOLDER: &str = "/source";
const NOT_STORED: &str = "the cell has no copy of it";
/// What to do about a change that the cell cannot make from the stored source.
pub const NEEDS_CLIENT_HINT: &str =
    "make the change with `covey up`, on a machine that has the stack's files";

/// The files and options of a conversion. Paths are relative to the folder of the main file.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Recorded {
    /// The name of the stack as it was written.
    pub project: String,
    /// The stack after which built images are named, if that is another one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub images_of: Option<String>,
    /// See [`Input::renames_builds`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub renames_builds: bool,
    pub profiles: Vec<String>,
    /// The keys that `--ignore` has left out.
    pub ignored: BTreeSet<String>,
    /// For each service, the last release with `--force-recreate`.
    pub recreated: BTreeMap<String, u64>,
    /// The files that the user has named.
    pub named: Vec<String>,
    /// The texts of all Compose files.
    pub files: BTreeMap<String, String>,
    /// Whether each path that the converter has looked at is a directory. `None` if it does not exist.
    pub is_directory: BTreeMap<String, Option<bool>>,
    /// The mounted files, by their [`mount_key`].
    pub mounts: BTreeMap<String, Mounted>,
    /// The folder of the main file, if the stack runs in place.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub folder: Option<NodeFolder>,
    /// The effects of `--set`.
    pub overrides: Vec<Edit>,
    /// Whether this record is not enough to get the same jobs as the client did.
    pub needs_client: bool,
}

/// How a mounted file or directory reaches a task.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mounted {
    /// As entries of `task.files`.
    Entries(Vec<Value>),
    /// As the image with this name and digest.
    Image(String),
}

/// Identifies a mount in [`Recorded::mounts`].
pub fn mount_key(path: &str, target: &str) -> String {
    format!("{path}:{target}")
}

/// Returns where a path that is relative to the main file is on the node.
pub fn place_in(folder: &NodeFolder, path: &str) -> InPlace {
    let path = clean_path(&Path::new(&folder.path).join(path)).to_string_lossy().replace('\\', "/");
    InPlace { node: folder.node.clone(), path, is_missing: false }
}

/// Returns the name under which a file is kept with the variables.
pub fn file_key(path: &str) -> String {
    format!("file:{path}")
}

/// Returns the values that have one of the given origins.
pub fn values_from(variables: &Variables, origins: &[VariableOrigin]) -> BTreeMap<String, String> {
    let selected = variables.iter().filter(|(_, variable)| origins.contains(&variable.origin));
    selected.map(|(name, variable)| (name.clone(), variable.value.0.clone())).collect()
}

/// Returns the values that are available for interpolation.
pub fn interpolated(variables: &Variables) -> BTreeMap<String, String> {
    use VariableOrigin::{DotEnv, EnvFileOption, Environment, Set};
    values_from(variables, &[Environment, EnvFileOption, DotEnv, Set])
}

impl Recorded {
    /// Returns the Compose files, beginning with those that the user has named.
    pub fn source_files(&self) -> Vec<SourceFile> {
        let others = self.files.keys().filter(|path| !self.named.contains(path));
        let file =
            |path: &String| Some(SourceFile { path: path.clone(), text: self.files.get(path)?.clone() });
        self.named.iter().chain(others).filter_map(file).collect()
    }

    /// Forgets the folders that only fill new volumes. Later conversions do not read them, and must give the same record.
    pub fn forget_seeds(&mut self) {
        self.mounts.retain(|key, _| !key.contains(&mount_key("", compose::FILL)));
    }

    /// Checks the size of the Compose files.
    ///
    /// # Errors
    /// Fails if they exceed the limit together.
    pub fn check_size(&self) -> Result<(), Refusal> {
        let bytes: usize = self.files.values().map(String::len).sum();
        if bytes <= MAX_SOURCE_BYTES {
            return Ok(());
        }
        let limit = MAX_SOURCE_BYTES >> 20;
        let message = format!("the Compose files are too large: {bytes} bytes together (limit {limit} MiB)");
        Err(Refusal::invalid(message).with_hint("move large `content` into files, or split the stack"))
    }

    /// Converts the stored files with these variables, and applies the recorded `--set`.
    ///
    /// # Errors
    /// Returns the first error in the files, or names a path that was not recorded.
    pub fn convert(&self, variables: &Variables, facts: &Facts) -> Result<Stack, Refusal> {
        let mut environment = values_from(variables, &[VariableOrigin::Environment]);
        environment.insert("PWD".into(), FOLDER.into());
        let input = Input {
            files: self.named.iter().map(PathBuf::from).collect(),
            stack: Some(self.project.clone()),
            images_of: self.images_of.clone(),
            renames_builds: self.renames_builds,
            profiles: self.profiles.clone(),
            ignored: self.ignored.clone(),
            recreated: self.recreated.clone(),
            variables: environment,
            stored: interpolated(variables),
            overrides: values_from(variables, &[VariableOrigin::Set]),
            ..Input::default()
        };
        let disk = Replay { recorded: self, variables, missing: RefCell::default() };
        let converted = compose::convert(&input, &disk, facts);
        if let Some(path) = disk.missing.into_inner() {
            let message = format!("the stack would need {path}, and {NOT_STORED}");
            return Err(Refusal::invalid(message).with_hint(NEEDS_CLIENT_HINT));
        }
        let mut stack = converted.map_err(first_error)?;
        for job in &mut stack.jobs {
            let edits = self.overrides.iter().filter(|edit| edit.job == job.name);
            edits.for_each(|edit| edit.apply(&mut job.document));
        }
        Ok(stack)
    }
}

fn first_error(errors: Vec<Message>) -> Refusal {
    let Some(Message { place, text, hint }) = errors.into_iter().next() else {
        return Refusal::invalid("the Compose files are not valid");
    };
    let message = format!("{}:{}: {text}", place.source.path.display(), place.line());
    Refusal::new(ErrorCode::Invalid, message, hint.as_deref())
}

/// A disk that contains what was recorded.
struct Replay<'a> {
    recorded: &'a Recorded,
    variables: &'a Variables,
    /// The first path that the converter has needed and the record lacks.
    missing: RefCell<Option<String>>,
}

impl Replay<'_> {
    fn key(path: &Path) -> String {
        clean_path(path.strip_prefix(FOLDER).unwrap_or(path)).to_string_lossy().replace('\\', "/")
    }

    fn need<T>(&self, path: &Path, found: Option<T>) -> io::Result<T> {
        found.ok_or_else(|| {
            self.missing.borrow_mut().get_or_insert_with(|| Self::key(path));
            io::Error::other(NOT_STORED)
        })
    }

    fn stored_file(&self, path: &Path) -> Option<&String> {
        self.variables.get(&file_key(&Self::key(path))).map(|file| &file.value.0)
    }

    fn mounted(&self, path: &Path, target: &str) -> Option<&Mounted> {
        self.recorded.mounts.get(&mount_key(&Self::key(path), target))
    }
}

impl Disk for Replay<'_> {
    fn has_budget(&self) -> bool {
        true
    }

    fn in_place(&self, path: &Path, _: bool) -> Option<InPlace> {
        self.recorded.folder.as_ref().map(|folder| place_in(folder, &Self::key(path)))
    }

    fn read_as(&self, path: &Path, content: Content) -> io::Result<Vec<u8>> {
        match content {
            Content::Compose => self.read(path),
            Content::Defaults | Content::Variables => {
                self.need(path, self.stored_file(path)).map(|text| text.as_bytes().to_vec())
            }
        }
    }

    fn has_file(&self, path: &Path, content: Content) -> bool {
        content == Content::Variables && self.stored_file(path).is_some()
    }

    fn read_secret(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        self.need(path, self.stored_file(path)).map(|_| None)
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.need(path, self.recorded.files.get(&Self::key(path))).map(|text| text.as_bytes().to_vec())
    }

    fn is_directory(&self, path: &Path) -> Option<bool> {
        *self.need(path, self.recorded.is_directory.get(&Self::key(path))).ok()?
    }

    fn entries(&self, path: &Path, target: &str) -> io::Result<Vec<Value>> {
        match self.mounted(path, target) {
            Some(Mounted::Entries(entries)) => Ok(entries.clone()),
            // The converter asks for an image next.
            _ => Err(io::Error::other(NOT_STORED)),
        }
    }

    fn image(&self, path: &Path, target: &str, _: &str) -> io::Result<String> {
        match self.mounted(path, target) {
            Some(Mounted::Image(image)) => Ok(image.clone()),
            _ => Err(io::Error::other(format!("{NOT_STORED}; {NEEDS_CLIENT_HINT}"))),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use api::documents::sources::StackVariable;
    use serde_json::json;

    use super::*;

    fn convert(service: &str, values: &[(&str, &str, VariableOrigin)]) -> Result<Stack, Refusal> {
        let beside = ["compose.override.yml", "compose.override.yaml"].map(|path| (path.to_owned(), None));
        let recorded = Recorded {
            project: "shop".into(),
            named: vec!["compose.yaml".into()],
            files: [("compose.yaml".to_owned(), format!("services:\n  web: {service}\n"))].into(),
            is_directory: beside.into(),
            ..Recorded::default()
        };
        let variables = values.iter().map(|(name, value, origin)| {
            ((*name).to_owned(), StackVariable::new((*value).to_owned(), *origin))
        });
        recorded.convert(&variables.collect(), &Facts::default())
    }

    #[test]
    fn the_cell_interpolates_stored_values_and_env_set_overrides_a_line_of_an_env_file() {
        let values = [
            ("TAG", "7", VariableOrigin::DotEnv),
            ("file:app.env", "A=1\nB=2", VariableOrigin::EnvFile),
            ("B", "3", VariableOrigin::Set),
        ];
        let stack = convert("{ image: 'app:${TAG}', env_file: app.env }", &values).unwrap();
        let task = &stack.jobs[0].document["task"];
        assert_eq!((&task["image"], &task["env"]), (&json!("app:7"), &json!({"A": "1", "B": "3"})));
    }

    #[test]
    fn a_stack_in_place_mounts_the_paths_of_its_node_and_stays_there() {
        let text = "services:
          db: { image: pg, volumes: ['./data:/data', '../keys:/keys:ro'], x-covey: { require: [disk=ssd] } }
          web: { image: app }";
        let beside = ["compose.override.yml", "compose.override.yaml"].map(|path| (path.to_owned(), None));
        let recorded = Recorded {
            project: "shop".into(),
            named: vec!["compose.yaml".into()],
            files: [("compose.yaml".to_owned(), text.to_owned())].into(),
            is_directory: beside.into(),
            folder: Some(NodeFolder { node: "h2".into(), path: "/srv/shop".into() }),
            ..Recorded::default()
        };
        let stack = recorded.convert(&Variables::new(), &Facts::default()).unwrap();
        let volumes = json!([
            {"host": "/srv/shop/data", "path": "/data", "stay": true, "write": true},
            {"host": "/srv/keys", "path": "/keys", "stay": true, "as_root": true},
        ]);
        assert_eq!(stack.jobs[0].document["task"]["volumes"], volumes);
        assert_eq!(stack.jobs[0].document["require"], json!(["disk=ssd", "node=h2"]));
        assert!(stack.jobs[1].document["require"].is_null());
    }

    #[test]
    fn a_mount_that_was_not_recorded_needs_the_client() {
        let refusal = convert("{ image: app, volumes: ['./html:/html:ro'] }", &[]).unwrap_err();
        assert_eq!(refusal.hint.as_deref(), Some(NEEDS_CLIENT_HINT), "{refusal:?}");
    }
}
