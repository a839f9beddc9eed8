//! The daemon's interface to the ledger.

mod newer_copy;
pub(crate) mod voter_change;

use std::{
    collections::BTreeSet,
    fmt,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use host::{clock, reserved_file::ReserveState, supervision};
use ledger::{Answer, CellGeneration, Entry, Ledger};
use model::{
    ids::{Activation, NodeId},
    job::Job,
};
use placement::voters::{Unresponsive, VoterSet, VoterStep};
use serde_json::Value;
use tokio::{
    sync::{Semaphore, mpsc, oneshot, watch},
    task::spawn_blocking,
};

use crate::{
    Batch, CopyError, Halted, LedgerCopy, LedgerFile, LedgerUpdate, LedgerView, RaftCallError, SendRpc,
    VoterChangeError, generation,
    handle::voter_change::change_voters_from,
    leadership::Leadership,
    no_transport, raft_config,
    responses::{ResponseTracker, track_responses},
    rpc::{decode, is_empty},
    runtime::Ticks,
    status::{MAX_ENTRY_BYTES, ProposeError, Role},
    supervisor::{Halt, RaftSupervisor, Request, Setup},
    voter_set,
};

/// The maximum number of proposals queued for the Raft core. Further proposers wait until there is room.
const MAX_QUEUED_REQUESTS: usize = 4096;

/// A handle of the ledger. Clones share it. It stops when the last one is dropped, but only
/// [`LedgerHandle::shutdown`] waits for that.
#[derive(Clone)]
pub struct LedgerHandle {
    file: LedgerFile,
    requests: mpsc::Sender<Request>,
    halts: mpsc::Sender<Halt>,
    generation: watch::Receiver<CellGeneration>,
    pub(crate) view: Arc<LedgerView>,
    role: watch::Receiver<Role>,
    responses: ResponseTracker,
    core: watch::Receiver<Option<Arc<Leadership>>>,
    /// A leader has admitted this node while its ledger was empty.
    admitted: Arc<AtomicBool>,
    /// Held during a change of voters.
    changing_voters: Arc<Semaphore>,
    stop: watch::Sender<bool>,
}

impl fmt::Debug for LedgerHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LedgerHandle").field("role", &*self.role.borrow()).finish_non_exhaustive()
    }
}

impl LedgerHandle {
    /// Returns whether the disk is full, and the ledger has used much of the space that it allocated in advance.
    pub fn is_reserve_low(&self) -> bool {
        self.view.log_bytes.reserve() == ReserveState::Low
    }

    /// Opens or creates `ledger.redb`. When this returns, a sole voter leads and has applied its whole log.
    /// Must run in a tokio runtime.
    pub async fn open(path: &Path, node: NodeId) -> Result<LedgerHandle, ProposeError> {
        LedgerHandle::open_with(path, node, raft_config(), no_transport()).await
    }

    /// Like [`LedgerHandle::open`], with a transport to the other voters.
    pub async fn open_with_peers(
        path: &Path,
        node: NodeId,
        ask: SendRpc,
    ) -> Result<LedgerHandle, ProposeError> {
        LedgerHandle::open_with(path, node, raft_config(), ask).await
    }

    pub(crate) async fn open_with(
        path: &Path,
        node: NodeId,
        config: openraft::Config,
        ask: SendRpc,
    ) -> Result<LedgerHandle, ProposeError> {
        // `Leadership` starts the elections.
        let config = openraft::Config { enable_elect: false, ..config };
        let config = config.validate().map_err(ProposeError::core)?;
        let path = path.to_owned();
        let opened = spawn_blocking(move || LedgerFile::open(&path, node)).await;
        let file = opened.map_err(|_| ProposeError::Closed)??;
        let (requests, queue) = mpsc::channel(MAX_QUEUED_REQUESTS);
        let (stop, stopped) = watch::channel(false);
        let responses = ResponseTracker::default();
        let tracked = track_responses(ask, responses.clone(), || clock::now().mono_ms);
        let setup = Setup {
            file: file.clone(),
            node,
            config: Arc::new(config),
            view: Arc::new(LedgerView::new(file.flush_times().clone())),
            role: watch::Sender::new(Role::Follower { leader: None }),
            send: tracked,
            ticks: Ticks::default(),
            core: watch::Sender::default(),
            generation: watch::Sender::default(),
        };
        let (halts, halted) = mpsc::channel(1);
        let handle = LedgerHandle {
            file,
            requests,
            halts,
            generation: setup.generation.subscribe(),
            view: setup.view.clone(),
            role: setup.role.subscribe(),
            responses,
            core: setup.core.subscribe(),
            admitted: Arc::default(),
            changing_voters: Arc::new(Semaphore::new(1)),
            stop,
        };
        let supervisor = RaftSupervisor::start(setup).await?;
        tokio::spawn(supervision::supervised("ledger", supervisor.run(queue, halted, stopped)));
        Ok(handle)
    }

    /// Makes this node the sole voter of a new ledger and proposes its first entries. It can be repeated: it
    /// does nothing if the `Found` entry is there, and completes a call that a crash interrupted.
    pub async fn initialize(&self, first: Vec<Entry>) -> Result<(), ProposeError> {
        if self.state().cell.is_some() {
            return Ok(());
        }
        let mut all = Batch::default();
        for entry in &first {
            all.append(encode(entry)?);
        }
        self.send(all, true).await.map(drop)
    }

    /// Commits one entry, and returns the state machine's response. A committed entry is on the disks of a
    /// majority of voters. If the future is dropped, the entry may still be committed.
    pub async fn propose(&self, entry: &Entry) -> Result<Answer, ProposeError> {
        if let Err(refusal) = self.check_complete().and_then(|()| self.state().supports(entry)) {
            return Ok(Answer::Refused(refusal.into()));
        }
        if let Some(stall) = self.file.stall() {
            return Err(stall.into());
        }
        let mut answers = self.send(encode(entry)?, false).await?;
        answers.pop().ok_or_else(|| ProposeError::core("the state machine did not respond"))
    }

    /// Saves this node from parsing `document` again when it applies the entry that submits it. `job` must be the
    /// result of parsing that document.
    pub fn share_job(&self, document: &Value, job: Arc<Job>) {
        // A worker applies no entries, so it would never use the job.
        if self.state().part_of.is_none() {
            self.view.parsed_jobs.insert(document, job);
        }
    }

    async fn send(&self, batch: Batch, initialize: bool) -> Result<Vec<Answer>, ProposeError> {
        let (reply, answer) = oneshot::channel();
        self.requests.send(Request { initialize, batch, reply }).await.map_err(|_| ProposeError::Closed)?;
        answer.await.map_err(|_| ProposeError::Closed)?
    }

    /// The ledger as applied on this node.
    pub fn state(&self) -> Arc<Ledger> {
        self.view.ledger()
    }

    /// Reads the state without keeping the ledger open.
    pub fn view(&self) -> Arc<LedgerView> {
        self.view.clone()
    }

    /// Watches the index of the last applied entry.
    pub fn applied_index(&self) -> watch::Receiver<u64> {
        self.view.applied_index()
    }

    /// Watches the role of this node.
    pub fn role(&self) -> watch::Receiver<Role> {
        self.role.clone()
    }

    /// Returns the milliseconds since this leader sent the last heartbeats that a quorum acknowledged. The
    /// placer may act only while they are recent (PROTOCOL placer-lease). If distant voters have extended the
    /// lease, the extension is subtracted, so the same limits apply at any distance.
    ///
    /// The clock includes time spent suspended. Returns 0 for a sole voter, and `None` if this node is not
    /// the leader.
    pub fn millis_since_quorum_ack(&self) -> Option<u64> {
        let is_leader = self.role.borrow().is_leader();
        self.core().filter(|_| is_leader)?.lease_age_ms()
    }

    /// Returns the median duration of this node's last few durable writes to the log or to the ledger's copy.
    pub fn flush_time(&self) -> Duration {
        Duration::from_millis(self.file.flush_times().typical_ms())
    }

    /// Returns how long the leader is expected to take to commit an entry. Voters learn this from the leader.
    /// Other nodes can only judge by their own disk.
    pub fn commit_time(&self) -> Duration {
        Duration::from_millis(self.core().map_or(0, |core| core.commit_ms()))
    }

    /// Returns the current Raft core, or `None` while it is stopped.
    pub(crate) fn core(&self) -> Option<Arc<Leadership>> {
        self.core.borrow().clone()
    }

    /// Returns whether this node is the leader, has heard from a quorum within the last second, and has
    /// applied all entries of earlier leaders.
    pub fn is_up_to_date(&self) -> bool {
        let Some(metrics) = self.core().map(|core| core.raft.metrics()) else { return false };
        let metrics = metrics.borrow();
        metrics.last_applied.is_some_and(|last| last.leader_id.term == metrics.current_term)
            && self.millis_since_quorum_ack().is_some_and(|millis| millis < 1_000)
    }

    /// Returns the newest voters that this node knows. During a change, this includes both the old and the new
    /// ones. It is empty on a node that has never been a voter or a learner.
    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.view.voters().voters
    }

    /// Returns the newest activation that Raft has delivered to this node.
    pub fn delivered_activation(&self) -> Activation {
        self.view.delivered_activation()
    }

    /// Returns the voters if the last membership change in this node's log is complete and applied.
    pub fn committed_voters(&self) -> Option<BTreeSet<NodeId>> {
        let newest = self.core()?.raft.metrics().borrow().membership_config.clone();
        let is_applied = self.view.members().log_id() == newest.log_id();
        let is_broken = *self.role.borrow() == Role::Broken;
        match newest.membership().get_joint_config().as_slice() {
            [voters] if is_applied && !is_broken && *voters == self.voters() => Some(voters.clone()),
            _ => None,
        }
    }

    /// The learners, as applied here: they get the log, but have no vote. A learner does not hear that it was removed.
    pub fn learners(&self) -> BTreeSet<NodeId> {
        self.view.members().membership().learner_ids().collect()
    }

    /// Returns the voters and learners, for [`placement::voters::next_step`]. Returns `None` unless this node
    /// is the leader, has just heard from a quorum, and has no change in progress.
    pub fn voter_set(&self) -> Option<VoterSet> {
        voter_set(&self.core()?.metrics())
    }

    /// Returns details if the node has not responded to this leader's RPCs for too long.
    pub fn unresponsive(&self, node: NodeId) -> Option<Unresponsive> {
        self.responses.unresponsive(node, clock::now().mono_ms)
    }

    /// Returns whether the node has told this leader that its ledger is empty.
    pub fn has_lost_ledger(&self, node: NodeId) -> bool {
        self.responses.has_lost_ledger(node)
    }

    /// Lets this node take part with an empty ledger. To be called when a leader is about to make it a learner; see
    /// [`super::handle_rpc`].
    pub fn admit(&self) {
        self.admitted.store(true, Ordering::Release);
    }

    /// Returns the updates for a copy that has all entries up to `after`.
    pub fn updates_since(&self, after: u64) -> LedgerUpdate {
        self.view.updates_since(after)
    }

    /// Opens this node's copy of the ledger, for the time that it does not vote. [`LedgerHandle::state`]
    /// returns the copy if it is newer.
    pub async fn open_copy(&self, path: &Path) -> Result<LedgerCopy, CopyError> {
        let path = path.to_owned();
        let view = self.view.clone();
        spawn_blocking(move || LedgerCopy::open(&path, view)).await.map_err(|_| CopyError::TaskFailed)?
    }

    /// Makes one change to the voters, and waits until it is committed. Concurrent changes are rejected.
    pub async fn change_voters(&self, step: VoterStep) -> Result<(), VoterChangeError> {
        let _alone = self.changing_voters.try_acquire().map_err(|_| VoterChangeError::NotReady { step })?;
        if let VoterStep::AddLearner(node) = step {
            self.responses.forget(node);
        }
        let core = self.core().ok_or(VoterChangeError::Closed)?;
        change_voters_from(&core.raft, &core.metrics(), step, self.commit_time()).await
    }

    /// While `on`, this node gives up leadership and does not call elections. So another voter is elected, if
    /// there is one.
    pub fn suspend_leadership(&self, on: bool) {
        if let Some(core) = self.core() {
            core.suspend(on);
        }
    }

    /// Handles a call that another voter sent by its [`SendRpc`]. The caller must have authenticated the
    /// sender.
    pub async fn handle_rpc(&self, call: &[u8]) -> Result<Vec<u8>, RaftCallError> {
        if self.has_given_up_disk() {
            // The node could not keep a vote. It must not answer with the empty ledger that it has in memory either: the
            // leader would take the one on the disk for lost, and a cell of three would shrink to one voter.
            return Err(RaftCallError::Closed);
        }
        if let Some(stall) = self.file.stall() {
            // Reject the RPC, because a stalled core would queue them without bound.
            return Err(RaftCallError::Core { why: stall.to_string() });
        }
        let core = self.core().ok_or(RaftCallError::Closed)?;
        // Read the generation after the core. If it changed in between, that core has already stopped.
        let call = generation::strip_generation(call, self.generation())?;
        let (call, chunk) = decode(call)?;
        if !is_empty(&core.raft) {
            // Should the ledger get lost from now on, the node has to be admitted again.
            self.admitted.store(false, Ordering::Release);
        }
        let reply = core.respond(self.admitted.load(Ordering::Acquire), call, chunk).await?;
        Ok(serde_json::to_vec(&reply)?)
    }

    /// Sets whether this node may start elections. A voter that cannot reach a quorum could not win, and
    /// would only disrupt the others.
    pub fn allow_candidacy(&self, on: bool) {
        if let Some(core) = self.core() {
            core.allow_candidacy(on);
        }
    }

    /// Returns the cell generation of this node's log. RPCs from other generations are rejected.
    pub fn generation(&self) -> CellGeneration {
        *self.generation.borrow()
    }

    /// Returns the voter sets that each need a majority (two during a change), and the index of the log entry
    /// that defines them.
    pub fn quorums(&self) -> (Vec<BTreeSet<NodeId>>, u64) {
        let members = self.core().map(|core| core.raft.metrics().borrow().membership_config.clone());
        let members = members.unwrap_or_default();
        (members.membership().get_joint_config().clone(), members.log_id().map_or(0, |at| at.index))
    }

    /// Stops the Raft core, so that the caller can replace the log by that of another cell generation. Open proposals fail. Callers
    /// are served one at a time.
    pub async fn halt(&self) -> Result<Halted, ProposeError> {
        if *self.role.borrow() == Role::Broken || self.has_given_up_disk() {
            return Err(ProposeError::core("its disk cannot be written to"));
        }
        let (caller, halted) = oneshot::channel();
        self.halts.send(caller).await.map_err(|_| ProposeError::Closed)?;
        halted.await.map_err(|_| ProposeError::Closed)?
    }

    /// Makes this node follow the ledger in memory, because its disk has failed (PROTOCOL failed-disk). It stops leading and
    /// voting now, instead of at the next write. A sole voter continues until then, because no other node could take over.
    pub async fn give_up_disk(&self) {
        if self.voters().len() > 1 {
            // The core stays stopped for as long as its file cannot be opened again.
            drop(self.halt().await);
        }
        self.view.is_disk_given_up.store(true, Ordering::Relaxed);
    }

    /// Whether [`LedgerHandle::give_up_disk`] was called.
    pub fn has_given_up_disk(&self) -> bool {
        self.view.is_disk_given_up.load(Ordering::Relaxed)
    }

    /// Returns the milliseconds since a leader's last message or this node's start, less any extension of the
    /// lease. Returns `None` if this node has never followed a leader.
    pub fn leader_silence_ms(&self) -> Option<u64> {
        self.core()?.leader_silence_ms()
    }

    /// Returns for how many more milliseconds this node refuses to vote, because it has promised that to a leader.
    pub fn promise_left_ms(&self) -> u64 {
        self.core().map_or(0, |core| core.promise_left_ms())
    }

    /// Returns whether this node leads, and all voters and learners have long had its whole log
    /// (PROTOCOL resting-leader).
    pub fn is_resting(&self) -> bool {
        self.core().is_some_and(|core| core.is_resting())
    }

    /// Waits for a leader's next message. Use a timeout, because this never returns if the Raft core stops.
    pub async fn await_leader(&self) {
        let heard = self.core().map(|core| core.heard.subscribe());
        if let Some(mut heard) = heard
            && heard.changed().await.is_ok()
        {
            return;
        }
        std::future::pending::<()>().await;
    }

    /// Starts an election immediately, skipping Raft's random timeout (PROTOCOL silent-machine). Does nothing
    /// during the leader's lease, because a candidate votes for itself.
    pub async fn campaign(&self) {
        if let Some(core) = self.core() {
            core.campaign().await;
        }
    }

    /// Completes current work, closes the file and waits for both. Waiting proposals are rejected.
    pub async fn shutdown(&self) {
        self.stop.send_replace(true);
        self.requests.closed().await;
    }
}

fn encode(entry: &Entry) -> Result<Batch, ProposeError> {
    let batch = Batch::one(entry).map_err(|e| ProposeError::Encode(Arc::new(e)))?;
    let size = batch.size();
    if size > MAX_ENTRY_BYTES { Err(ProposeError::TooLarge { size }) } else { Ok(batch) }
}
