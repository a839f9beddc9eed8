//! `covey volume move` and `covey volume verify`, which show their progress.

use api::{Call, calls, documents::mirrors::VolumesVerified};
use model::error::ErrorCode;
use serde_json::Value;

use crate::{
    args::values::names::TaskName,
    commands::waiting::Waiter,
    document,
    failure::Failure,
    output::{self, printable},
    session::Session,
};

pub(super) async fn move_volumes(task: TaskName, to: String, session: &Session) -> Result<(), Failure> {
    let hint = format!("`covey volume ls` shows where the volumes of {task} are");
    let call = calls::MoveVolumes { job: task.job, index: task.index, to };
    let goes_on = "the move continues if the volumes are mirrored, or if it has already stopped the task";
    session.out.print(&ask(call.into(), goes_on, &hint, session).await?, output::volumes_moved)
}

pub(super) async fn verify(task: TaskName, repair: bool, session: &Session) -> Result<(), Failure> {
    let call = calls::VerifyVolumes { job: task.job, index: task.index, repair };
    let goes_on = "the comparison continues in the background";
    let response = ask(call.into(), goes_on, "repeat the command to get a result", session).await?;
    session.out.print(&response, output::volumes::mirrors::verified)?;
    let verified: VolumesVerified = document::read(&response)?;
    let message = "the copies differ".to_owned();
    if verified.identical { Ok(()) } else { Err(Failure::Reported { code: ErrorCode::Unwell, message }) }
}

/// Sends a call and shows its progress. On Ctrl-C, fails with `goes_on` and `hint`.
async fn ask(call: Call, goes_on: &str, hint: &str, session: &Session) -> Result<Value, Failure> {
    let waiter = Waiter::new(goes_on, hint);
    let response = session.ask_with_progress(call, |what, _, _| waiter.show(printable(what).into_owned()));
    waiter.during(response).await
}
