//! Wall clocks that jump, and the shell around the core that keeps the cell's time (PROTOCOL cell-time).

use std::collections::BTreeSet;

use agent_core::cell::clock::{CHECK_INTERVAL_MS, CellClock, Comparison, Reading, witnesses};
use ledger::{Command, RETENTION_MS, level::LEVEL_2_1};
use model::{
    ids::NodeId,
    time::{Now, SkippedTime},
};

use crate::{
    runtime::random_in,
    whole::{
        convergence::active_placer,
        machine::NEWER,
        simulation::Simulation,
        world::{World, now_ms},
    },
};

const HOUR_MS: u64 = 3_600_000;
/// The time that the machines' clocks add to the virtual time, so that they can also be years behind.
const CALENDAR_MS: u64 = 1_800_000_000_000;

/// A planted bug, which proves that the checks detect it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::whole) enum ClockBug {
    /// Disables PROTOCOL cell-time: a node believes its machine's clock.
    OwnClock,
    /// Disables PROTOCOL time-set-back: the ledger keeps the times of the future.
    NoCorrection,
    /// Disables PROTOCOL running-time: a jump counts towards retention.
    JumpsCount,
}

/// The wall clock of a machine, and the cell's time on it.
pub(in crate::whole) struct Clocks {
    /// How far the machine's clock is from the true time without a fault.
    skew_ms: u64,
    /// How far a fault has moved it.
    jump_ms: i64,
    /// `None` from a boot until the agent starts.
    time: Option<CellClock>,
    saved: Option<Reading>,
    skipped: SkippedTime,
    /// The virtual time of the last check.
    checked_ms: u64,
    pub(in crate::whole) bug: Option<ClockBug>,
}

impl Clocks {
    pub(in crate::whole) fn new(skew_ms: u64) -> Clocks {
        let skipped = SkippedTime::default();
        Clocks { skew_ms, jump_ms: 0, time: None, saved: None, skipped, checked_ms: 0, bug: None }
    }

    /// Whether the machine's clock has jumped, and was not corrected yet.
    pub(in crate::whole) fn is_wrong(&self) -> bool {
        self.jump_ms != 0
    }

    /// Makes the clock exact, as if it had been so when the agent started.
    pub(in crate::whole) fn synchronise(&mut self, mono_ms: u64) {
        self.skew_ms = 0;
        self.start_agent(mono_ms);
    }

    fn machine_now(&self, mono_ms: u64) -> Now {
        Now { mono_ms, wall_ms: (true_ms() + self.skew_ms).saturating_add_signed(self.jump_ms) }
    }

    /// Returns the time that the agent gives to its cores.
    pub(in crate::whole) fn now(&self, mono_ms: u64) -> Now {
        let now = self.machine_now(mono_ms);
        let time = self.time.as_ref().filter(|_| self.bug != Some(ClockBug::OwnClock));
        time.map_or(now, |time| time.at(now))
    }

    pub(in crate::whole) fn boot(&mut self) {
        self.time = None;
    }

    pub(in crate::whole) fn start_agent(&mut self, mono_ms: u64) {
        self.time = Some(CellClock::start(self.saved, self.machine_now(mono_ms)));
        self.checked_ms = now_ms();
    }
}

/// The true time, in milliseconds since 1970.
pub(in crate::whole) fn true_ms() -> u64 {
    CALENDAR_MS + now_ms()
}

impl World {
    /// Makes one round of the loop in `agent_member::clock`, if it is due. A request takes no time here.
    pub(in crate::whole) fn keep_time(&mut self, id: NodeId) {
        let machine = &self.machines[&id];
        let Some(mut time) = machine.clocks.time.clone().filter(|_| self.agents.contains_key(&id)) else {
            return;
        };
        let ran_ms = now_ms() - machine.clocks.checked_ms;
        let now = machine.clocks.machine_now(machine.now().mono_ms);
        if time.is_confirmed() && ran_ms < CHECK_INTERVAL_MS {
            return;
        }
        let ledger = self.agents[&id].placer.view.ledger();
        let is_placer = self.agents[&id].placer.lease.activation().is_some();
        let is_due = time.is_comparison_due(now, ledger.roster.len());
        let before_ms = time.at(now).wall_ms;
        if is_due {
            // The simulation gives no copy of the ledger to nodes that do not vote.
            let full_nodes = Some(self.machines.len());
            time.compare(
                now,
                &Comparison {
                    readings: self.read_clocks(id),
                    full_nodes,
                    is_placer,
                    ..Comparison::default()
                },
            );
        }
        let cell_ms = time.at(now).wall_ms;
        let clocks = &mut self.machines.get_mut(&id).unwrap().clocks;
        clocks.checked_ms = now_ms();
        clocks.skipped.record(ran_ms, cell_ms.saturating_sub(before_ms));
        clocks.time = Some(time.clone());
        if !is_due || !time.is_confirmed() {
            return;
        }
        clocks.saved = Some(time.reading(now));
        let age_ms = match clocks.bug {
            Some(ClockBug::NoCorrection) => return,
            Some(ClockBug::JumpsCount) => RETENTION_MS,
            _ => clocks.skipped.calendar_age_ms(RETENTION_MS),
        };
        if is_placer && let Some(step) = ledger.due_clock_step(cell_ms, cell_ms.saturating_sub(age_ms)) {
            self.count_event("clock_step");
            self.propose(id, Command::Clock(step));
        }
    }

    fn read_clocks(&self, id: NodeId) -> Vec<Reading> {
        let alive: BTreeSet<NodeId> = self.agents[&id].swim.alive();
        let answering = witnesses(id, &alive).into_iter().filter(|other| self.net.reaches(id, *other));
        let read = |other: NodeId| {
            let machine = self.machines.get(&other)?;
            Some(machine.clocks.time.as_ref()?.reading(machine.clocks.machine_now(machine.now().mono_ms)))
        };
        answering.filter_map(read).collect()
    }
}

impl Simulation {
    /// Sets a machine's wall clock ahead, by minutes or up to years. The machine may be off.
    pub(in crate::whole) fn clock_ahead(&mut self, id: NodeId) {
        self.set_clock(id, random_jump_ms());
    }

    /// Like [`Self::clock_ahead`], in the other direction.
    pub(in crate::whole) fn clock_behind(&mut self, id: NodeId) {
        self.set_clock(id, -random_jump_ms());
    }

    /// Makes a machine's wall clock wrong by `jump_ms`. 0 corrects it.
    pub(in crate::whole) fn set_clock(&mut self, id: NodeId, jump_ms: i64) {
        let mut world = self.world.lock().unwrap();
        world.log(|_| format!("n{} its clock is off by {jump_ms} ms", id.0));
        world.machines.get_mut(&id).unwrap().clocks.jump_ms = jump_ms;
        match jump_ms {
            0 => {}
            1.. => world.count_fault("clock ahead"),
            _ => world.count_fault("clock behind"),
        }
    }

    /// Whether the ledger is ahead of the placer's time, and its level is too low to correct that (PROTOCOL time-set-back).
    pub(in crate::whole) fn time_awaits_upgrade(&self) -> bool {
        let world = self.world.lock().unwrap();
        active_placer(&world).is_some_and(|(id, _, ledger)| {
            ledger.level < LEVEL_2_1 && ledger.clock_ms > world.machines[&id].now().wall_ms
        })
    }

    /// Restarts each agent with the newer version, and raises the ledger's level as `covey cell upgrade --finish` does.
    pub(in crate::whole) async fn finish_upgrade(&mut self) {
        let ids = self.world.lock().unwrap().ids();
        for id in ids {
            self.crash(id, false);
            self.world.lock().unwrap().machines.get_mut(&id).unwrap().info.ledger_level = NEWER;
            self.start(id).await;
        }
        self.propose_until_acknowledged(Command::RaiseLevel { level: NEWER }).await;
        self.world.lock().unwrap().count_event("upgrade_for_time");
    }

    /// Corrects all clocks, and lets all paused machines continue.
    pub(in crate::whole) fn end_time_faults(&mut self) {
        let ids = self.world.lock().unwrap().ids();
        for id in ids {
            if self.world.lock().unwrap().machines[&id].clocks.is_wrong() {
                self.set_clock(id, 0);
            }
            self.resume(id);
        }
    }
}

fn random_jump_ms() -> i64 {
    let longest_ms = [HOUR_MS, 72 * HOUR_MS, 3 * 365 * 24 * HOUR_MS][random_in(0..3) as usize];
    random_in(longest_ms / 12..longest_ms).cast_signed()
}
