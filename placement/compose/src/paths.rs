//! Host paths that several services mount. A Compose file is written for one machine, where such services see
//! the same files. In a cell, they do so only if they run on the same node.

use std::{collections::BTreeMap, path::Path};

use serde_json::Value;

use crate::{
    Job, OtherJob,
    message::{Message, Place},
};

/// The `x-covey` key with which a service declares that its paths are separate directories on each node. It
/// becomes a job label, so that stacks deployed later can see it too.
pub(crate) const PATHS_KEY: &str = "paths";
pub(crate) const PER_NODE: &str = "per-node";
/// The volume that pins a task with a host path to its node.
pub(crate) const STAY_VOLUME: &str = "host-paths";

const OPT_OUT: &str = "if each node is meant to have its own directory, add `x-covey: { paths: per-node }`";

/// A host path that pins a task to its node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NodePath {
    pub(crate) path: String,
    pub(crate) write: bool,
}

/// The paths that tie a job to other jobs. A global service has none, and neither has one that opted out.
pub(crate) fn node_paths(document: &Value) -> Vec<NodePath> {
    if document["kind"] == "system" || document["labels"][PATHS_KEY] == PER_NODE {
        return Vec::new();
    }
    let read = |volume: &Value| {
        let path = volume["host"].as_str().filter(|_| volume["stay"] == true)?;
        Some(NodePath { path: path.to_owned(), write: volume["write"] == true })
    };
    document["task"]["volumes"].as_array().into_iter().flatten().filter_map(read).collect()
}

/// Finds a path through which one side can see the other's writes. If two paths are nested, returns the inner
/// one.
pub(crate) fn shared_path<'a>(ours: &'a [NodePath], theirs: &'a [NodePath]) -> Option<&'a str> {
    let inner = |a: &'a NodePath, b: &'a NodePath| {
        let is_inside = |inner: &NodePath, outer: &NodePath| Path::new(&inner.path).starts_with(&outer.path);
        let inner = if is_inside(a, b) { Some(a) } else { is_inside(b, a).then_some(b) };
        inner.filter(|_| a.write || b.write).map(|inner| inner.path.as_str())
    };
    ours.iter().find_map(|a| theirs.iter().find_map(|b| inner(a, b)))
}

/// The entries of a job's `require`.
fn requirements(document: &Value) -> Vec<String> {
    let entries = document["require"].as_array().into_iter().flatten();
    entries.filter_map(Value::as_str).map(str::to_owned).collect()
}

/// A constraint that lists the values of a label which it allows or forbids.
struct Constraint<'a> {
    label: &'a str,
    values: Vec<&'a str>,
    allows: bool,
}

impl<'a> Constraint<'a> {
    /// Parses a constraint. Returns `None` for comparisons such as `kernel>=5.19`; if those match no node,
    /// the placer reports it.
    fn parse(text: &'a str) -> Option<Constraint<'a>> {
        if let Some((label, value)) = text.split_once('=') {
            let allows = !label.ends_with('!');
            let label = label.trim_end_matches('!').trim();
            let constraint = Constraint { label, values: vec![value.trim()], allows };
            return (!label.ends_with(['<', '>'])).then_some(constraint);
        }
        let (label, list) = text.trim().strip_suffix(')')?.split_once('(')?;
        let label = label.trim().strip_suffix("in")?.trim();
        Some(Constraint { label, values: list.split(',').map(str::trim).collect(), allows: true })
    }

    fn admits(&self, value: &str) -> bool {
        self.values.contains(&value) == self.allows
    }

    /// Returns whether every value that this constraint allows is rejected by `other`.
    fn excludes(&self, other: &Constraint<'_>) -> bool {
        // An architecture has several names, such as amd64 and x86_64.
        let is_comparable = self.label == other.label && self.label != "arch";
        is_comparable && self.allows && !self.values.iter().any(|value| other.admits(value))
    }
}

/// Two constraints that no node can meet together.
struct Conflict<'a> {
    ours: &'a str,
    theirs: &'a str,
}

fn conflict<'a>(ours: &'a [String], theirs: &'a [String]) -> Option<Conflict<'a>> {
    let contradict = |a: &str, b: &str| match (Constraint::parse(a), Constraint::parse(b)) {
        (Some(a), Some(b)) => a.excludes(&b) || b.excludes(&a),
        _ => false,
    };
    let mut pairs = ours.iter().flat_map(|ours| theirs.iter().map(move |theirs| Conflict { ours, theirs }));
    pairs.find(|pair| contradict(pair.ours, pair.theirs))
}

fn place_of_requirements(job: &Job) -> &Place {
    job.place_of(&["require".into()])
}

/// The job whose first task chooses the node for this job.
fn leader(job: &Job) -> &str {
    let task = &job.document["task"];
    task["volumes_of"].as_str().or(task["sidecar_of"].as_str()).unwrap_or(&job.name)
}

/// Gives the job that chooses the node of a group the constraints of all its members. Otherwise it could choose a node on which another
/// member may not run. Returns an error for each member whose constraints contradict those of an earlier one.
pub(crate) fn unite_requirements(jobs: &mut [Job]) -> Vec<Message> {
    let mut errors = Vec::new();
    let mut of_groups: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (position, job) in jobs.iter().enumerate() {
        let mut members = jobs[..position].iter().filter(|other| leader(other) == leader(job));
        errors.extend(members.find_map(|other| conflict_in_stack(job, other)));
        of_groups.entry(leader(job).to_owned()).or_default().extend(requirements(&job.document));
    }
    for job in jobs {
        let mut united = requirements(&job.document);
        let own = united.len();
        for constraint in of_groups.remove(&job.name).unwrap_or_default() {
            if !united.contains(&constraint) {
                united.push(constraint);
            }
        }
        if united.len() > own {
            job.document["require"] = united.into();
        }
    }
    errors
}

fn conflict_in_stack(job: &Job, other: &Job) -> Option<Message> {
    let own_requirements = requirements(&job.document);
    let other_requirements = requirements(&other.document);
    let Conflict { ours, theirs } = conflict(&own_requirements, &other_requirements)?;
    let paths = node_paths(&job.document);
    let other_paths = node_paths(&other.document);
    let shared = match shared_path(&paths, &other_paths) {
        Some(path) => format!("both mount {path} of the node"),
        None if job.document["task"]["sidecar_of"].is_string() => "share namespaces or volumes".to_owned(),
        None => "share volumes or paths of the node, directly or through another service".to_owned(),
    };
    let error = place_of_requirements(job).says(format!(
        "{} and {} must run on one node, because they {shared}; but one requires {theirs} and the other {ours}",
        other.name, job.name
    ));
    Some(match paths.is_empty() && other_paths.is_empty() {
        true => error.hint("require the same node for both"),
        false => error.hint(format!("require the same node for both; or, {OPT_OUT} to the service")),
    })
}

/// Checks the stack's host paths against those of the owner's other stacks. covey does not co-locate stacks,
/// so it returns an error for jobs that can never share a node, and adds a remark for jobs that might not.
pub(crate) fn check_other_stacks(jobs: &mut [Job], others: &[OtherJob]) -> Vec<Message> {
    let of_leaders: BTreeMap<String, Vec<String>> =
        jobs.iter().map(|job| (job.name.clone(), requirements(&job.document))).collect();
    let mut errors = Vec::new();
    for job in jobs {
        let paths = node_paths(&job.document);
        let required = of_leaders.get(leader(job)).cloned().unwrap_or_default();
        for other in others {
            let other_paths = node_paths(&other.document);
            let Some(path) = shared_path(&paths, &other_paths) else { continue };
            let OtherJob { name, stack, .. } = other;
            let located = other.node.iter().map(|node| format!("node={node}"));
            let other_required: Vec<String> =
                requirements(&other.document).into_iter().chain(located).collect();
            let node = other_required.iter().find(|constraint| constraint.starts_with("node="));
            if let Some(Conflict { ours, theirs }) = conflict(&required, &other_required) {
                let error = place_of_requirements(job).says(format!(
                    "{} requires {ours} and mounts {path}, but {name} of the stack {stack} uses that path with {theirs}: \
                     they would see different directories",
                    job.name
                ));
                errors.push(error.hint(format!("require {theirs} here too; or, {OPT_OUT} to the service")));
                break;
            }
            if node.is_none_or(|node| !required.contains(node)) {
                let node = node.map_or("node=NAME", String::as_str);
                let remark = job.place.says(format!(
                    "{name} of the stack {stack} also mounts {path}, and may run on another node, with other files"
                ));
                job.remarks
                    .push(remark.hint(format!("`x-covey: {{ require: [{node}] }}` keeps them together")));
            }
        }
    }
    errors
}
