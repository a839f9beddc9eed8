//! Converts Compose files into job documents (docs/compose.md). Pure: [`Disk`] reads the files, and what only a cell knows comes
//! as [`Facts`]. Whether a document is a valid job is not checked here; [`Job::place_of`] finds the line of such an error.
//!
//! `yaml` and `variables` read a file into a tree, `load` merges the trees, `service` converts the keys of one service, and
//! `stack` what concerns several. `paths` has the rules for paths of the node that several services mount.

mod load;
mod merge;
mod message;
mod paths;
mod service;
mod stack;
mod units;
mod variables;
mod yaml;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use serde_json::Value;

pub use self::{
    message::{Message, Place, Source},
    stack::convert,
};

/// The client's files. Paths are as the user wrote them: relative to the working directory, or absolute.
pub trait Disk {
    /// The content of a file. It must fail for one that is too large to be a configuration.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;
    /// None: it does not exist.
    fn is_directory(&self, path: &Path) -> Option<bool>;
    /// The entries of `task.files` that show a file or a directory at `target`. The error is a sentence.
    fn entries(&self, path: &Path, target: &str) -> Result<Vec<Value>, String>;
    /// An image that has a file or a directory at `target`: `NAME@DIGEST`. If there is none yet, it gets this name.
    fn image(&self, path: &Path, target: &str, name: &str) -> io::Result<String>;
}

/// What to convert.
#[derive(Debug, Clone, Default)]
pub struct Input {
    /// Later ones override earlier ones.
    pub files: Vec<PathBuf>,
    /// The name of the directory of the first file: the stack's, unless another is given.
    pub directory: String,
    /// Overrides all other names of the stack.
    pub stack: Option<String>,
    pub profiles: Vec<String>,
    /// Read instead of `.env`.
    pub env_files: Vec<PathBuf>,
    /// The client's environment.
    pub variables: BTreeMap<String, String>,
}

/// What the cell knows.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    /// By the name in the file.
    pub images: BTreeMap<String, ImageFacts>,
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
    /// The stack to which it belongs. `None` also for a volume that was restored before its job has run.
    pub stack: Option<String>,
}

/// A job that is no longer in the files, and whose volumes a service takes over.
#[derive(Debug, Clone, Default)]
pub struct Predecessor {
    pub job: String,
    /// The job that gets the volumes.
    pub successor: String,
    /// It has no volume of the stack, only the mark of the node with its paths. The placer does not hand that over by itself.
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

impl Facts {
    /// The volumes of the jobs of a stack.
    fn volumes_of<'a>(&'a self, stack: &'a str) -> impl Iterator<Item = &'a HeldVolume> {
        let prefix = format!("{stack}-");
        self.volumes.iter().filter(move |held| match &held.stack {
            Some(other) => other == stack,
            None => held.job.starts_with(&prefix),
        })
    }
}

/// What an image says of itself.
#[derive(Debug, Clone, Default)]
pub struct ImageFacts {
    /// Of `EXPOSE`.
    pub ports: BTreeSet<u16>,
    /// Of `VOLUME`.
    pub volumes: BTreeSet<String>,
}

/// What the files describe.
#[derive(Debug, Default)]
pub struct Stack {
    pub name: String,
    /// Each comes after those on which it depends.
    pub jobs: Vec<Job>,
    /// To be set before the jobs run, by name.
    pub secrets: BTreeMap<String, Vec<u8>>,
    /// These jobs must end before their successors can start.
    pub predecessors: Vec<Predecessor>,
    /// What covey does otherwise than Compose, or not at all.
    pub notes: Vec<Message>,
}

impl Stack {
    /// Whether a service mounts a path of the node that another stack might mean too.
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
    /// `pull_policy: always`, unless the image is built or is a file.
    pub pulls: bool,
    /// What is worth saying when the job is new.
    pub remarks: Vec<Message>,
    /// Where the service begins.
    pub place: Place,
    /// Where the parts of the document come from, by paths such as `task.volumes.2`.
    places: BTreeMap<String, Place>,
}

/// How to build the image of a job.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Build {
    /// A directory, or a URL.
    pub context: PathBuf,
    pub is_url: bool,
    /// None: `Dockerfile` in the context.
    pub dockerfile: Option<PathBuf>,
    pub target: Option<String>,
    pub arguments: BTreeMap<String, String>,
}

impl Job {
    /// The place in a file from which this part of the document comes. `path`: keys and positions.
    pub fn place_of(&self, path: &[String]) -> &Place {
        (1..=path.len()).rev().find_map(|n| self.places.get(&path[..n].join("."))).unwrap_or(&self.place)
    }

    /// Where `image` is written, or else `build`.
    pub fn place_of_image(&self) -> &Place {
        self.place_of(&["task".into(), "image".into()])
    }
}
