//! Each cell generation has a Raft log of its own (PROTOCOL unique-recovery). This module replaces the log of
//! one generation by that of the next, and keeps the voters of different generations apart.

use std::{collections::BTreeSet, sync::Arc};

use ledger::{CellGeneration, Ledger};
use model::ids::NodeId;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::{
    Disk, DiskChange, DiskError, MetaKey, ProposeError, RaftCallError, SendRpc,
    log::{decode, encode},
    record::{FORMAT, LogPosition, LogRecord, Members, Payload, Snapshot, VoteRecord, written_by},
};

/// The first byte of the line that prefixes an RPC with its cell generation. RPCs of the first generation
/// have no prefix.
const MARK: u8 = b'#';

/// The ledger while its Raft core is stopped: it neither votes nor commits. If this is dropped, the core continues with its log.
#[derive(Debug)]
pub struct Halted {
    /// The state that is known to be committed.
    pub committed: Arc<Ledger>,
    /// The state with all entries of the log. A voter does not know which of the last ones were acknowledged.
    pub newest: Arc<Ledger>,
    pub(crate) next: oneshot::Sender<Replacement>,
}

#[derive(Debug)]
pub(crate) struct Replacement {
    pub(crate) ledger: Arc<Ledger>,
    pub(crate) leads: bool,
    pub(crate) done: oneshot::Sender<Result<(), ProposeError>>,
}

impl Halted {
    /// Atomically replaces the log, making this node the sole voter and leader of the generation of `ledger`.
    pub async fn lead(self, ledger: Arc<Ledger>) -> Result<(), ProposeError> {
        self.replace(ledger, true).await
    }

    /// Atomically deletes the log, making this node a non-voter with `ledger` as its copy.
    pub async fn follow(self, ledger: Arc<Ledger>) -> Result<(), ProposeError> {
        self.replace(ledger, false).await
    }

    async fn replace(self, ledger: Arc<Ledger>, leads: bool) -> Result<(), ProposeError> {
        let (done, result) = oneshot::channel();
        self.next.send(Replacement { ledger, leads, done }).map_err(|_| ProposeError::Closed)?;
        result.await.map_err(|_| ProposeError::Closed)?
    }
}

/// The record under [`MetaKey::Generation`]: the state with which this node has entered the generation.
#[derive(Serialize, Deserialize)]
struct Entered {
    ledger: Arc<Ledger>,
}

/// Returns the state with which this node entered its log's generation, or `None` in the first generation.
pub(crate) fn entered(disk: &impl Disk) -> Result<Option<Arc<Ledger>>, DiskError> {
    let record = disk.meta(MetaKey::Generation)?;
    record.map(|text| Ok(decode::<Entered>(disk, &text, "the cell generation")?.ledger)).transpose()
}

/// Returns the changes that replace everything on disk. Set `leader` to this node to make it the sole voter.
pub(crate) fn replacement(
    disk: &impl Disk,
    ledger: Arc<Ledger>,
    leader: Option<NodeId>,
) -> Result<Vec<DiskChange>, DiskError> {
    let entered = encode(disk, &Entered { ledger: ledger.clone() })?;
    let mut changes = vec![DiskChange::Clear, DiskChange::Meta(MetaKey::Generation, entered)];
    let Some(node) = leader else { return Ok(changes) };
    // Make the log look compacted, so that other nodes receive the snapshot.
    let last = Some(LogPosition { index: 1, term: 1, leader: node });
    let members = Members { voters: vec![BTreeSet::from([node])], learners: BTreeSet::new() };
    let snapshot =
        Snapshot { format: FORMAT, written_by: written_by(), last, members_at: last, members, ledger };
    changes.extend([
        DiskChange::Snapshot(encode(disk, &snapshot)?),
        DiskChange::Meta(MetaKey::Purged, encode(disk, &last)?),
        DiskChange::Meta(MetaKey::Vote, encode(disk, &VoteRecord { term: 1, node, committed: true })?),
    ]);
    Ok(changes)
}

/// Applies all log entries, committed or not, to the stored snapshot.
pub(crate) fn replay(disk: &impl Disk) -> Result<Ledger, DiskError> {
    let snapshot =
        disk.snapshot()?.map(|text| decode::<Snapshot>(disk, &text, "the snapshot")).transpose()?;
    let next = snapshot.as_ref().and_then(|snapshot| snapshot.last).map_or(0, |last| last.index + 1);
    let mut ledger = snapshot.map(|snapshot| snapshot.ledger).unwrap_or_default();
    for text in disk.log_entries(next..u64::MAX)? {
        let Payload::Entries(batch) = decode::<LogRecord>(disk, &text, "a log entry")?.payload else {
            continue;
        };
        for entry in batch.entries() {
            let entry = entry.map_err(|e| disk.damaged_record("a log entry".into(), e.to_string()))?;
            ledger.apply(ledger.applied + 1, &entry);
        }
    }
    Ok(ledger)
}

fn mark(generation: CellGeneration) -> Vec<u8> {
    generation
        .by
        .map_or_else(Vec::new, |by| format!("{}{} {by}\n", char::from(MARK), generation.number).into())
}

/// Wraps a transport so that each call names its generation.
pub(crate) fn marked(send: SendRpc, generation: CellGeneration) -> SendRpc {
    if generation.is_first() {
        return send;
    }
    let mark = mark(generation);
    Arc::new(move |node, call| send(node, [mark.as_slice(), &call].concat()))
}

/// Strips the generation prefix from an RPC. Fails if it does not match `generation`.
pub(crate) fn strip_generation(call: &[u8], generation: CellGeneration) -> Result<&[u8], RaftCallError> {
    let rest = call.strip_prefix(mark(generation).as_slice());
    rest.filter(|rest| rest.first() != Some(&MARK)).ok_or(RaftCallError::OtherGeneration)
}
