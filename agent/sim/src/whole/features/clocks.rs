//! Simulates wrong clocks and paused machines in a cell with a schedule, a quota, a token and an ended job
//! (PROTOCOL cell-time, time-set-back, running-time).

use std::sync::Arc;

use ledger::{Command, Entry, Expect, Ledger, NewQuota, Role};
use model::{
    ids::{JobKey, NodeId},
    job::Band,
    resources::Resources,
};
use serde_json::{Value, json};

use crate::{
    cell::propose,
    runtime::{chance, random_in, run},
    seeds::{Violation, run_seeds, seeds},
    whole::{
        CONVERGENCE_TIMEOUT_MS, convergence,
        faults::clock::{ClockBug, true_ms},
        machine::NEWER,
        simulation::Simulation,
        world::TraceMode,
    },
};

const DAY_MS: u64 = 86_400_000;
/// The time within which every node has compared clocks, and the placer has acted on the result.
const SETTLE_MS: u64 = 25_000;
/// The ledger is ahead of the true time by at most this much while most clocks are right.
const MAX_ERROR_MS: u64 = 2_000;

struct Trial {
    cell: Simulation,
    ids: Vec<NodeId>,
}

impl Trial {
    async fn begin(mode: TraceMode, bug: Option<ClockBug>) -> Result<Trial, Violation> {
        let mut cell = Simulation::begin_at_level(random_in(3..6), 0, mode, None, Some(NEWER)).await;
        cell.stop_faults();
        let ids = cell.world.lock().unwrap().ids();
        for machine in cell.world.lock().unwrap().machines.values_mut() {
            machine.clocks.synchronise(machine.now().mono_ms);
            machine.clocks.bug = bug;
        }
        cell.advance(2_000).await;
        let mut trial = Trial { cell, ids };
        trial.commit(submit("tick", json!({"kind": "batch", "schedule": "@every 10s"}))).await?;
        trial.commit(submit("ended", json!({"kind": "batch"}))).await?;
        trial.commit(token("a")).await?;
        trial.commit(quota()).await?;
        Ok(trial)
    }

    fn ledger(&self) -> Arc<Ledger> {
        let ledgers = self.ids.iter().map(|id| self.cell.cell.ledger(*id));
        ledgers.max_by_key(|ledger| ledger.applied).unwrap()
    }

    /// Commits a command with the leader's time, as a user's request does.
    async fn commit(&mut self, command: Command) -> Result<(), Violation> {
        for _ in 0..100 {
            if let Some(leader) = self.cell.cell.leader()
                && let Some(raft) = self.cell.cell.raft(leader)
            {
                let at_ms = self.cell.world.lock().unwrap().machines[&leader].now().wall_ms;
                match propose(&raft, &Entry::new(None, at_ms, command.clone())).await {
                    Some(ledger::Answer::Refused(why)) => {
                        return Err(format!("refused: {command:?}: {why}").into());
                    }
                    Some(_) => return Ok(()),
                    None => {}
                }
            }
            self.cell.advance(100).await;
        }
        Err(format!("the cell does not commit {command:?}").into())
    }

    /// Lets time pass, and checks that no entry gets a wrong time.
    async fn advance_in_true_time(&mut self, millis: u64) -> Result<(), Violation> {
        for _ in 0..millis.div_ceil(500) {
            self.cell.advance(500).await;
            self.cell.check_result()?;
            let ahead_ms = self.ledger().clock_ms.saturating_sub(true_ms());
            if ahead_ms > MAX_ERROR_MS {
                return Err(format!("cell_time: the ledger is {ahead_ms} ms ahead").into());
            }
        }
        Ok(())
    }

    /// Checks that the schedule runs, by the true time.
    async fn await_run(&mut self) -> Result<(), Violation> {
        let since_ms = true_ms();
        for _ in 0..SETTLE_MS / 500 {
            self.cell.advance(500).await;
            let until_ms = self.ledger().jobs.get(&key("tick")).unwrap().timed_since_ms();
            if (since_ms..=true_ms() + MAX_ERROR_MS).contains(&until_ms) {
                return self.cell.check_result();
            }
        }
        Err("schedule: it has stopped".into())
    }

    /// One machine, most often the placer's, has a wrong clock. It may also be paused or rebooted.
    async fn one_wrong_clock(&mut self) -> Result<(), Violation> {
        let anyone = self.ids[random_in(0..self.ids.len() as u64) as usize];
        let id = self.cell.cell.leader().filter(|_| chance(700)).unwrap_or(anyone);
        if chance(500) {
            self.cell.clock_ahead(id);
        } else {
            self.cell.clock_behind(id);
        }
        match random_in(0..4) {
            0 => self.cell.pause(id),
            1 => self.cell.crash(id, true),
            _ => {}
        }
        self.advance_in_true_time(random_in(500..12_000)).await?;
        self.cell.resume(id);
        self.cell.start_all().await;
        self.await_run().await?;
        self.advance_in_true_time(500).await?;
        self.cell.end_time_faults();
        Ok(())
    }

    /// All clocks jump by the same amount, and are corrected one after the other.
    async fn all_clocks_jump(&mut self) -> Result<(), Violation> {
        let length_ms = random_in(10 * DAY_MS..1_000 * DAY_MS).cast_signed();
        let jump_ms = if chance(700) { length_ms } else { -length_ms };
        self.ids.clone().into_iter().for_each(|id| self.cell.set_clock(id, jump_ms));
        self.cell.advance(SETTLE_MS).await;
        self.commit(token("b")).await?;
        for id in self.ids.clone() {
            self.cell.set_clock(id, 0);
            self.cell.advance(random_in(1..3_000)).await;
        }
        self.cell.advance(SETTLE_MS).await;
        self.await_run().await
    }

    fn check_nothing_is_lost(&self) -> Result<(), Violation> {
        let ledger = self.ledger();
        if ledger.jobs.get(&key("ended")).is_none_or(|job| job.summary.is_some()) {
            return Err("retention: the ended job has lost its record".into());
        }
        let lifetime = true_ms()..true_ms() + DAY_MS;
        if !ledger.tokens.get(&hash("a")).is_some_and(|token| lifetime.contains(&token.expires_ms)) {
            return Err(format!("retention: the token has changed: {:?}", ledger.tokens).into());
        }
        if ledger.tokens.values().any(|token| token.expires_ms > lifetime.end) {
            return Err(format!("tokens: one lasts longer than it should: {:?}", ledger.tokens).into());
        }
        Ok(())
    }
}

fn key(name: &str) -> JobKey {
    JobKey { owner: "me".into(), name: name.into() }
}

fn submit(name: &str, mut document: Value) -> Command {
    document["name"] = json!(name);
    document["task"] = json!({"image": "hello:1", "cpu": 0.1, "memory": "128MiB"});
    let images = [("hello:1".into(), "sha256:00".into())].into();
    Command::submit(key(name), document, images, Expect::Any)
}

fn hash(digit: &str) -> String {
    digit.repeat(64)
}

fn token(digit: &str) -> Command {
    Command::Token { hash: hash(digit), role: Role::Node, name: None, uses: 1, ttl_ms: DAY_MS }
}

fn quota() -> Command {
    let quota = NewQuota {
        limits: Resources::new(100, 1 << 20),
        until_ms: Some(true_ms() + DAY_MS),
        force: true,
        capacity: Resources::default(),
    };
    Command::SetQuota { owner: "other".into(), band: Band::Batch, quota }
}

async fn scenario(mode: TraceMode, bug: Option<ClockBug>) -> Result<(), Violation> {
    let mut trial = Trial::begin(mode, bug).await?;
    for _ in 0..2 {
        trial.one_wrong_clock().await?;
    }
    trial.all_clocks_jump().await?;
    trial.check_nothing_is_lost()?;
    trial.commit(quota()).await?;
    trial.commit(Command::Stop { job: key("tick"), index: None }).await?;
    trial.cell.wait_until(CONVERGENCE_TIMEOUT_MS, convergence::has_converged).await.map(drop)
}

#[test]
fn one_wrong_clock_changes_nothing_and_no_wrong_time_outlives_its_correction() {
    let seeds = seeds(12);
    let mode = if seeds.clone().count() == 1 { TraceMode::Print } else { TraceMode::Off };
    assert_eq!(run_seeds(seeds, |seed| run(seed, scenario(mode, None)).0), None);
}

#[test]
fn each_planted_bug_about_clocks_fails_a_check() {
    let expected = [
        (ClockBug::OwnClock, "cell_time"),
        (ClockBug::NoCorrection, "schedule"),
        (ClockBug::JumpsCount, "retention"),
    ];
    for (bug, check) in expected {
        let mut failures = (0..20).filter_map(|seed| run(seed, scenario(TraceMode::Off, Some(bug))).0.err());
        assert!(failures.any(|failure| failure.0.starts_with(check)), "no check notices {bug:?}");
    }
}
