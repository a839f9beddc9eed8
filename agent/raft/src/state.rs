//! Raft's state machine: the applied ledger, its snapshots, and the view for all readers.

pub(crate) mod log_limit;
mod parsed_jobs;

use std::{
    collections::VecDeque,
    io::Cursor,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
};

use host::sync::send_if_changed;
use ledger::{Answer, CellGeneration, Ledger};
use model::ids::{Activation, NodeId};
use openraft::{
    EmptyNode, Entry, EntryPayload, ErrorSubject, ErrorVerb, LogId, OptionalSend, RaftSnapshotBuilder,
    SnapshotMeta, StorageError, StorageHelper, StoredMembership, storage::RaftLogStorage,
    storage::RaftStateMachine,
};
use parking_lot::{Mutex, RwLock};
use placement::voters::KnownVoters;
use tokio::sync::watch;

use crate::{
    Batch, Disk, DiskChange, DiskError, LedgerTypeConfig,
    disk::flush_times::FlushTimes,
    log::{RaftLog, decode, failed},
    record::{FORMAT, Snapshot, written_by},
    state::log_limit::LogBytes,
    state::parsed_jobs::ParsedJobs,
};

/// Limits for the recent entries that are kept in memory for copies on other nodes: their number, and their
/// bytes of JSON.
const MAX_RECENT_ENTRIES: usize = 4_096;
const MAX_RECENT_BYTES: usize = 4 << 20;
/// The maximum number of entries in one response to a pull.
pub const MAX_UPDATE_ENTRIES: usize = 512;

/// The applied ledger. Reading clones an `Arc`.
#[derive(Debug, Default)]
pub struct LedgerView {
    ledger: RwLock<Arc<Ledger>>,
    /// The copy from other nodes, while this node does not vote.
    copy: RwLock<Arc<Ledger>>,
    members: RwLock<StoredMembership<NodeId, EmptyNode>>,
    applied: watch::Sender<u64>,
    /// The size of the roster, for readers that must not wait while entries are applied.
    cell_size: AtomicUsize,
    recent: Mutex<Recent>,
    pub(crate) flush_times: Arc<FlushTimes>,
    pub(crate) parsed_jobs: ParsedJobs,
    pub(crate) log_bytes: Arc<LogBytes>,
    /// Held while the copy grows, and while it is replaced by one of another cell generation.
    pub(crate) copying: Mutex<()>,
    pub(crate) newer_copy: Mutex<Option<NewerCopy>>,
    /// The newest voters that another node has named, and the cell generation that they belong to.
    pub(crate) told_voters: Mutex<(CellGeneration, KnownVoters)>,
    /// The disk has failed, so the copy is kept only in memory.
    pub(crate) is_disk_given_up: AtomicBool,
}

/// The last applied entries, without a gap. Kept as JSON text: parsed, they would take ten times as much
/// memory. Each has its index, and the ledger's clock after it.
#[derive(Debug, Default)]
struct Recent {
    entries: VecDeque<(u64, Arc<str>, u64)>,
    size: usize,
}

/// What changed in the ledger after a given entry.
#[derive(Debug, Clone, PartialEq)]
pub enum LedgerUpdate {
    /// The entries after the given one, in order and as JSON. The list may be empty or truncated.
    Entries(Vec<Arc<str>>),
    /// The whole ledger, since the entries are not in memory any more.
    Full(Arc<Ledger>),
}

impl LedgerView {
    pub(crate) fn new(flush_times: Arc<FlushTimes>) -> LedgerView {
        LedgerView { flush_times, ..LedgerView::default() }
    }

    /// The applied ledger or the copy, whichever is newer.
    pub fn ledger(&self) -> Arc<Ledger> {
        // Read the copy first, because it is dropped once the applied ledger has caught up.
        let copy = self.copy.read().clone();
        let applied = self.ledger.read().clone();
        if version(&copy) > version(&applied) { copy } else { applied }
    }

    /// Watches the index of the last applied entry.
    pub fn applied_index(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// Voters and learners, as applied.
    pub fn members(&self) -> StoredMembership<NodeId, EmptyNode> {
        self.members.read().clone()
    }

    /// The activation in the ledger that Raft has applied, which may be older than the copy.
    pub fn delivered_activation(&self) -> Activation {
        self.ledger.read().activation
    }

    /// The voters as Raft has applied them, or newer ones that another node has named (PROTOCOL former-voter).
    pub fn voters(&self) -> KnownVoters {
        let members = self.members();
        let index = members.log_id().map_or(0, |at| at.index);
        let own = KnownVoters { voters: members.voter_ids().collect(), index };
        let (generation, told) = self.told_voters.lock().clone();
        if generation == self.ledger().cell_generation() { own.or_newer(told) } else { own }
    }

    /// Records the voters that another node has named in a response for the cell generation `generation`.
    pub fn learn_voters(&self, generation: CellGeneration, told: KnownVoters) {
        *self.told_voters.lock() = (generation, self.voters().or_newer(told));
    }

    fn set_members(&self, members: StoredMembership<NodeId, EmptyNode>) {
        *self.members.write() = members;
    }

    fn update<T>(&self, change: impl FnOnce(&mut Arc<Ledger>) -> T) -> T {
        let mut ledger = self.ledger.write();
        let result = change(&mut ledger);
        let applied = version(&ledger);
        drop(ledger);
        // A node that has become a voter keeps no second ledger in memory.
        let mut copy = self.copy.write();
        if copy.applied > 0 && version(&copy) <= applied {
            *copy = Arc::default();
        }
        drop(copy);
        self.publish_index();
        result
    }

    /// Replaces the copy by a newer one.
    pub(crate) fn set_copy(&self, ledger: Arc<Ledger>) {
        *self.copy.write() = ledger;
        self.publish_index();
    }

    /// Switches to the cell generation of `ledger` if it differs, discarding all state of the current one.
    pub(crate) fn enter(&self, ledger: Arc<Ledger>) {
        let _copying = self.copying.lock();
        if self.ledger().cell_generation() != ledger.cell_generation() {
            *self.recent.lock() = Recent::default();
            self.set_copy(ledger);
            self.update(|applied| *applied = Arc::default());
            self.applied.send_modify(|_| {});
        }
    }

    pub(crate) fn cell_size(&self) -> usize {
        self.cell_size.load(Relaxed)
    }

    fn publish_index(&self) {
        let ledger = self.ledger();
        self.cell_size.store(ledger.roster.len(), Relaxed);
        send_if_changed(&self.applied, ledger.applied);
    }

    /// Returns the updates for a copy that has all entries up to `after`.
    pub fn updates_since(&self, after: u64) -> LedgerUpdate {
        let ledger = self.ledger();
        if ledger.applied <= after {
            return LedgerUpdate::Entries(Vec::new());
        }
        let recent = self.recent.lock();
        let from = recent.entries.partition_point(|(index, ..)| *index <= after);
        if recent.entries.get(from).is_none_or(|(first, ..)| *first != after + 1) {
            return LedgerUpdate::Full(ledger);
        }
        let next = recent.entries.range(from..).take(MAX_UPDATE_ENTRIES);
        LedgerUpdate::Entries(next.map(|(_, text, _)| text.clone()).collect())
    }

    /// The ledger's clock after an entry, if that is still in memory.
    pub(crate) fn clock_after(&self, index: u64) -> Option<u64> {
        let entries = &self.recent.lock().entries;
        entries.binary_search_by_key(&index, |(index, ..)| *index).ok().map(|at| entries[at].2)
    }

    pub(crate) fn add_recent(&self, index: u64, text: &str, clock_ms: u64) {
        let mut recent = self.recent.lock();
        match recent.entries.back() {
            Some((last, ..)) if index <= *last => return,
            Some((last, ..)) if index > last + 1 => *recent = Recent::default(),
            _ => {}
        }
        recent.entries.push_back((index, text.into(), clock_ms));
        recent.size += text.len();
        while recent.entries.len() > MAX_RECENT_ENTRIES || recent.size > MAX_RECENT_BYTES {
            let oldest = recent.entries.pop_front();
            recent.size -= oldest.map_or(0, |(_, text, _)| text.len());
        }
    }
}

/// Orders two states of the same ledger by age.
fn version(ledger: &Ledger) -> (u64, u64) {
    (ledger.cell.as_ref().map_or(0, |cell| cell.generation), ledger.applied)
}

/// Tracks the position of the snapshot on disk. openraft builds snapshots in the background, and may install
/// a newer one in the meantime.
#[derive(Debug, Default)]
struct StoredSnapshot {
    last: watch::Sender<Option<LogId<NodeId>>>,
    writing: tokio::sync::Mutex<()>,
}

impl StoredSnapshot {
    /// Writes a snapshot, unless the stored one is newer.
    async fn replace(&self, disk: &impl Disk, meta: &Meta, text: Vec<u8>) -> Result<(), DiskError> {
        let _writing = self.writing.lock().await;
        let last = *self.last.borrow();
        if meta.last_log_id >= last {
            disk.write(vec![DiskChange::Snapshot(text)]).await?;
            self.last.send_replace(meta.last_log_id);
        }
        Ok(())
    }
}

/// openraft's state machine.
#[derive(Debug)]
pub struct StateMachine<D> {
    disk: D,
    stored: Arc<StoredSnapshot>,
    view: Arc<LedgerView>,
    last: Option<LogId<NodeId>>,
    members: StoredMembership<NodeId, EmptyNode>,
}

impl<D: Disk> StateMachine<D> {
    /// Loads the snapshot from disk. openraft then applies the log entries after it.
    pub fn open(disk: D, view: Arc<LedgerView>) -> Result<StateMachine<D>, DiskError> {
        let members = StoredMembership::default();
        let mut machine = StateMachine { disk, stored: Arc::default(), view, last: None, members };
        match machine.disk.snapshot()? {
            Some(stored) => {
                let snapshot = decode(&machine.disk, &stored, "the snapshot")?;
                machine.view.log_bytes.snapshot.store(stored.len(), Relaxed);
                machine.restore(snapshot);
            }
            None => {
                machine.view.set_members(StoredMembership::default());
                machine.view.update(|ledger| *ledger = Arc::default());
            }
        }
        machine.stored.last.send_replace(machine.last);
        Ok(machine)
    }

    /// The log with which the Raft core of `node` starts.
    ///
    /// openraft lets a leader continue in its term after a restart. If its disk has gone back in time, it would write
    /// new entries under the ids of those that it has forgotten, and no voter could tell them apart. A leader therefore
    /// resigns if other voters can elect one (PROTOCOL reverted-voter).
    ///
    /// # Errors
    /// Fails if the log cannot be read.
    pub async fn log_for<C: LedgerTypeConfig>(
        &mut self,
        node: NodeId,
    ) -> Result<RaftLog<D>, StorageError<NodeId>> {
        let mut log = self.log();
        let vote = RaftLogStorage::<C>::read_vote(&mut log).await?;
        if vote.is_some_and(|vote| vote.leader_id.node_id == node) {
            let members = StorageHelper::<C, _, _>::new(&mut log, self).get_membership().await?;
            let voters: Vec<NodeId> = members.effective().voter_ids().collect();
            // A leader that has begun to give up its vote may be needed to finish that.
            log.resigns = voters.len() > 1 && voters.contains(&node);
        }
        Ok(log)
    }

    /// The log on the same disk.
    pub(crate) fn log(&self) -> RaftLog<D> {
        RaftLog::new(self.disk.clone(), self.stored.last.subscribe())
    }

    fn restore(&mut self, snapshot: Snapshot) {
        let meta = snapshot.meta();
        self.last = meta.last_log_id;
        self.view.log_bytes.entries.store(0, Relaxed);
        self.members = meta.last_membership;
        self.view.set_members(self.members.clone());
        self.view.update(|ledger| *ledger = Arc::new(snapshot.ledger));
    }

    fn apply_all<C: LedgerTypeConfig>(
        &mut self,
        entries: impl Iterator<Item = Entry<C>>,
    ) -> Result<Vec<Vec<Answer>>, (LogId<NodeId>, DiskError)> {
        let disk = &self.disk;
        let view = &self.view;
        let last = &mut self.last;
        let members = &mut self.members;
        let unknown = |at: LogId<NodeId>, e: serde_json::Error| {
            (at, disk.damaged_record(format!("log entry {}", at.index), e.to_string()))
        };
        self.view.update(|ledger| {
            let mut answers = Vec::new();
            for entry in entries {
                answers.push(match &entry.payload {
                    EntryPayload::Blank => Vec::new(),
                    EntryPayload::Normal(batch) => {
                        view.log_bytes.entries.fetch_add(batch.size(), Relaxed);
                        // A new cell gets its level with its first batch, and so has no older entries.
                        let level = ledger.cell.is_some().then_some(ledger.level);
                        let answers = apply(Arc::make_mut(ledger), batch, view)
                            .map_err(|e| unknown(entry.log_id, e))?;
                        if level.is_some_and(|before| before < ledger.level) {
                            view.log_bytes.raised_at.store(entry.log_id.index, Relaxed);
                        }
                        answers
                    }
                    EntryPayload::Membership(changed) => {
                        *members = StoredMembership::new(Some(entry.log_id), changed.clone());
                        view.set_members(members.clone());
                        Vec::new()
                    }
                });
                *last = Some(entry.log_id);
            }
            Ok(answers)
        })
    }

    fn snapshot(&self) -> Snapshot<Arc<Ledger>> {
        Snapshot {
            format: FORMAT,
            written_by: written_by(),
            last: self.last.map(Into::into),
            members_at: self.members.log_id().map(Into::into),
            members: self.members.membership().into(),
            // Do not use the copy, which may contain entries after `last` that would then be applied twice.
            ledger: self.view.ledger.read().clone(),
        }
    }
}

/// Applies a batch. The ledger numbers its entries itself, because Raft's index counts batches and openraft's
/// internal entries.
fn apply(ledger: &mut Ledger, batch: &Batch, view: &LedgerView) -> Result<Vec<Answer>, serde_json::Error> {
    // Parse everything first, so that the batch is applied atomically.
    let entries = batch.entries().collect::<Result<Vec<_>, _>>()?;
    let mut answers = Vec::with_capacity(entries.len());
    for (entry, text) in entries.iter().zip(batch.texts()) {
        answers.push(ledger.apply_parsed(ledger.applied + 1, entry, &|json| view.parsed_jobs.take(json)));
        view.add_recent(ledger.applied, text, ledger.clock_ms);
    }
    Ok(answers)
}

impl<C: LedgerTypeConfig, D: Disk> RaftStateMachine<C> for StateMachine<D> {
    type SnapshotBuilder = SnapshotBuilder<D>;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogId<NodeId>>, StoredMembership<NodeId, EmptyNode>), StorageError<NodeId>> {
        Ok((self.last, self.members.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<Vec<Answer>>, StorageError<NodeId>>
    where
        I: IntoIterator<Item = Entry<C>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let applied = self.apply_all::<C>(entries.into_iter());
        applied.map_err(|(at, e)| failed(ErrorSubject::Apply(at), ErrorVerb::Read, &e))
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder<D> {
        self.view.log_bytes.entries.store(0, Relaxed);
        SnapshotBuilder {
            log_bytes: self.view.log_bytes.clone(),
            disk: self.disk.clone(),
            stored: self.stored.clone(),
            snapshot: Some(self.snapshot()),
        }
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Cursor<Vec<u8>>>, StorageError<NodeId>> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<NodeId, EmptyNode>,
        snapshot: Box<Cursor<Vec<u8>>>,
    ) -> Result<(), StorageError<NodeId>> {
        let stored = snapshot.into_inner();
        let failed = |verb, e| failed(ErrorSubject::Snapshot(Some(meta.signature())), verb, &e);
        // The stored snapshot is only replaced by one that can be decoded.
        let snapshot = decode(&self.disk, &stored, "the snapshot sent by the leader");
        let snapshot = snapshot.map_err(|e| failed(ErrorVerb::Read, e))?;
        let written = self.stored.replace(&self.disk, meta, stored).await;
        written.map_err(|e| failed(ErrorVerb::Write, e))?;
        self.restore(snapshot);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<openraft::Snapshot<C>>, StorageError<NodeId>> {
        let stored = stored_snapshot(&self.disk)
            .map_err(|e| failed(ErrorSubject::Snapshot(None), ErrorVerb::Read, &e))?;
        Ok(stored.map(|(meta, stored)| openraft::Snapshot { meta, snapshot: Box::new(Cursor::new(stored)) }))
    }
}

/// The stored snapshot as JSON text. Its ledger is not parsed.
fn stored_snapshot(disk: &impl Disk) -> Result<Option<(Meta, Vec<u8>)>, DiskError> {
    let Some(stored) = disk.snapshot()? else { return Ok(None) };
    let snapshot: Snapshot<serde::de::IgnoredAny> = decode(disk, &stored, "the snapshot")?;
    Ok(Some((snapshot.meta(), stored)))
}

type Meta = SnapshotMeta<NodeId, EmptyNode>;

/// Writes a snapshot of the ledger, as of the builder's creation.
#[derive(Debug)]
pub struct SnapshotBuilder<D> {
    disk: D,
    stored: Arc<StoredSnapshot>,
    log_bytes: Arc<LogBytes>,
    /// The state to write, until `build` consumes it.
    snapshot: Option<Snapshot<Arc<Ledger>>>,
}

impl<D: Disk> SnapshotBuilder<D> {
    async fn build(&mut self) -> Result<(Meta, Vec<u8>), DiskError> {
        let unwritable =
            |why: &str| self.disk.damaged_record("the snapshot to be written".into(), why.into());
        let snapshot = self.snapshot.take().ok_or_else(|| unwritable("it is already written"))?;
        let meta = snapshot.meta();
        let encoded = self.disk.run_blocking(move || serde_json::to_vec(&snapshot)).await;
        let encoded = encoded.ok_or_else(|| unwritable("encoding it failed"))?;
        let stored = encoded.map_err(|e| unwritable(&e.to_string()))?;
        self.log_bytes.snapshot.store(stored.len(), Relaxed);
        self.stored.replace(&self.disk, &meta, stored.clone()).await?;
        Ok((meta, stored))
    }
}

impl<C: LedgerTypeConfig, D: Disk> RaftSnapshotBuilder<C> for SnapshotBuilder<D> {
    async fn build_snapshot(&mut self) -> Result<openraft::Snapshot<C>, StorageError<NodeId>> {
        let built = self.build().await;
        let (meta, stored) = built.map_err(|e| failed(ErrorSubject::Snapshot(None), ErrorVerb::Write, &e))?;
        Ok(openraft::Snapshot { meta, snapshot: Box::new(Cursor::new(stored)) })
    }
}

/// Where the copy of another node ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NewerCopy {
    pub node: NodeId,
    pub generation: CellGeneration,
    /// The index of the copy's last entry. `changed_ms` is the ledger's clock at that entry, in Unix
    /// milliseconds.
    pub applied: u64,
    pub changed_ms: u64,
}

#[cfg(test)]
mod tests;
