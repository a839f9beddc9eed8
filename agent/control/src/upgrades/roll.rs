//! Assigns the nodes their turns in an upgrade while this node is the placer. `agent_core::upgrades` makes the
//! decisions.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use agent_core::upgrades::{Node, next_step, nodes};
use agent_member::{
    cell::Cell,
    handles::placer_handle::PlacerHandle,
    journal::{Journal, of_cell},
};
use futures_util::future::join_all;
use host::clock;
use ledger::{Answer, Command, Upgrade, UpgradeStep};
use model::ids::NodeId;
use tokio::time::sleep;
use wire::upgrades::Switch;

use super::switch::Upgrades;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A restarting node does not respond, so the request times out and is retried.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs until the ledger is shut down.
pub async fn run(upgrades: Arc<Upgrades>, placer: PlacerHandle) {
    let Upgrades { cell, journal, .. } = &*upgrades;
    let mut role = cell.ledger.role();
    let mut applied = cell.ledger.applied_index();
    // The upgrade's state after its last step, and the monotonic time of that step.
    let mut last: Option<(Arc<Upgrade>, u64)> = None;
    loop {
        applied.mark_unchanged();
        let leads = role.borrow_and_update().is_leader();
        let upgrade = Some(cell.state()).filter(|ledger| leads && ledger.running_upgrade().is_some());
        let Some(upgrade) = upgrade.and_then(|ledger| ledger.upgrade.clone()) else {
            last = None;
            tokio::select! {
                changed = role.changed() => if changed.is_err() { return },
                changed = applied.changed(), if leads => if changed.is_err() { return },
            }
            continue;
        };
        // A freeze pauses only an upgrade that began before it. One started during the freeze is an explicit
        // command, and proceeds.
        if cell.state().freeze.as_ref().is_some_and(|freeze| freeze.since_ms > upgrade.started_ms) {
            last = None;
            sleep(POLL_INTERVAL).await;
            continue;
        }
        let now = clock::now().mono_ms;
        last.take_if(|(known, _)| *known != upgrade);
        let since = last.get_or_insert_with(|| (upgrade.clone(), now)).1;
        let answers = ask(&upgrades, cell, &upgrade).await;
        let step =
            members(cell, &placer).await.and_then(|all| next_step(&upgrade, &all, &answers, now - since));
        if let Some(step) = step {
            propose(cell, journal, &upgrade, step).await;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns all members, or `None` if this node is not the active placer.
pub async fn members(cell: &Cell, placer: &PlacerHandle) -> Option<Vec<Node>> {
    let voters = &cell.ledger.voters() | &cell.ledger.learners();
    placer.read(move |core| Some(nodes(&*core.ledger()?, core.view()?.1, &voters))).await.flatten()
}

async fn ask(upgrades: &Arc<Upgrades>, cell: &Cell, upgrade: &Upgrade) -> BTreeMap<NodeId, Switch> {
    let request = &wire::peer_request::upgrades::ask::Switch { id: upgrade.id };
    let ask = |node: NodeId| async move {
        if node == cell.me() {
            return Some((node, upgrades.switch(upgrade.id)));
        }
        Some((node, cell.peers.ask_within(node, request, ANSWER_TIMEOUT).await.ok()?))
    };
    join_all(upgrade.turn.nodes.iter().copied().map(ask)).await.into_iter().flatten().collect()
}

/// Proposes a step. If the step is not committed, the next round chooses it again.
async fn propose(cell: &Cell, journal: &Journal, upgrade: &Upgrade, step: UpgradeStep) {
    let version = &upgrade.release.version;
    let event = match &step {
        UpgradeStep::End { failure: Some(why), .. } => {
            Some(of_cell("upgrade_failed", format!("the upgrade to covey {version} has failed: {why}")))
        }
        UpgradeStep::End { .. } => {
            Some(of_cell("upgrade_done", format!("the upgrade to covey {version} is done")))
        }
        _ => None,
    };
    let answer = cell.propose(Command::Upgrade(step)).await;
    if let (Ok(Answer::Done { changed: true, .. }), Some(event)) = (answer, event) {
        journal.add(event);
    }
}
