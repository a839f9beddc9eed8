//! The state of all simulated nodes. Each event may schedule others, which are dropped if their task group is
//! killed first.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use model::ids::{Generation, NodeId, TaskKey};

use super::{
    agent::{Agent, EventCounts},
    checks::Checks,
    history::History,
    machine::Machine,
    rules::Rule,
    storage::Storage,
    stream::Streams,
};
use crate::{
    net::Net,
    runtime::{Group, now, sleep, spawn_in},
};

pub(super) type SharedWorld = Arc<Mutex<World>>;

/// The task group of messages on the network. It is never killed.
pub(super) const NETWORK: Group = 0;

pub(super) struct World {
    me: Weak<Mutex<World>>,
    pub(super) net: Net,
    pub(super) machines: BTreeMap<NodeId, Machine>,
    /// The running agents.
    pub(super) agents: BTreeMap<NodeId, Agent>,
    pub(super) streams: Streams,
    pub(super) checks: Checks,
    pub(super) gangs: super::features::gangs::Gangs,
    pub(super) history: History,
    pub(super) storage: Storage,
    /// Checks the commands sent during a freeze. `None` disables the check.
    pub(super) freeze: Option<super::features::freeze::FreezeCheck>,
    pub(super) singletons: super::features::singletons::Singletons,
    /// The rule that is disabled, to prove that a check notices.
    pub(super) disabled_rule: Option<Rule>,
    pub(super) sent_stops: BTreeSet<(NodeId, TaskKey, Generation)>,
    /// Machines that a defective program is about to crash.
    pub(super) failed_machines: Vec<NodeId>,
    /// Whether a program that crashes machines was just submitted. Its machines need some time to count as
    /// lost.
    pub(super) awaits_losses: bool,
    /// Whether random faults have ended.
    pub(super) faults_stopped: bool,
    pub(super) event_counts: EventCounts,
    pub(super) fault_counts: EventCounts,
    /// Updates by id, with the states that were counted.
    pub(super) counted_updates: BTreeSet<(u64, &'static str)>,
    /// The number of requests that are still waiting for a response.
    pub(super) pending_requests: usize,
    trace: Trace,
    numbers: u64,
}

/// What happens with the log of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TraceMode {
    Off,
    Print,
    Keep,
}

struct Trace {
    mode: TraceMode,
    begun_ms: u64,
    text: String,
}

impl World {
    pub(super) fn new(net: Net, telling: TraceMode, without: Option<Rule>) -> SharedWorld {
        let trace = Trace { mode: telling, begun_ms: now_ms(), text: String::new() };
        Arc::new_cyclic(|me| {
            Mutex::new(World {
                me: me.clone(),
                net,
                machines: BTreeMap::new(),
                agents: BTreeMap::new(),
                streams: Streams::default(),
                checks: Checks::default(),
                gangs: Default::default(),
                history: History::default(),
                storage: Storage::default(),
                freeze: None,
                singletons: Default::default(),
                disabled_rule: without,
                sent_stops: BTreeSet::new(),
                failed_machines: Vec::new(),
                awaits_losses: false,
                faults_stopped: false,
                event_counts: EventCounts::new(),
                fault_counts: EventCounts::new(),
                counted_updates: BTreeSet::new(),
                pending_requests: 0,
                trace,
                numbers: 0,
            })
        })
    }

    /// Runs `then` after this time, unless the group is killed first.
    pub(super) fn schedule(
        &self,
        group: Group,
        after: Duration,
        then: impl FnOnce(&mut World) + Send + 'static,
    ) {
        let world = self.me.clone();
        spawn_in(group, async move {
            sleep(after).await;
            if let Some(world) = world.upgrade() {
                then(&mut world.lock().unwrap());
            }
        });
    }

    pub(super) fn weak(&self) -> Weak<Mutex<World>> {
        self.me.clone()
    }

    /// A number that was not used before.
    pub(super) fn next_number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    /// Writes a line to the log of the run.
    pub(super) fn log(&mut self, text: impl FnOnce(&World) -> String) {
        if self.trace.mode == TraceMode::Off {
            return;
        }
        let at = (now() - self.trace.begun_ms * 1_000_000) / 1_000;
        let line = format!("{:>4}.{:06} {}", at / 1_000_000, at % 1_000_000, text(self));
        match self.trace.mode {
            TraceMode::Print => println!("{line}"),
            _ => {
                self.trace.text.push_str(&line);
                self.trace.text.push('\n');
            }
        }
    }

    /// The virtual time since the run began.
    pub(super) fn elapsed_ms(&self) -> u64 {
        now_ms() - self.trace.begun_ms
    }

    pub(super) fn take_trace(&mut self) -> String {
        std::mem::take(&mut self.trace.text)
    }

    pub(super) fn ids(&self) -> Vec<NodeId> {
        self.machines.keys().copied().collect()
    }
}

/// Virtual time in milliseconds.
pub(super) fn now_ms() -> u64 {
    now() / 1_000_000
}
