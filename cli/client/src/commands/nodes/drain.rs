//! `covey node drain` and `covey node undrain`.

use std::{collections::BTreeSet, time::Duration};

use api::{
    JobName, calls,
    documents::{
        List,
        node::{AdminState, Drained, Node, NodeState},
    },
};
use model::error::ErrorCode;
use serde_json::Value;

use crate::{
    args::cell,
    commands::waiting::{Step, Waiter},
    document,
    failure::Failure,
    output::{drain_notes, printable, volumes_moved},
    session::Session,
};

/// The base interval for polling the node list. `POLL_INTERVAL_PER_NODE` is added for each node, because a
/// large cell's list is long.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const POLL_INTERVAL_PER_NODE: Duration = Duration::from_millis(2);

pub(crate) async fn drain(args: cell::Drain, session: &Session) -> Result<(), Failure> {
    let cell::Drain { name: node, deadline, move_volumes, wait, timeout } = args;
    let mut tried = BTreeSet::new();
    if move_volumes {
        // Move the volumes before draining. A drained node starts no tasks, so a task could not return to it
        // after a failed move.
        move_volumes_off(&node, &mut tried, session).await?;
    }
    let deadline_ms = deadline.map(|deadline| deadline.millis());
    let call = calls::Drain { node: node.clone(), on: true, leaves: false, deadline_ms };
    let mut answer = session.ask(call).await?;
    if move_volumes {
        // The placer may have started new tasks on the node during the moves.
        move_volumes_off(&node, &mut tried, session).await?;
    }
    if !wait {
        return session.out.print(&answer, |done| drain_started_text(done, move_volumes, wait));
    }
    let done: Drained = document::read(&answer)?;
    if !session.out.is_json() {
        say!("{}", drain_started_text(&done, move_volumes, wait).trim_end());
    }
    let name = printable(&done.name);
    let hint = format!("`covey node ls` shows what is left; `covey node undrain {name}` ends the drain");
    let waiter = Waiter::new(format!("the drain of {name} continues"), hint);
    let goal = async || -> Result<Step, Failure> { check_drained(&done, &waiter, session).await };
    if let Some(within) = waiter.until(timeout, goal).await? {
        return Err(waiter.unsettled(format!("{name} was not drained {within}; the drain continues")));
    }
    if let Some(blocked) = answer.pointer_mut("/drain/blocked") {
        *blocked = Value::Array(Vec::new());
    }
    session.out.print(&answer, |_: &Value| {
        format!(
            "{name} is drained: no task is left on it; `covey node undrain {name}` lets it accept tasks again"
        )
    })
}

/// Moves all volumes of a node that are not in `tried`, and adds them to it. Stops at the first move that fails.
async fn move_volumes_off(
    node: &str,
    tried: &mut BTreeSet<String>,
    session: &Session,
) -> Result<(), Failure> {
    let nodes: List<Node> = session.read(calls::ListNodes {}).await?;
    let found = nodes.items.into_iter().filter(|it| it.name == node || it.id.to_string() == node);
    // The drain itself hands mirrored volumes over to their secondaries.
    for volumes in found.flat_map(|it| it.volumes).filter(|volumes| !volumes.mirrored) {
        let task = printable(&format!("{}/{}/{}", volumes.owner, volumes.job, volumes.index)).into_owned();
        if !tried.insert(task.clone()) {
            continue;
        }
        say!("moving the volumes of {task}");
        let job = JobName { owner: Some(volumes.owner), name: volumes.job };
        let call = calls::EvacuateVolumes { job, index: volumes.index, from: node.to_owned() };
        match session.read(call).await {
            Ok(moved) => say!("{}", volumes_moved(&moved).trim_end()),
            // This copy is outdated, or its task is tied to the node. The drain reports such a task as blocked.
            Err(Failure::Refused(why))
                if why.code == ErrorCode::NotFound || why.code == ErrorCode::Invalid =>
            {
                say!("note: the volumes of {task} stay on {node}: {}", printable(&why.message));
            }
            Err(Failure::Refused(why)) => {
                let message = format!("the volumes of {task} were not moved: {}", why.message);
                return Err(Failure::Refused(model::error::Refusal { message, ..why }));
            }
            Err(why) => return Err(why),
        }
    }
    Ok(())
}

pub(crate) async fn undrain(node: String, session: &Session) -> Result<(), Failure> {
    let call = calls::Drain { node, on: false, leaves: false, deadline_ms: None };
    session.out.print(&session.ask(call).await?, |done: &Drained| {
        let what = if done.changed { "accepts tasks again" } else { "was not drained" };
        format!("{} {what}", printable(&done.name))
    })
}

fn drain_started_text(done: &Drained, moves_volumes: bool, waits: bool) -> String {
    let name = printable(&done.name);
    let mut text = match done.changed {
        true if moves_volumes => format!("draining {name}: its remaining tasks move to other nodes\n"),
        true => {
            format!(
                "draining {name}: its tasks move to other nodes, except tasks with unmirrored volumes on it\n"
            )
        }
        false => format!("{name} is already draining\n"),
    };
    text.extend(done.next_loss.iter().map(|next_loss| format!("note: {}\n", printable(next_loss))));
    text.extend(done.drain.iter().map(|drain| drain_notes(&done.name, drain)));
    if done
        .drain
        .as_ref()
        .is_some_and(|drain| drain.deadline.is_none() && drain.blocked.iter().any(|task| !task.mirrored))
    {
        if !moves_volumes {
            text += &format!(
                "`covey node drain {name} --move-volumes` also moves the tasks that have volumes, with their data\n"
            );
        }
        text += &format!(
            "`covey node drain {name} --deadline 10m` stops the tasks that have not moved by then\n"
        );
    }
    if !waits {
        text += &format!("`covey node drain {name} --wait` returns when no task is left on it\n");
    }
    text
}

async fn check_drained(drained: &Drained, waiter: &Waiter, session: &Session) -> Result<Step, Failure> {
    let name = printable(&drained.name);
    let ended = |why: &str| Failure::Unsettled {
        message: format!("the drain of {name} is not complete: {why}"),
        hint: "`covey why` shows whether tasks are missing, `covey node ls` the state of the node".into(),
    };
    let list: List<Node> = session.read(calls::ListNodes {}).await?;
    match list.items.iter().find(|node| node.id == drained.id) {
        _ if list.coverage.stale => waiter.show(format!("{name}: the placer does not answer")),
        None => return Err(ended("the node was removed")),
        Some(node) if node.admin.is(AdminState::Drained) => return Ok(Step::Done),
        Some(node) if node.admin.is(AdminState::Active) => return Err(ended("it was cancelled")),
        Some(node) if node.state.is(NodeState::Gone) => return Err(ended("the node is gone")),
        Some(node) => waiter.show(progress(node)),
    }
    Ok(Step::RetryAfter(POLL_INTERVAL + POLL_INTERVAL_PER_NODE * list.items.len() as u32))
}

/// How many tasks are left, and why the first of them cannot leave.
fn progress(node: &Node) -> String {
    let tasks = if node.tasks == 1 { "1 task is".to_owned() } else { format!("{} tasks are", node.tasks) };
    let blocked = node.drain.iter().flat_map(|drain| &drain.blocked).next();
    let why = blocked.map(|task| format!("; {}/{} waits: {}", task.job, task.index, task.text));
    printable(&format!("{}: {tasks} left{}", node.name, why.unwrap_or_default())).into_owned()
}
