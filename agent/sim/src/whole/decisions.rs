//! Cells that are frozen now and then, and whose placers record. Each decision is written as JSON, read and planned again.

use std::{collections::BTreeMap, sync::Mutex};

use agent_core::{
    decision::{Inputs, Order},
    place::{PlacerAction, PlacerCore},
    replay::Replay,
};
use placement::{
    ids::{JobKey, NodeId},
    ledger::{Command, Entry, JobRecord, Ledger},
};
use wire::{PlacerCommand, documents::replay::Replayed};

use super::{
    CONVERGENCE_TIMEOUT_MS,
    clients::spawn_request,
    convergence,
    machine::NEWER,
    simulation::Simulation,
    world::{TraceMode, now_ms},
};
use crate::{
    cell::propose,
    runtime::{chance, random_in, run},
    seeds::{run_seeds, seeds},
};

/// A segment has so many decisions.
const SEGMENT_LENGTH: u64 = 200;
/// How long one cell runs. The simulation keeps each ledger, and makes a snapshot after ten entries, so a cell gets slower with its age.
const CELL_MINUTES: u64 = 5;
/// A cell without faults commits an entry within so many attempts.
const MAX_COMMIT_ATTEMPTS: u32 = 600;

#[derive(Default)]
pub(super) struct Decisions {
    replays: BTreeMap<NodeId, Replay>,
    /// The newest ledger when the freeze was proposed.
    thawed: Option<Ledger>,
    frozen_orders: u64,
}

impl Decisions {
    /// Replays what the core has decided.
    ///
    /// # Errors
    /// Its actions are against a freeze.
    pub(super) fn collect(
        &mut self,
        id: NodeId,
        core: &mut PlacerCore,
        actions: &[PlacerAction],
    ) -> Result<(), String> {
        for decision in core.take_decisions() {
            let text = serde_json::to_string(&(&decision.inputs, decision.outcome.orders())).unwrap();
            let (inputs, orders): (Inputs, Vec<Order>) = serde_json::from_str(&text).unwrap();
            let replay = self.replays.entry(id).or_default();
            match inputs.number {
                0 => replay.begin_segment(format!("n{}", id.0), String::new()),
                SEGMENT_LENGTH => core.begin_segment(),
                _ => {}
            }
            replay.decision(inputs, &orders).unwrap();
        }
        let Some((ledger, (_, view))) = core.ledger().zip(core.view()) else { return Ok(()) };
        if ledger.freeze.is_none() {
            return Ok(());
        }
        for action in actions {
            let PlacerAction::Send { message, .. } = action else { continue };
            let (key, is_move) = match &message.command {
                PlacerCommand::Offer(offer) if !offer.victims.is_empty() => {
                    return Err(format!("{} preempts in a freeze", offer.key));
                }
                PlacerCommand::Offer(offer) => (offer.key, view.moving.contains_key(&offer.key)),
                PlacerCommand::UpdateInPlace(offer) => (offer.key, false),
                PlacerCommand::Restart { key, .. } => (*key, false),
                _ => continue,
            };
            self.frozen_orders += 1;
            let is_drained = view.nodes.values().any(|node| node.draining && node.tasks.contains_key(&key));
            let (job, record) = ledger.job_by_uid(key.uid).unwrap();
            if !is_move && !is_drained && !self.was_changed(job, record) {
                return Err(format!("nobody has asked for {:?}", message.command));
            }
        }
        Ok(())
    }

    /// Whether a user has changed the job since the freeze began. It does not look at what the ledger has noted about that.
    fn was_changed(&self, job: &JobKey, now: &JobRecord) -> bool {
        let of = |it: &JobRecord| (it.uid, it.version, it.revision, it.restarts.clone(), it.update.is_some());
        let before = self.thawed.as_ref().and_then(|ledger| ledger.jobs.get(job));
        // `covey resume` changes nothing else.
        before.is_none_or(|before| {
            of(before) != of(now) || before.open_update().is_some() && now.is_update_asked()
        })
    }
}

/// Repairs the cell, and commits the command.
async fn commit(cell: &mut Simulation, command: Command) -> Result<(), String> {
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
    Err(format!("the cell does not commit {entry:?}"))
}

async fn freeze(cell: &mut Simulation) -> Result<(), String> {
    let newest =
        cell.cell.ids().into_iter().map(|id| cell.cell.ledger(id)).max_by_key(|ledger| ledger.applied);
    cell.world.lock().unwrap().decisions.as_mut().unwrap().thawed =
        newest.map(|ledger| Ledger::clone(&ledger));
    let for_ms = chance(500).then(|| random_in(1_000..20_000));
    commit(cell, Command::Freeze { for_ms }).await
}

/// Random actions, half of them in a freeze. The cell rests for `rest_ms` after each round. The invariants are made for short runs,
/// and count only without rests.
async fn scenario(millis: u64, rest_ms: u64) -> Result<(Vec<Replayed>, u64), String> {
    let mut cell = Simulation::begin_at_level(random_in(3..6), 0, TraceMode::Off, None, Some(NEWER)).await;
    cell.world.lock().unwrap().decisions = Some(Decisions::default());
    (0..3).for_each(|_| spawn_request(&cell.world, true));
    let end_ms = now_ms() + millis;
    while now_ms() < end_ms {
        for is_frozen in [false, true] {
            if is_frozen {
                freeze(&mut cell).await?;
            }
            for _ in 0..random_in(5..25) {
                cell.random_action().await;
            }
        }
        commit(&mut cell, Command::Thaw { until_ms: None }).await?;
        cell.advance(rest_ms).await;
        if rest_ms == 0 {
            cell.check_result()?;
        }
    }
    if rest_ms == 0 {
        cell.stop_faults();
        cell.wait_until(CONVERGENCE_TIMEOUT_MS, convergence::has_converged).await?;
    }
    let decisions = cell.world.lock().unwrap().decisions.take().unwrap();
    let results: Vec<Replayed> = decisions.replays.into_values().map(Replay::finish).collect();
    match results.iter().find_map(|result| result.first_difference.as_ref()) {
        Some(difference) => Err(format!("{difference:#?}")),
        None => Ok((results, decisions.frozen_orders)),
    }
}

#[test]
fn a_frozen_cell_does_only_what_is_asked_and_converges_after_the_thaw() {
    ledger::assume_level(NEWER);
    let (seeds, orders) = (seeds(60), Mutex::new(0));
    let count = seeds.clone().count();
    let failed = run_seeds(seeds, |seed| {
        let (_, frozen_orders) = run(seed, scenario(1, 0)).0?;
        *orders.lock().unwrap() += frozen_orders;
        Ok(())
    });
    assert_eq!(failed, None);
    assert!(count < 20 || orders.into_inner().unwrap() > 0, "no command took effect in a freeze");
}

/// Cells for `MINUTES` in all; `make bench NAME=replay-sim` runs a day.
#[test]
fn decisions_are_replayed() {
    ledger::assume_level(NEWER);
    let minutes: u64 = std::env::var("MINUTES").map_or(10, |text| text.parse().unwrap());
    let all = Mutex::new(Vec::new());
    let failed = run_seeds(0..minutes.div_ceil(CELL_MINUTES), |seed| {
        let (results, _) = run(seed, scenario(CELL_MINUTES * 60_000, 10_000)).0?;
        all.lock().unwrap().extend(results);
        Ok(())
    });
    assert_eq!(failed, None);
    let results: Vec<Replayed> = all.into_inner().unwrap();
    let sum = |of: fn(&Replayed) -> u64| results.iter().map(of).sum::<u64>();
    let (differences, decisions) = (sum(|it| it.differences), sum(|it| it.decisions));
    println!("replayed: {differences} of {decisions} decisions differ, in {minutes} minutes");
    assert!(decisions > minutes && sum(|it| it.unrecorded) == 0, "{results:?}");
}
