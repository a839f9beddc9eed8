//! An autoscaled service whose load rises and falls while nodes and placers fail (PROTOCOL scale-up, scale-down).
//!
//! The scenario takes the place of `agent/control/src/scaling.rs`: it responds to the placers' load queries.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use agent_core::place::{LOAD_INTERVAL_MS, PlacerEvent};
use ledger::{Command, Expect, JobRecord};
use model::ids::{JobKey, NodeId};
use serde_json::json;
use wire::load::{LoadQuery, NodeLoad, TaskLoad};

use crate::whole::{
    CONVERGENCE_TIMEOUT_MS, convergence,
    machine::NEWER,
    placer::SCALE_WINDOW_MS,
    simulation::Simulation,
    world::{TraceMode, now_ms},
};
use crate::{
    runtime::{chance, random_in, run},
    seeds::{Violation, run_seeds, seeds},
};

const MAX_COUNT: u32 = 12;
/// A task cannot use more, so a high demand is hidden at first. The target is 70 % of it.
const LIMIT_MILLI: u64 = 200;
const LOW_DEMAND_MILLI: u64 = 250;
/// The counts for that demand, and for four times as much.
const LOW_COUNT: u32 = 2;
const HIGH_COUNT: u32 = 8;
/// The timeout for steps whose duration the protocol does not promise.
const PATIENCE_MS: u64 = 120_000;

struct Trial {
    cell: Simulation,
    job: JobKey,
    demand_milli: u64,
    /// An index whose load is missing from all responses.
    unmeasured: Option<u32>,
    /// The count must not fall below this.
    floor: u32,
}

impl Trial {
    async fn begin() -> Trial {
        let mut cell = Simulation::begin_at_level(3, 0, TraceMode::Off, None, Some(NEWER)).await;
        cell.stop_faults();
        let job = JobKey { owner: "me".into(), name: "web".into() };
        let document = json!({
            "name": "web", "kind": "service", "band": "production",
            "count": {"min": 1, "max": MAX_COUNT},
            "update": {"watch": "400ms"},
            "task": {
                "image": "hello:1", "cpu": format!("{LIMIT_MILLI}m"), "memory": "128MiB",
                "grace": "400ms", "ports": ["http"],
            },
        });
        let images = [("hello:1".into(), "sha256:00".into())].into();
        let submit = Command::submit(job.clone(), document, images, Expect::Any);
        cell.propose_until_acknowledged(submit).await;
        Trial { cell, job, demand_milli: LOW_DEMAND_MILLI, unmeasured: None, floor: 1 }
    }

    fn record(&self) -> Arc<JobRecord> {
        let ledgers = self.cell.cell.live().into_iter().map(|id| self.cell.cell.ledger(id));
        let newest = ledgers.max_by_key(|ledger| ledger.applied).unwrap();
        newest.jobs[&self.job].clone()
    }

    /// The number of indexes that have a container.
    fn running(&self) -> u32 {
        let running = self.cell.world.lock().unwrap().checks.running();
        running.values().filter(|runs| !runs.is_empty()).count() as u32
    }

    fn respond(&self, query: &LoadQuery, cpu_milli: u64) -> NodeLoad {
        let measured = query.tasks.iter().filter(|task| Some(task.key.index) != self.unmeasured);
        let tasks = measured.map(|task| TaskLoad { key: task.key, cpu_milli: Some(cpu_milli), metric: None });
        NodeLoad { tasks: tasks.collect(), proxied: Vec::new() }
    }

    /// Gives each node that considers itself the placer the responses of the nodes that it can reach.
    fn report_loads(&self) {
        let cpu_milli = (self.demand_milli / u64::from(self.running().max(1))).min(LIMIT_MILLI);
        let mut world = self.cell.world.lock().unwrap();
        for placer in world.ids() {
            let queries = world.agents.get(&placer).and_then(|agent| agent.placer.core.load_queries());
            let Some(queries) = queries else { continue };
            let mut loads = BTreeMap::new();
            for (node, query) in queries {
                if world.agents.contains_key(&node) && !world.net.is_cut(placer, node) {
                    loads.insert(node, self.respond(&query, cpu_milli));
                }
            }
            world.queue_placer_event(placer, PlacerEvent::Loads(loads));
        }
    }

    /// Runs one round of measurements, and checks the invariants.
    async fn round(&mut self) -> Result<(), Violation> {
        let version = self.record().version;
        self.report_loads();
        self.cell.advance(LOAD_INTERVAL_MS).await;
        let record = self.record();
        let count = record.count();
        let from =
            record.current_count.and_then(|current| current.change).map_or(count, |change| change.from);
        if count < self.floor || count > MAX_COUNT.min(2 * from) {
            return Err(
                format!("the count went from {from} to {count}, with a floor of {}", self.floor).into()
            );
        }
        if record.version != version {
            return Err("scaling has created a version".into());
        }
        self.cell.check_result()
    }

    async fn pass(&mut self, millis: u64) -> Result<(), Violation> {
        for _ in 0..millis / LOAD_INTERVAL_MS {
            self.round().await?;
        }
        Ok(())
    }

    async fn until(
        &mut self,
        what: &str,
        deadline_ms: u64,
        is_done: impl Fn(&Trial) -> bool,
    ) -> Result<(), Violation> {
        while !is_done(self) {
            self.round().await?;
            if now_ms() > deadline_ms {
                let count = self.record().count();
                return Err(
                    format!("timed out waiting for {what}: {} of {count} tasks run", self.running()).into()
                );
            }
        }
        Ok(())
    }

    async fn settle_at(&mut self, count: u32) -> Result<(), Violation> {
        let is_settled = |trial: &Trial| {
            trial.record().count() == count && trial.running() == count && trial.cell.is_whole()
        };
        self.until(&format!("{count} tasks"), now_ms() + PATIENCE_MS, is_settled).await
    }

    fn placer(&self) -> Result<NodeId, Violation> {
        self.cell.cell.leader().ok_or_else(|| "the cell has no leader".into())
    }

    async fn quadruple_load(&mut self) -> Result<(), Violation> {
        // In the worst case, the load has risen just after the previous round.
        let risen_ms = now_ms() - LOAD_INTERVAL_MS;
        self.demand_milli = 4 * LOW_DEMAND_MILLI;
        self.until("a new task", risen_ms + 5_000, |trial| trial.running() > LOW_COUNT).await?;
        self.until("enough tasks", risen_ms + 15_000, |trial| trial.running() >= HIGH_COUNT).await
    }

    /// Takes a node away, possibly for longer than the window, and brings it back.
    async fn survive_fault(&mut self) -> Result<(), Violation> {
        let node = if chance(500) { self.placer()? } else { self.cell.cell.ids()[random_in(0..3) as usize] };
        if chance(500) {
            self.cell.crash(node, chance(500));
        } else {
            self.cell.partition(&BTreeSet::from([node]), true);
        }
        self.pass(random_in(LOAD_INTERVAL_MS..2 * SCALE_WINDOW_MS)).await?;
        self.cell.heal();
        self.cell.start_all().await;
        self.settle_at(HIGH_COUNT).await
    }
}

async fn scenario() -> Result<(), Violation> {
    let mut trial = Trial::begin().await;
    trial.cell.wait_until(CONVERGENCE_TIMEOUT_MS, convergence::has_converged).await?;
    trial.settle_at(LOW_COUNT).await?;
    trial.pass(2 * LOAD_INTERVAL_MS).await?;
    trial.quadruple_load().await?;
    trial.floor = HIGH_COUNT;
    trial.pass(2 * LOAD_INTERVAL_MS).await?;
    trial.survive_fault().await?;
    trial.cell.wait_until(CONVERGENCE_TIMEOUT_MS, convergence::has_converged).await?;

    // The load falls, but neither a missing measurement nor a new placer may lower the count.
    trial.demand_milli = LOW_DEMAND_MILLI;
    trial.unmeasured = Some(0);
    trial.pass(SCALE_WINDOW_MS + 2 * LOAD_INTERVAL_MS).await?;
    let placer = trial.placer()?;
    trial.cell.crash(placer, false);
    trial.cell.start(placer).await;
    trial.unmeasured = None;
    trial.pass(SCALE_WINDOW_MS - LOAD_INTERVAL_MS).await?;

    trial.floor = LOW_COUNT;
    trial.settle_at(LOW_COUNT).await?;
    trial.cell.wait_until(CONVERGENCE_TIMEOUT_MS, convergence::has_converged).await.map(drop)
}

#[test]
fn a_service_follows_its_load_and_no_fault_lowers_its_count() {
    assert_eq!(run_seeds(seeds(4), |seed| run(seed, scenario()).0), None);
}
