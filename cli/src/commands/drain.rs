//! `covey drain` and `covey undrain`.

use std::time::Duration;

use serde_json::Value;
use tokio::time::sleep;
use wire::{
    ChangeCall, ReadCall,
    documents::{
        List,
        node::{AdminState, Drained, Node, NodeState},
    },
};

use super::wait::{Display, limited};
use crate::{
    args::cell,
    document,
    failure::Failure,
    output::{drain_notes, printable},
    session::Session,
};

/// The pause between two lists of nodes, and what each node adds to it: the list of a large cell is long.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const POLL_INTERVAL_PER_NODE: Duration = Duration::from_millis(2);

pub(super) async fn drain(args: cell::Drain, session: &Session) -> Result<(), Failure> {
    let cell::Drain { name: node, deadline, wait, timeout } = args;
    let deadline_ms = deadline.map(|deadline| deadline.millis());
    let mut answer = session.ask(ChangeCall::Drain { node, on: true, leaves: false, deadline_ms }).await?;
    if !wait {
        return session.out.print(&answer, |done| begun(done, false));
    }
    let done: Drained = document::read(&answer)?;
    if !session.out.is_json() {
        say!("{}", begun(&done, true).trim_end());
    }
    let (name, display) = (printable(&done.name), Display::new());
    let hint = format!("`covey nodes` shows what is left; `covey undrain {name}` ends the drain");
    let work = limited(timeout, until_drained(&done, session, &display));
    if let Some(within) = display.during(work, &format!("the drain of {name} continues"), &hint).await? {
        let message = format!("{name} was not drained {within}; the drain continues");
        return Err(Failure::Unsettled { message, hint });
    }
    if let Some(blocked) = answer.pointer_mut("/drain/blocked") {
        *blocked = Value::Array(Vec::new());
    }
    session.out.print(&answer, |_: &Value| {
        format!("{name} is drained: no task is left on it; `covey undrain {name}` ends that")
    })
}

pub(super) async fn undrain(node: String, session: &Session) -> Result<(), Failure> {
    let call = ChangeCall::Drain { node, on: false, leaves: false, deadline_ms: None };
    session.out.print(&session.ask(call).await?, |done: &Drained| {
        let what = if done.changed { "accepts tasks again" } else { "was not drained" };
        format!("{} {what}", printable(&done.name))
    })
}

fn begun(done: &Drained, waits: bool) -> String {
    let name = printable(&done.name);
    let mut text = match done.changed {
        true => {
            format!("draining {name}: its tasks move to other nodes, except those with data in its volumes\n")
        }
        false => format!("{name} is already draining\n"),
    };
    text.extend(done.next_loss.iter().map(|next_loss| format!("note: {}\n", printable(next_loss))));
    text.extend(done.drain.iter().map(|drain| drain_notes(&done.name, drain)));
    if done.drain.as_ref().is_some_and(|drain| drain.deadline.is_none() && !drain.blocked.is_empty()) {
        text += "`covey volume move JOB/INDEX NODE` moves a task that has volumes, with its data\n";
        text += &format!("`covey drain {name} --deadline 10m` stops what has not moved by then\n");
    }
    if !waits {
        text += &format!("`covey drain {name} --wait` returns when no task is left on it\n");
    }
    text
}

async fn until_drained(drained: &Drained, session: &Session, display: &Display) -> Result<(), Failure> {
    let name = printable(&drained.name);
    let ended = |why: &str| Failure::Unsettled {
        message: format!("the drain of {name} is not complete: {why}"),
        hint: "`covey why` shows whether tasks are missing, `covey nodes` the state of the node".into(),
    };
    loop {
        let list: List<Node> = session.read(ReadCall::Nodes).await?;
        match list.items.iter().find(|node| node.id == drained.id) {
            _ if list.coverage.stale => display.show(format!("{name}: the placer does not answer")),
            None => return Err(ended("the node was removed")),
            Some(node) if node.admin.is(AdminState::Drained) => return Ok(()),
            Some(node) if node.admin.is(AdminState::Active) => return Err(ended("somebody has ended it")),
            Some(node) if node.state.is(NodeState::Gone) => return Err(ended("the node is gone")),
            Some(node) => display.show(progress(node)),
        }
        sleep(POLL_INTERVAL + POLL_INTERVAL_PER_NODE * list.items.len() as u32).await;
    }
}

/// How many tasks are left, and why the first of them cannot leave.
fn progress(node: &Node) -> String {
    let tasks = if node.tasks == 1 { "1 task is".to_owned() } else { format!("{} tasks are", node.tasks) };
    let blocked = node.drain.iter().flat_map(|drain| &drain.blocked).next();
    let why = blocked.map(|task| format!("; {}/{} waits: {}", task.job, task.index, task.text));
    printable(&format!("{}: {tasks} left{}", node.name, why.unwrap_or_default())).into_owned()
}
