//! Reads and changes the set of voters and learners, one step at a time.
//!
//! openraft changes voters with two entries: first both the old and the new set must agree (joint consensus),
//! then only the new one counts. If the leader fails between the two, the next leader completes the change
//! with [`VoterStep::Finish`]. A step is rejected, not queued, if the previous one is not applied yet or
//! there is no quorum.

use std::{collections::BTreeSet, time::Duration};

use model::ids::NodeId;
use openraft::{
    AsyncRuntime, ChangeMembers, EmptyNode, LogId, LogIdOptionExt, Raft, RaftMetrics, ServerState,
    error::{ClientWriteError, Fatal, RaftError},
};
use placement::voters::{VoterSet, VoterStep};

use crate::LedgerTypeConfig;

/// A learner that lacks at most this many entries has caught up: the next message brings the rest.
const MAX_LEARNER_LAG: u64 = 32;
/// The leader is healthy if a quorum responded within this many milliseconds, which is a few heartbeats.
const MAX_QUORUM_AGE_MS: u64 = 300;
/// How long a step may take on a LAN. After it, the change may still be committed.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a step was refused, or not confirmed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum VoterChangeError {
    #[error("this node does not lead the ledger{}", leader.map(|id| format!("; node {id} does")).unwrap_or_default())]
    NotLeader { leader: Option<NodeId> },
    /// Try again later.
    #[error("cannot {step} yet: the last change of voters is not settled, or no majority answers")]
    NotReady { step: VoterStep },
    /// The voters and learners have changed since the step was chosen.
    #[error("cannot {step}: {why}")]
    Impossible { step: VoterStep, why: String },
    /// The change may still be committed.
    #[error("{step}: not done within {} s", limit.as_secs())]
    Timeout { step: VoterStep, limit: Duration },
    /// The change may still be committed.
    #[error("the ledger stopped: {why}; it is restarting")]
    Core { why: String },
    #[error("the ledger is shut down")]
    Closed,
}

/// Voters and learners, if this node is a healthy leader and no change is under way.
pub fn voter_set(metrics: &RaftMetrics<NodeId, EmptyNode>) -> Option<VoterSet> {
    let set_at = metrics.membership_config.log_id();
    let membership = metrics.membership_config.membership();
    let alone = membership.voter_ids().all(|id| id == metrics.id);
    let healthy = alone || metrics.millis_since_quorum_ack.is_some_and(|ago| ago <= MAX_QUORUM_AGE_MS);
    let leads = metrics.state == ServerState::Leader && metrics.running_state.is_ok();
    if !leads || !healthy || metrics.last_applied < *set_at {
        return None;
    }
    let (voters, older) = membership.get_joint_config().split_last()?;
    let last = metrics.last_log_index.unwrap_or(0);
    let caught_up = |id: &NodeId| {
        let matched = metrics.replication.as_ref().and_then(|all| all.get(id).copied().flatten());
        matched.is_some() && matched.index().unwrap_or(0) + MAX_LEARNER_LAG >= last
    };
    Some(VoterSet {
        leader: metrics.id,
        voters: voters.clone(),
        old_voters: older.iter().flatten().copied().collect(),
        learners: membership.learner_ids().map(|id| (id, caught_up(&id))).collect(),
    })
}

/// Makes one step and waits until it is committed. Callers must not run two at a time.
pub async fn change_voters<C: LedgerTypeConfig>(
    raft: &Raft<C>,
    step: VoterStep,
) -> Result<(), VoterChangeError> {
    let metrics = raft.metrics().borrow().clone();
    change_voters_from(raft, &metrics, step, Duration::ZERO).await
}

/// Like [`change_voters`], but judges the leader by `metrics`, and allows for commits that take `commit_time`.
pub(crate) async fn change_voters_from<C: LedgerTypeConfig>(
    raft: &Raft<C>,
    metrics: &RaftMetrics<NodeId, EmptyNode>,
    step: VoterStep,
    commit_time: Duration,
) -> Result<(), VoterChangeError> {
    if metrics.state != ServerState::Leader {
        return Err(VoterChangeError::NotLeader { leader: metrics.current_leader });
    }
    let now = voter_set(metrics).ok_or(VoterChangeError::NotReady { step })?;
    let change = change(&now, step)?;
    // Removed voters remain learners, so that they learn of their removal and do not start elections.
    let change = async {
        let changed = raft.change_membership(change, true).await?;
        // The metrics change after the response. A caller that reads them next must see the new voters.
        let shown = raft.metrics().wait_for(|now| includes(now, changed.log_id)).await.map(drop);
        shown.map_err(|_| RaftError::Fatal(Fatal::Stopped))
    };
    // A step needs two commits, and each may have to wait for another entry.
    let limit = CHANGE_TIMEOUT + commit_time * 4;
    let begun: <C::AsyncRuntime as AsyncRuntime>::Instant = openraft::Instant::now();
    let changed = C::AsyncRuntime::timeout_at(begun + limit, change).await;
    match changed.map_err(|_| VoterChangeError::Timeout { step, limit })? {
        Ok(()) => Ok(()),
        Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) => {
            Err(VoterChangeError::NotLeader { leader: to.leader_id })
        }
        Err(RaftError::APIError(e)) => Err(VoterChangeError::Impossible { step, why: e.to_string() }),
        Err(RaftError::Fatal(e)) => Err(VoterChangeError::Core { why: e.to_string() }),
    }
}

fn includes(metrics: &RaftMetrics<NodeId, EmptyNode>, change: LogId<NodeId>) -> bool {
    let shown = *metrics.membership_config.log_id() >= Some(change) && metrics.last_applied >= Some(change);
    shown || metrics.running_state.is_err()
}

/// Translates the step for openraft, if it fits the current voters.
fn change(now: &VoterSet, step: VoterStep) -> Result<ChangeMembers<NodeId, EmptyNode>, VoterChangeError> {
    let impossible = |why: &str| VoterChangeError::Impossible { step, why: why.into() };
    let half_done = !now.old_voters.is_empty();
    Ok(match step {
        VoterStep::Finish if half_done => ChangeMembers::ReplaceAllVoters(now.voters.clone()),
        VoterStep::Finish => return Err(impossible("no voter change is in progress")),
        _ if half_done => return Err(impossible("a change of voters is incomplete")),
        VoterStep::AddLearner(id) if now.voters.contains(&id) => return Err(impossible("it is a voter")),
        VoterStep::AddLearner(id) => ChangeMembers::AddNodes([(id, EmptyNode {})].into()),
        VoterStep::Promote(id) if now.learners.get(&id) != Some(&true) => {
            return Err(impossible("it has not caught up"));
        }
        VoterStep::Promote(id) => ChangeMembers::AddVoterIds(BTreeSet::from([id])),
        VoterStep::Demote(id) if id == now.leader => return Err(impossible("it leads")),
        VoterStep::Demote(id) if !now.voters.contains(&id) => return Err(impossible("it is not a voter")),
        VoterStep::Demote(id) => ChangeMembers::RemoveVoters(BTreeSet::from([id])),
        VoterStep::RemoveLearner(id) if !now.learners.contains_key(&id) => {
            return Err(impossible("it is not a learner"));
        }
        VoterStep::RemoveLearner(id) => ChangeMembers::RemoveNodes(BTreeSet::from([id])),
    })
}
