//! Keeps a healthy leader in office, and replaces one that has failed (PROTOCOL lease-renewal, pre-vote).
//!
//! openraft's timing is fixed, and its core does nothing while it waits for the disk. So this module runs beside
//! the core. It renews the lease when heartbeats are late or paused, starts all elections among several voters, and
//! withholds vote requests from the core while this node is bound by a promise.
//!
//! `quorum`, `voter` and `link` make the decisions, and `timing` holds them together. `incoming` handles the
//! calls of other voters.

mod link;
mod quorum;
mod timing;
mod voter;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use host::supervision::supervised;
use model::ids::NodeId;
use openraft::{EmptyNode, LogId, Raft, RaftMetrics, TokioRuntime, Vote};
use parking_lot::Mutex;
use tokio::{
    select,
    sync::{Notify, watch},
    task::JoinSet,
    time::{sleep, timeout},
};

use self::{
    link::{Link, MAX_ROUND_TRIP_MS, Reported},
    quorum::RENEWAL_INTERVAL_MS,
    timing::now_ms,
    voter::{Attempt, REST_EXTENSION_MS, Voter},
};
use crate::{
    Disk, DiskChange, DiskError, LedgerFile, MetaKey, RaftCall, RaftCallError, RaftReply, SendRpc,
    TokioTypeConfig,
    core_call::{call_core, core_stopped},
    record::LogPosition,
    rpc::{decode_reply, is_empty, pass_to_core},
};

pub(crate) use self::{
    timing::{Timing, timed},
    voter::PROMISE_MS,
};

/// The timeout of renewals and pre-votes, which never wait for a disk.
const QUICK_CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// A leader stops renewing its lease if its Raft core shows no sign of life for this long.
const CORE_TIMEOUT_MS: u64 = 5_000;
/// A core without ticks is asked for a sign of life at this interval.
const CORE_CHECK_INTERVAL_MS: u64 = 2_000;
/// `MetaKey::ExtendsPromises` is cleared if no leader has asked for an extension for this long. That must be
/// longer than any promise.
const EXTENSION_EXPIRY_MS: u64 = 30_000;

/// Returns whether this node may have extended a promise before it stopped.
pub(crate) fn extends_promises(disk: &impl Disk) -> Result<bool, DiskError> {
    Ok(disk.meta(MetaKey::ExtendsPromises)?.is_some_and(|record| record != b"false"))
}

/// The lease and the elections of one Raft core.
pub(crate) struct Leadership {
    pub raft: Raft<TokioTypeConfig>,
    file: LedgerFile,
    send: SendRpc,
    timing: Arc<Mutex<Timing>>,
    /// Held from the decision to campaign until the core has received it. Otherwise the core could acknowledge a
    /// heartbeat in between, and then vote for itself.
    campaigning: tokio::sync::Mutex<()>,
    /// Tells the timers that their next deadline may have changed.
    rescheduled: Notify,
    extension_asked: Notify,
    /// Announces each append and renewal. Timers that wait for the leader's silence are restarted then, while the thread is
    /// awake anyway, so that they never expire in a healthy cell.
    pub heard: watch::Sender<()>,
}

impl Leadership {
    /// Starts a task that runs until the core stops. `may_extend` is the result of [`extends_promises`].
    pub(crate) fn start(
        raft: Raft<TokioTypeConfig>,
        file: LedgerFile,
        send: SendRpc,
        timing: Arc<Mutex<Timing>>,
        may_extend: bool,
    ) -> Arc<Leadership> {
        if !is_empty(&raft) {
            let vote = raft.metrics().borrow().vote;
            timing.lock().voter = Voter::restarted(vote, may_extend, now_ms());
        }
        let leadership = Arc::new(Leadership {
            raft,
            file,
            send,
            timing,
            campaigning: tokio::sync::Mutex::new(()),
            rescheduled: Notify::new(),
            extension_asked: Notify::new(),
            heard: watch::Sender::new(()),
        });
        tokio::spawn(supervised("leadership", leadership.clone().run()));
        leadership
    }

    /// Must be called whenever the core publishes metrics.
    pub(crate) fn observe(&self, metrics: &RaftMetrics<NodeId, EmptyNode>) {
        if self.timing.lock().observe(metrics, now_ms()) {
            self.rescheduled.notify_one();
        }
    }

    pub(crate) fn set_cell_size(&self, members: usize) {
        self.timing.lock().quorum.set_cell_size(members);
    }

    pub(crate) fn lease_age_ms(&self) -> Option<u64> {
        self.timing.lock().lease_age_ms(now_ms())
    }

    /// Whether this node leads, and renewals have replaced its heartbeats (PROTOCOL resting-leader).
    pub(crate) fn is_resting(&self) -> bool {
        let timing = self.timing.lock();
        !timing.is_suspended && timing.quorum.is_resting(now_ms())
    }

    pub(crate) fn promise_left_ms(&self) -> u64 {
        self.timing.lock().voter.promise_left_ms(now_ms())
    }

    pub(crate) fn leader_silence_ms(&self) -> Option<u64> {
        self.timing.lock().voter.silence_ms(now_ms())
    }

    pub(crate) fn commit_ms(&self) -> u64 {
        self.timing.lock().commit_ms(self.flush_ms(), now_ms())
    }

    /// Returns the core's metrics, with renewals counted as acknowledgements.
    pub(crate) fn metrics(&self) -> RaftMetrics<NodeId, EmptyNode> {
        let mut metrics = self.raft.metrics().borrow().clone();
        let renewed = self.timing.lock().quorum.renewal_age_ms(now_ms());
        metrics.millis_since_quorum_ack = metrics.millis_since_quorum_ack.into_iter().chain(renewed).min();
        metrics
    }

    pub(crate) fn allow_candidacy(&self, on: bool) {
        self.timing.lock().is_candidacy_forbidden = !on;
    }

    pub(crate) fn suspend(&self, on: bool) {
        self.allow_candidacy(!on);
        self.timing.lock().is_suspended = on;
        self.raft.runtime_config().heartbeat(!on);
        self.refresh_metrics();
    }

    /// Makes the core publish its metrics. They show that it is alive, and switch its ticks on or off.
    fn refresh_metrics(&self) {
        self.raft.external_request(|_| {});
    }

    /// Campaigns without waiting for the election timeout, unless a promise or another election forbids it.
    pub(crate) async fn campaign(self: Arc<Self>) {
        let attempt = {
            let mut timing = self.timing.lock();
            if !timing.quorum.could_campaign() || timing.voter.awaits_result(now_ms()) {
                return;
            }
            timing.voter.begin_attempt(now_ms())
        };
        if let Some(attempt) = attempt {
            // The task closes its ballot even if the caller stops waiting. It has no result.
            let _ = tokio::spawn(self.seek_election(attempt)).await;
        }
    }

    async fn run(self: Arc<Self>) {
        select! {
            _ = core_stopped(&self.raft) => {}
            () = self.run_timers() => {}
            () = self.record_extensions() => {}
        }
    }

    async fn run_timers(self: &Arc<Self>) {
        let mut calls = JoinSet::new();
        let mut timeout_ms = self.random_timeout_ms();
        let mut heard = self.heard.subscribe();
        loop {
            while calls.try_join_next().is_some() {}
            let next_ms =
                self.renew_if_due(&mut calls).or_else(|| self.campaign_if_due(&mut calls, &mut timeout_ms));
            let wait = Duration::from_millis(next_ms.unwrap_or(0).saturating_sub(now_ms()));
            select! {
                () = self.rescheduled.notified() => {}
                Ok(()) = heard.changed() => {}
                () = sleep(wait), if next_ms.is_some() => {}
            }
        }
    }

    /// Returns when to check again, or `None` if this node leads nobody.
    fn renew_if_due(self: &Arc<Self>, calls: &mut JoinSet<()>) -> Option<u64> {
        let mut timing = self.timing.lock();
        let now_ms = now_ms();
        let vote = timing.quorum.leading().filter(|_| !timing.quorum.links.is_empty())?;
        if now_ms > timing.observed_ms + CORE_CHECK_INTERVAL_MS {
            self.refresh_metrics();
        }
        if timing.is_suspended || self.is_disk_hanging() || now_ms > timing.observed_ms + CORE_TIMEOUT_MS {
            return Some(now_ms + RENEWAL_INTERVAL_MS);
        }
        for node in timing.quorum.take_due_renewals(now_ms) {
            let call = RaftCall::Renew {
                vote: vote.into(),
                extension_ms: timing.quorum.extension_ms(now_ms),
                round_trip_ms: timing.quorum.links.get(&node).map_or(0, Link::round_trip_ms),
                commit_ms: timing.commit_ms(self.flush_ms(), now_ms),
            };
            calls.spawn(self.clone().renew(node, vote, call));
        }
        timing.quorum.next_renewal_ms(now_ms)
    }

    async fn renew(self: Arc<Self>, node: NodeId, vote: Vote<NodeId>, call: RaftCall) {
        let sent_ms = now_ms();
        let reply = self.ask(node, call).await;
        let was_resting = self.is_resting();
        self.record_reply(node, vote, sent_ms, reply.as_ref());
        let is_resting = self.is_resting();
        if is_resting != was_resting {
            self.refresh_metrics();
        }
        if is_resting || was_resting {
            self.rescheduled.notify_one();
        }
    }

    /// Records the reply to a renewal, which is `None` if the call has failed.
    fn record_reply(&self, node: NodeId, vote: Vote<NodeId>, sent_ms: u64, reply: Option<&RaftReply>) {
        let mut timing = self.timing.lock();
        let Some(link) = timing.quorum.links.get_mut(&node) else { return };
        link.applied = None;
        let Some(&RaftReply::Renewed { extension_ms, flush_ms, pending_flush_ms, applied }) = reply else {
            return;
        };
        link.flush = Reported { duration_ms: flush_ms, at_ms: sent_ms };
        link.pending_flush = Reported { duration_ms: pending_flush_ms, at_ms: sent_ms };
        if let Some(extension_ms) = extension_ms {
            link.applied = applied.filter(|_| extension_ms >= REST_EXTENSION_MS);
            timing.quorum.record_renewal(node, vote, sent_ms, extension_ms);
        }
    }

    /// Returns when to check again, or `None` if this node cannot be a candidate.
    fn campaign_if_due(self: &Arc<Self>, calls: &mut JoinSet<()>, timeout_ms: &mut u64) -> Option<u64> {
        let mut timing = self.timing.lock();
        let now_ms = now_ms();
        if !timing.quorum.could_campaign() {
            return None;
        }
        // Voters that were close to the leader go first.
        let distance_ms = timing.leader_round_trip.get(now_ms);
        if now_ms >= timing.voter.election_due_ms(*timeout_ms) + distance_ms {
            *timeout_ms = self.random_timeout_ms();
            if let Some(attempt) = timing.voter.begin_attempt(now_ms)
                && !timing.is_candidacy_forbidden
            {
                calls.spawn(self.clone().seek_election(attempt));
            }
        }
        // A message from a new leader can bring the time forward.
        let latest_ms = now_ms + PROMISE_MS + *timeout_ms;
        Some(latest_ms.min(timing.voter.election_due_ms(*timeout_ms) + distance_ms))
    }

    /// Holds a pre-vote, and starts an election if that succeeds.
    async fn seek_election(self: Arc<Self>, attempt: Attempt) {
        if self.is_disk_hanging() || !self.wins_pre_vote().await {
            return;
        }
        let campaigning = self.campaigning.lock().await;
        {
            let mut timing = self.timing.lock();
            if !timing.voter.is_current(attempt) {
                return;
            }
            timing.voter.open_ballot();
        }
        self.await_winner();
        // This fails only if the core has stopped.
        let _ = self.raft.trigger().elect().await;
        drop(campaigning);
        self.close_ballot().await;
        // After a restart, the vote was the first write, so the disk's speed is known only now.
        self.await_winner();
    }

    async fn wins_pre_vote(self: &Arc<Self>) -> bool {
        let mut calls = self.send_pre_votes();
        let mut supporters = BTreeSet::new();
        while let Some(supporter) = calls.join_next().await {
            supporters.extend(supporter.ok().flatten());
            if self.timing.lock().quorum.is_reached_with(&supporters) {
                return true;
            }
        }
        false
    }

    /// Each of the returned tasks yields its voter if that voter agrees.
    fn send_pre_votes(self: &Arc<Self>) -> JoinSet<Option<NodeId>> {
        let last = self.last_log_id();
        let timing = self.timing.lock();
        let election_ms = timing.election_ms(self.flush_ms(), now_ms());
        let mut calls = JoinSet::new();
        for node in timing.quorum.links.keys().copied().filter(|node| timing.quorum.is_voter(*node)) {
            let leadership = self.clone();
            let call = RaftCall::PreVote { last: last.map(Into::into), election_ms };
            calls.spawn(async move {
                let reply = leadership.ask(node, call).await;
                matches!(reply, Some(RaftReply::PreVoted { granted: true })).then_some(node)
            });
        }
        calls
    }

    /// Postpones this node's next candidacy until the current election should be over.
    fn await_winner(&self) {
        let mut timing = self.timing.lock();
        let election_ms = timing.election_ms(self.flush_ms(), now_ms());
        timing.voter.defer(election_ms, now_ms());
    }

    /// Asks the core for its vote, because its metrics lag behind its decisions. If the core has stopped, the
    /// ballot stays open, and this node makes no more promises until the next core starts.
    async fn close_ballot(&self) {
        let vote = self.raft.with_raft_state(|state| *state.vote_ref());
        if let Ok(Ok(vote)) = call_core(&self.raft, vote).await {
            self.timing.lock().voter.close_ballot(vote, now_ms());
        }
    }

    /// Sets `MetaKey::ExtendsPromises` before the first extension, and clears it well after the last.
    async fn record_extensions(&self) {
        loop {
            let was_recorded = self.timing.lock().voter.may_extend;
            if !was_recorded {
                self.extension_asked.notified().await;
                let is_recorded = self.write_extends_promises(true).await;
                self.timing.lock().voter.may_extend = is_recorded;
            }
            sleep(Duration::from_millis(EXTENSION_EXPIRY_MS)).await;
            {
                let mut timing = self.timing.lock();
                if now_ms() < timing.extension_asked_ms + EXTENSION_EXPIRY_MS {
                    continue;
                }
                timing.voter.may_extend = false;
            }
            self.write_extends_promises(false).await;
        }
    }

    /// Returns whether the write succeeded.
    async fn write_extends_promises(&self, value: bool) -> bool {
        let change = DiskChange::Meta(MetaKey::ExtendsPromises, value.to_string().into_bytes());
        let written = self.file.write(vec![change]).await;
        written.inspect_err(|error| tracing::warn!("cannot record the length of the lease: {error}")).is_ok()
    }

    async fn ask(&self, node: NodeId, call: RaftCall) -> Option<RaftReply> {
        let call = call.encode(&[]).ok()?;
        let reply = timeout(QUICK_CALL_TIMEOUT, (self.send)(node, call)).await.ok()?.ok()?;
        decode_reply(&reply).ok()
    }

    fn last_log_id(&self) -> Option<LogId<NodeId>> {
        self.raft.data_metrics().borrow().last_log
    }

    fn random_timeout_ms(&self) -> u64 {
        self.raft.config().new_rand_election_timeout::<TokioRuntime>()
    }

    fn flush_ms(&self) -> u64 {
        self.file.flush_times().typical_ms()
    }

    fn is_disk_hanging(&self) -> bool {
        self.file.flush_times().is_hanging(now_ms())
    }
}

// Handles the calls of other voters. Renewals and pre-votes never reach the Raft core.

/// A pre-vote waits for a promise that ends within this time, because voters do not all receive the leader's
/// last message at the same moment.
const MAX_PRE_VOTE_WAIT_MS: u64 = 200;

impl Leadership {
    /// See [`crate::handle_rpc`] for the meaning of `admitted`.
    pub(crate) async fn respond(
        self: Arc<Self>,
        admitted: bool,
        call: RaftCall,
        chunk: &[u8],
    ) -> Result<RaftReply, RaftCallError> {
        self.timing.lock().quorum.called_ms = now_ms();
        if !admitted && is_empty(&self.raft) {
            return Ok(RaftReply::NotAdmitted);
        }
        match call {
            RaftCall::Append { vote, .. } | RaftCall::Install { vote, .. } => {
                let campaigning = self.campaigning.lock().await;
                self.timing.lock().voter.promise(vote.into(), 0, now_ms());
                drop(campaigning);
                self.heard.send_replace(());
                self.ask_core(call, chunk).await
            }
            // The task closes its ballot even if the candidate stops waiting.
            RaftCall::Vote { .. } => {
                tokio::spawn(self.vote(call)).await.map_err(|_| RaftCallError::Closed)?
            }
            RaftCall::Renew { .. } | RaftCall::PreVote { .. } if self.is_disk_hanging() => {
                Err(RaftCallError::DiskHangs)
            }
            RaftCall::PreVote { last, election_ms } => Ok(self.pre_vote(last, election_ms).await),
            RaftCall::Renew { vote, extension_ms, round_trip_ms, commit_ms } => {
                let applied = self.raft.metrics().borrow().last_applied.map(|last| last.index);
                let mut timing = self.timing.lock();
                let at_ms = now_ms();
                timing.leader_round_trip =
                    Reported { duration_ms: round_trip_ms.min(MAX_ROUND_TRIP_MS), at_ms };
                timing.leader_commit = Reported { duration_ms: commit_ms, at_ms };
                if extension_ms > REST_EXTENSION_MS {
                    timing.extension_asked_ms = at_ms;
                    self.extension_asked.notify_waiters();
                }
                let extension_ms = timing.voter.promise(vote.into(), extension_ms, at_ms);
                self.heard.send_replace(());
                Ok(RaftReply::Renewed {
                    extension_ms,
                    applied,
                    flush_ms: self.flush_ms(),
                    pending_flush_ms: self.file.flush_times().pending_ms(at_ms),
                })
            }
        }
    }

    async fn pre_vote(&self, last: Option<LogPosition>, election_ms: u64) -> RaftReply {
        let left_ms = self.timing.lock().voter.promise_left_ms(now_ms());
        if (1..=MAX_PRE_VOTE_WAIT_MS).contains(&left_ms) {
            sleep(Duration::from_millis(left_ms + 1)).await;
        }
        let has_all_entries = self.last_log_id() <= last.map(LogId::<NodeId>::from);
        let mut timing = self.timing.lock();
        // While this node flushes a vote, a new term would only void the election that is in progress.
        let granted = has_all_entries && !timing.voter.is_deciding() && timing.may_vote(now_ms());
        if granted {
            timing.voter.give_way(election_ms, now_ms());
        }
        RaftReply::PreVoted { granted }
    }

    async fn vote(self: Arc<Self>, call: RaftCall) -> Result<RaftReply, RaftCallError> {
        if !self.try_open_ballot() {
            let vote = self.raft.metrics().borrow().vote;
            return Ok(RaftReply::Voted {
                vote: vote.into(),
                granted: false,
                last: self.last_log_id().map(Into::into),
            });
        }
        let reply = self.ask_core(call, &[]).await;
        if matches!(reply, Ok(RaftReply::Voted { granted: true, .. })) {
            self.await_winner();
        }
        self.close_ballot().await;
        reply
    }

    fn try_open_ballot(&self) -> bool {
        let mut timing = self.timing.lock();
        let may_vote = timing.may_vote(now_ms());
        if may_vote {
            timing.voter.open_ballot();
        }
        may_vote
    }

    async fn ask_core(&self, call: RaftCall, chunk: &[u8]) -> Result<RaftReply, RaftCallError> {
        let reply = call_core(&self.raft, pass_to_core(&self.raft, call, chunk)).await;
        reply.map_err(|fatal| RaftCallError::Core { why: fatal.to_string() })?
    }
}
