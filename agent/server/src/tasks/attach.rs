//! Streams into a task, through any node: commands, files and connections. The node that receives the request
//! forwards it to the task's node in one hop. Both directions then use the format of `gossip::parts`.

mod copy;
mod exec;
mod local_task;
mod pipes;
mod port_forward;
pub(super) mod retained_files;

use std::{convert::Infallible, time::Duration};

use agent_core::{
    event::{Event, SleeperEvent},
    record::CopyId,
};
use agent_member::handles::node_handle::NodeHandle;
use api::{
    JobName, Reply,
    calls::{self, Declaration, route},
    documents::task::Task,
};
use gossip::{
    frame,
    parts::{Part, Parts},
    transport::Stream,
};
use model::{
    error::{ErrorCode, Refusal},
    ids::{JobKey, NodeId, TaskKey},
};
use oci::attach::exec::Exec;
use tokio::{
    io::{AsyncWrite, copy as pass_bytes},
    time::{Instant, sleep},
};
use wire::peer_request::ForwardTarget;

use self::local_task::LocalTask;
use super::Tasks;
use crate::{
    jobs::locate::{Located, locate},
    request::{
        authorization,
        connection::{Answered, Incoming, Out},
        context::Context,
        forward::forward_to,
        read::task_key,
        sink::Sink,
    },
};

/// Handles a call that opens a stream into a task.
pub(crate) trait AttachHandler: Declaration<Route = route::Attach> {
    fn target(&self) -> Target<'_>;

    /// Runs on the task's node, until the stream has ended.
    fn attach(
        self,
        local: &LocalTask<'_>,
        read: Incoming<'_>,
        out: &mut Sink<'_, Self::Response>,
    ) -> impl Future<Output = Answered> + Send;
}

/// What a call attaches to.
pub(crate) struct Target<'a> {
    job: &'a JobName,
    index: u32,
    run: Run,
}

/// Which run of a task a call needs. Only the files remain of a run that has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Run {
    Current,
    CurrentOrLast,
    Previous,
}

/// One index of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
struct TaskName {
    job: JobKey,
    index: u32,
}

/// Serves a request from a client of this node. Returns when the stream has ended, with or without a failure.
///
/// # Errors
/// The stream was not started.
pub(crate) async fn serve_client(
    mut cx: Context<'_>,
    tasks: &Tasks,
    call: impl AttachHandler,
    read: Incoming<'_>,
    out: &mut Out,
) -> Answered {
    let about = authorize_target(&cx, call.target())?;
    let wanted = call.target().run;
    let located = locate(&cx, &about.job, about.index).await?;
    let task = located.task;
    let previous = wanted == Run::Previous;
    let earlier = previous.then(|| about.job.clone());
    let node = match (wanted, node_of_running_task(&about, located)) {
        (Run::Previous, _) => Err(no_earlier_run(&about)),
        (Run::CurrentOrLast, Err(why)) => {
            Err(Refusal { message: format!("{}; and no files of it are left", why.message), ..why })
        }
        (_, found) => Ok(found?),
    };
    let node = match node {
        Ok(node) => node,
        Err(nothing) => {
            let (run, node) = retained_files::find(tasks, task, earlier.as_ref(), nothing).await?;
            if cx.ledger().hides_earlier_job(&cx.stamp.principal, &about.job.owner, run.key.uid) {
                return Err(no_earlier_run(&about).into());
            }
            cx.forwarded.run = Some(run.to_string());
            node
        }
    };
    cx.forwarded.to = ForwardTarget::Node;
    cx.forwarded.task = Some(task);
    cx.forwarded.rights = cx.cell.state().vouched_rights(&cx.stamp.principal);
    if node != cx.cell.me() {
        return relay(&cx, node, read, out).await;
    }
    begin(&find(&cx, tasks, wanted, about).await?, call, read, out).await
}

/// Serves a request that was forwarded by another node.
///
/// # Errors
/// The stream was not started.
pub(crate) async fn serve_forwarded(
    cx: &Context<'_>,
    tasks: &Tasks,
    call: impl AttachHandler,
    read: Incoming<'_>,
    out: &mut Out,
) -> Answered {
    begin(&find(cx, tasks, call.target().run, authorize_target(cx, call.target())?).await?, call, read, out)
        .await
}

/// Finds the task on this node. For copying files out, falls back to the retained files of its last run.
async fn find<'a>(
    cx: &'a Context<'a>,
    tasks: &'a Tasks,
    wanted: Run,
    about: TaskName,
) -> Result<LocalTask<'a>, Refusal> {
    let task = task_key(cx, &about.job, about.index)?;
    let of_files = wanted != Run::Current;
    if let (true, Some(run)) = (of_files, cx.forwarded.run.as_ref().and_then(|run| run.parse().ok())) {
        return LocalTask::retained(cx, tasks, about, run);
    }
    wake(&tasks.node, task).await;
    match LocalTask::find(cx, tasks, about.clone(), task).await {
        Err(why) if of_files => match retained_files::newest(tasks, task, None).await {
            Some(run) => LocalTask::retained(cx, tasks, about, run),
            None => Err(why),
        },
        local => local,
    }
}

/// Checks the rights for a request, and returns its task. The task's node repeats the receiving node's check,
/// because that node's ledger may be behind.
fn authorize_target(cx: &Context<'_>, target: Target<'_>) -> Result<TaskName, Refusal> {
    let action = cx.forwarded.request.call.action(cx.stamp.principal.owner());
    // A worker knows no users, and accepts such a request only from a full node.
    if !cx.cell.peers.is_worker_here() {
        authorization::check_rights(&cx.ledger(), &cx.stamp.principal, &action)?;
    }
    Ok(TaskName { job: cx.key(target.job), index: target.index })
}

async fn begin(
    local: &LocalTask<'_>,
    call: impl AttachHandler,
    read: Incoming<'_>,
    out: &mut Out,
) -> Answered {
    let Context { cell, stamp, .. } = local.cx;
    let job = &local.about.job;
    if !local.over {
        // Check the running container itself, because the ledgers consulted so far may not know its version.
        let copy = local.run.copy();
        let container = local.tasks.node.read(move |core| core.container_settings(copy)).await.flatten();
        let gone = || Refusal::new(ErrorCode::NotFound, format_args!("{job} is no longer running"), None);
        let container = container.ok_or_else(gone)?;
        if !cell.peers.is_worker_here() {
            cell.state().authorize_container(&stamp.principal, job, &container)?;
        } else if let Some(vouched) = &local.cx.forwarded.rights {
            cell.state().authorize_vouched(&stamp.principal, vouched, job, &container)?;
        }
    }
    let mut sink = Sink::new(out, None);
    tokio::select! {
        answered = call.attach(local, read, &mut sink) => answered,
        never = keep_awake(&local.tasks.node, local.run.copy()) => match never {},
    }
}

impl AttachHandler for calls::Exec {
    fn target(&self) -> Target<'_> {
        Target { job: &self.job, index: self.index, run: Run::Current }
    }

    async fn attach(
        self,
        local: &LocalTask<'_>,
        read: Incoming<'_>,
        out: &mut Sink<'_, Self::Response>,
    ) -> Answered {
        let calls::Exec { command, env, user, workdir, terminal, .. } = self;
        let env = env.into_iter().map(|(name, value)| format!("{name}={value}")).collect();
        let cwd = workdir.map(Into::into);
        let terminal = terminal.map(exec::size);
        let exec = Exec { args: command, env, cwd, user, terminal, kill_children_first: false };
        exec::exec(local, exec, read, out).await
    }
}

impl AttachHandler for calls::PortForward {
    fn target(&self) -> Target<'_> {
        Target { job: &self.job, index: self.index, run: Run::Current }
    }

    async fn attach(
        self,
        local: &LocalTask<'_>,
        read: Incoming<'_>,
        out: &mut Sink<'_, Self::Response>,
    ) -> Answered {
        match self.check {
            true => port_forward::check(local, &self.port, out).await,
            false => port_forward::forward(local, &self.port, read, out).await,
        }
    }
}

impl AttachHandler for calls::CopyOut {
    fn target(&self) -> Target<'_> {
        Target {
            job: &self.job,
            index: self.index,
            run: if self.previous { Run::Previous } else { Run::CurrentOrLast },
        }
    }

    async fn attach(
        self,
        local: &LocalTask<'_>,
        read: Incoming<'_>,
        out: &mut Sink<'_, Self::Response>,
    ) -> Answered {
        copy::copy_out(local, &self.path, read, out).await
    }
}

impl AttachHandler for calls::CopyIn {
    fn target(&self) -> Target<'_> {
        Target { job: &self.job, index: self.index, run: Run::Current }
    }

    async fn attach(
        self,
        local: &LocalTask<'_>,
        read: Incoming<'_>,
        out: &mut Sink<'_, Self::Response>,
    ) -> Answered {
        copy::copy_in(local, &self.path, self.all, read, out).await
    }
}

/// The refusal if no files of an ended run are retained, whether or not a newer run exists.
fn no_earlier_run(TaskName { job, index }: &TaskName) -> Refusal {
    let message = format!("there are no files that an earlier run of {job}/{index} has left");
    Refusal::new(ErrorCode::NotFound, message, None)
}

/// The node on which the task runs.
fn node_of_running_task(about: &TaskName, Located { row, node, .. }: Located) -> Result<NodeId, Refusal> {
    let row = row.ok_or_else(|| Refusal {
        code: ErrorCode::NotFound,
        message: format!("{} has no task {}", about.job, about.index),
        hint: Some(format!("`covey task ls {}` lists its tasks", about.job)),
        cause: None,
    })?;
    let is_final = row.state.known().is_some_and(|state| state.is_final());
    match node {
        Some(node) if !is_final => Ok(node),
        _ => Err(not_running(about, &row)),
    }
}

/// The refusal for a task that does not run, with the state that `covey show` shows.
fn not_running(about: &TaskName, task: &Task) -> Refusal {
    let TaskName { job, index } = about;
    let mut message = format!("{job}/{index} does not run: it is {}", task.state);
    if let Some(since) = &task.since {
        message.push_str(&format!(", and has been since {since}"));
    }
    match task.exit.as_ref().map(|exit| (exit.code, exit.signal)) {
        Some((Some(code), _)) => message.push_str(&format!(", with exit code {code}")),
        Some((None, Some(signal))) => message.push_str(&format!(", ended by signal {signal}")),
        Some((None, None)) | None => {}
    }
    if let Some(reason) = &task.reason {
        message.push_str(&format!(" ({reason})"));
    }
    let hint =
        format!("covey logs {job}/{index} shows its output, covey why {job}/{index} whether it will run");
    Refusal { code: ErrorCode::NotFound, message, hint: Some(hint), cause: None }
}

/// Copies the stream between the client and the task's node, in both directions.
async fn relay(cx: &Context<'_>, node: NodeId, read: Incoming<'_>, out: &mut Out) -> Answered {
    let name = cx.cell.name(node);
    let unreachable = |why: String| Refusal {
        code: ErrorCode::Unreachable,
        message: format!("the task is on {name}, which cannot be reached: {why}"),
        hint: Some("covey cell doctor says which nodes reach each other".into()),
        cause: None,
    };
    let passed =
        forward_to(cx.cell, node, &cx.forwarded).await.map_err(|error| unreachable(error.to_string()))?;
    let Stream { mut outgoing, mut incoming, .. } = passed.stream;
    match frame::read::<Reply>(&mut incoming).await {
        Ok(Some(response @ Reply::Item(_))) => out.send(&response).await?,
        Ok(Some(Reply::Error(refusal))) => return Err(refusal.into()),
        Ok(_) => return Err(unreachable("it closed the stream before responding".into()).into()),
        Err(error) => return Err(unreachable(error.to_string()).into()),
    }
    let mut parts = Parts::new(incoming);
    let down = async {
        loop {
            let part = match parts.next().await {
                Ok(Some(part)) => part,
                Ok(None) => Part::Failed(unreachable("it closed the stream".into())),
                Err(error) => Part::Failed(unreachable(error.to_string())),
            };
            if out.part(&part).await.is_err() || matches!(part, Part::End(_) | Part::Failed(_)) {
                return;
            }
        }
    };
    tokio::select! {
        () = down => {}
        // The client has disconnected. Both streams are dropped, so the other node detects it.
        () = relay_input(read, &mut outgoing) => {}
    }
    Ok(())
}

async fn relay_input(read: Incoming<'_>, outgoing: &mut (impl AsyncWrite + Unpin)) {
    if pass_bytes(read, outgoing).await.is_err() {
        // The other node accepts no more input. Do not return: its remaining output contains the reason.
        std::future::pending().await
    }
}

// A stream into a task counts as a client: it wakes a sleeping task, and keeps the task awake.

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A command can also run in a container that is not ready yet, so a slow start is not awaited.
const MAX_WAIT: Duration = Duration::from_secs(5);
/// This is well below the shortest `count.idle`.
const REMINDER_INTERVAL: Duration = Duration::from_secs(2);

/// Wakes the task if it is sleeping, and gives it a moment to become ready.
async fn wake(node: &NodeHandle, key: TaskKey) {
    let deadline = Instant::now() + MAX_WAIT;
    while Instant::now() < deadline {
        let report = node.read(move |core| core.report(key)).await.flatten();
        let Some(report) = report.filter(|report| report.sleep.is_some()) else { return };
        let copy = CopyId { key, generation: report.generation };
        node.tell(Event::Sleeper { copy, event: SleeperEvent::ClientWaiting });
        sleep(POLL_INTERVAL).await;
    }
}

/// Keeps the task from falling asleep until the future is dropped.
async fn keep_awake(node: &NodeHandle, copy: CopyId) -> Infallible {
    loop {
        node.tell(Event::Sleeper { copy, event: SleeperEvent::Observed { is_active: true } });
        sleep(REMINDER_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use api::documents::task::Exit;
    use model::task::{Cause, State};

    use super::*;

    #[test]
    fn a_task_that_does_not_run_is_told_of_with_when_and_how() {
        let about = TaskName { job: JobKey { owner: "root".into(), name: "etl".into() }, index: 2 };
        let of = |state: State, code, signal| Task {
            state: state.into(),
            exit: Some(Exit { code, signal, cause: Cause::Exited.into() }),
            ..Task::default()
        };
        let queued = |task: Task| not_running(&about, &task).message;
        let ended = Task {
            since: Some("2026-01-01T00:00:00Z".into()),
            reason: Some("it failed 4 times".into()),
            ..of(State::Failed, Some(7), None)
        };
        assert_eq!(
            queued(ended),
            "root/etl/2 does not run: it is failed, and has been since 2026-01-01T00:00:00Z, with exit code 7 (it failed 4 times)"
        );
        let killed = of(State::Lost, None, Some(9));
        assert_eq!(queued(killed), "root/etl/2 does not run: it is lost, ended by signal 9");
        let pending = Task { exit: None, ..of(State::Pending, None, None) };
        assert_eq!(queued(pending), "root/etl/2 does not run: it is pending");
    }
}
