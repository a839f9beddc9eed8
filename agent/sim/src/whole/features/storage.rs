//! A mirrored volume and a plain one that moves, among all faults of machines, disks, clocks and the network
//! (PROTOCOL mirror-position, mirror-divergence, volume-move).
//!
//! Half of the runs revert no disk. They must lose no row, and must heal without a user.

use std::collections::{BTreeMap, BTreeSet};

use agent_core::explain::mirrors::promotion;
use ledger::{Command, Expect, Ledger, MirrorChange, MirrorStep, PairChange, VolumeStep};
use model::{
    ids::{JobKey, NodeId},
    volume::{Unavailability, VolumeKey},
};
use placement::mirrors::{MirrorState, health};
use serde_json::{Value, json};

use crate::{
    runtime::{chance, random_in, run},
    seeds::{Violation, run_seeds, seeds},
    whole::{
        convergence::{self, active_placer},
        faults::revert::Snapshot,
        machine::NEWER,
        planted_seeds,
        rules::Rule,
        simulation::Simulation,
        statistics::Statistics,
        storage::VOLUME,
        world::TraceMode,
    },
};

const MIRRORED: &str = "db";
const PLAIN: &str = "files";
/// Long enough for a failed copy to be replaced, and for a move to give up on its target.
const HEALING_TIMEOUT_MS: u64 = 120_000;
/// A user acts on volumes that have been unavailable for this long, in a cell without faults.
const USER_PATIENCE_MS: u64 = 15_000;

fn key(name: &str) -> VolumeKey {
    VolumeKey { job: JobKey { owner: "me".into(), name: name.into() }, index: 0 }
}

fn submit(name: &str, mut volume: Value) -> Command {
    volume["name"] = json!(VOLUME);
    volume["path"] = json!("/data");
    let document = json!({
        "name": name, "band": "production",
        "task": {
            "image": "hello:1", "cpu": "200m", "memory": "128MiB", "grace": "400ms", "settle": "300ms", "volumes": [volume],
        },
    });
    let images = BTreeMap::from([("hello:1".to_string(), "sha256:00".to_string())]);
    Command::submit(key(name).job, document, images, Expect::Any)
}

struct Trial {
    cell: Simulation,
    reverts_disks: bool,
    snapshots: Vec<Snapshot>,
}

impl Trial {
    async fn begin(mode: TraceMode, without: Option<Rule>) -> Trial {
        let late = random_in(0..2);
        let mut cell = Simulation::begin_at_level(random_in(3..5), late, mode, without, Some(NEWER)).await;
        cell.world.lock().unwrap().enable_storage();
        cell.propose_until_acknowledged(submit(MIRRORED, json!({"copies": 2, "size": "64MiB"}))).await;
        cell.propose_until_acknowledged(submit(PLAIN, json!({}))).await;
        cell.advance(random_in(1..6_000)).await;
        Trial { cell, reverts_disks: chance(500), snapshots: Vec::new() }
    }

    fn ledger(&self) -> std::sync::Arc<Ledger> {
        let ledgers = self.cell.cell.ids().into_iter().map(|id| self.cell.cell.ledger(id));
        ledgers.max_by_key(|ledger| ledger.applied).unwrap()
    }

    /// Usually a node with a copy, the plain volume or the placer.
    fn victim(&self) -> NodeId {
        let ledger = self.ledger();
        let pair = ledger.volumes.get(&key(MIRRORED)).and_then(|record| Some(record.mirror.as_ref()?.pair));
        let chosen = match random_in(0..8) {
            0..3 => pair.map(|pair| pair.primary),
            3..5 => pair.and_then(|pair| pair.secondary),
            5 => ledger.volumes.get(&key(PLAIN)).map(|record| record.copy.node),
            6 => self.cell.cell.leader(),
            _ => None,
        };
        chosen.unwrap_or_else(|| self.cell.any_node())
    }

    async fn random_action(&mut self) -> Result<(), Violation> {
        let victim = self.victim();
        match random_in(0..100) {
            0..40 => self.cell.inject_fault(victim).await,
            40..45 => {
                let mut world = self.cell.world.lock().unwrap();
                if world.kill_any_process(victim) {
                    world.count_fault("killed mirror process");
                }
            }
            45..49 => self.cell.corrupt_metadata(victim, self.reverts_disks),
            49..56 if self.reverts_disks => self.snapshots.push(self.cell.snapshot(victim)),
            56..62 if !self.snapshots.is_empty() => self.revert_at_any_time().await,
            62..66 if self.reverts_disks => self.revert_while_in_sync().await?,
            66..76 => self.move_plain_volume(),
            76..80 => self.move_primary().await,
            _ => self.cell.end_faults().await,
        }
        let longest_ms = [300, 300, 1_500, 1_500, 5_000, 15_000][random_in(0..6) as usize];
        self.cell.advance(random_in(1..longest_ms)).await;
        self.cell.check_result()
    }

    async fn revert_at_any_time(&mut self) {
        let snapshot = &self.snapshots[random_in(0..self.snapshots.len() as u64) as usize];
        if !self.cell.may_revert(snapshot) {
            return;
        }
        self.cell.world.lock().unwrap().checks.rows.may_miss_revert = true;
        // The node that knows better may fail at the same moment.
        if chance(400) {
            self.cell.crash(self.victim(), true);
        }
        self.cell.revert(snapshot);
        if chance(700) {
            self.cell.start(snapshot.node).await;
        }
    }

    /// The other copy survives, so the cell must lose nothing of the mirrored volume.
    async fn revert_while_in_sync(&mut self) -> Result<(), Violation> {
        self.heal().await?;
        self.cell.world.lock().unwrap().checks.rows.may_miss_revert = false;
        let snapshot = self.cell.snapshot(self.victim());
        self.cell.advance(random_in(2_500..6_000)).await;
        if self.cell.may_revert(&snapshot) {
            self.cell.revert(&snapshot);
            self.cell.advance(if chance(500) { 1 } else { random_in(1..6_000) }).await;
        }
        self.heal().await?;
        self.cell.world.lock().unwrap().faults_stopped = false;
        Ok(())
    }

    fn move_plain_volume(&mut self) {
        let to = self.cell.any_node();
        if let Some(record) = self.ledger().volumes.get(&key(PLAIN)) {
            self.cell.world.lock().unwrap().begin_move(&key(PLAIN), record.copy.node, to);
        }
    }

    async fn move_primary(&mut self) {
        let ledger = self.ledger();
        let Some(mirror) = ledger.volumes.get(&key(MIRRORED)).and_then(|record| record.mirror.as_ref())
        else {
            return;
        };
        let change = MirrorChange::MoveTo(Some(self.cell.any_node()));
        self.cell
            .propose_once(Command::Mirror(MirrorStep { key: key(MIRRORED), id: mirror.id, change }))
            .await;
    }

    /// Ends all faults, and waits until everything runs and is in sync.
    async fn heal(&mut self) -> Result<(), Violation> {
        self.cell.stop_faults();
        self.cell.end_faults().await;
        self.cell.stop_faults();
        let mut result = Ok(0);
        for _ in 0..HEALING_TIMEOUT_MS / USER_PATIENCE_MS {
            result = self.cell.wait_until(USER_PATIENCE_MS, has_healed).await;
            self.cell.check_result()?;
            if result.is_ok() {
                break;
            }
            if self.reverts_disks {
                self.follow_advice().await;
                self.restart_stopped_task().await;
            }
        }
        result.map(drop)
    }

    /// A reverted node forgets that it has stopped the task for a move. The user sees that `volume move` has failed.
    async fn restart_stopped_task(&mut self) {
        let job = key(PLAIN).job;
        let is_stopped = self
            .ledger()
            .jobs
            .get(&job)
            .is_some_and(|record| record.stopped || record.stopped_indexes.contains(&0));
        if is_stopped && !self.cell.world.lock().unwrap().has_open_move() {
            self.cell.propose_once(Command::Restart { job, index: None }).await;
        }
    }

    /// Does what `covey why` offers for volumes that a revert has left unavailable.
    async fn follow_advice(&mut self) {
        let command = {
            let world = &mut *self.cell.world.lock().unwrap();
            let Some((_, agent, ledger)) = active_placer(world) else { return };
            let Some(volume) = agent.placer.core.unavailable_volumes().pop_first().cloned() else { return };
            let key = volume.key;
            let request = promotion::Request {
                key: key.clone(),
                on: None,
                accept_loss: true,
                now_ms: 0,
                keeps_newer_copies: true,
            };
            let check = |on| {
                promotion::check(
                    &promotion::Request { on: Some(on), ..request.clone() },
                    &ledger.volumes,
                    agent.placer.core.view()?.1,
                )
                .ok()
            };
            let mut choices: Vec<_> = world.ids().into_iter().filter_map(check).collect();
            let mirror = ledger.volumes.get(&key).and_then(|record| record.mirror.as_ref());
            // The other copy knew better, so this choice would hide a loss.
            if mirror.is_some() && !world.checks.rows.may_miss_revert
                || volume.cause == Unavailability::NodeGone
            {
                return;
            }
            world.count_event("user_decided");
            if choices.is_empty() {
                world.checks.rows.starts_empty(&key, mirror);
                Command::Volumes(VolumeStep::SetAside(key))
            } else {
                let chosen = choices.swap_remove(random_in(0..choices.len() as u64) as usize);
                world.checks.rows.accepts_loss(&chosen.mirror);
                let revision = chosen.mirror.pair.revision;
                let change = MirrorChange::Pair { revision, change: PairChange::ForcePrimary(chosen.node) };
                Command::Mirror(MirrorStep { key, id: chosen.mirror.id, change })
            }
        };
        self.cell.world.lock().unwrap().log(|_| format!("a user decides on {command:?}"));
        self.cell.propose_once(command).await;
    }
}

fn has_healed(cell: &Simulation) -> Result<(), Violation> {
    convergence::has_converged(cell)?;
    let world = cell.world.lock().unwrap();
    let (_, agent, ledger) = active_placer(&world).unwrap();
    let (intent, view) = agent.placer.core.view().unwrap();
    let running: BTreeSet<String> = world.checks.running().into_keys().map(|(job, _)| job.name).collect();
    if running.len() != 2 || world.has_open_move() {
        return Err(format!("{running:?} run, and a move may be open").into());
    }
    let mirror = ledger
        .volumes
        .get(&key(MIRRORED))
        .and_then(|record| record.mirror.as_ref())
        .ok_or("there is no mirror")?;
    let health = health(mirror, intent, view);
    let is_mounted = placement::mirrors::live_copy(view, mirror.pair.primary, mirror.id)
        .is_some_and(|copy| copy.state == model::mirror::CopyState::Serving);
    let is_settled = mirror.move_to.is_none() && ledger.volumes.discards().next().is_none();
    if health.state != MirrorState::InSync || !is_mounted || !is_settled {
        return Err(format!("the mirror is not in sync: {health:?}, {mirror:?}").into());
    }
    Ok(())
}

fn rows_are_safe(cell: &Simulation) -> Result<(), Violation> {
    let world = cell.world.lock().unwrap();
    let (_, _, ledger) = active_placer(&world).ok_or("there is no placer")?;
    world.checks.rows.are_safe(&ledger, &world.storage.disks)
}

async fn scenario(mode: TraceMode, without: Option<Rule>) -> Result<Statistics, Violation> {
    let mut trial = Trial::begin(mode, without).await;
    for _ in 0..random_in(5..30) {
        trial.random_action().await?;
    }
    trial.heal().await?;
    trial.cell.world.lock().unwrap().storage.is_idle = true;
    trial.cell.wait_until(2 * USER_PATIENCE_MS, rows_are_safe).await?;
    Ok(trial.cell.statistics())
}

#[test]
fn no_acknowledged_row_is_lost_without_a_report() {
    let seeds = seeds(30);
    let mode = if seeds.clone().count() == 1 { TraceMode::Print } else { TraceMode::Off };
    let total = std::sync::Mutex::new(Statistics::default());
    let failure = run_seeds(seeds, |seed| {
        let statistics = run(seed, scenario(mode, None)).0?;
        total.lock().unwrap().add(statistics);
        Ok(())
    });
    assert_eq!(failure, None);
    println!("mirrors and moves: {}", total.into_inner().unwrap());
}

#[test]
fn each_planted_bug_about_volumes_loses_a_row() {
    let bugs =
        [Rule::SecondaryPosition, Rule::PrimaryPosition, Rule::Witness, Rule::SetAside, Rule::MoveAfterStop];
    for rule in bugs {
        let failure_of = |seed| run(seed, scenario(TraceMode::Off, Some(rule))).0.err();
        planted_seeds::assert_noticed(rule, failure_of);
    }
}
