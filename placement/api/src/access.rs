//! Verbs, and who may use them. Each call names its verb in its declaration (see the module `calls`).

use std::fmt::Display;

use model::ids::JobKey;
use serde::Serialize;
use serde_json::json;

use crate::{JobDocument, JobName, short_forms::full_command};

/// The permission that a verb requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// Any login. Responses omit what the user may not read.
    Login,
    /// The right to see what the owner's jobs contain: environment, commands, logs and versions.
    Read,
    /// The right to change the owner's jobs.
    Change,
    /// The admin role.
    Admin,
    /// The client must be on the node itself, because the agent reads a local file for it or acts without the
    /// cell.
    Local,
}

/// When a request is written to the audit log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audited {
    /// Logged only when denied, because the request changes nothing.
    IfDenied,
    /// Logged on completion, with its result.
    AtEnd,
    /// Logged before it starts, because the request may run indefinitely or stop the agent.
    AtStart,
}

/// What a request asks for, in terms of the command line. Several calls can share a verb.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Verb {
    name: &'static str,
    need: Need,
    audited: Audited,
    is_for_tasks: bool,
}

impl Verb {
    /// Replaces the verb of any call that submits a job with a `file://` image.
    pub(crate) const FILE_IMAGE: Verb = Verb::new("run file://", Need::Local, Audited::AtEnd);

    pub(crate) const fn new(name: &'static str, need: Need, audited: Audited) -> Verb {
        Verb { name, need, audited, is_for_tasks: !matches!(need, Need::Admin | Need::Local) }
    }

    /// Denies the verb to tasks. An HTTP key would outlive the task, and image names and alert rules affect jobs that have more
    /// rights than the task.
    pub(crate) const fn not_for_tasks(self) -> Verb {
        Verb { is_for_tasks: false, ..self }
    }

    /// The verb as it is written on the command line, for messages.
    pub fn command(self) -> String {
        match self.name {
            "job" | "task" => "show".to_owned(),
            "cell" => "cell show".to_owned(),
            "volume store set" | "volume store show" => "volume store".to_owned(),
            "volume store rm" => "volume store --forget".to_owned(),
            name if let Some((first, rest)) = name.split_once(' ') => {
                format!("{} {rest}", full_command(first))
            }
            name => full_command(name).to_owned(),
        }
    }

    /// The verb's name in the audit log.
    pub fn name(self) -> &'static str {
        self.name
    }

    /// Who may use the verb.
    pub fn need(self) -> Need {
        self.need
    }

    /// When a request with this verb is written to the audit log.
    pub fn audited(self) -> Audited {
        self.audited
    }

    /// Whether a task with an identity may use the verb, provided that it has the necessary right.
    pub fn is_for_tasks(self) -> bool {
        self.is_for_tasks
    }
}

// Maps a call to its verb and to the owner of the jobs that it affects.

/// A call as the access check and the audit log see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Action {
    pub verb: Verb,
    /// The owner of the affected jobs. Defaults to the requesting user.
    pub owner: String,
    /// Human-readable arguments. They never include documents, environment variables or passwords.
    pub arguments: String,
    /// The job that the call names, if any.
    pub job: Option<JobKey>,
    /// The call reaches into that job's containers or volumes, so the caller needs all rights that the job itself uses.
    pub enters_job: bool,
}

impl Action {
    pub(crate) fn new(verb: Verb, user: &str) -> Action {
        Action { verb, owner: user.into(), arguments: String::new(), job: None, enters_job: false }
    }

    /// Replaces the verb by one of the call's `other_verbs`.
    pub(crate) fn using(self, verb: Verb) -> Action {
        Action { verb, ..self }
    }

    /// The call acts on this job, or on one of its tasks.
    pub(crate) fn on(self, job: &JobName, index: Option<u32>) -> Action {
        let mut action = self.on_owned(job);
        action.arguments.extend(index.map(|index| format!("/{index}")));
        action.job = Some(job.key(&action.owner));
        action
    }

    /// The call reaches into the container or the volumes of this task.
    pub(crate) fn entering(self, job: &JobName, index: u32) -> Action {
        Action { enters_job: true, ..self.on(job, Some(index)) }
    }

    /// The call may name a job to narrow its response. That needs no right to the job.
    pub(crate) fn filtered_by(self, job: &Option<JobName>) -> Action {
        Action { job: job.as_ref().map(|job| job.key(&self.owner)), ..self }
    }

    /// The call acts on something that has an owner, such as a secret.
    pub(crate) fn on_owned(self, name: &JobName) -> Action {
        self.on_each(&name.owner, [&name.name])
    }

    /// The call acts on several things of one owner, who defaults to the caller.
    pub(crate) fn on_each(
        mut self,
        owner: &Option<String>,
        names: impl IntoIterator<Item = impl Display>,
    ) -> Action {
        if let Some(owner) = owner {
            self.owner.clone_from(owner);
        }
        let prefix = format!("{}/", self.owner);
        self.each(&prefix, names)
    }

    /// The call submits these jobs. The agent turns a `file://` name into an image when it resolves the name, so even a `diff`
    /// needs the right for that.
    pub(crate) fn submitting<'a>(
        self,
        owner: &Option<String>,
        documents: impl IntoIterator<Item = &'a JobDocument> + Clone,
    ) -> Action {
        let mut jobs = documents.clone().into_iter().filter_map(|document| document.job().ok());
        let has_file = jobs.any(|job| job.images().iter().any(|image| image.starts_with("file://")));
        let action = if has_file { self.using(Verb::FILE_IMAGE) } else { self };
        action.on_each(owner, documents.into_iter().filter_map(|document| document.json()["name"].as_str()))
    }

    pub(crate) fn with(mut self, argument: impl Display) -> Action {
        let space = if self.arguments.is_empty() { "" } else { " " };
        self.arguments += &format!("{space}{argument}");
        self
    }

    pub(crate) fn each(self, prefix: &str, arguments: impl IntoIterator<Item = impl Display>) -> Action {
        arguments.into_iter().fold(self, |action, argument| action.with(format_args!("{prefix}{argument}")))
    }

    pub(crate) fn flag(self, name: &str, is_set: bool) -> Action {
        self.each("", is_set.then_some(name))
    }

    /// Appends `KEY=VALUE` for each field that has a value.
    pub(crate) fn fields(self, table: impl Serialize) -> Action {
        let table = json!(table);
        let set = table.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
        self.each("", set.map(|(key, value)| format!("{key}={value}")))
    }
}
