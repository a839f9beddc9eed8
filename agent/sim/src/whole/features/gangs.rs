//! Simulates the start barrier of gangs, and checks that no gang ever runs in part (PROTOCOL gang-barrier,
//! gang-attempts).

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use agent_core::event::{RunEvent, RunId, StartRun};
use ledger::{Command, Expect};
use model::ids::{Generation, JobKey, NodeId, Uid};
use serde_json::json;

use crate::whole::{
    machine::NEWER,
    simulation::Simulation,
    world::{TraceMode, World},
};
use crate::{
    runtime::{chance, random_in, run},
    seeds::{Violation, run_seeds, seeds},
};

const NAMES: [&str; 2] = ["one", "two"];
const SIZE: usize = 4;
/// Enough for the longest backoff of both gangs.
const END_TIMEOUT_MS: u64 = 200_000;

#[derive(Default)]
pub(in crate::whole) struct Gangs {
    /// The starts that wait at the barrier.
    pub(in crate::whole) held: BTreeMap<RunId, StartRun>,
    /// By job and `Attempt::placed`.
    attempts: BTreeMap<(Uid, Generation), Members>,
}

/// How far the members of one attempt have got, by index.
#[derive(Default)]
struct Members {
    prepared: BTreeSet<u32>,
    started: BTreeMap<u32, RunId>,
}

impl World {
    /// Holds the start of a member until it is released.
    pub(in crate::whole) fn hold(&mut self, id: NodeId, start: StartRun) {
        let run = start.run;
        self.gangs.held.insert(run, start);
        self.prepare_later(id, run);
    }

    fn prepare_later(&self, id: NodeId, run: RunId) {
        let delay = Duration::from_millis(random_in(1..400));
        self.schedule(self.agents[&id].group, delay, move |w| w.prepare(id, run));
    }

    fn prepare(&mut self, id: NodeId, run: RunId) {
        let (Some(start), Some(agent)) = (self.gangs.held.get(&run), self.agents.get(&id)) else { return };
        let placed = start.spec.gang.unwrap().placed;
        let list = agent.core.local_services().list;
        let Some(service) = list.get(&start.spec.job).filter(|it| it.assembled == Some(placed)) else {
            return self.prepare_later(id, run);
        };
        if !service.members.iter().map(|member| member.index).eq(0..start.spec.count) {
            self.checks.fail("gangs", format!("{run} is prepared with the names of {:?}", service.members));
        }
        self.gangs.attempts.entry((run.key.uid, placed)).or_default().prepared.insert(run.key.index);
        self.send_run_event(id, run, RunEvent::Prepared);
    }

    pub(in crate::whole) fn release_member(&mut self, id: NodeId, run: RunId) {
        let Some(start) = self.gangs.held.remove(&run) else { return };
        if let Err(Violation(text)) = self.check_release(id, &start) {
            self.checks.fail("gangs", text);
        }
        self.start(id, start);
    }

    /// A member starts once, after all members are prepared, and not beside a member of another attempt.
    fn check_release(&mut self, id: NodeId, start: &StartRun) -> Result<(), Violation> {
        let run = start.run;
        let members = self.gangs.attempts.entry((run.key.uid, start.spec.gang.unwrap().placed)).or_default();
        if members.prepared.len() != start.spec.count as usize {
            return Err(format!("{run} starts, but only {:?} are prepared", members.prepared).into());
        }
        if let Some(earlier) = members.started.insert(run.key.index, run) {
            return Err(format!("{run} starts in the same attempt as {earlier}").into());
        }
        for (node, other) in self.checks.running().into_values().flatten() {
            let is_stranger =
                other.key.uid == run.key.uid && members.started.get(&other.key.index) != Some(&other);
            if is_stranger && !self.checks.was_given_up(node, other) && !self.checks.was_given_up(id, run) {
                return Err(format!("{run} starts beside {other}, which belongs to another attempt").into());
            }
        }
        Ok(())
    }
}

fn key(name: &str) -> JobKey {
    JobKey { owner: "me".into(), name: name.into() }
}

/// Three nodes have room for only one such gang. The second gang may preempt the first.
fn submit(name: &str) -> Command {
    let document = json!({
        "name": name, "kind": "batch", "gang": true, "count": SIZE, "retries": 5,
        "band": "batch", "priority": random_in(150..152),
        "task": {"image": "hello:1", "cpu": "700m", "memory": "128MiB", "grace": "400ms"},
    });
    let images = BTreeMap::from([("hello:1".to_string(), "sha256:00".to_string())]);
    Command::submit(key(name), document, images, Expect::Any)
}

async fn inject_fault(cell: &mut Simulation) {
    let ids = cell.cell.ids();
    let anyone = ids[random_in(0..ids.len() as u64) as usize];
    let leader = cell.cell.leader().unwrap_or(anyone);
    match random_in(0..9) {
        0 => cell.crash(anyone, chance(500)),
        1 => cell.crash(leader, chance(500)),
        2 => cell.partition(&BTreeSet::from([anyone]), true),
        3 => cell.world.lock().unwrap().break_any_stream(),
        4 => cell.world.lock().unwrap().evict(anyone),
        5 => cell.world.lock().unwrap().set_capacity(anyone, chance(500)),
        _ => {
            cell.heal();
            cell.start_all().await;
        }
    }
    let longest_ms = if chance(250) { 5_000 } else { 500 };
    cell.advance(random_in(1..longest_ms)).await;
}

/// Checks that each gang has succeeded or failed as a whole, and has left its nodes.
fn have_ended(cell: &Simulation) -> Result<(), Violation> {
    let ledger = cell.cell.ledger(cell.cell.leader().ok_or("there is no leader")?);
    let world = cell.world.lock().unwrap();
    for name in NAMES {
        let record = ledger.jobs.get(&key(name)).ok_or("the leader lags behind")?;
        let successes = record.finished.values().filter(|done| done.success).count();
        let last = world.gangs.attempts.iter().rfind(|((uid, _), _)| *uid == record.uid);
        let have_all_run = last.is_some_and(|(_, members)| members.started.len() == SIZE);
        let is_whole = successes == 0 || successes == SIZE && have_all_run;
        if !record.is_finished() || !is_whole {
            return Err(format!("{name} has {successes} successes after {:?}", record.gang).into());
        }
    }
    match world.agents.values().flat_map(|agent| agent.core.reports()).next() {
        Some(report) => Err(format!("a node still has {report:?}").into()),
        None => Ok(()),
    }
}

async fn scenario() -> Result<(), Violation> {
    let mut cell = Simulation::begin_at_level(random_in(3..5), 0, TraceMode::Off, None, Some(NEWER)).await;
    for name in NAMES {
        cell.propose_until_acknowledged(submit(name)).await;
        cell.advance(random_in(1..500)).await;
    }
    for _ in 0..random_in(2..14) {
        inject_fault(&mut cell).await;
    }
    cell.heal();
    cell.start_all().await;
    cell.stop_faults();
    cell.wait_until(END_TIMEOUT_MS, have_ended).await.map(drop)
}

#[test]
fn gangs_never_run_in_part_and_always_end() {
    assert_eq!(run_seeds(seeds(20), |seed| run(seed, scenario()).0), None);
}
