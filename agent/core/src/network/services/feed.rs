//! How changes to the service list reach a node (PROTOCOL service-list, relayed-services).
//!
//! In a small cell, the placer sends them in each node's session. In a large cell, it sends them only to its own
//! node. The other voters pull them from there, and all other nodes pull from those voters.

#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use model::{ids::NodeId, util::shared_map::SharedMap};
use wire::service::{ListPosition, ServiceChanges, ServicePull};

use super::{ServiceList, list::message_entries};

/// The size of the log. It holds the replacement of a tenth of 100,000 tasks.
const MAX_LOG_ENTRIES: usize = 50_000;
/// What a message counts in the log beyond its contents.
const ENTRIES_PER_MESSAGE: usize = 10;
/// Limits the load on the voters to about 3,300 pulls per second, in a cell of up to 10,000 nodes.
const PULL_INTERVAL_PER_MEMBER: Duration = Duration::from_micros(300);
/// A released address can return to its owner after this time, so lists should not lag by more.
pub const MAX_PULL_INTERVAL: Duration = Duration::from_secs(3);

/// The origin and the recent history of a node's service list. Clones share their contents.
#[derive(Debug, Clone, Default)]
pub struct Feed {
    is_relayed: bool,
    position: Option<ListPosition>,
    /// Counts the applied messages.
    revision: u64,
    /// The messages that followed each recent position, without gaps up to the present. Only voters keep a log.
    log: SharedMap<ListPosition, Vec<Arc<ServiceChanges>>>,
    log_entries: usize,
}

/// The complete response to a pull.
#[derive(Debug, Clone, PartialEq)]
pub struct Pulled {
    /// The [`Feed::revision`] at which the node asked.
    pub revision: u64,
    pub messages: Vec<ServiceChanges>,
    /// Whether other nodes pull from this node.
    pub is_source: bool,
}

/// The messages of a response, in order.
pub type Messages = Box<dyn Iterator<Item = Arc<ServiceChanges>> + Send>;

impl Feed {
    /// Whether the node must pull changes, because its session does not carry them.
    pub fn is_relayed(&self) -> bool {
        self.is_relayed
    }

    /// The position of the list, if it is known.
    pub fn position(&self) -> Option<ListPosition> {
        self.position
    }

    /// A number that changes with each applied message.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the digests for a session's first report. A node that keeps pulling sends none.
    pub fn open_session(&mut self, list: &ServiceList, is_placer: bool) -> Vec<u32> {
        self.is_relayed &= !is_placer;
        if self.is_relayed { Vec::new() } else { list.digests() }
    }

    /// Applies a message from the placer's session.
    pub fn apply_sent(&mut self, list: &mut ServiceList, message: ServiceChanges) {
        self.is_relayed = message.relayed;
        if !message.relayed {
            self.apply(list, message, true);
        }
    }

    /// Whether a response still fits the list. The session may have taken over since the request.
    pub(crate) fn accepts(&self, pulled: &Pulled) -> bool {
        self.is_relayed && pulled.revision == self.revision
    }

    /// Applies the response to a pull, unless it is out of date.
    pub fn apply_pulled(&mut self, list: &mut ServiceList, pulled: Pulled) {
        if self.accepts(&pulled) {
            for message in pulled.messages {
                self.apply(list, message, pulled.is_source);
            }
        }
    }

    /// Returns the messages for a node that pulls, or `None` if it must send its digests first.
    pub fn answer(&self, list: &ServiceList, pull: &ServicePull) -> Option<Messages> {
        if self.position <= pull.position {
            return Some(Box::new(std::iter::empty()));
        }
        if let Some(known) = pull.position.filter(|known| self.log.contains_key(known)) {
            let logged: Vec<_> = self.log.range(known..).flat_map(|(_, step)| step).cloned().collect();
            return Some(Box::new(logged.into_iter()));
        }
        if pull.digests.is_empty() {
            return None;
        }
        let end = ServiceChanges { position: self.position, ..ServiceChanges::default() };
        Some(Box::new(list.missing(&pull.digests).chain([end]).map(Arc::new)))
    }

    fn apply(&mut self, list: &mut ServiceList, message: ServiceChanges, is_source: bool) {
        self.revision += 1;
        let position = message.position;
        if let Some(before) = std::mem::replace(&mut self.position, position) {
            self.log.insert(before, Vec::new());
        }
        let last = self.log.iter().nth(self.log.len().saturating_sub(1)).map(|(step, _)| *step);
        // A position is repeated when the placer reopens the session with its own node.
        let Some(step) = last.filter(|step| is_source && position.is_none_or(|new| new > *step)) else {
            self.log = SharedMap::new();
            self.log_entries = 0;
            return list.apply(message);
        };
        if message.complete.is_empty() {
            self.record(step, message.clone());
            return list.apply(message);
        }
        // A new placer sends whole parts, but the followers need only what differs in them.
        let before = list.clone();
        list.apply(message);
        let end = ServiceChanges { position, ..ServiceChanges::default() };
        for message in list.changes_since(&before).into_iter().chain([end]) {
            self.record(step, message);
        }
    }

    fn record(&mut self, step: ListPosition, message: ServiceChanges) {
        let Some(messages) = self.log.get_mut(&step) else { return };
        self.log_entries += logged_entries(&message);
        messages.push(Arc::new(message));
        while self.log_entries > MAX_LOG_ENTRIES {
            let Some(oldest) = self.log.keys().next().copied() else { return };
            for message in self.log.remove(&oldest).unwrap_or_default() {
                self.log_entries -= logged_entries(&message);
            }
        }
    }
}

/// Compares two states of one node's feed. The revision determines the log and the position.
impl PartialEq for Feed {
    fn eq(&self, other: &Self) -> bool {
        self.revision == other.revision && self.is_relayed == other.is_relayed
    }
}

impl Eq for Feed {}

fn logged_entries(message: &ServiceChanges) -> usize {
    ENTRIES_PER_MESSAGE + message_entries(message)
}

/// The nodes from which a node may pull.
#[derive(Debug, Clone)]
pub struct Sources {
    pub placer: Option<NodeId>,
    /// The voters that are alive and in reach.
    pub voters: BTreeSet<NodeId>,
    /// The size of the cell.
    pub members: usize,
}

impl Sources {
    /// Chooses the source of a pull. Each `turn` selects the next voter. A node without a vote asks the placer only
    /// after as many consecutive `failures` as there are other voters.
    pub fn choose(&self, me: NodeId, turn: u64, failures: usize) -> Option<NodeId> {
        let others: Vec<NodeId> = self.voters.iter().copied().filter(|id| Some(*id) != self.placer).collect();
        if self.voters.contains(&me) || failures % (others.len() + 1) == others.len() {
            return self.placer.filter(|placer| *placer != me);
        }
        // Node ids are hashes, so they spread the load evenly.
        others.get((me.0.wrapping_add(turn) % others.len() as u64) as usize).copied()
    }
}

/// The pause between the pulls of a node without a vote.
pub fn pull_interval(members: usize) -> Duration {
    (PULL_INTERVAL_PER_MEMBER * members as u32).min(MAX_PULL_INTERVAL)
}
