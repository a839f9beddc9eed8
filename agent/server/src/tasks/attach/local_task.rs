//! A task on this node, with the data that is needed to attach to it.

use std::path::Path;

use agent_core::event::{RunId, about_task, of_cell};
use api::documents::task::Task;
use host::{clock, own_thread::in_own_thread};
use model::{
    error::{ErrorCode, Refusal},
    ids::TaskKey,
};
use oci::{
    attach::exec,
    bundle::{Bundle, ExitRecord},
};

use super::{TaskName, exec::start_interrupted};
use crate::{request::context::Context, tasks::Tasks};

pub(crate) struct LocalTask<'a> {
    pub(super) cx: &'a Context<'a>,
    pub(super) tasks: &'a Tasks,
    pub(super) about: TaskName,
    pub(super) run: RunId,
    pub(super) bundle: Bundle,
    /// The run has ended, and only its files remain.
    pub(super) over: bool,
    pub(super) node: String,
}

impl<'a> LocalTask<'a> {
    /// Finds the running container of a task on this node.
    ///
    /// # Errors
    /// The container does not run on this node. The refusal contains the known state of the task.
    pub(super) async fn find(
        cx: &'a Context<'a>,
        tasks: &'a Tasks,
        about: TaskName,
        task: TaskKey,
    ) -> Result<Self, Refusal> {
        let node = cx.cell.own_name();
        let TaskName { job, index } = &about;
        let seen = tasks.node.read(move |core| (core.running_container(task), core.report(task))).await;
        match seen {
            Some((Some((run, _)), _)) => Ok(LocalTask {
                cx,
                tasks,
                about,
                run,
                bundle: tasks.containers.bundle(run),
                over: false,
                node,
            }),
            Some((None, Some(report))) if report.kind == model::job::Kind::Alloc => {
                let message = format!("{job}/{index} is an alloc, and has no container");
                Err(Refusal::new(ErrorCode::Invalid, message, Some("name a task of a job that runs in it")))
            }
            Some((None, Some(report))) => {
                let task = Task {
                    state: report.state.with_sleep(report.sleep).into(),
                    since: Some(clock::rfc3339(report.since_ms)),
                    exit: report.exit.as_ref().map(Into::into),
                    reason: report.reason,
                    ..Task::default()
                };
                Err(super::not_running(&about, &task))
            }
            _ => {
                let hint = format!("covey show {job}/{index} shows where it is; repeat the command");
                Err(Refusal::not_found(format!("{job}/{index} is not on {node} any more"), &hint))
            }
        }
    }

    /// Finds the retained files of an ended run.
    pub(super) fn retained(
        cx: &'a Context<'a>,
        tasks: &'a Tasks,
        about: TaskName,
        run: RunId,
    ) -> Result<Self, Refusal> {
        let node = cx.cell.own_name();
        let Some(bundle) = tasks.containers.storage.retained.bundle(run) else {
            let message = format!("the files that {}/{} has left on {node} are gone", about.job, about.index);
            return Err(Refusal::new(ErrorCode::NotFound, message, None));
        };
        Ok(LocalTask { cx, tasks, about, run, bundle, over: true, node })
    }

    /// Records an event with the principal and its action.
    pub(super) fn note(&self, kind: &'static str, action: String) {
        let user = &self.cx.stamp.principal;
        let event = of_cell(kind, format!("{} {action}", user.name()));
        self.cx.journal.by(user, about_task(&self.about.job, self.run.copy(), event));
    }

    /// Starts a helper process in the container. `start` receives the path of the covey binary, and `what`
    /// describes the action for error messages.
    pub(super) async fn spawn(
        &self,
        what: &str,
        start: impl FnOnce(&Path, &Bundle) -> Result<exec::RunningCommand, exec::Error> + Send + 'static,
    ) -> Result<exec::RunningCommand, Refusal> {
        let exe = self.tasks.containers.exe.clone();
        let bundle = self.bundle.clone();
        let TaskName { job, index } = &self.about;
        let (code, message, hint) = match in_own_thread(move || start(&exe, &bundle)).await {
            Ok(Ok(running)) => return Ok(running),
            Ok(Err(exec::Error::NotRunning(record))) => (
                ErrorCode::NotFound,
                format!("{job}/{index} does not run (any more){}", describe_exit(record.as_ref())),
                format!("covey show {job}/{index} shows its state, covey logs its output"),
            ),
            Ok(Err(exec::Error::Failed(why))) => {
                (ErrorCode::Invalid, format!("{job}/{index}: {why}"), why.hint)
            }
            Ok(Err(error @ exec::Error::TooLong)) => (
                ErrorCode::Invalid,
                error.to_string(),
                "put it into a file and copy that: covey task cp".into(),
            ),
            Ok(Err(error)) => (
                ErrorCode::Failed,
                format!("{} cannot {what} in {job}/{index}: {error}", self.node),
                String::new(),
            ),
            Err(_) => return Err(start_interrupted()),
        };
        Err(Refusal { code, message, hint: Some(hint).filter(|hint| !hint.is_empty()), cause: None })
    }
}

fn describe_exit(record: Option<&ExitRecord>) -> String {
    let Some(record) = record else { return String::new() };
    let when = clock::rfc3339(record.finished_at_ms);
    match (record.code, record.signal, &record.error) {
        (Some(code), ..) => format!(": it exited with code {code} at {when}"),
        (_, Some(signal), _) => format!(": signal {signal} ended it at {when}"),
        (.., Some(failure)) => format!(": {failure}"),
        _ => format!(": it ended at {when}"),
    }
}
