//! Proposes the changes of mirrored volumes that `placement::mirrors` decides, and describes them as events.

use std::collections::BTreeMap;

use api::EventRecord;
use ledger::{Command, Ledger, Mirror, MirrorChange, level::LEVEL_2_1};
use model::{ids::NodeId, mirror::MirrorId, time::Now};
use placement::mirrors::Reviewer;

use crate::event::of_job;
use crate::place::{Active, PlacerAction, PlacerCore};

/// A lost proposal cannot be detected. It is repeated sooner than others, because a task may be down meanwhile.
const RETRY_INTERVAL_MS: u64 = 1_000;
/// How often mirrors are reviewed while one of them waits for a timeout.
const WAIT_INTERVAL_MS: u64 = 5_000;
/// The next review is delayed by one millisecond per this many mirrors and nodes.
const REVIEWED_PER_PAUSE_MS: usize = 20;
/// The pause also delays a failover, so it stays short however large the cell is.
const MAX_PAUSE_MS: u64 = 200;

/// The placer's state for mirrors. Times are monotonic.
#[derive(Debug, Default)]
pub(in crate::place) struct MirrorBookkeeping {
    reviewer: Reviewer,
    /// The changes that are on their way to the ledger.
    proposed: BTreeMap<MirrorId, Vec<Proposal>>,
    pause_until_ms: u64,
    /// When the next review is due without any event.
    pub(in crate::place) due_ms: Option<u64>,
}

#[derive(Debug)]
struct Proposal {
    change: MirrorChange,
    again_ms: u64,
}

impl Active {
    /// Proposes the next change of each mirror. This follows the plan, so that it sees the tasks that the plan has stopped.
    pub(in crate::place) fn review_mirrors(&mut self, now: Now, has_news: bool) {
        let books = &mut self.mirrors;
        if self.intent.mirrors.is_empty() && self.intent.volumes.discards().next().is_none() {
            books.due_ms = None;
            return;
        }
        if has_news {
            books.due_ms = Some(books.pause_until_ms);
        }
        if books.due_ms.is_none_or(|due_ms| due_ms > now.mono_ms) {
            return;
        }
        books.reviewer.records_positions = self.ledger.level >= LEVEL_2_1;
        let review = books.reviewer.review(&self.intent, &self.view);
        let earlier = std::mem::take(&mut books.proposed);
        for step in review.steps {
            let mut sent = earlier.get(&step.id).into_iter().flatten();
            let sent = sent.find(|sent| sent.change == step.change && sent.again_ms > now.mono_ms);
            let again_ms = sent.map_or(now.mono_ms + RETRY_INTERVAL_MS, |sent| sent.again_ms);
            if sent.is_none() {
                self.out.push(PlacerAction::Propose(Command::Mirror(step.clone())));
            }
            books.proposed.entry(step.id).or_default().push(Proposal { change: step.change, again_ms });
        }
        let size = self.intent.mirrors.iter().len() + self.view.nodes.len();
        books.pause_until_ms = now.mono_ms + MAX_PAUSE_MS.min((size / REVIEWED_PER_PAUSE_MS) as u64);
        let retries = books.proposed.values().flatten().map(|sent| sent.again_ms);
        books.due_ms = retries.chain(review.is_waiting.then_some(now.mono_ms + WAIT_INTERVAL_MS)).min();
    }
}

impl PlacerCore {
    /// Sets the round trips to the nodes, in microseconds, so that a secondary is placed near its primary.
    pub fn set_round_trips(&mut self, round_trips_us: BTreeMap<NodeId, u64>) {
        if let Some(active) = &mut self.active {
            active.mirrors.reviewer.round_trips_us = round_trips_us;
        }
    }
}

/// Describes how the mirrors have changed between two states of the ledger, whoever has proposed the changes.
pub fn mirror_events(before: &Ledger, after: &Ledger) -> Vec<EventRecord> {
    let events = after.volumes.mirrors().filter_map(|(key, new)| {
        let old = before
            .volumes
            .get(key)?
            .mirror
            .as_ref()
            .filter(|old| old.id == new.id && old.pair != new.pair)?;
        let name = |node| {
            if after.roster.contains_key(&node) { after.member_name(node) } else { before.member_name(node) }
        };
        let (kind, text) = describe(old, new, name)?;
        Some(EventRecord { index: Some(key.index), ..of_job(kind, &key.job, text) })
    });
    events.collect()
}

fn describe(old: &Mirror, new: &Mirror, name: impl Fn(NodeId) -> String) -> Option<(&'static str, String)> {
    let primary = name(new.pair.primary);
    if old.pair.primary != new.pair.primary {
        let from = name(old.pair.primary);
        return Some(match old.handing_over {
            true => ("volume_handover", format!("its volumes were handed over from {from} to {primary}")),
            false => ("volume_failover", format!("its volumes failed over from {from} to {primary}")),
        });
    }
    let secondary = name(new.pair.secondary?);
    if new.pair.in_sync && !old.pair.in_sync {
        Some(("volume_in_sync", format!("its volumes are in sync on {primary} and {secondary}")))
    } else if old.pair.secondary != new.pair.secondary {
        Some(("volume_resync", format!("{secondary} gets the second copy of its volumes")))
    } else if old.pair.in_sync && !new.pair.in_sync {
        Some(("volume_degraded", format!("its volumes are degraded: the copy on {secondary} is out of sync")))
    } else {
        None
    }
}
