//! From which voter a node without a vote copies the ledger, and how often (PROTOCOL 136).

use std::{collections::BTreeSet, time::Duration};

use placement::ids::NodeId;

/// Pause after a pull, so that many changes in a short time are copied together.
const MIN_PULL_DELAY: Duration = Duration::from_millis(50);
/// In a large cell the pause is so long for each member. So all voters together answer 2,500 pulls a second at most.
const PULL_DELAY_PER_MEMBER: Duration = Duration::from_micros(400);
/// Less than the time for which a node waits for an answer that is due.
const MAX_ANSWER_DELAY: Duration = Duration::from_secs(4);
/// After a change of placer, answers are held back for so long.
const FAIL_OVER_TIME_PER_MEMBER: Duration = Duration::from_millis(1);
const MAX_FAIL_OVER_TIME: Duration = Duration::from_secs(10);

/// The pause after a pull that has brought all entries, in a cell of so many members.
pub fn pull_delay(members: usize) -> Duration {
    (PULL_DELAY_PER_MEMBER * members as u32).max(MIN_PULL_DELAY)
}

/// How long a voter holds back its answer to a pull that a new entry has woken. One entry wakes the pulls of all members, and
/// Raft's messages would wait behind their answers. Zero up to 125 members.
pub fn answer_delay(members: usize, random: u64) -> Duration {
    let spread = (pull_delay(members) - MIN_PULL_DELAY).min(MAX_ANSWER_DELAY);
    spread * (random % 1024) as u32 / 1024
}

/// How long a voter of a large cell holds back its answer to a pull after a change of placer, so that the sessions open first
/// (PROTOCOL 313). `wait`: what the pull allows; `waited`: the time since it has arrived.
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

/// What a node without a vote knows of the voters. It learns it from the answers to its pulls.
#[derive(Debug, Clone, Default)]
pub struct CopySources {
    voters: BTreeSet<NodeId>,
    turn: u64,
}

impl CopySources {
    pub fn voters(&self) -> &BTreeSet<NodeId> {
        &self.voters
    }

    /// The voter to pull from. Ids are hashes, so they spread the nodes evenly. None: no voter but the placer is known and alive.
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

    /// Notes the result of a pull. `voters` is empty if it has failed, or if that node is no voter with a leader. After a pull without
    /// entries the next voter is asked: this one may be cut off from the leader without knowing it.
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
