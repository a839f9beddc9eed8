//! SWIM membership. It replaces the loop of `gossip::driver`; the state machine is the real one.

use std::{collections::BTreeSet, time::Duration};

use gossip::{
    membership::{Input, Membership, Output},
    peer::Peer,
};
use model::ids::NodeId;

use super::{
    machine::{address, node_at},
    world::{NETWORK, World, now_ms},
};
use crate::{
    net::Net,
    runtime::{chance, now, random},
};

pub(super) struct Swim {
    membership: Membership,
    /// The time of the next wake-up, and its number.
    wake: Option<(Duration, u64)>,
}

impl Swim {
    pub(super) fn new(id: NodeId, epoch: u64) -> Swim {
        Swim { membership: Membership::new(Peer::new(id, address(id), epoch), random(), time()), wake: None }
    }

    /// The members that are alive, including this node.
    pub(super) fn alive(&self) -> BTreeSet<NodeId> {
        self.membership.members().map(|peer| peer.id).chain([self.membership.me().id]).collect()
    }
}

fn time() -> Duration {
    Duration::from_nanos(now())
}

impl World {
    /// Announces the node to all known addresses, as a real agent does at startup.
    pub(super) fn join_membership(&mut self, id: NodeId) {
        let others = self.ids().into_iter().filter(|other| *other != id).map(address).collect();
        self.handle_swim_input(id, Input::Announce(others));
    }

    fn handle_swim_input(&mut self, id: NodeId, input: Input) {
        let Some(agent) = self.agents.get_mut(&id) else { return };
        let group = agent.group;
        let outputs = agent.swim.membership.handle(input, time());
        let wake = agent.swim.membership.wake_at();
        if let Some(wake) = wake
            && agent.swim.wake.is_none_or(|(known, _)| wake < known)
        {
            let number = self.next_number();
            self.agents.get_mut(&id).unwrap().swim.wake = Some((wake, number));
            self.schedule(group, wake.saturating_sub(time()), move |w| {
                let Some(agent) = w.agents.get_mut(&id) else { return };
                if agent.swim.wake.take_if(|(_, last)| *last == number).is_some() {
                    w.handle_swim_input(id, Input::Wake);
                }
            });
        }
        for output in outputs {
            self.perform_swim_output(id, output);
        }
    }

    fn perform_swim_output(&mut self, id: NodeId, output: Output) {
        match output {
            Output::Datagram { to, bytes } => {
                let Some(there) =
                    node_at(to.addr).filter(|there| to.known_id().is_none_or(|id| id == *there))
                else {
                    return;
                };
                let copies = 1 + u64::from(chance(10));
                for _ in 0..copies {
                    let bytes = bytes.clone();
                    self.schedule(NETWORK, Net::delay(), move |w| {
                        if w.net.delivers(id, there) {
                            w.handle_swim_input(there, Input::Datagram { from: id, bytes });
                        }
                    });
                }
            }
            Output::SyncState { with } => {
                let Some(there) = node_at(with.addr) else { return };
                self.schedule(NETWORK, Net::delay() * 2, move |w| w.exchange(id, there));
            }
            Output::Up(peer) => self.log(|_| format!("n{} sees n{}", id.0, peer.id.0)),
            Output::Down(peer) => {
                self.count_event("down");
                self.log(|_| format!("n{} no longer sees n{}", id.0, peer.id.0));
                self.close_streams_between(id, peer.id);
            }
            Output::Preconnect(_) => {}
            Output::DuplicateNode(_) | Output::InvalidMessage(_) => {
                self.checks.fail("membership", format!("n{} at {}: {output:?}", id.0, now_ms()));
            }
        }
    }

    /// Performs a state sync between two nodes. It uses a stream, so the network must work in both
    /// directions.
    fn exchange(&mut self, one: NodeId, other: NodeId) {
        if self.net.is_cut(one, other) {
            return;
        }
        let (Some(a), Some(b)) = (self.agents.get(&one), self.agents.get(&other)) else { return };
        let a = &a.swim.membership;
        let b = &b.swim.membership;
        if a.digest() != b.digest() {
            let mine = a.state();
            let theirs = b.state();
            self.handle_swim_input(one, Input::State(theirs));
            self.handle_swim_input(other, Input::State(mine));
        }
    }
}
