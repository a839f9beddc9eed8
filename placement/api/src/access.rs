//! Verbs, and who may use them. Each call names its verb in its declaration (see the module `calls`).

mod action;

pub use self::action::Action;
use crate::short_forms::{full_command, new_name};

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
        let command = match self.name.split_once(' ') {
            Some((first, rest)) => format!("{} {rest}", full_command(first)),
            None if ["job", "task", "cell"].contains(&self.name) => format!("{} show", self.name),
            None => full_command(self.name).to_owned(),
        };
        new_name(&command).map_or(command, str::to_owned)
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
