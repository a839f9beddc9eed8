#![allow(clippy::unwrap_used)]

mod queries;
mod sql;
mod trouble;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use api::{
    EventRecord, EventsCall,
    observe::{series::UsageSinceCall, usage::UsageBy},
};
use host::clock::rfc3339;
use model::{ids::NodeId, job::Band};
use wire::observe::history::{Answer, Figures, Measured, Query, Subject};

use crate::{
    Directory,
    sampler::{Sampler, Slot},
};

/// A midnight, in seconds since 1970.
const T0: u64 = 1_777_852_800;

fn open(dir: &Path, node: u64) -> Directory {
    let name = format!("n{node}");
    Directory::open(&dir.join(&name), NodeId(node), &name, Box::new(|| i64::MAX))
}

/// An event of ann's task web/0, `seq` seconds after `T0`.
fn event(seq: u64) -> EventRecord {
    let owner = Some("ann".into());
    let job = Some("web".into());
    let time = rfc3339((T0 + seq) * 1000);
    let kind = "started".into();
    let text = "x".repeat(900);
    EventRecord {
        seq,
        time,
        node: "n1".into(),
        owner,
        job,
        index: Some(0),
        kind,
        text,
        ..EventRecord::default()
    }
}

fn events(seqs: std::ops::Range<u64>) -> Vec<EventRecord> {
    seqs.map(event).collect()
}

fn task(index: u32, usage: u64) -> (Subject, Measured) {
    let cpu = Figures { usage, peak: usage, reservation: 500, limit: 1000 };
    let memory = Figures { usage: 1 << 30, peak: 1 << 30, reservation: 2 << 30, limit: 4 << 30 };
    (
        Subject { owner: "ann".into(), job: "web".into(), index, band: Band::Batch, in_alloc: false },
        Measured { slots: 1, cpu, memory },
    )
}

/// The slots from one time to another, in seconds after `T0`, with a measurement every 2 s.
fn slots(from: u64, to: u64, tasks: impl Fn(u64) -> Vec<(Subject, Measured)>) -> Vec<Slot> {
    let mut sampler = Sampler::default();
    (from..=to).step_by(2).filter_map(|at| sampler.add((T0 + at) * 1000, tasks(at))).collect()
}

fn copy(from: &mut Directory, node: u64, to: &mut Directory) {
    let mut known = BTreeMap::new();
    while let Some(batch) = from.next_batch(&known) {
        known.insert(
            batch.file,
            to.store(NodeId(node), &format!("n{node}"), batch, &BTreeSet::new()).unwrap(),
        );
    }
}

/// Queries these nodes, and completes the response from their copies.
fn ask(nodes: &mut [&mut Directory], query: &Query) -> Answer {
    let mut all = Answer::default();
    nodes.iter_mut().for_each(|node| crate::answer::merge(&mut all, node.read(query, None), query));
    while let Some(copy) = all.copies.first().copied() {
        let mut answers = nodes.iter_mut().map(|node| node.read(query, Some(copy.file)));
        let answer = answers.find(|answer| answer.nodes.contains(&copy.keeper)).unwrap();
        assert!(answer.files.contains(&copy.file));
        crate::answer::merge(&mut all, answer, query);
    }
    all
}

fn seqs(nodes: &mut [&mut Directory]) -> Vec<u64> {
    let answer = ask(nodes, &Query::Events { call: EventsCall::default(), owners: None });
    answer.events.iter().map(|event| event.seq).collect()
}

fn task_seconds(nodes: &mut [&mut Directory]) -> u64 {
    let answer = ask(nodes, &Query::Totals(UsageSinceCall { by: UsageBy::Job, since_ms: 0 }));
    answer.totals.values().map(|item| item.task_seconds).sum()
}
