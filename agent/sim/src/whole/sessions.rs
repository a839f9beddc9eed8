//! The placer's sessions: one to each member of the roster, opened again after it has ended.

use agent_core::{cell::standby::Base, place::PlacerEvent};
use api::PROTOCOL;
use model::{ids::NodeId, node::Allocations, resources::Resources};
use wire::{AgentReport, FromAgent, Hello, SessionId, Welcome, standby::Greeting};

use super::{
    features::updates::distort_report,
    placer::RETRY_INTERVAL_MS,
    stream::{Direction, Frame, StreamId},
    world::{World, now_ms},
};
use crate::runtime::random_in;

/// A session that gets no response within this time is reopened.
const CONNECT_TIMEOUT_MS: u64 = 3_000;

/// The session with one agent.
pub(super) struct Session {
    pub(super) stream: Option<StreamId>,
    pub(super) open: Option<SessionId>,
    /// How many reports have arrived.
    pub(super) reports: u64,
    /// The node's standby report, until the first report has arrived.
    pub(super) standby: Option<Base>,
    /// When the session was last opened, or when it is due to be reopened.
    at_ms: u64,
}

impl Session {
    /// Marks the session as ended, to be opened again later. Returns its stream.
    pub(super) fn disconnect(&mut self) -> Option<StreamId> {
        self.open = None;
        self.at_ms = now_ms() + RETRY_INTERVAL_MS;
        self.stream.take()
    }
}

impl World {
    /// Opens a session to each member that has none.
    pub(super) fn open_sessions(&mut self, id: NodeId) {
        let Some(activation) = self.agents.get(&id).and_then(|agent| agent.placer.lease.activation()) else {
            return;
        };
        let roster: Vec<NodeId> = self.agents[&id].placer.view.ledger().roster.keys().copied().collect();
        for node in roster {
            let links = &mut self.agents.get_mut(&id).unwrap().placer.sessions;
            let link = links.entry(node).or_insert(Session {
                stream: None,
                open: None,
                reports: 0,
                standby: None,
                at_ms: 0,
            });
            let due = match (link.stream, link.open) {
                (Some(_), Some(_)) => false,
                (Some(_), None) => now_ms() >= link.at_ms + CONNECT_TIMEOUT_MS,
                (None, _) => now_ms() >= link.at_ms,
            };
            if due {
                let before = link.stream.take();
                let nonce = random_in(0..u64::MAX);
                let hello = Hello { protocol: PROTOCOL.into(), placer: id, activation, nonce };
                // The earlier hello may still arrive.
                before.into_iter().for_each(|stream| self.send(stream, Direction::ToAgent, Frame::End));
                let standby = self.agents.get_mut(&id).unwrap().standby.kept.remove(&node);
                let stream =
                    self.open(id, node, Greeting { hello, standby: standby.as_ref().map(Base::digest) });
                let link = Session { stream: Some(stream), open: None, reports: 0, standby, at_ms: now_ms() };
                self.agents.get_mut(&id).unwrap().placer.sessions.insert(node, link);
            }
        }
    }

    /// A node that is alive again is contacted at once, not after the last attempt has timed out.
    pub(super) fn contact_again(&mut self, id: NodeId, node: NodeId) {
        let link = self.agents.get_mut(&id).unwrap().placer.sessions.get_mut(&node);
        if let Some(link) = link.filter(|link| link.open.is_none()) {
            link.at_ms = now_ms().saturating_sub(CONNECT_TIMEOUT_MS);
        }
    }

    /// A frame arrives at the placer's end of a stream.
    pub(super) fn placer_receives(&mut self, id: NodeId, from: NodeId, stream: StreamId, frame: Frame) {
        let links = &mut self.agents.get_mut(&id).unwrap().placer.sessions;
        // The frame may belong to a session that has ended.
        let Some(link) = links.get_mut(&from).filter(|link| link.stream == Some(stream)) else { return };
        match frame {
            Frame::Welcome(Welcome::Open { session, .. }) => {
                link.open = Some(session);
                self.queue_placer_event(id, PlacerEvent::SessionOpened { node: from, session });
            }
            Frame::Welcome(Welcome::Promised(_)) => drop(link.disconnect()),
            Frame::Report(mut report) => {
                link.reports += 1;
                distort_report(&mut report.report, self.disabled_rule);
                self.singletons.reported(&mut report.report);
                self.queue_placer_event(id, PlacerEvent::Report { node: from, message: report })
            }
            Frame::FirstReport { sent, whole } => {
                let base = link.standby.take().expect("the hello named a standby report");
                if let Some(report) = self.restore_report(from, base, sent, &whole) {
                    self.placer_receives(id, from, stream, Frame::Report(report));
                }
            }
            Frame::End => {
                let session = link.open;
                link.disconnect();
                if let Some(session) = session {
                    self.queue_placer_event(id, PlacerEvent::SessionClosed { node: from, session });
                }
            }
            Frame::Hello(_) | Frame::Command(_) => unreachable!("only placers send these frames"),
        }
    }

    /// Simulates empty reports of all nodes.
    pub(super) fn assume_empty_nodes(&mut self, id: NodeId) {
        let roster: Vec<NodeId> = self.agents[&id].placer.view.ledger().roster.keys().copied().collect();
        for node in roster {
            let session = SessionId { placer: 0, agent: 0 };
            // A node that was removed and has rejoined the roster has no machine yet.
            let Some(machine) = self.machines.get(&node) else { continue };
            let info = machine.info.clone();
            let allocations = Allocations::default();
            let report = AgentReport::Full {
                node: info,
                allocations,
                usage: Resources::default(),
                tasks: Vec::new(),
                services: Vec::new(),
            };
            let from = Box::new(FromAgent { session, number: 0, report, profiles: Vec::new() });
            self.handle_placer_event(id, PlacerEvent::SessionOpened { node, session });
            self.handle_placer_event(id, PlacerEvent::Report { node, message: from });
            self.handle_placer_event(id, PlacerEvent::SessionClosed { node, session });
        }
    }
}
