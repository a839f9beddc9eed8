//! Finds the task that a command means when it names only a job.

use placement::{ledger::Refusal, task::State};
use wire::{
    ReadCall,
    documents::{List, task::Task},
};

use crate::{
    failure::Failure,
    names::{Target, TaskName},
    session::Session,
};

/// The task that `target` names; of a job its first task that runs. If there are others, a message says which one it is.
pub(super) async fn running(target: Target, session: &Session) -> Result<TaskName, Failure> {
    let Target { job, index } = target.clone();
    if let Some(index) = index {
        return Ok(TaskName { job, index });
    }
    let tasks = session.read::<List<Task>>(ReadCall::Tasks { job: Some(job.clone()) }).await?.items;
    let mut running = tasks.iter().filter(|task| task.state.is(State::Running)).map(|task| task.index);
    let Some(index) = running.next() else {
        let hint = format!("`covey why {target}` shows why");
        return Err(Refusal::new("not_found", format!("no task of {target} runs"), Some(&hint)).into());
    };
    let task = TaskName { job, index };
    if running.next().is_some() {
        say!("covey: using {task}, the first of several tasks");
    }
    Ok(task)
}
