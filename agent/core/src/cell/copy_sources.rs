//! Decides which voter a non-voting node pulls the ledger from, and how often (PROTOCOL voter-connections).

use std::{collections::BTreeSet, time::Duration};

use model::ids::NodeId;

/// Pause after a pull, so that many changes in a short time are copied together.
const MIN_PULL_DELAY: Duration = Duration::from_millis(50);
/// In a large cell, the delay between pulls is this value times the number of members. That caps the total
/// load on the voters at 2,500 pulls per second.
const PULL_DELAY_PER_MEMBER: Duration = Duration::from_micros(400);
/// That load takes most of a core. So each member beyond `MAX_PROMPT_MEMBERS` adds this much to the delay, up to
/// `MAX_RELAXED_DELAY`.
const RELAXED_DELAY_PER_MEMBER: Duration = Duration::from_millis(2);
const MAX_PROMPT_MEMBERS: usize = 125;
const MAX_RELAXED_DELAY: Duration = Duration::from_secs(2);
/// The maximum extra delay of a response. It must be shorter than the time that a node waits for an overdue
/// response.
const MAX_ANSWER_DELAY: Duration = Duration::from_secs(4);
/// After a placer failover, responses are delayed by this value times the number of members.
const FAIL_OVER_TIME_PER_MEMBER: Duration = Duration::from_millis(1);
const MAX_FAIL_OVER_TIME: Duration = Duration::from_secs(10);

/// Returns how long to wait after a pull that has caught up with the ledger.
pub fn pull_delay(members: usize) -> Duration {
    let relaxed = RELAXED_DELAY_PER_MEMBER * members.saturating_sub(MAX_PROMPT_MEMBERS) as u32;
    shortest_pull_delay(members).max(relaxed.min(MAX_RELAXED_DELAY))
}

/// Returns the delay at which the pulls of all members put the maximum load on the voters.
pub fn shortest_pull_delay(members: usize) -> Duration {
    (PULL_DELAY_PER_MEMBER * members as u32).max(MIN_PULL_DELAY)
}

/// Returns the jitter that a voter adds before responding to a pull that was woken by a new entry. One entry
/// wakes the pulls of all members, and Raft's messages would otherwise queue behind the responses. The delay
/// is zero for up to 125 members.
pub fn answer_delay(members: usize, random: u64) -> Duration {
    let spread = (pull_delay(members) - MIN_PULL_DELAY).min(MAX_ANSWER_DELAY);
    spread * (random % 1024) as u32 / 1024
}

/// Returns how long a voter in a large cell delays its response to a pull after a placer failover, so that
/// the sessions can open first (PROTOCOL paced-failover). `wait` is how long the pull is willing to wait, and
/// `waited` is the time since it arrived.
pub fn fail_over_delay(
    members: usize,
    since_activation: Duration,
    wait: Duration,
    waited: Duration,
    random: u64,
) -> Duration {
    let Some(left) =
        (FAIL_OVER_TIME_PER_MEMBER * members as u32).min(MAX_FAIL_OVER_TIME).checked_sub(since_activation)
    else {
        return Duration::ZERO;
    };
    (left + answer_delay(members, random)).min((wait + MAX_ANSWER_DELAY).saturating_sub(waited))
}

/// A non-voting node's view of the voters, learned from the responses to its pulls.
#[derive(Debug, Clone, Default)]
pub struct CopySources {
    voters: BTreeSet<NodeId>,
    turn: u64,
}

impl CopySources {
    pub fn voters(&self) -> &BTreeSet<NodeId> {
        &self.voters
    }

    /// Chooses the voter to pull from. Node ids are hashes, so they spread the load evenly. Returns `None` if
    /// no live voter other than the placer is known.
    pub fn next(
        &self,
        me: NodeId,
        placer: Option<NodeId>,
        is_alive: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let others =
            self.voters.iter().copied().filter(|id| *id != me && Some(*id) != placer && is_alive(*id));
        let others: Vec<NodeId> = others.collect();
        others.get(me.0.wrapping_add(self.turn).checked_rem(others.len() as u64)? as usize).copied()
    }

    /// Records the result of a pull. `voters` is empty if the pull failed, or if `from` is not a voter that
    /// has a leader.
    ///
    /// After an empty pull, the next voter is tried, because this one may be cut off from the leader without
    /// knowing it.
    pub fn pulled(&mut self, from: NodeId, voters: BTreeSet<NodeId>, had_entries: bool) {
        match voters.is_empty() {
            true => _ = self.voters.remove(&from),
            false => self.voters = voters,
        }
        self.turn += u64::from(!had_entries);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLACER: Option<NodeId> = Some(NodeId(1));

    fn knowing(voters: u64) -> CopySources {
        let mut sources = CopySources::default();
        sources.pulled(NodeId(1), (1..=voters).map(NodeId).collect(), true);
        sources
    }

    #[test]
    fn nodes_pull_less_often_in_a_larger_cell() {
        let delays = [5, 125, 1_000, 3_000, 10_000].map(|members| pull_delay(members).as_millis());
        assert_eq!(delays, [50, 50, 1_750, 2_000, 4_000]);
    }

    #[test]
    fn only_large_cells_spread_their_answers() {
        assert_eq!(answer_delay(125, 1023), Duration::ZERO);
        assert_eq!([0, 512].map(|random| answer_delay(10_000, random).as_millis()), [0, 1975]);
        assert!(answer_delay(1_000_000, u64::MAX) < MAX_ANSWER_DELAY);
    }

    #[test]
    fn after_a_change_of_placer_answers_wait_but_not_longer_than_the_node() {
        let seconds = Duration::from_secs;
        let delay = |since, waited| fail_over_delay(10_000, seconds(since), seconds(10), seconds(waited), 0);
        assert_eq!([delay(1, 0), delay(1, 13), delay(1, 15), delay(11, 0)], [9, 1, 0, 0].map(seconds));
    }

    #[test]
    fn nodes_spread_over_the_live_voters_but_the_placer() {
        let sources = knowing(5);
        let source = |me| sources.next(NodeId(me), PLACER, |id| id != NodeId(3)).map(|id| id.0);
        assert_eq!([9, 10, 11, 12].map(source), [2, 4, 5, 2].map(Some));
        assert_eq!(knowing(1).next(NodeId(9), PLACER, |_| true), None);
    }

    #[test]
    fn a_voter_without_entries_or_without_a_leader_is_left() {
        let mut sources = knowing(3);
        let voters = sources.voters().clone();
        let mut pull = |voters: &BTreeSet<NodeId>, had_entries| {
            let from = sources.next(NodeId(8), PLACER, |_| true)?;
            sources.pulled(from, voters.clone(), had_entries);
            Some(from.0)
        };
        assert_eq!([true, false, true].map(|had_entries| pull(&voters, had_entries)), [2, 2, 3].map(Some));
        assert_eq!([(); 3].map(|()| pull(&BTreeSet::new(), true)), [Some(3), Some(2), None]);
    }
}
