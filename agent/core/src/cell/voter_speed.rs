//! Turns measurements of distance and disks into the leader's preferences (PROTOCOL voter-speed,
//! placer-handover). A change of voters adds load, so only large and lasting differences count.

use std::collections::{BTreeMap, BTreeSet};

use model::ids::NodeId;
use wire::peer_request::Latency;

/// The interval between two rounds of measurements.
pub const ROUND_INTERVAL_MS: u64 = 10_000;
const ROUNDS_PER_MINUTE: u32 = 6;
/// The maximum number of non-voters that are measured in a round.
const MAX_CHALLENGERS: usize = 16;
/// The round trip from which a node counts as distant.
const DISTANT_MS: u64 = 40;
/// The leader hands over only to gain at least this factor.
const HANDOVER_GAIN: u64 = 3;

/// How one kind of measurement is divided into classes.
struct Scale {
    /// The class of a value is the number of limits that it reaches.
    limits_ms: &'static [u64],
    rounds_to_worsen: u32,
    rounds_to_improve: u32,
}

const DISTANCE: Scale = Scale {
    limits_ms: &[DISTANT_MS, 150],
    rounds_to_worsen: ROUNDS_PER_MINUTE,
    rounds_to_improve: 5 * ROUNDS_PER_MINUTE,
};
/// Flushes depend on the load, part of which moves with the vote. Their class therefore changes more slowly.
const DISK: Scale = Scale {
    limits_ms: &[250],
    rounds_to_worsen: 5 * ROUNDS_PER_MINUTE,
    rounds_to_improve: 60 * ROUNDS_PER_MINUTE,
};

impl Scale {
    fn class(&self, value_ms: u64) -> u8 {
        self.limits_ms.iter().filter(|limit| value_ms >= **limit).count() as u8
    }
}

/// A node's class on one scale, and the numbers of consecutive rounds that contradict it.
#[derive(Debug, Default)]
struct Grade {
    class: u8,
    worse_rounds: u32,
    better_rounds: u32,
}

impl Grade {
    /// A voter gets the benefit of the doubt. Any other node must stay below half of a limit in every round.
    fn record(&mut self, scale: &Scale, value_ms: u64, is_voter: bool) {
        let strict_class = scale.class(value_ms.saturating_mul(2));
        if !is_voter {
            self.class = self.class.max(strict_class);
        }
        self.worse_rounds = if scale.class(value_ms) > self.class { self.worse_rounds + 1 } else { 0 };
        self.better_rounds = if strict_class < self.class { self.better_rounds + 1 } else { 0 };
        if self.worse_rounds >= scale.rounds_to_worsen {
            *self = Grade { class: self.class + 1, ..Grade::default() };
        } else if self.better_rounds >= scale.rounds_to_improve {
            *self = Grade { class: self.class - 1, ..Grade::default() };
        }
    }
}

#[derive(Debug, Default)]
struct Grades {
    distance: Grade,
    disk: Grade,
}

/// One round's measurements of a node.
#[derive(Debug, Clone, Copy)]
pub struct Sample {
    /// The round trip from the leader.
    pub round_trip_ms: u64,
    pub latency: Latency,
}

/// What a leader has learned about the speed of the other full nodes.
#[derive(Debug, Default)]
pub struct VoterSpeeds {
    grades: BTreeMap<NodeId, Grades>,
    /// The nodes that responded in the last round.
    measured: BTreeSet<NodeId>,
    /// The number of consecutive rounds in which a majority of the voters would have been much faster leaders.
    remote_rounds: u32,
}

impl VoterSpeeds {
    /// Records a round. `own` is the leader's latency, and `samples` has the other nodes that responded.
    pub fn record(&mut self, voters: &BTreeSet<NodeId>, own: Latency, samples: &BTreeMap<NodeId, Sample>) {
        for (node, sample) in samples {
            let grades = self.grades.entry(*node).or_default();
            grades.distance.record(&DISTANCE, sample.round_trip_ms, voters.contains(node));
            grades.disk.record(&DISK, sample.latency.flush_ms, voters.contains(node));
        }
        self.measured = samples.keys().copied().collect();
        self.remote_rounds =
            if is_remote(voters, own, samples) { self.remote_rounds.saturating_add(1) } else { 0 };
    }

    /// Forgets the nodes that have left the cell.
    pub fn retain(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.grades.retain(|node, _| is_member(*node));
    }

    /// Returns the handicap of a candidate. `group` holds the voters and learners, which only a node with a
    /// current measurement can displace.
    pub fn handicap(&self, node: NodeId, group: &BTreeSet<NodeId>) -> u8 {
        if group.contains(&node) || self.measured.contains(&node) {
            return self.last_handicap(node);
        }
        self.last_handicap(node).max(self.worst_handicap(group))
    }

    /// Chooses the non-voters to measure among `nodes`. There are none while all voters are fast.
    pub fn challengers(
        &self,
        voters: &BTreeSet<NodeId>,
        nodes: &BTreeSet<NodeId>,
        round_trip_ms: impl Fn(NodeId) -> u64,
    ) -> Vec<NodeId> {
        if self.worst_handicap(voters) == 0 {
            return Vec::new();
        }
        let mut others: Vec<NodeId> = nodes.difference(voters).copied().collect();
        others.sort_by_cached_key(|node| self.last_handicap(*node).max(DISTANCE.class(round_trip_ms(*node))));
        others.truncate(MAX_CHALLENGERS);
        others
    }

    /// Whether the leader has been far from a majority of close voters for a minute.
    pub fn should_hand_over(&self) -> bool {
        self.remote_rounds >= ROUNDS_PER_MINUTE
    }

    fn last_handicap(&self, node: NodeId) -> u8 {
        // A slow disk delays a commit as much as the longest distance does.
        self.grades.get(&node).map_or(0, |grades| grades.distance.class + 2 * grades.disk.class)
    }

    fn worst_handicap(&self, nodes: &BTreeSet<NodeId>) -> u8 {
        nodes.iter().map(|node| self.last_handicap(*node)).max().unwrap_or(0)
    }
}

fn is_remote(voters: &BTreeSet<NodeId>, own: Latency, samples: &BTreeMap<NodeId, Sample>) -> bool {
    let Some(own_ms) = own.quorum_round_trip_ms.filter(|own_ms| *own_ms >= DISTANT_MS) else { return false };
    let round_trips = voters.iter().filter_map(|voter| samples.get(voter)?.latency.quorum_round_trip_ms);
    round_trips.filter(|theirs_ms| *theirs_ms <= own_ms / HANDOVER_GAIN).count() * 2 > voters.len()
}

/// The round trip within which a voter reaches a quorum, given its round trips to the other live voters.
pub fn quorum_round_trip_ms(voter_count: usize, mut others_ms: Vec<u64>) -> Option<u64> {
    // The voter itself is part of the quorum.
    others_ms.push(0);
    others_ms.sort_unstable();
    others_ms.get(voter_count / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    const VOTER: NodeId = NodeId(2);
    const SPARE: NodeId = NodeId(4);

    fn voters() -> BTreeSet<NodeId> {
        BTreeSet::from([NodeId(1), VOTER, NodeId(3)])
    }

    fn measure(speeds: &mut VoterSpeeds, node: NodeId, round_trip_ms: u64, flush_ms: u64, rounds: u32) {
        let latency = Latency { flush_ms, quorum_round_trip_ms: None };
        let samples = BTreeMap::from([(node, Sample { round_trip_ms, latency })]);
        for _ in 0..rounds {
            speeds.record(&voters(), latency, &samples);
        }
    }

    #[test]
    fn bursts_of_load_cost_no_vote_and_cause_no_further_requests() {
        let mut speeds = VoterSpeeds::default();
        for _ in 0..10 {
            measure(&mut speeds, VOTER, 1, 3_000, DISK.rounds_to_worsen - 1);
            measure(&mut speeds, VOTER, 500, 5, DISTANCE.rounds_to_worsen - 1);
            assert_eq!(speeds.handicap(VOTER, &voters()), 0);
        }
        assert!(speeds.challengers(&voters(), &BTreeSet::from([SPARE]), |_| 1).is_empty());
    }

    #[test]
    fn only_a_measured_and_clearly_closer_node_beats_a_distant_voter() {
        let mut speeds = VoterSpeeds::default();
        measure(&mut speeds, VOTER, 45, 5, DISTANCE.rounds_to_worsen);
        assert_eq!(speeds.handicap(VOTER, &voters()), 1);
        assert_eq!(speeds.handicap(SPARE, &voters()), 1);
        assert_eq!(speeds.challengers(&voters(), &BTreeSet::from([VOTER, SPARE]), |_| 1), [SPARE]);
        measure(&mut speeds, SPARE, 1, 5, 1);
        assert_eq!(speeds.handicap(SPARE, &voters()), 0);
        measure(&mut speeds, SPARE, 35, 5, 1);
        assert_eq!(speeds.handicap(SPARE, &voters()), 1);
    }

    #[test]
    fn a_slow_disk_is_remembered_for_an_hour() {
        let mut speeds = VoterSpeeds::default();
        measure(&mut speeds, VOTER, 1, 500, DISK.rounds_to_worsen);
        measure(&mut speeds, VOTER, 1, 5, DISK.rounds_to_improve - 1);
        assert_eq!(speeds.handicap(VOTER, &voters()), 2);
        measure(&mut speeds, VOTER, 1, 5, 1);
        assert_eq!(speeds.handicap(VOTER, &voters()), 0);
    }

    #[test]
    fn a_leader_hands_over_only_if_it_is_far_from_a_close_majority() {
        let latency =
            |others_ms| Latency { flush_ms: 5, quorum_round_trip_ms: quorum_round_trip_ms(3, others_ms) };
        let hands_over = |to_leader_ms: u64, between_ms: u64| {
            let sample =
                Sample { round_trip_ms: to_leader_ms, latency: latency(vec![to_leader_ms, between_ms]) };
            let samples = BTreeMap::from([(VOTER, sample), (NodeId(3), sample)]);
            let mut speeds = VoterSpeeds::default();
            for _ in 0..ROUNDS_PER_MINUTE {
                assert!(!speeds.should_hand_over());
                speeds.record(&voters(), latency(vec![to_leader_ms; 2]), &samples);
            }
            speeds.should_hand_over()
        };
        assert!(hands_over(200, 1));
        assert!(!hands_over(300, 300));
        assert!(!hands_over(20, 1));
    }
}
