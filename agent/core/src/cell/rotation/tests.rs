#![allow(clippy::unwrap_used)]

use ledger::{Command, Entry, NewAuthority, Sealed};
use model::ids::JobKey;

use super::*;
use crate::explain::doctor::rotation_findings;

/// Five nodes, of which three vote, with two secrets. Each node has the whole ledger at once.
struct Cell {
    ledger: Ledger,
    nodes: BTreeMap<NodeId, Authorities>,
    seen: Seen,
    /// Nodes that are alive but make no progress.
    stuck: BTreeSet<NodeId>,
}

fn old() -> CellId {
    CellId("old".into())
}

impl Cell {
    fn new() -> Cell {
        let all = (1..=5).map(NodeId);
        let voters = (1..=3).map(NodeId).collect::<BTreeSet<_>>();
        let has = |node| Authorities {
            present: old(),
            other: None,
            keys: Vec::from_iter(voters.get(&node).map(|_| old())),
        };
        let nodes = all.clone().map(|node| (node, has(node))).collect();
        let seen = Seen {
            me: NodeId(1),
            alive: all.clone().collect(),
            holders: voters.clone(),
            voters,
            ..Seen::default()
        };
        let mut cell = Cell { ledger: Ledger::at_newest_level(), nodes, seen, stuck: BTreeSet::new() };
        cell.apply(Command::CreateCell { cell: old(), name: "lab".into(), generation: 1 });
        all.for_each(|node| cell.apply(Command::Admit { node, name: format!("n{}", node.0) }));
        for name in ["a", "b"] {
            let secret = JobKey { owner: "ann".into(), name: name.into() };
            let text = name.into();
            cell.apply(Command::SetSecret {
                secret,
                sealed: Sealed { authority: old(), text },
                bytes: 1,
                by_run: false,
            });
        }
        cell.apply(Command::Rotation(RotationStep::Start { old: old(), grace_ms: 10_000 }));
        cell
    }

    fn apply(&mut self, command: Command) {
        self.ledger.apply(self.ledger.applied + 1, &Entry::new(None, self.seen.now_ms, command));
    }

    /// One second, in which the placer takes one step, and each node makes one move.
    fn round(&mut self) {
        let rotation = self.ledger.rotation.clone().unwrap();
        let me = self.seen.me;
        let keys = self.nodes[&me].keys.clone();
        let works = |node: &NodeId| self.seen.alive.contains(node) && !self.stuck.contains(node);
        for (node, has) in self.nodes.iter_mut().filter(|(node, _)| works(node)) {
            match next_move(&rotation, has) {
                Some(Move::Prepare) => {
                    has.other = rotation.new_fingerprint().filter(|new| keys.contains(new)).cloned()
                }
                Some(Move::Swap) => std::mem::swap(&mut has.present, has.other.as_mut().unwrap()),
                Some(Move::Retire) => {
                    (has.other, has.keys) =
                        (None, has.keys.iter().filter(|it| **it != old()).cloned().collect())
                }
                None if self.seen.holders.contains(node) && !has_keys(&rotation, has) => {
                    has.keys.clone_from(&keys)
                }
                None => {}
            }
        }
        self.seen.answers =
            self.nodes.clone().into_iter().filter(|(node, _)| self.seen.alive.contains(node)).collect();
        let step = next_step(&self.ledger, &self.seen).map(|step| match step {
            Step::Propose(step) => step,
            Step::Offer => {
                let fingerprint = CellId(format!("of-{me}"));
                self.nodes.get_mut(&me).unwrap().keys.push(fingerprint.clone());
                RotationStep::Offer {
                    id: rotation.id,
                    new: NewAuthority { fingerprint, certificate: String::new() },
                }
            }
            Step::Reseal(new) => {
                let text = self.ledger.sealed_to(&old()).next().unwrap().text.clone();
                RotationStep::Reseal {
                    new: new.clone(),
                    values: vec![(text.clone(), Sealed { authority: new, text })],
                }
            }
        });
        step.into_iter().for_each(|step| self.apply(Command::Rotation(step)));
        let now = self.ledger.rotation.as_ref().unwrap();
        let is_same = (now.stage, &now.new) == (rotation.stage, &rotation.new);
        self.seen.stage_age_ms = if is_same { self.seen.stage_age_ms + 1_000 } else { 0 };
        self.seen.now_ms += 1_000;
    }

    /// Returns whether all working nodes accept each other's connections.
    fn is_connected(&self) -> bool {
        let alive = || self.seen.alive.iter().map(|node| &self.nodes[node]);
        alive().all(|from| {
            alive().all(|to| to.present == from.present || to.other.as_ref() == Some(&from.present))
        })
    }
}

#[test]
fn the_next_placer_finishes_after_each_step_and_no_two_nodes_refuse_each_other() {
    for rounds in 0..20 {
        let mut cell = Cell::new();
        for round in 0..60 {
            if round == rounds {
                cell.seen.alive.remove(&NodeId(1));
                cell.seen.me = NodeId(2);
                cell.seen.stage_age_ms = 0;
            }
            cell.round();
            assert!(cell.is_connected(), "{rounds}, {round}: {:?}", cell.nodes);
        }
        let rotation = cell.ledger.rotation.clone().unwrap();
        let new = rotation.new_fingerprint().unwrap();
        assert!(
            !rotation.is_running() && rotation.missed.is_subset(&[NodeId(1)].into()),
            "{rounds}: {rotation:?}"
        );
        assert_eq!(cell.ledger.sealed_to(new).count(), 2);
        for node in &cell.seen.alive {
            let has = &cell.nodes[node];
            assert!(
                has.present == *new && has.other.is_none() && !has.keys.contains(&old()),
                "{rounds}: {has:?}"
            );
            assert_eq!(has.keys.contains(new), cell.seen.voters.contains(node));
        }
    }
}

#[test]
fn one_node_cannot_keep_the_old_authority_but_a_majority_of_the_voters_is_needed() {
    let mut cell = Cell::new();
    cell.stuck = [NodeId(2), NodeId(3), NodeId(5)].into();
    (0..400).for_each(|_| cell.round());
    assert_eq!(cell.ledger.running_rotation().unwrap().stage, RotationStage::Prepare);
    let found = rotation_findings(&cell.ledger, cell.seen.now_ms).remove(0);
    assert!(found.severity.is_problem() && found.cause.ends_with("waits for n2, n3 and n5"), "{found:?}");
    cell.stuck = [NodeId(5)].into();
    (0..80).for_each(|_| cell.round());
    let found = rotation_findings(&cell.ledger, cell.seen.now_ms);
    assert_eq!((found.len(), found[0].cause.as_str()), (1, "n5 missed a rotation of the cell's authority"));
}

#[test]
fn a_node_does_not_go_back_with_its_ledger() {
    let mut cell = Cell::new();
    let mut earlier = Vec::new();
    for _ in 0..30 {
        cell.round();
        earlier.extend(cell.ledger.rotation.clone());
    }
    assert!(earlier.iter().all(|rotation| next_move(rotation, &cell.nodes[&NodeId(2)]).is_none()));
}
