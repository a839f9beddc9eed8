//! Strict singletons: the simulated shim, the check that two copies never run at once
//! (PROTOCOL singleton-lease), and faults that target a singleton.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Mutex,
    time::Duration,
};

use agent_core::event::{RunId, StartRun};
use ledger::{Command, Expect, IndexName, RunTime};
use model::ids::{JobKey, NodeId};
use serde_json::{Value, json};
use wire::AgentReport;

use crate::whole::{
    machine::{NEWER, Stage},
    simulation::Simulation,
    world::{TraceMode, World, now_ms},
};
use crate::{
    runtime::{chance, random_in, run},
    seeds::{Violation, run_seeds, seeds},
};

/// A container's lease as its shim knows it.
#[derive(Debug, Clone, Copy)]
pub(in crate::whole) struct ShimLease {
    token: u64,
    kill_at_ms: u64,
    pub(in crate::whole) has_ended: bool,
}

impl ShimLease {
    pub(in crate::whole) fn of(start: &StartRun) -> Option<ShimLease> {
        let kill_at_ms = start.kill_at_ms?;
        Some(ShimLease {
            token: start.env["COVEY_FENCING_TOKEN"].parse().unwrap(),
            kill_at_ms,
            has_ended: false,
        })
    }
}

/// A planted bug, which proves that the check detects it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bug {
    /// Only the agent enforces the lease.
    ShimIgnoresLease,
    PlacerWaitsHalf,
}

#[derive(Default)]
pub(in crate::whole) struct Singletons {
    /// The token of the last start of each index.
    tokens: BTreeMap<IndexName, u64>,
    bug: Option<Bug>,
    /// Batch tasks run until they are stopped, so that they outlast a fault.
    pub(in crate::whole) batch_never_ends: bool,
}

impl Singletons {
    /// Applies the planted bug, if any, to a report that arrives at the placer.
    pub(in crate::whole) fn reported(&self, report: &mut AgentReport) {
        if let (AgentReport::AskLease(request), Some(Bug::PlacerWaitsHalf)) = (report, self.bug) {
            request.lease_ms /= 2;
        }
    }
}

/// Makes some services strict singletons.
pub(in crate::whole) fn sometimes_strict(mut command: Command) -> Command {
    if let Command::Submit(new) = &mut command
        && let [ledger::Submission { document, .. }] = &mut new.jobs[..]
        && document["kind"] == "service"
        && document["update"]["start_first"] != true
        && chance(300)
    {
        document["singleton"] = json!("strict");
        document["lease"] = json!(["1s", "2s", "5s"][random_in(0..3) as usize]);
    }
    command
}

impl World {
    /// The shim gets a new deadline.
    pub(in crate::whole) fn set_lease(&mut self, id: NodeId, run: RunId, kill_at_ms: u64) {
        let machine = self.machines.get_mut(&id).unwrap();
        let power = machine.power;
        let after = Duration::from_millis(machine.delay_until(kill_at_ms));
        let lease = machine.runs.get_mut(&run).and_then(|container| container.lease.as_mut());
        let (Some(power), Some(lease)) = (power, lease) else { return };
        lease.kill_at_ms = kill_at_ms;
        self.schedule(power, after, move |w| w.enforce_lease(id, run));
    }

    fn enforce_lease(&mut self, id: NodeId, run: RunId) {
        let machine = self.machines.get_mut(&id).unwrap();
        let now = machine.now().mono_ms;
        let lease = machine.runs.get_mut(&run).and_then(|container| container.lease.as_mut());
        if let Some(lease) = lease.filter(|lease| lease.kill_at_ms <= now)
            && self.singletons.bug != Some(Bug::ShimIgnoresLease)
        {
            lease.has_ended = true;
            self.ended(id, run, None, Some(9));
            self.check_machine(id);
        }
    }

    /// Checks a container whose program has just started. A strict singleton must be the only running copy of
    /// its index, even if nodes were lost, and its fencing token must exceed all earlier ones.
    pub(in crate::whole) fn check_singleton(&mut self, id: NodeId, run: RunId) {
        let container = &self.machines[&id].runs[&run];
        let Some(lease) = container.lease else { return };
        let index = (container.job.clone(), run.key.index);
        let all = self.running_singletons(&index.0, index.1);
        let name = format!("{}/{}", index.0, index.1);
        if all.len() > 1 {
            self.checks.fail("singletons", format!("{name} runs twice: {all:?}"));
        }
        if let Some(last) =
            self.singletons.tokens.insert(index, lease.token).filter(|last| *last >= lease.token)
        {
            self.checks.fail("tokens", format!("{name} starts with token {} after {last}", lease.token));
        }
        self.count_event("singleton_started");
        self.enforce_lease(id, run);
    }

    fn running_singletons(&self, job: &JobKey, index: u32) -> Vec<(NodeId, RunId)> {
        // A paused machine runs nothing, and its shim enforces the lease as soon as it continues.
        let unpaused = self.machines.iter().filter(|(id, _)| !self.net.is_paused(**id));
        let all = unpaused.flat_map(|(id, machine)| machine.runs.iter().map(move |run| (*id, run)));
        let running = all.filter(|(_, (run, container))| {
            let is_index = container.job == *job && run.key.index == index;
            is_index && container.lease.is_some() && matches!(container.stage, Stage::Running { .. })
        });
        running.map(|(id, (run, _))| (id, *run)).collect()
    }
}

const FAULTS_PER_SEED: usize = 10;
/// How far the time without a running copy may exceed the lease.
const MAX_EXTRA_MS: u64 = 3_000;
const DEFAULT_LEASE_MS: u64 = 10_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    PowerLoss,
    AgentKilled,
    Cut,
    NotHeard,
    /// The node is cut off from the placer only. Membership still sees it through the other nodes.
    CutFromPlacer,
    /// The node and the placer are cut off together.
    CutWithPlacer,
    AgentRestarts,
    PlacerLost,
}

/// A cell of five nodes with one strict singleton.
struct Trial {
    cell: Simulation,
    index: IndexName,
    lease_ms: u64,
    /// When a copy was last seen running.
    seen_ms: u64,
    longest_ms: u64,
    /// How long into the outage a new placer has waited for membership to detect a failure. It starts nothing
    /// until then (PROTOCOL wait-for-reports), and the random probes can take longer than a short lease.
    detection_ms: u64,
}

impl Trial {
    async fn begin(mode: TraceMode, bug: Option<Bug>) -> Result<Trial, Violation> {
        let mut cell = Simulation::begin_at_level(5, 0, mode, None, Some(NEWER)).await;
        cell.stop_faults();
        cell.world.lock().unwrap().singletons.bug = bug;
        let lease_ms = if chance(200) { DEFAULT_LEASE_MS } else { 2_000 };
        let job = JobKey { owner: "me".into(), name: "db".into() };
        let document = json!({
            "name": "db", "singleton": "strict", "lease": format!("{lease_ms}ms"), "band": "batch",
            "task": {"image": "hello:1", "cpu": 0.1, "memory": "128MiB"},
        });
        let images = [("hello:1".into(), "sha256:00".into())].into();
        let expect = Expect::Any;
        let submit = Command::submit(job.clone(), document, images, expect);
        cell.propose_until_acknowledged(submit).await;
        let mut trial =
            Trial { cell, index: (job, 0), lease_ms, seen_ms: now_ms(), longest_ms: 0, detection_ms: 0 };
        trial.rest().await?;
        Ok(trial)
    }

    fn copy(&self) -> Option<(NodeId, RunId)> {
        let (job, index) = &self.index;
        self.cell.world.lock().unwrap().running_singletons(job, *index).pop()
    }

    /// Lets time pass until the condition holds.
    async fn watch(&mut self, done: impl Fn(&Trial) -> bool) -> Result<(), Violation> {
        let begun = now_ms();
        while !done(self) {
            self.cell.advance(50).await;
            self.cell.check_result()?;
            self.longest_ms = self.longest_ms.max(now_ms() - self.seen_ms);
            if self.cell.awaits_failure_detection() {
                self.detection_ms = self.detection_ms.max(now_ms() - self.seen_ms);
            }
            self.seen_ms = self.copy().map_or(self.seen_ms, |_| now_ms());
            if now_ms() > begun + 60_000 {
                return Err(format!("nothing happens for a minute; the copy is {:?}", self.copy()).into());
            }
        }
        Ok(())
    }

    async fn pass(&mut self, ms: u64) -> Result<(), Violation> {
        let until = now_ms() + ms;
        self.watch(|_| now_ms() >= until).await
    }

    /// Repairs everything, and waits until the placer has all reports and five voters, and a copy runs.
    async fn rest(&mut self) -> Result<(), Violation> {
        self.cell.heal();
        self.cell.start_all().await;
        self.pass(random_in(500..1_000)).await?;
        self.watch(|trial| trial.copy().is_some() && trial.cell.is_whole()).await
    }

    /// Injects a fault and repairs it. Returns the longest time without a running copy, in milliseconds.
    async fn fault(&mut self, fault: Fault) -> Result<u64, Violation> {
        let before = self.copy().ok_or("no copy runs")?;
        let node = before.0;
        let placer = self.cell.cell.leader().ok_or("no leader")?;
        self.longest_ms = 0;
        self.detection_ms = 0;
        match fault {
            Fault::PowerLoss => self.cell.crash(node, true),
            Fault::AgentKilled | Fault::AgentRestarts => self.cell.crash(node, false),
            Fault::Cut | Fault::NotHeard => self.cell.partition(&BTreeSet::from([node]), fault == Fault::Cut),
            Fault::CutFromPlacer if node == placer => self.cell.partition(&BTreeSet::from([node]), true),
            Fault::CutFromPlacer => self.cell.cut_between(node, placer),
            Fault::CutWithPlacer => self.cell.partition(&BTreeSet::from([node, placer]), true),
            Fault::PlacerLost => self.cell.crash(placer, node != placer),
        }
        let is_harmless = matches!(fault, Fault::AgentRestarts | Fault::PlacerLost);
        match is_harmless {
            true => self.pass(random_in(50..3_000)).await?,
            // The fault may end at any point during the takeover.
            false => self.pass(random_in(100..2 * self.lease_ms + MAX_EXTRA_MS)).await?,
        }
        self.rest().await?;
        if is_harmless && self.lease_ms == DEFAULT_LEASE_MS {
            self.pass(self.lease_ms).await?;
            if self.copy() != Some(before) {
                return Err(format!("{fault:?} has ended {before:?}").into());
            }
        }
        Ok(self.longest_ms)
    }
}

/// Injects random faults. Returns each fault with the time by which the outage exceeded the lease, or the
/// failure detection if that took longer, in milliseconds.
async fn faults(mode: TraceMode, bug: Option<Bug>) -> Result<Vec<(Fault, i64)>, Violation> {
    use Fault::*;
    let mut trial = Trial::begin(mode, bug).await?;
    let mut times = Vec::new();
    for _ in 0..FAULTS_PER_SEED {
        let all =
            [PowerLoss, AgentKilled, Cut, NotHeard, CutFromPlacer, CutWithPlacer, AgentRestarts, PlacerLost];
        let fault = all[random_in(0..all.len() as u64) as usize];
        trial.cell.world.lock().unwrap().log(|_| format!("fault {fault:?}"));
        let extra_ms = trial.fault(fault).await? as i64 - trial.lease_ms.max(trial.detection_ms) as i64;
        times.push((fault, extra_ms));
        if extra_ms > MAX_EXTRA_MS as i64 && bug.is_none() {
            return Err(format!("after {fault:?} no copy ran for {extra_ms} ms more than the lease").into());
        }
    }
    Ok(times)
}

#[test]
fn a_strict_singleton_never_runs_twice_and_soon_again() {
    let seeds = seeds(5);
    let worst = Mutex::new(BTreeMap::<Fault, i64>::new());
    let count = seeds.clone().count();
    let mode = if count == 1 { TraceMode::Print } else { TraceMode::Off };
    let failed = run_seeds(seeds, |seed| {
        for (fault, extra_ms) in run(seed, faults(mode, None)).0? {
            worst.lock().unwrap().entry(fault).and_modify(|ms| *ms = extra_ms.max(*ms)).or_insert(extra_ms);
        }
        Ok(())
    });
    let worst = worst.into_inner().unwrap();
    if let Some((seed, text)) = failed {
        panic!(
            "seed {seed}: {text}\nreplay it with: SEED={seed} cargo nextest run -p sim --no-capture never_runs_twice"
        );
    }
    println!("{} faults; longest time with none, minus the lease, in ms: {worst:?}", count * FAULTS_PER_SEED);
}

#[test]
fn a_singleton_is_replaced_if_its_node_is_cut_off_before_it_reports_the_start() {
    let scenario = async || {
        let mut trial = Trial::begin(TraceMode::Off, None).await?;
        let (first, _) = trial.copy().ok_or("no copy runs")?;
        trial.cell.crash(first, true);
        // In such short steps, the cut comes before the report.
        let deadline_ms = now_ms() + 60_000;
        while trial.copy().is_none() && now_ms() < deadline_ms {
            trial.cell.advance(1).await;
        }
        let (second, _) = trial.copy().ok_or("the copy is not replaced")?;
        let placer = trial.cell.cell.leader().ok_or("no leader")?;
        if second == placer {
            return Ok(());
        }
        trial.cell.cut_between(second, placer);
        trial.pass(trial.lease_ms + MAX_EXTRA_MS).await?;
        trial.copy().map(drop).ok_or_else(|| Violation::from("no copy runs after the lease"))
    };
    assert_eq!(run_seeds(0..5, |seed| run(seed, scenario()).0), None);
}

#[test]
fn a_lease_that_is_not_kept_is_noticed() {
    for bug in [Bug::ShimIgnoresLease, Bug::PlacerWaitsHalf] {
        let found = run_seeds(0..100, |seed| run(seed, faults(TraceMode::Off, Some(bug))).0.map(drop));
        // Unless the node is gone, the `copies` check detects the duplicate first.
        let is_twice = |text: &str| text.starts_with("singletons") || text.starts_with("copies");
        assert!(found.as_ref().is_some_and(|(_, violation)| is_twice(&violation.0)), "{bug:?}: {found:?}");
    }
}

/// Long enough that the cell declares a node dead well before the node kills its copy.
const WRITER_LEASE_MS: u64 = 20_000;

fn batch_writer() -> Value {
    json!({
        "name": "etl", "kind": "batch", "band": "batch", "lease": format!("{WRITER_LEASE_MS}ms"),
        "task": {
            "image": "hello:1", "cpu": 0.1, "memory": "128MiB",
            "volumes": [{"nfs": "nas:/etl", "path": "/data"}],
        },
    })
}

impl Trial {
    async fn with_batch_job(document: Value) -> Trial {
        let mut cell = Simulation::begin_at_level(5, 0, TraceMode::Off, None, Some(NEWER)).await;
        cell.stop_faults();
        cell.world.lock().unwrap().singletons.batch_never_ends = true;
        let job = JobKey { owner: "me".into(), name: "etl".into() };
        let images = [("hello:1".into(), "sha256:00".into())].into();
        let expect = Expect::Any;
        let submit = Command::submit(job.clone(), document, images, expect);
        cell.propose_until_acknowledged(submit).await;
        Trial {
            cell,
            index: (job, 0),
            lease_ms: WRITER_LEASE_MS,
            seen_ms: now_ms(),
            longest_ms: 0,
            detection_ms: 0,
        }
    }

    /// Triggers the next run of the schedule, which has this number, and observes that run from now on.
    async fn trigger(&mut self, number: u64) {
        let job = self.index.0.base();
        self.index.0 = job.run(number);
        let time = RunTime { ms: 0, local: "1970-01-01T00:00:00Z".into() };
        self.cell.propose_until_acknowledged(Command::Trigger { job, time }).await;
    }

    /// Waits until a copy runs, cuts its node off, and returns that node once another node leads.
    async fn cut_off_copy(&mut self) -> Result<NodeId, Violation> {
        self.rest().await?;
        let (node, _) = self.copy().ok_or("no copy runs")?;
        self.cell.partition(&BTreeSet::from([node]), true);
        self.watch(|trial| trial.cell.cell.leader().is_some_and(|leader| leader != node)).await?;
        Ok(node)
    }
}

/// `check_singleton` fails the trial if the second copy starts too early.
async fn replace_batch_writer() -> Result<(), Violation> {
    let mut trial = Trial::with_batch_job(batch_writer()).await;
    let lost = trial.cut_off_copy().await?;
    trial.watch(|trial| trial.copy().is_some_and(|(node, _)| node != lost)).await?;
    trial.rest().await
}

/// Stops a run whose node is cut off, and returns whether it still runs when the next run starts.
async fn runs_overlap(overlap: &'static str) -> Result<bool, Violation> {
    let mut document = batch_writer();
    document["schedule"] = json!("@yearly");
    document["overlap"] = json!(overlap);
    let mut trial = Trial::with_batch_job(document).await;
    trial.trigger(1).await;
    let first = trial.index.0.clone();
    trial.cut_off_copy().await?;
    trial.cell.propose_until_acknowledged(Command::Stop { job: first.clone(), index: None }).await;
    trial.trigger(2).await;
    trial.watch(|trial| trial.copy().is_some()).await?;
    let earlier = trial.cell.world.lock().unwrap().running_singletons(&first, 0);
    Ok(!earlier.is_empty())
}

#[test]
fn a_batch_writer_on_a_falsely_dead_node_is_killed_before_it_is_replaced() {
    assert_eq!(run_seeds(0..2, |seed| run(seed, replace_batch_writer()).0), None);
}

#[test]
fn the_next_run_waits_for_a_writer_on_a_falsely_dead_node_unless_runs_may_overlap() {
    for overlap in ["replace", "allow"] {
        let failed = run_seeds(0..2, |seed| {
            let has_overlapped = run(seed, runs_overlap(overlap)).0?;
            match has_overlapped == (overlap == "allow") {
                true => Ok(()),
                false => Err(format!("the runs overlapped: {has_overlapped}").into()),
            }
        });
        assert_eq!(failed, None, "overlap = {overlap}");
    }
}
