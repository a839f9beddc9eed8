//! Verbs that change a job and return once the change is committed: stop, restart, scale.

use wire::{Call, ChangeCall, JobName, documents::change::Changed};

use crate::{failure::Failure, names::JobDisplay, output::Output, session::Session};

/// Sends `call` and prints `what` was changed, or `same` if nothing was.
pub(super) async fn change(
    call: Call,
    what: &str,
    same: &str,
    session: &Session,
    out: &mut Output,
) -> Result<(), Failure> {
    let done = session.ask(call).await?;
    out.print(&done, |done: &Changed| if done.changed { what.to_owned() } else { same.to_owned() })
}

pub(super) async fn scale(
    job: JobName,
    count: u32,
    session: &Session,
    out: &mut Output,
) -> Result<(), Failure> {
    let tasks = if count == 1 { "1 task".to_owned() } else { format!("{count} tasks") };
    let what = format!("{} is scaled to {tasks}", JobDisplay(&job));
    let same = format!("{} already has {tasks}", JobDisplay(&job));
    change(Call::Change(ChangeCall::Scale { job, count, read: None }), &what, &same, session, out).await
}
