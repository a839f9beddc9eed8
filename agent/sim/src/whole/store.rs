//! An agent's store on disk. When the agent dies, writes that were not durable may be lost, the newest first.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use agent_core::{
    event::{Event, StoreChange, Ticket},
    record::TaskRecord,
};
use model::{
    error::Refusal,
    ids::{Activation, NodeId, TaskKey},
    node::FailureRecord,
};

use super::{rules::Rule, world::World};
use crate::runtime::{chance, now, random_in};

#[derive(Default)]
pub(super) struct Store {
    pub(super) records: BTreeMap<TaskKey, TaskRecord>,
    pub(super) promise: Activation,
    pub(super) bad: Vec<FailureRecord>,
    waiting: VecDeque<(Ticket, Vec<StoreChange>)>,
    /// When all writes so far will be durable, in virtual time.
    busy_until: u64,
}

impl Store {
    fn write(&mut self, changes: Vec<StoreChange>) {
        for change in changes {
            match change {
                StoreChange::PutTask(record) => drop(self.records.insert(record.key, *record)),
                StoreChange::DropTask(key) => drop(self.records.remove(&key)),
                StoreChange::Promise(promise) => self.promise = promise,
                StoreChange::Failures(bad) => self.bad = bad,
            }
        }
    }

    /// A copy of what is durable.
    pub(super) fn snapshot(&self) -> Store {
        Store {
            records: self.records.clone(),
            promise: self.promise,
            bad: self.bad.clone(),
            ..Store::default()
        }
    }

    /// Simulates an agent crash. Only a random prefix of the pending writes reaches the disk.
    pub(super) fn crash(&mut self) {
        let landed = random_in(0..self.waiting.len() as u64 + 1) as usize;
        let waiting = std::mem::take(&mut self.waiting);
        waiting.into_iter().take(landed).for_each(|(_, changes)| self.write(changes));
        self.busy_until = 0;
    }
}

impl World {
    pub(super) fn store(&mut self, id: NodeId, ticket: Ticket, changes: Vec<StoreChange>) {
        let Some(group) = self.agents.get(&id).map(|agent| agent.group) else { return };
        let store = &mut self.machines.get_mut(&id).unwrap().store;
        store.waiting.push_back((ticket, changes));
        // Mostly fast, sometimes slowed down by other load.
        let micros = if chance(20) { random_in(5_000..60_000) } else { random_in(100..2_000) };
        store.busy_until = store.busy_until.max(now()) + micros * 1_000;
        let flushed = Duration::from_nanos(store.busy_until - now());
        match self.disabled_rule {
            Some(Rule::DurableWrites) => {
                self.schedule(group, flushed * 100, move |w| drop(w.flush(id)));
                self.schedule(group, Duration::ZERO, move |w| {
                    w.handle_node_event(id, Event::Stored { ticket, result: Ok(()) })
                });
            }
            _ => self.schedule(group, flushed, move |w| {
                if let Some((ticket, result)) = w.flush(id) {
                    w.handle_node_event(id, Event::Stored { ticket, result });
                }
            }),
        }
    }

    fn flush(&mut self, id: NodeId) -> Option<(Ticket, Result<(), Refusal>)> {
        let full = !self.faults_stopped && chance(5);
        let machine = self.machines.get_mut(&id)?;
        let store = &mut machine.store;
        let (ticket, changes) = store.waiting.pop_front()?;
        if let Some(fault) = machine.disk_fault {
            return Some((ticket, Err(Refusal::failed(format!("the disk is {fault:?}")))));
        }
        if full {
            return Some((ticket, Err(Refusal::failed("no space left"))));
        }
        store.write(changes);
        Some((ticket, Ok(())))
    }
}
