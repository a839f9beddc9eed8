//! `covey cell rotate`: starts a rotation and shows its progress. `agent_control::rotation` carries it out.

use std::time::Duration;

use agent_core::cell::{recovery::names, rotation::next_move};
use agent_member::{cell::Cell, identity::IdentityHandle, journal::of_cell};
use api::{Reply, calls, documents::cell::rotation::Rotation, rotation::RotateCall};
use host::clock;
use ledger::{Command, Ledger, RotationStage, RotationStep};
use tokio::time::{sleep, timeout};

use crate::request::{
    change::ChangeHandler,
    connection::{Decided, Out, Stopped},
    context::Context,
    forward::ForwardError,
};

/// The maximum interval between progress reports. A client gives up on a node that stays silent.
const MAX_SILENCE: Duration = Duration::from_secs(1);
/// The minimum interval between progress reports, however fast the ledger changes.
const MIN_PAUSE: Duration = Duration::from_millis(50);

impl ChangeHandler for calls::Rotate {
    type State = ();

    /// Starts or finishes a rotation. Runs on the placer.
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let step = match self.step {
            RotateCall::Finish => RotationStep::Finish,
            RotateCall::Dismiss => RotationStep::Dismiss,
            RotateCall::Start { grace_ms } => {
                let ledger = cx.ledger();
                let has = cx.identity.authorities();
                let last = ledger.rotation.as_ref().filter(|last| !last.is_running());
                if last.is_some_and(|last| next_move(last, &has).is_some()) {
                    return Err(ForwardError::NotReady("it has not completed the last rotation yet".into()));
                }
                RotationStep::Start { old: has.present, grace_ms }
            }
        };
        let (_, changed) = cx.propose(Command::Rotation(step)).await?;
        if changed && matches!(self.step, RotateCall::Start { .. }) {
            let text = format!("{} started a rotation of the cell's authority", cx.by());
            cx.record(of_cell("rotation_started", text));
        }
        Ok(status(&cx.ledger()))
    }
}

/// Responds with the latest rotation. If `wait_for` is given, first waits until this node has finished the
/// rotation with that id.
pub(crate) async fn show(
    cell: &Cell,
    identity: &IdentityHandle,
    wait_for: Option<u64>,
    out: &mut Out,
) -> Result<Rotation, Stopped> {
    let mut applied = cell.ledger.applied_index();
    if wait_for.is_none() {
        cell.catch_up().await;
    }
    loop {
        applied.mark_unchanged();
        let ledger = cell.state();
        let is_done = |id: u64| {
            ledger.rotation.as_deref().is_some_and(|it| {
                it.id > id
                    || it.id == id && !it.is_running() && next_move(it, &identity.authorities()).is_none()
            })
        };
        let is_done = wait_for.is_none_or(is_done);
        let status = status(&ledger);
        let is_running = ledger.running_rotation().is_some();
        drop(ledger);
        if is_done {
            return Ok(status);
        }
        out.send(&progress(&status)).await?;
        sleep(MIN_PAUSE).await;
        if is_running {
            // Both a ledger change and a timeout lead to the next progress report.
            let _ = timeout(MAX_SILENCE, applied.changed()).await;
        }
    }
}

fn progress(status: &Rotation) -> Reply {
    let is_at = |stage| status.stage.as_ref().is_some_and(|it| it.is(stage));
    let done = status.nodes.saturating_sub(status.waiting.len()) as u64;
    let total = status.nodes as u64;
    let what = match &status.grace_ends {
        _ if is_at(RotationStage::Prepare) => "nodes have a new certificate".into(),
        Some(end) if status.sealed_to_old == 0 => {
            format!("nodes use it, and users get theirs until {end:.19}Z")
        }
        Some(_) => format!("nodes use it, and {} values are left to seal again", status.sealed_to_old),
        None => "nodes use it".into(),
    };
    Reply::Progress { what, done, total }
}

fn status(ledger: &Ledger) -> Rotation {
    let Some(rotation) = ledger.rotation.as_deref() else { return Rotation::default() };
    Rotation {
        id: rotation.id,
        stage: Some(rotation.stage.into()),
        by: rotation.by.as_ref().map(|by| by.0.clone()),
        started: Some(clock::rfc3339(rotation.started_ms)),
        grace_ends: rotation.grace_ends_ms().map(clock::rfc3339),
        ended: (!rotation.is_running()).then(|| clock::rfc3339(rotation.stage_ms)),
        authority: rotation.new_fingerprint().map(|new| new.0.clone()),
        nodes: ledger.roster.len(),
        waiting: names(
            ledger,
            rotation.waiting.iter().copied().filter(|node| ledger.roster.contains_key(node)),
        ),
        missed: names(ledger, ledger.missed_rotation()),
        sealed_to_old: ledger.sealed_to(&rotation.old).count(),
    }
}
