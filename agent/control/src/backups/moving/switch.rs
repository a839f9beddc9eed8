//! Carries out the decisions of `agent_core::moves`, and describes how a move has ended (PROTOCOL volume-move).

use std::{sync::Arc, time::Duration};

use agent_core::moves::{Ending, LocalVolumes, Pending, Source, Switch};
use agent_member::{cell::Cell, journal::of_job, retry::Retry};
use api::{EventRecord, calls};
use host::clock;
use ledger::Ledger;
use model::{
    error::Refusal,
    ids::{Generation, NodeId, Principal},
    volume::VolumeKey,
};
use tokio::time::{sleep, timeout};
use wire::{
    backups::{Holder, Step},
    peer_request::VolumeSelector,
};

use crate::{
    backups::{
        Backups, Claim, on_disk, step,
        volumes::{holders, query_in_use},
    },
    errors::{blocking, failed},
    volumes,
};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl Source for Backups {
    fn me(&self) -> NodeId {
        self.cell.me()
    }

    fn name(&self) -> String {
        self.cell.own_name()
    }

    fn is_alive(&self, node: NodeId) -> bool {
        self.cell.peers.is_alive(node)
    }

    fn now_ms(&self) -> u64 {
        clock::now().mono_ms
    }

    async fn sleep(&self, millis: u64) {
        sleep(Duration::from_millis(millis)).await;
    }

    fn ledger(&self) -> Arc<Ledger> {
        self.cell.state()
    }

    async fn catch_up(&self) {
        self.cell.catch_up().await;
    }

    fn holders(&self, key: &VolumeKey) -> impl Pending<Vec<Holder>> {
        holders(self, key)
    }

    async fn stop(&self, by: &Principal, call: calls::Stop) -> Result<(), Refusal> {
        self.calls.stop(by, call).await
    }

    async fn restart(&self, by: &Principal, call: calls::Restart) -> Result<(), Refusal> {
        self.calls.restart(by, call).await
    }

    async fn ask_in_use(
        &self,
        node: NodeId,
        key: &VolumeKey,
        step: Step,
        timeout_ms: Option<u64>,
    ) -> Result<bool, Refusal> {
        let patience = timeout_ms.map_or(Duration::MAX, Duration::from_millis);
        timeout(patience, query_in_use(self, key, node, step)).await.map_err(failed)?
    }

    fn is_in_use(&self, key: &VolumeKey) -> impl Pending<bool> {
        step::is_in_use(self, key)
    }

    fn local_volumes(&self, key: &VolumeKey) -> impl Pending<LocalVolumes> {
        let me = self.cell.me();
        on_disk(self, key, move |volumes, key| {
            Ok(LocalVolumes {
                exist: volumes.origin(&key.job, key.index, me).is_some(),
                may_exist: volumes.has_any(key),
                last_start: volumes.last_start(&key.job, key.index),
            })
        })
    }

    fn mark_used(&self, key: &VolumeKey, generation: Generation) -> impl Pending<()> {
        on_disk(self, key, move |volumes, key| {
            volumes.mark_used(&key.job, key.index, generation).map(|()| volumes.request_report())
        })
    }

    async fn delete_volumes(&self, key: &VolumeKey) -> Result<(), Refusal> {
        let all = VolumeSelector { job: key.job.clone(), index: key.index, name: None };
        volumes::find_or_remove_local(&self.local_volumes, &all, true)
            .await
            .map(drop)
            .map_err(volumes::for_client)
    }

    async fn write_move(&self, switch: Switch) -> Result<(), Refusal> {
        on_disk(self, &switch.key(), move |volumes, key| volumes.write_move(&key.job, key.index, &switch))
            .await
    }

    fn delete_move(&self, key: &VolumeKey) -> impl Pending<()> {
        on_disk(self, key, |volumes, key| volumes.delete_move(&key.job, key.index))
    }
}

/// Ends the moves that an earlier agent of this node has left unfinished. Must be called before this agent accepts moves.
pub(crate) async fn resume_interrupted(backups: &Arc<Backups>) {
    let volumes = backups.volumes.clone();
    for switch in blocking(move || Ok(volumes.read_moves::<Switch>())).await.unwrap_or_default() {
        if let Ok(claim) = backups.claim(&step::repository(&switch.key())) {
            tokio::spawn(conclude_with_retries(switch, backups.clone(), claim));
        }
    }
}

/// Makes one attempt to end a move, and records how it has ended.
pub(super) async fn conclude(switch: &mut Switch, backups: &Backups) -> Result<Ending, Refusal> {
    switch.conclude(backups).await.inspect(|ending| record(switch, backups, ending))
}

/// Repeats [`conclude`] until it succeeds. Holds the claim on the volumes until then.
pub(super) async fn conclude_with_retries(mut switch: Switch, backups: Arc<Backups>, _claim: Claim) {
    let what = format!("cannot finish the move of {}", switch.key());
    let mut retry = Retry::new(&backups.journal, what, RETRY_INTERVAL);
    while let Err(why) = conclude(&mut switch, &backups).await {
        sleep(retry.failed(why)).await;
    }
}

/// Builds the client's error for an unsuccessful move. `copy_error` is the reason why the last pass
/// failed, if it did.
pub(super) fn refusal(
    ending: Ending,
    cell: &Cell,
    VolumeKey { job, index }: &VolumeKey,
    copy_error: Option<Refusal>,
) -> Refusal {
    let source = cell.own_name();
    match ending {
        Ending::Moved { .. } => failed("the move has succeeded"),
        Ending::SetAside => {
            let message =
                format!("the cell lost contact with {source} during the move and set its volumes aside");
            Refusal::unreachable(message, "`covey volume ls` shows where the data is")
        }
        Ending::TargetLost(why) => {
            let message = format!(
                "the new node has a complete copy, but has failed while it took over the task: {why}; \
                 {source} keeps the volumes as they were when the task stopped"
            );
            Refusal::unreachable(message, &format!("`covey why {job}` shows where the task is"))
        }
        Ending::Stayed { was_not_placed, not_restarted } => {
            let why = match copy_error {
                Some(why) => why,
                None if was_not_placed => Refusal::conflict(
                    "the placer did not start the task on the new node",
                    "the node must fit all placement rules of the job, and have room for its limits",
                ),
                None => Refusal::conflict(
                    "a task has started during the move, or the placer has not learned of the new copy",
                    "repeat the command",
                ),
            };
            let message = format!("{}; the volumes stay on {source}", why.message);
            let me = cell.me();
            let hint = match not_restarted {
                Some(refusal) => {
                    Some(format!("the task is stopped ({refusal}); covey restart {job}/{index} starts it"))
                }
                None if cell.state().roster.get(&me).is_some_and(|member| member.draining) => Some(format!(
                    "{source} is drained, so the task waits for another move, or for: covey node undrain {source}"
                )),
                None => why.hint,
            };
            Refusal { code: why.code, message, hint, cause: None }
        }
    }
}

fn record(switch: &Switch, backups: &Backups, ending: &Ending) {
    let source = backups.cell.own_name();
    let target = backups.cell.name(switch.to);
    let text = match ending {
        Ending::Moved { warning, .. } => {
            let warning = warning.as_ref().map(|warning| format!("; {warning}")).unwrap_or_default();
            format!("its volumes were moved from {source} to {target}{warning}")
        }
        Ending::Stayed { .. } => format!("the move to {target} has failed, so its volumes stay on {source}"),
        Ending::SetAside => format!(
            "{source} was interrupted during the move to {target}; `covey volume ls` shows what it has kept"
        ),
        Ending::TargetLost(_) => {
            format!("{target} failed while taking over the task; {source} keeps its older volumes")
        }
    };
    let kind = if matches!(ending, Ending::Moved { .. }) { "volume_moved" } else { "move_failed" };
    let event = of_job(kind, &switch.job, text);
    backups.journal.by(&switch.by, EventRecord { index: Some(switch.index), ..event });
}
