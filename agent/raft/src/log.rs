//! Raft's log and vote, stored on a `Disk`.

use std::{
    fmt::Debug,
    ops::{Bound, RangeBounds},
};

use model::ids::NodeId;
use openraft::{
    AnyError, Entry, ErrorSubject, ErrorVerb, LogId, LogState, OptionalSend, RaftLogReader, StorageError,
    StorageIOError, Vote,
    storage::{LogFlushed, RaftLogStorage},
};
use serde::{Serialize, de::DeserializeOwned};
use tokio::sync::watch;

use crate::{
    Disk, DiskChange, DiskError, LedgerTypeConfig, MetaKey,
    network::{MAX_APPEND_BYTES, size},
    record::{LogPosition, LogRecord, VoteRecord},
};

/// openraft's log storage.
#[derive(Debug, Clone)]
pub struct RaftLog<D> {
    disk: D,
    /// The last committed entry. It is written with the next append: an fsync of its own would double the cost
    /// of a proposal.
    committed: Option<LogId<NodeId>>,
    /// The last entry covered by the snapshot on disk. The channel closes if the state machine fails.
    snapshot: watch::Receiver<Option<LogId<NodeId>>>,
    /// The stored vote makes this node the leader, but the node has to win another election (PROTOCOL reverted-voter).
    pub(crate) resigns: bool,
}

impl<D: Disk> RaftLog<D> {
    pub(crate) fn new(disk: D, snapshot: watch::Receiver<Option<LogId<NodeId>>>) -> RaftLog<D> {
        RaftLog { disk, committed: None, snapshot, resigns: false }
    }

    fn read_meta<T: DeserializeOwned>(&self, note: MetaKey) -> Result<Option<T>, DiskError> {
        self.disk.meta(note)?.map(|text| decode(&self.disk, &text, note.into())).transpose()
    }
}

impl<C: LedgerTypeConfig, D: Disk> RaftLogReader<C> for RaftLog<D> {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry<C>>, StorageError<NodeId>> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(before) => before + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(last) => last + 1,
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        if start >= end {
            return Ok(Vec::new());
        }
        let failed = |e| failed(ErrorSubject::Logs, ErrorVerb::Read, &e);
        let records = self.disk.log_entries(start..end).map_err(failed)?;
        let entries =
            records.iter().map(|text| decode(&self.disk, text, "a log entry").map(LogRecord::into_entry));
        entries.collect::<Result<_, _>>().map_err(failed)
    }

    /// Reads the entries to replicate to another voter. Returns none if the start of the range has been
    /// purged.
    ///
    /// A leader that was deposed and then took a snapshot may still be replicating such a range. openraft
    /// 0.9.25 would send the rest of it with the old `prev`, and a voter that does not know the new leader
    /// yet would append it, leaving a gap.
    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry<C>>, StorageError<NodeId>> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        // Read only about one message's worth, because the whole range may be hundreds of megabytes.
        for index in start..end {
            let next: Vec<Entry<C>> = self.try_get_log_entries(index..=index).await?;
            let Some(entry) = next.into_iter().next() else { break };
            bytes += size(&entry);
            entries.push(entry);
            if bytes >= MAX_APPEND_BYTES {
                break;
            }
        }
        Ok(entries)
    }
}

impl<C: LedgerTypeConfig, D: Disk> RaftLogStorage<C> for RaftLog<D> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<C>, StorageError<NodeId>> {
        let failed = |e| failed(ErrorSubject::Logs, ErrorVerb::Read, &e);
        let purged = self.read_meta::<LogPosition>(MetaKey::Purged).map_err(failed)?.map(LogId::from);
        let last = self.disk.last_log_entry().map_err(failed)?;
        let last = last.map(|text| decode::<LogRecord>(&self.disk, &text, "the last log entry"));
        let last = last.transpose().map_err(failed)?.map(|record| record.at.into());
        Ok(LogState { last_purged_log_id: purged, last_log_id: last.or(purged) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<NodeId>) -> Result<(), StorageError<NodeId>> {
        let failed = |e| failed(ErrorSubject::Vote, ErrorVerb::Write, &e);
        let record = encode(&self.disk, &VoteRecord::from(*vote)).map_err(failed)?;
        self.disk.write(vec![DiskChange::Meta(MetaKey::Vote, record)]).await.map_err(failed)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote<NodeId>>, StorageError<NodeId>> {
        let vote = self.read_meta::<VoteRecord>(MetaKey::Vote);
        let vote = vote.map_err(|e| failed(ErrorSubject::Vote, ErrorVerb::Read, &e))?;
        Ok(vote.map(|vote| VoteRecord { committed: vote.committed && !self.resigns, ..vote }.into()))
    }

    async fn save_committed(&mut self, committed: Option<LogId<NodeId>>) -> Result<(), StorageError<NodeId>> {
        self.committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId<NodeId>>, StorageError<NodeId>> {
        let committed = self.read_meta::<LogPosition>(MetaKey::Committed);
        Ok(committed.map_err(|e| failed(ErrorSubject::Logs, ErrorVerb::Read, &e))?.map(Into::into))
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<C>) -> Result<(), StorageError<NodeId>>
    where
        I: IntoIterator<Item = Entry<C>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let failed = |e| failed(ErrorSubject::Logs, ErrorVerb::Write, &e);
        let mut changes = Vec::new();
        for record in entries.into_iter().map(LogRecord::new) {
            changes.push(DiskChange::Append(record.at.index, encode(&self.disk, &record).map_err(failed)?));
        }
        if let Some(committed) = self.committed.take() {
            let mark = encode(&self.disk, &LogPosition::from(committed)).map_err(failed)?;
            changes.push(DiskChange::Meta(MetaKey::Committed, mark));
        }
        // openraft 0.9 does nothing until the callback, so an earlier return would gain nothing.
        self.disk.write(changes).await.map_err(failed)?;
        callback.log_io_completed(Ok(()));
        Ok(())
    }

    async fn truncate(&mut self, from: LogId<NodeId>) -> Result<(), StorageError<NodeId>> {
        let written = self.disk.write(vec![DiskChange::TruncateFrom(from.index)]).await;
        written.map_err(|e| failed(ErrorSubject::Log(from), ErrorVerb::Delete, &e))
    }

    async fn purge(&mut self, to: LogId<NodeId>) -> Result<(), StorageError<NodeId>> {
        // openraft 0.9 purges while the leader's snapshot is still being written. After a crash in between, the entries would be in
        // neither of them.
        if let Err(closed) = self.snapshot.wait_for(|last| *last >= Some(to)).await.map(drop) {
            return Err(StorageIOError::write_snapshot(None, AnyError::new(&closed)).into());
        }
        let failed = |e| failed(ErrorSubject::Log(to), ErrorVerb::Delete, &e);
        let mark = encode(&self.disk, &LogPosition::from(to)).map_err(failed)?;
        let changes = vec![DiskChange::PurgeUpTo(to.index), DiskChange::Meta(MetaKey::Purged, mark)];
        self.disk.write(changes).await.map_err(failed)
    }
}

/// The error for openraft when the disk failed. openraft then stops permanently, and `supervisor` restarts it.
pub(crate) fn failed(
    subject: ErrorSubject<NodeId>,
    verb: ErrorVerb,
    error: &DiskError,
) -> StorageError<NodeId> {
    StorageIOError::new(subject, verb, AnyError::new(error)).into()
}

pub(crate) fn encode<T: Serialize>(disk: &impl Disk, value: &T) -> Result<Vec<u8>, DiskError> {
    serde_json::to_vec(value).map_err(|e| disk.damaged_record("a record to be written".into(), e.to_string()))
}

pub(crate) fn decode<T: DeserializeOwned>(disk: &impl Disk, text: &[u8], what: &str) -> Result<T, DiskError> {
    serde_json::from_slice(text).map_err(|e| disk.damaged_record(what.to_owned(), e.to_string()))
}
