//! A task on this node, with the data that is needed to attach to it.

use std::path::PathBuf;

use agent_core::event::{self, RunId, TaskEvent};
use host::clock;
use oci::{
    bundle::{Bundle, ExitRecord},
    exec,
};
use placement::{ids::TaskKey, ledger::Refusal};
use wire::documents::task::Task;

use super::{About, Services};

pub(super) struct Here {
    pub(super) about: About,
    pub(super) run: RunId,
    pub(super) bundle: Bundle,
    /// The run has ended, and only its files remain.
    pub(super) over: bool,
    /// The covey binary, which runs the helper processes.
    pub(super) exe: PathBuf,
    pub(super) node: String,
}

impl Here {
    /// Finds the running container of a task on this node.
    ///
    /// # Errors
    /// The container does not run on this node. The refusal contains the known state of the task.
    pub(super) async fn find(services: &Services, about: About, task: TaskKey) -> Result<Here, Refusal> {
        let node = services.cell.name(services.cell.me());
        let seen = services.node.read(move |core| (core.running_container(task), core.report(task))).await;
        match seen {
            Some((Some((run, _)), _)) => {
                let bundle = services.containers.bundle(run);
                Ok(Here { about, run, bundle, over: false, exe: services.containers.exe.clone(), node })
            }
            Some((None, Some(report))) if report.kind == placement::job::Kind::Alloc => Err(Refusal {
                code: "invalid".into(),
                message: format!("{}/{} is an alloc, and has no container", about.job, about.index),
                hint: Some("name a task of a job that runs in it".into()),
            }),
            Some((None, Some(report))) => {
                let task = Task {
                    state: report.state.into(),
                    since: Some(clock::rfc3339(report.since_ms)),
                    exit: report.exit.as_ref().map(Into::into),
                    reason: report.reason,
                    ..Task::default()
                };
                Err(super::not_running(&about, &task))
            }
            _ => {
                let About { job, index } = &about;
                Err(Refusal {
                    code: "not_found".into(),
                    message: format!("{job}/{index} is not on {node} any more"),
                    hint: Some(format!("covey task {job}/{index} shows where it is; repeat the command")),
                })
            }
        }
    }

    /// Finds the retained files of an ended run.
    pub(super) fn left(services: &Services, about: About, run: RunId) -> Result<Here, Refusal> {
        let node = services.cell.name(services.cell.me());
        match services.storage.retained.bundle(run) {
            Some(bundle) => {
                Ok(Here { about, run, bundle, over: true, exe: services.containers.exe.clone(), node })
            }
            None => {
                let message =
                    format!("the files that {}/{} has left on {node} are gone", about.job, about.index);
                Err(Refusal::new("not_found", message, None))
            }
        }
    }

    /// Records an event with the principal and its action.
    pub(super) fn note(&self, services: &Services, kind: &'static str, by: &str, text: String) {
        let About { job, index } = self.about.clone();
        let about = event::TaskRef { job, index, generation: self.run.generation };
        services.journal.note(TaskEvent {
            kind,
            task: Some(about),
            text,
            by: Some(by.to_owned()),
            ..TaskEvent::default()
        });
    }

    /// The refusal for the client if an action in the container failed.
    pub(super) fn refusal(&self, what: &str, error: exec::Error) -> Refusal {
        let About { job, index } = &self.about;
        let hint = |text: &str| Some(text.to_string()).filter(|text| !text.is_empty());
        match error {
            exec::Error::NotRunning(record) => Refusal {
                code: "not_found".into(),
                message: format!("{job}/{index} does not run (any more){}", ended(record.as_ref())),
                hint: hint(&format!(
                    "covey task {job}/{index} shows what becomes of it, covey logs what it said"
                )),
            },
            exec::Error::Failed(failure) => Refusal {
                code: "invalid".into(),
                message: format!("{job}/{index}: {failure}"),
                hint: hint(&failure.hint),
            },
            exec::Error::TooLong => Refusal {
                code: "invalid".into(),
                message: error.to_string(),
                hint: hint("put it into a file and copy that: covey cp"),
            },
            error => Refusal {
                code: "failed".into(),
                message: format!("{} cannot {what} in {job}/{index}: {error}", self.node),
                hint: None,
            },
        }
    }
}

fn ended(record: Option<&ExitRecord>) -> String {
    let Some(record) = record else { return String::new() };
    let when = clock::rfc3339(record.finished_at_ms);
    match (record.code, record.signal, &record.error) {
        (Some(code), ..) => format!(": it exited with code {code} at {when}"),
        (_, Some(signal), _) => format!(": signal {signal} ended it at {when}"),
        (.., Some(failure)) => format!(": {failure}"),
        _ => format!(": it ended at {when}"),
    }
}
