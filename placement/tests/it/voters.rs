//! Properties of the voter steps, from any state and with any events between them.

use std::collections::{BTreeMap, BTreeSet};

use model::ids::NodeId;
use placement::voters::{
    Candidate, ReplaceTimeouts, VoterSet, VoterStep, next_step, successor, target_size, target_voters,
    tolerated_failures,
};
use proptest::{collection::vec, prelude::*};

const TIMEOUTS: ReplaceTimeouts = ReplaceTimeouts { alive_ms: 1_000, dead_ms: 5_000 };

#[derive(Debug, Clone)]
struct World {
    roles: VoterSet,
    nodes: BTreeMap<NodeId, Candidate>,
    now_ms: u64,
}

impl World {
    fn step(&self) -> Option<VoterStep> {
        next_step(&self.roles, &self.nodes, TIMEOUTS, self.now_ms)
    }

    fn alive(&self, id: NodeId) -> bool {
        id == self.roles.leader || self.nodes.get(&id).is_some_and(|node| node.alive)
    }

    fn majority(&self) -> bool {
        let majority = |set: &BTreeSet<NodeId>| {
            set.is_empty() || set.iter().filter(|id| self.alive(**id)).count() * 2 > set.len()
        };
        majority(&self.roles.voters) && majority(&self.roles.old_voters)
    }

    fn apply(&mut self, step: VoterStep) {
        let VoterSet { leader, voters, old_voters: leaving, learners } = &mut self.roles;
        match step {
            VoterStep::Finish => leaving.clear(),
            VoterStep::AddLearner(id) => assert_eq!(learners.insert(id, false), None, "{id} learns already"),
            VoterStep::Promote(id) => {
                assert_eq!(learners.remove(&id), Some(true), "{id} has not caught up");
                assert!(voters.insert(id));
            }
            VoterStep::Demote(id) => {
                assert_ne!(id, *leader);
                assert!(voters.remove(&id));
                assert_eq!(learners.insert(id, true), None);
            }
            VoterStep::RemoveLearner(id) => assert!(learners.remove(&id).is_some()),
        }
        assert!(self.roles.voters.len() <= 6);
        assert!(self.majority(), "{step} leaves a majority of dead voters");
    }

    /// Lets learners catch up and time pass. None: no further step follows.
    fn settle(&mut self) {
        let mut steps = 0;
        for _ in 0..3 {
            while let Some(step) = self.step() {
                steps += 1;
                assert!(steps < 60, "no end of steps");
                self.apply(step);
                for (id, caught_up) in &mut self.roles.learners {
                    *caught_up |= self.nodes.get(id).is_some_and(|node| node.alive);
                }
            }
            self.now_ms += TIMEOUTS.dead_ms;
            let alive = &self.nodes;
            for (id, caught_up) in &mut self.roles.learners {
                *caught_up |= alive.get(id).is_some_and(|node| node.alive);
            }
        }
        assert_eq!(self.step(), None);
    }
}

fn node() -> impl Strategy<Value = (bool, u64, usize, bool)> {
    (prop::bool::weighted(0.7), 0..10_000u64, 0..4usize, prop::bool::weighted(0.1))
}

fn world() -> impl Strategy<Value = World> {
    // The role of each node.
    (vec((node(), 0..6u8), 1..10), 0..10usize, prop::bool::weighted(0.2)).prop_map(|(made, leader, joint)| {
        let leader = NodeId(leader as u64 % made.len() as u64 + 1);
        let mut roles = VoterSet {
            leader,
            voters: BTreeSet::from([leader]),
            old_voters: BTreeSet::new(),
            learners: BTreeMap::new(),
        };
        let mut nodes = BTreeMap::new();
        for (number, ((alive, since_ms, rack, drained), part)) in made.into_iter().enumerate() {
            let id = NodeId(number as u64 + 1);
            let alive = alive || id == leader;
            // A node that has left the roster does not return.
            if part != 5 || id == leader {
                let rack = ["", "r1", "r2", "r3"][rack].into();
                nodes.insert(
                    id,
                    Candidate {
                        rack,
                        alive,
                        drained,
                        leaving: false,
                        lost_ledger: false,
                        zone: String::new(),
                        handicap: 0,
                        since_ms,
                    },
                );
            }
            match part {
                0 | 1 | 5 if id != leader && roles.voters.len() < 5 => drop(roles.voters.insert(id)),
                2 if id != leader => drop(roles.learners.insert(id, alive && since_ms % 2 == 0)),
                _ => {}
            }
        }
        if joint {
            roles.old_voters = roles.voters.clone();
            if let Some(last) = roles.voters.iter().rfind(|id| **id != leader).copied() {
                roles.voters.remove(&last);
                roles.learners.insert(last, true);
            }
        }
        World { roles, nodes, now_ms: 10_000 }
    })
}

/// Checks that the voters are as specified.
fn check_settled(world: &World) {
    let alive: BTreeMap<_, _> = world.nodes.iter().filter(|(_, node)| node.alive).collect();
    let voters = &world.roles.voters;
    let dead = voters.iter().filter(|id| !alive.contains_key(id)).count();
    // Only in a cell of two nodes can no other node replace a voter.
    assert!(dead == 0 || (dead, alive.len()) == (1, 2), "a dead voter is left: {world:?}");
    assert_eq!(voters.len(), target_size(alive.len() + dead), "{world:?}");
    assert_eq!(*voters, target_voters(&world.roles, &world.nodes, TIMEOUTS, world.now_ms));
    assert!(world.roles.learners.is_empty() && world.roles.old_voters.is_empty());
    // A drained node votes only if there are too few others. It may stay the leader.
    let drained = |id: &&NodeId| world.nodes[*id].drained && **id != world.roles.leader;
    let able = alive.keys().filter(|id| !drained(id)).count();
    assert!(voters.iter().filter(drained).count() <= voters.len().saturating_sub(able), "{world:?}");
    if dead > 0 || alive.values().any(|node| node.drained) {
        return;
    }
    let racks = |ids: &mut dyn Iterator<Item = &NodeId>| {
        ids.map(|id| world.nodes[id].rack.clone()).collect::<BTreeSet<_>>().len()
    };
    let there = racks(&mut alive.keys().copied());
    let used = racks(&mut voters.iter());
    assert_eq!(used, there.min(voters.len()), "{world:?}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn steps_end_at_the_right_voters_from_any_state(mut world in world()) {
        if world.majority() {
            world.settle();
            check_settled(&world);
        } else {
            prop_assert_eq!(world.step(), None);
        }
    }

    #[test]
    fn no_step_costs_the_majority_whatever_happens_between_them(
        mut world in world(),
        events in vec((0..10u64, any::<bool>(), 0..3_000u64), 0..30),
    ) {
        for (node, caught_up, later) in events {
            world.now_ms += later;
            let now = world.now_ms;
            let leader = world.roles.leader;
            if let Some(node) = world.nodes.get_mut(&NodeId(node)).filter(|_| NodeId(node) != leader) {
                *node = Candidate { alive: !node.alive, since_ms: now, ..node.clone() };
            }
            if caught_up {
                world.roles.learners.values_mut().for_each(|up| *up = true);
            }
            match world.step() {
                Some(step) => world.apply(step),
                None => continue,
            }
        }
        for node in world.nodes.values_mut() {
            node.alive = true;
        }
        if world.majority() {
            world.now_ms += TIMEOUTS.alive_ms;
            world.settle();
            check_settled(&world);
        }
    }
}

/// `count` nodes that have been alive for long. Node 1 is the only voter.
fn fresh(count: u64) -> World {
    let node = || Candidate {
        rack: String::new(),
        alive: true,
        drained: false,
        leaving: false,
        lost_ledger: false,
        zone: String::new(),
        handicap: 0,
        since_ms: 0,
    };
    World {
        roles: VoterSet {
            leader: NodeId(1),
            voters: BTreeSet::from([NodeId(1)]),
            old_voters: BTreeSet::new(),
            learners: BTreeMap::new(),
        },
        nodes: (1..=count).map(|id| (NodeId(id), node())).collect(),
        now_ms: 10_000,
    }
}

#[test]
fn nodes_go_one_after_another_down_to_two() {
    let mut world = fresh(7);
    world.settle();
    check_settled(&world);
    for dead in (2..=7).rev() {
        world.now_ms += 60_000;
        let now = world.now_ms;
        let node = world.nodes.get_mut(&NodeId(dead)).unwrap();
        node.alive = false;
        node.since_ms = now;
        if dead > 2 {
            world.settle();
            check_settled(&world);
        }
    }
}

/// After a crash of one of three nodes both others vote, and any of the three that returns makes up for the next
/// failure.
#[test]
fn the_dead_one_of_three_keeps_its_vote_until_it_is_forgotten_or_replaced() {
    let mut world = fresh(3);
    world.settle();
    let all = BTreeSet::from([1, 2, 3].map(NodeId));
    world.nodes.get_mut(&NodeId(3)).unwrap().alive = false;
    world.now_ms += 60_000;
    assert_eq!(world.step(), None);
    assert_eq!(world.roles.voters, all);
    assert_eq!(tolerated_failures(3, 3), 1);
    assert_eq!(tolerated_failures(2, 3), 0);

    let mut replaced = world.clone();
    replaced.nodes.insert(NodeId(4), fresh(1).nodes.remove(&NodeId(1)).unwrap());
    replaced.settle();
    assert_eq!(replaced.roles.voters, BTreeSet::from([1, 2, 4].map(NodeId)));
    world.nodes.remove(&NodeId(3));
    world.settle();
    assert_eq!(world.roles.voters, BTreeSet::from([NodeId(1)]));
}

#[test]
fn growth_stops_at_no_even_number() {
    let mut world = fresh(3);
    for id in [2, 3] {
        assert_eq!(world.step(), Some(VoterStep::AddLearner(NodeId(id))));
        world.apply(VoterStep::AddLearner(NodeId(id)));
    }
    world.roles.learners.insert(NodeId(2), true);
    assert_eq!(world.step(), None, "one of two is ready: both or none");
    world.roles.learners.insert(NodeId(3), true);
    assert_eq!(world.step(), Some(VoterStep::Promote(NodeId(2))));
    world.apply(VoterStep::Promote(NodeId(2)));
    assert_eq!(world.step(), Some(VoterStep::Promote(NodeId(3))));
}

/// Any one of three nodes may fail without stopping the cell, although one is drained.
#[test]
fn whoever_is_drained_keeps_its_vote_unless_another_can_take_it() {
    let mut world = fresh(3);
    world.settle();
    world.nodes.get_mut(&NodeId(3)).unwrap().drained = true;
    world.now_ms += 60_000;
    assert_eq!(world.step(), None);
    assert_eq!(world.roles.voters.len(), 3);

    let mut world = fresh(4);
    world.settle();
    assert_eq!(world.roles.voters.len(), 3);
    let drained = *world.roles.voters.last().unwrap();
    world.nodes.get_mut(&drained).unwrap().drained = true;
    world.settle();
    assert!(world.roles.voters.len() == 3 && !world.roles.voters.contains(&drained), "{:?}", world.roles);

    // A leaving node has no vote, even if there are few others.
    let mut world = fresh(3);
    world.settle();
    world.nodes.get_mut(&NodeId(3)).unwrap().leaving = true;
    world.settle();
    assert_eq!(world.roles.voters, BTreeSet::from([NodeId(1)]));

    // The leader of two nodes cannot leave before the other one votes.
    let mut world = fresh(2);
    world.nodes.get_mut(&NodeId(1)).unwrap().leaving = true;
    for step in [VoterStep::AddLearner(NodeId(2)), VoterStep::Promote(NodeId(2))] {
        assert_eq!(successor(&world.roles, &world.nodes), Some(step));
        world.apply(step);
        for caught_up in world.roles.learners.values_mut() {
            *caught_up = true;
        }
    }
    assert_eq!(successor(&world.roles, &world.nodes), None);
    // After its election the former leader can be removed.
    world.roles.leader = NodeId(2);
    assert_eq!(world.step(), Some(VoterStep::Demote(NodeId(1))));
    world.nodes.get_mut(&NodeId(1)).unwrap().alive = false;
    assert_eq!(world.step(), None, "a majority of two is two");
}

#[test]
fn a_voter_that_lost_its_ledger_is_removed_and_added_again() {
    let mut world = fresh(3);
    world.settle();
    world.nodes.get_mut(&NodeId(3)).unwrap().lost_ledger = true;
    for step in
        [VoterStep::Demote(NodeId(3)), VoterStep::RemoveLearner(NodeId(3)), VoterStep::AddLearner(NodeId(3))]
    {
        assert_eq!(world.step(), Some(step));
        world.apply(step);
    }
    // It does not count for the majority.
    let mut world = fresh(3);
    world.settle();
    world.nodes.get_mut(&NodeId(3)).unwrap().lost_ledger = true;
    world.nodes.get_mut(&NodeId(2)).unwrap().alive = false;
    assert_eq!(world.step(), None);
}

#[test]
fn a_voter_that_is_away_for_a_moment_keeps_its_vote() {
    let mut world = fresh(4);
    world.settle();
    let gone = world.now_ms;
    let node = world.nodes.get_mut(&NodeId(3)).unwrap();
    node.alive = false;
    node.since_ms = gone;
    world.now_ms = gone + TIMEOUTS.dead_ms - 1;
    assert_eq!(world.step(), None);
    world.now_ms += 1;
    assert_eq!(world.step(), Some(VoterStep::AddLearner(NodeId(4))));
}
