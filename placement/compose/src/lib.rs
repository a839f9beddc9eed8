//! Converts Compose files into job documents (docs/compose.md).
//!
//! `convert` turns an `Input` into a `Stack` of jobs, and reports errors and notes as `Message`s. The crate
//! is pure and must not depend on the other covey crates: files are read through [`Disk`], and information
//! from the cell is passed in as [`Facts`]. It does not check that a document is a valid job, but
//! [`Job::place_of`] maps such an error back to its source line.
//!
//! `yaml` and `variables` parse a file into a tree, and `load` merges the trees. `service` converts the keys
//! of one service, and `stack` handles whatever involves several. `paths` has the rules for host paths that
//! several services mount.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

mod budget;
mod load;
mod merge;
mod message;
mod paths;
mod service;
mod stack;
mod units;
mod variables;
mod words;
mod yaml;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use serde_json::Value;

pub use self::{
    load::environment,
    message::{Message, Place, Source, clean_path},
    service::mounts::volume_names,
    stack::{Outline, ServiceName, convert, external_volumes, missing_variables, outline, stack_name},
    units::job_name,
    variables::{MissingVariable, is_enabled},
};

/// A new volume is seeded from the subdirectory of this directory that has the volume's name.
pub const FILL: &str = "/.covey/fill";
/// What to do if a server lacks a file, or would have to build an image.
pub const NEEDS_CLIENT_HINT: &str =
    "deploy the stack from a git URL, or with `covey up` on a machine that has its files";
/// The variable that lists the Compose files.
pub const FILES_VARIABLE: &str = "COMPOSE_FILE";
/// The key in [`Input::recreated`] that stands for all services.
pub const ALL_SERVICES: &str = "*";

/// The client's files. Paths are as the user wrote them: relative to the working directory, or absolute.
pub trait Disk {
    /// Whether a server converts the files, which limits the work that they may cause.
    fn has_budget(&self) -> bool {
        false
    }
    /// Whether [`Self::is_directory`] can tell if this path exists. A server knows only the paths that a client has recorded.
    fn knows(&self, _path: &Path) -> bool {
        true
    }
    /// Like [`Self::read`], for a disk that treats files differently by what they contain.
    fn read_as(&self, path: &Path, _: Content) -> io::Result<Vec<u8>> {
        self.read(path)
    }
    /// Returns whether an optional file exists.
    fn has_file(&self, path: &Path, _: Content) -> bool {
        self.is_directory(path) == Some(false)
    }
    /// Reads the file of a secret. Returns `None` if the secret keeps the value that it has in the cell.
    fn read_secret(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        self.read(path).map(Some)
    }
    /// Returns where a mounted path is on a node, if the stack runs in place. Otherwise the path is copied.
    fn in_place(&self, _path: &Path, _is_written: bool) -> Option<InPlace> {
        None
    }
    /// Reads a file. Must fail if the file is too large to be a configuration file.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;
    /// Returns whether `path` is a directory, or `None` if it does not exist.
    fn is_directory(&self, path: &Path) -> Option<bool>;
    /// Returns the `task.files` entries that make a file or directory appear at `target`. The error is a
    /// complete sentence.
    fn entries(&self, path: &Path, target: &str) -> io::Result<Vec<Value>>;
    /// Like [`Self::entries`], but the entries have the modes of a directory's files. Fails if entries cannot describe the
    /// directory, for example because it contains a link.
    fn folder_entries(&self, path: &Path, target: &str) -> io::Result<Vec<Value>> {
        self.entries(path, target)
    }
    /// Returns the `NAME@DIGEST` of an image that contains a file or directory at `target`. If no such image
    /// exists yet, the new one is called `name`.
    fn image(&self, path: &Path, target: &str, name: &str) -> io::Result<String>;
}

/// A relative path that is mounted from a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InPlace {
    pub node: String,
    /// The absolute path on that node.
    pub path: String,
    /// Whether the path is known not to exist. Only a client on that node can tell.
    pub is_missing: bool,
}

/// What a text file contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Content {
    Compose,
    /// Values for interpolation: the first file's `.env`, or a file in [`Input::env_files`].
    Defaults,
    /// An `env_file`, or the `.env` of an included file.
    Variables,
}

/// How the Compose files were chosen.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum ChosenBy {
    /// A single file is merged with the override file beside it.
    #[default]
    Convention,
    /// The option `-f` has named all files.
    Option,
    /// [`FILES_VARIABLE`] has named all files, for a command in this folder. The folder's `.env` applies too.
    Variable(PathBuf),
}

/// The files and options for a conversion.
#[derive(Debug, Clone, Default)]
pub struct Input {
    /// The Compose files. Later files override earlier ones.
    pub files: Vec<PathBuf>,
    pub chosen_by: ChosenBy,
    /// The name of the first file's directory, which is the default stack name.
    pub directory: String,
    /// An explicit stack name, which takes precedence over all others.
    pub stack: Option<String>,
    /// The stack after which built images are named, if that is another one.
    pub images_of: Option<String>,
    /// Whether built images are named `STACK-SERVICE` even if `image` names another one, which may be somebody else's.
    pub renames_builds: bool,
    pub profiles: Vec<String>,
    /// The keys to leave out instead of refusing them (`--ignore`).
    pub ignored: BTreeSet<String>,
    /// For each service, the last release that has recreated it (`--force-recreate`).
    pub recreated: BTreeMap<String, u64>,
    /// Files to read instead of `.env`.
    pub env_files: Vec<PathBuf>,
    /// The client's environment.
    pub variables: BTreeMap<String, String>,
    /// The values to use where neither the environment nor `.env` has one.
    pub stored: BTreeMap<String, String>,
    /// Values that take precedence over all others, including those in an `env_file`.
    pub overrides: BTreeMap<String, String>,
    /// Whether Traefik's labels become public domains. Set this only if the user reviews the jobs before they run.
    pub converts_traefik_labels: bool,
    /// Whether the errors about a service's `env_file`, `secrets` and `configs` go to [`Job::file_errors`], for a caller that
    /// may not need the service.
    pub defers_file_errors: bool,
    pub rules: JobRules,
}

/// What the converter needs to know about jobs, whose model this crate must not depend on.
#[derive(Debug, Clone, Copy)]
pub struct JobRules {
    /// Whether the key at this path, or an item of its list, takes this number or boolean. Otherwise it gets text.
    pub takes: fn(&[&str], &Value) -> bool,
    /// Returns the error in a job that no image could repair. It is called only to decide whether `--ignore` would help.
    pub validate: fn(&Job) -> Option<Message>,
}

impl Default for JobRules {
    /// Allows everything.
    fn default() -> Self {
        JobRules { takes: |_, _| true, validate: |_| None }
    }
}

/// Information from the cell that the conversion needs.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    /// Image metadata, keyed by the image's name in the Compose file.
    pub images: BTreeMap<String, ImageFacts>,
    /// The `task` table that each job of the stack has in the cell, by the job's name.
    pub deployed_tasks: BTreeMap<String, Value>,
    /// The owner's volumes, without those that were set aside.
    pub volumes: Vec<HeldVolume>,
    /// The jobs of the owner's other stacks. They are needed only if [`Stack::has_node_paths`].
    pub other_jobs: Vec<OtherJob>,
}

/// A volume that exists in the cell.
#[derive(Debug, Clone, Default)]
pub struct HeldVolume {
    pub job: String,
    pub name: String,
    /// The stack that the volume belongs to, if any. Also `None` for a restored volume whose job has not run
    /// yet.
    pub stack: Option<String>,
}

/// A job that is no longer in the files, and whose volumes a service takes over.
#[derive(Debug, Clone, Default)]
pub struct Predecessor {
    pub job: String,
    /// The job that gets the volumes.
    pub successor: String,
    /// Whether the job has no stack volumes, only the marker that ties it to the node with its host paths.
    /// The placer does not transfer that marker automatically.
    pub has_only_paths: bool,
}

/// A job of another stack of the same owner.
#[derive(Debug, Clone, Default)]
pub struct OtherJob {
    pub name: String,
    pub stack: String,
    pub document: Value,
    /// The node of its first task, if it has one.
    pub node: Option<String>,
}

/// Metadata from an image's configuration.
#[derive(Debug, Clone, Default)]
pub struct ImageFacts {
    /// The ports declared with `EXPOSE`.
    pub ports: BTreeSet<u16>,
    /// The paths declared with `VOLUME`.
    pub volumes: BTreeSet<String>,
}

/// The result of converting a set of Compose files.
#[derive(Debug, Default)]
pub struct Stack {
    pub name: String,
    /// The name as it was written, before it was made valid. [`Input::stack`] takes this form.
    pub project: String,
    /// The variables that the files interpolate or pass through, except for `PWD` and those that are not set.
    pub variables: BTreeMap<String, String>,
    /// The variables that the `env_file`s set, regardless of [`Input::overrides`].
    pub file_variables: BTreeMap<String, FileVariable>,
    /// Those of [`Input::ignored`] that were left out.
    pub ignored: BTreeSet<String>,
    /// The jobs, each listed after its dependencies.
    pub jobs: Vec<Job>,
    /// The secrets to set before the jobs run, by name.
    pub secrets: BTreeMap<String, Vec<u8>>,
    /// These jobs must end before their successors can start.
    pub predecessors: Vec<Predecessor>,
    /// Notes on what covey does differently from Compose, or does not support.
    pub notes: Vec<Message>,
}

/// The value of a variable in an `env_file`.
#[derive(Debug, Clone, Default)]
pub struct FileVariable {
    pub value: String,
    pub file: PathBuf,
}

impl Stack {
    /// Checks that no job would start with an empty volume in the place of an `external` one.
    pub fn check_external_volumes(&self) -> Result<(), Vec<Message>> {
        let missing: Vec<Message> = self.jobs.iter().flat_map(|job| &job.missing_volumes).cloned().collect();
        if missing.is_empty() { Ok(()) } else { Err(missing) }
    }

    /// Returns whether a service mounts a host path that another stack might also use.
    pub fn has_node_paths(&self) -> bool {
        self.jobs.iter().any(|job| !paths::node_paths(&job.document).is_empty())
    }
}

/// The job of one service.
#[derive(Debug, Default)]
pub struct Job {
    pub name: String,
    pub image: String,
    pub document: Value,
    pub build: Option<Build>,
    /// Whether the service has the key `image`, which can stand in for a build.
    pub names_image: bool,
    /// Whether the service has `pull_policy: always`. False if the image is built or is a file.
    pub pulls: bool,
    /// Remarks to show when the job is first created.
    pub remarks: Vec<Message>,
    /// See [`Input::defers_file_errors`]. A job with such errors is incomplete.
    pub file_errors: Vec<Message>,
    /// The `external` volumes of the service that the cell lacks. They do not prevent a conversion, only a deployment.
    pub missing_volumes: Vec<Message>,
    /// Where the service begins.
    pub place: Place,
    /// The source location of each part of the document, keyed by paths such as `task.volumes.2`.
    places: BTreeMap<String, Place>,
    /// The dotted keys that `x-covey` has set.
    extended: BTreeSet<String>,
    /// The name of the service in the file.
    service_name: String,
}

/// How to build the image of a job.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Build {
    /// A directory, or a URL.
    pub context: PathBuf,
    pub is_url: bool,
    /// The Dockerfile to use. Defaults to `Dockerfile` in the context.
    pub dockerfile: Option<PathBuf>,
    /// The text of the Dockerfile, if the Compose file contains it.
    pub inline: Option<String>,
    /// The values of the secrets, by their ids. An id is safe as the name of a file.
    pub secrets: BTreeMap<String, Vec<u8>>,
    pub target: Option<String>,
    pub arguments: BTreeMap<String, String>,
}

impl Job {
    /// Returns the source location of the part of the document at `path`, a sequence of keys and list
    /// positions.
    pub fn place_of(&self, path: &[String]) -> &Place {
        (1..=path.len()).rev().find_map(|n| self.places.get(&path[..n].join("."))).unwrap_or(&self.place)
    }

    /// Where `image` is written, or else `build`.
    pub fn place_of_image(&self) -> &Place {
        self.place_of(&["task".into(), "image".into()])
    }
}
