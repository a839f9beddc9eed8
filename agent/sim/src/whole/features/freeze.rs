//! Simulates cells that are frozen from time to time. During a freeze, the placer may only send commands that
//! a user has requested.

use std::sync::Mutex;

use agent_core::place::{PlacerAction, PlacerCore};
use ledger::{Command, Entry, JobRecord, Ledger};
use model::ids::JobKey;
use wire::PlacerCommand;

use crate::whole::{
    CONVERGENCE_TIMEOUT_MS, clients::spawn_request, convergence, machine::NEWER, simulation::Simulation,
    world::TraceMode,
};
use crate::{
    cell::propose,
    runtime::{chance, random_in, run},
    seeds::{Violation, run_seeds, seeds},
};

/// A cell without faults must commit an entry within this many attempts.
const MAX_COMMIT_ATTEMPTS: u32 = 600;

/// Checks the commands that placers send during a freeze.
#[derive(Default)]
pub(in crate::whole) struct FreezeCheck {
    /// The newest ledger when the freeze was proposed.
    thawed: Option<Ledger>,
    frozen_orders: u64,
}

impl FreezeCheck {
    /// Checks the actions that a placer's core has just returned.
    ///
    /// # Errors
    /// An action violates the freeze.
    pub(in crate::whole) fn check(
        &mut self,
        core: &PlacerCore,
        actions: &[PlacerAction],
    ) -> Result<(), Violation> {
        let Some((ledger, (_, view))) = core.ledger().zip(core.view()) else { return Ok(()) };
        if ledger.freeze.is_none() {
            return Ok(());
        }
        for action in actions {
            let PlacerAction::Send { message, .. } = action else { continue };
            let (key, is_move) = match &message.command {
                PlacerCommand::Offer(offer) if !offer.victims.is_empty() => {
                    return Err(format!("{} preempts in a freeze", offer.key).into());
                }
                PlacerCommand::Offer(offer) => (offer.key, view.moving.contains_key(&offer.key)),
                PlacerCommand::UpdateInPlace(offer) => (offer.key, false),
                PlacerCommand::Restart { key, .. } => (*key, false),
                _ => continue,
            };
            self.frozen_orders += 1;
            let is_drained =
                view.nodes.values().any(|node| node.is_being_emptied() && node.tasks.contains_key(&key));
            let (job, record) = ledger.job_by_uid(key.uid).unwrap();
            if !is_move && !is_drained && !self.was_changed(job, record) {
                return Err(format!("nobody has asked for {:?}", message.command).into());
            }
        }
        Ok(())
    }

    /// Whether a user has changed the job since the freeze began. This compares the job records instead of
    /// trusting the ledger's own list of changed jobs.
    fn was_changed(&self, job: &JobKey, now: &JobRecord) -> bool {
        let of = |it: &JobRecord| (it.uid, it.version, it.revision, it.restarts.clone(), it.update.is_some());
        let before = self.thawed.as_ref().and_then(|ledger| ledger.jobs.get(job));
        // `covey job resume` changes none of these fields, so it is detected separately.
        before.is_none_or(|before| {
            of(before) != of(now) || before.open_update().is_some() && now.is_update_asked()
        })
    }
}

/// Repairs the cell, and commits the command.
async fn commit(cell: &mut Simulation, command: Command) -> Result<(), Violation> {
    cell.heal();
    cell.set_loss(0);
    let entry = Entry::new(None, 0, command);
    for _ in 0..MAX_COMMIT_ATTEMPTS {
        cell.start_all().await;
        if let Some(raft) = cell.cell.leader().and_then(|id| cell.cell.raft(id))
            && propose(&raft, &entry).await.is_some()
        {
            return Ok(());
        }
        cell.advance(100).await;
    }
    Err(format!("the cell does not commit {entry:?}").into())
}

async fn freeze(cell: &mut Simulation) -> Result<(), Violation> {
    let newest =
        cell.cell.ids().into_iter().map(|id| cell.cell.ledger(id)).max_by_key(|ledger| ledger.applied);
    cell.world.lock().unwrap().freeze.as_mut().unwrap().thawed = newest.map(|ledger| Ledger::clone(&ledger));
    let for_ms = chance(500).then(|| random_in(1_000..20_000));
    commit(cell, Command::Freeze { for_ms }).await
}

/// Performs random actions before and then during a freeze. Returns the number of commands sent during the
/// freeze.
async fn scenario() -> Result<u64, Violation> {
    let mut cell = Simulation::begin_at_level(random_in(3..6), 0, TraceMode::Off, None, Some(NEWER)).await;
    cell.world.lock().unwrap().freeze = Some(FreezeCheck::default());
    (0..3).for_each(|_| spawn_request(&cell.world, true));
    for is_frozen in [false, true] {
        if is_frozen {
            freeze(&mut cell).await?;
        }
        for _ in 0..random_in(5..25) {
            cell.random_action().await;
        }
    }
    commit(&mut cell, Command::Thaw { until_ms: None }).await?;
    cell.stop_faults();
    // A defective program that has just started may still take its machine down.
    cell.advance(500).await;
    cell.start_all().await;
    cell.wait_until(CONVERGENCE_TIMEOUT_MS, convergence::has_converged).await?;
    let check = cell.world.lock().unwrap().freeze.take().unwrap();
    Ok(check.frozen_orders)
}

#[test]
fn a_frozen_cell_does_only_what_is_asked_and_converges_after_the_thaw() {
    let seeds = seeds(20);
    let orders = Mutex::new(0);
    let count = seeds.clone().count();
    let failed = run_seeds(seeds, |seed| {
        let frozen_orders = run(seed, scenario()).0?;
        *orders.lock().unwrap() += frozen_orders;
        Ok(())
    });
    assert_eq!(failed, None);
    assert!(count < 20 || orders.into_inner().unwrap() > 0, "no command took effect in a freeze");
}
