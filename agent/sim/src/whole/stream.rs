//! Streams between a placer and an agent. Frames are ordered within a stream, but not across streams. Lost
//! messages are retransmitted, which delays the frames.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use model::ids::NodeId;
use wire::{
    FromAgent, ToAgent, Welcome,
    standby::{FirstReport, Greeting},
};

use super::world::{NETWORK, World};
use crate::{
    net::Net,
    runtime::{chance, random_in},
};

pub(super) type StreamId = u64;

/// A wire message.
#[derive(Debug, Clone)]
pub(super) enum Frame {
    Hello(Greeting),
    Welcome(Welcome),
    Command(Box<ToAgent>),
    Report(Box<FromAgent>),
    /// The first report of a session. `whole` is only used to check what the placer reconstructs.
    FirstReport {
        sent: FirstReport,
        whole: Box<FromAgent>,
    },
    /// The end of the stream.
    End,
}

/// The direction of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Direction {
    ToAgent,
    ToPlacer,
}

struct Stream {
    placer: NodeId,
    agent: NodeId,
    /// The epoch of the placer's agent. `agent_epoch` is that of the other end, or `None` if no agent was
    /// running there.
    placer_epoch: u64,
    agent_epoch: Option<u64>,
    in_flight: BTreeMap<Direction, VecDeque<Frame>>,
}

#[derive(Default)]
pub(super) struct Streams(BTreeMap<StreamId, Stream>);

impl World {
    pub(super) fn open(&mut self, placer: NodeId, agent: NodeId, hello: Greeting) -> StreamId {
        let id = self.next_number();
        let epoch = |node| self.agents.get(&node).map(|agent| agent.epoch);
        let stream = Stream {
            placer,
            agent,
            placer_epoch: epoch(placer).unwrap_or(0),
            agent_epoch: epoch(agent),
            in_flight: BTreeMap::new(),
        };
        self.streams.0.insert(id, stream);
        self.send(id, Direction::ToAgent, Frame::Hello(hello));
        id
    }

    pub(super) fn send(&mut self, id: StreamId, way: Direction, frame: Frame) {
        let Some(stream) = self.streams.0.get_mut(&id) else { return };
        let queue = stream.in_flight.entry(way).or_default();
        queue.push_back(frame);
        if queue.len() == 1 {
            self.transmit(id, way, Duration::ZERO);
        }
    }

    /// The placer resets the stream: frames on the way to the agent are dropped.
    pub(super) fn reset(&mut self, id: StreamId) {
        let Some(stream) = self.streams.0.get_mut(&id) else { return };
        if let Some(queue) = stream.in_flight.get_mut(&Direction::ToAgent) {
            // A delivery is already scheduled for the first frame, so `End` takes its place.
            let carried = !queue.is_empty();
            queue.clear();
            if carried {
                return queue.push_back(Frame::End);
            }
        }
        self.send(id, Direction::ToAgent, Frame::End);
    }

    fn transmit(&mut self, id: StreamId, way: Direction, more: Duration) {
        let Some(stream) = self.streams.0.get(&id) else { return };
        let delay = if stream.placer == stream.agent {
            Duration::from_micros(random_in(5..50))
        } else {
            Net::delay() + more
        };
        self.schedule(NETWORK, delay, move |w| w.deliver(id, way));
    }

    fn deliver(&mut self, id: StreamId, way: Direction) {
        let Some(stream) = self.streams.0.get_mut(&id) else { return };
        let (from, to, epoch) = match way {
            Direction::ToAgent => (stream.placer, stream.agent, stream.agent_epoch),
            Direction::ToPlacer => (stream.agent, stream.placer, Some(stream.placer_epoch)),
        };
        let listens = self.agents.get(&to).map(|agent| agent.epoch);
        if listens.is_none() || listens != epoch {
            // The frame is never received. The sender notices when a new agent starts there, if at all.
            return;
        }
        if from != to && !self.net.delivers(from, to) {
            if self.sender_lives(id, way) {
                self.transmit(id, way, Duration::from_millis(random_in(20..300)));
            }
            return;
        }
        let stream = self.streams.0.get_mut(&id).unwrap();
        let queue = stream.in_flight.get_mut(&way).unwrap();
        let Some(frame) = queue.pop_front() else { return };
        let ended = matches!(frame, Frame::End);
        if !queue.is_empty() {
            self.transmit(id, way, Duration::ZERO);
        }
        match way {
            Direction::ToAgent => self.agent_receives(to, id, frame),
            Direction::ToPlacer => self.placer_receives(to, from, id, frame),
        }
        if ended && way == Direction::ToPlacer {
            self.streams.0.remove(&id);
        }
    }

    /// Whether the sender is still running. A dead sender does not retransmit.
    fn sender_lives(&self, id: StreamId, way: Direction) -> bool {
        self.streams.0.get(&id).is_some_and(|stream| {
            let (from, epoch) = match way {
                Direction::ToAgent => (stream.placer, Some(stream.placer_epoch)),
                Direction::ToPlacer => (stream.agent, stream.agent_epoch),
            };
            self.agents.get(&from).map(|agent| agent.epoch) == epoch
        })
    }

    /// A new agent starts. Nodes with a stream to the old one notice after some time.
    pub(super) fn break_streams_of_earlier_agent(&mut self, node: NodeId) {
        let epoch = self.agents.get(&node).map(|agent| agent.epoch);
        let old = |s: &Stream| {
            (s.agent == node && s.agent_epoch != epoch) || (s.placer == node && Some(s.placer_epoch) != epoch)
        };
        let ended: Vec<StreamId> = self.streams.0.iter().filter(|(_, s)| old(s)).map(|(id, _)| *id).collect();
        for id in ended {
            let after = Duration::from_millis(random_in(1..if chance(100) { 3_000 } else { 300 }));
            self.schedule(NETWORK, after, move |w| w.break_stream(id));
        }
    }

    /// The stream breaks. Both ends notice if they are running; frames on the way are lost.
    fn break_stream(&mut self, id: StreamId) {
        let Some(stream) = self.streams.0.remove(&id) else { return };
        let lives = |w: &World, node, epoch| {
            w.agents.get(&node).map(|agent: &super::agent::Agent| agent.epoch) == epoch
        };
        if lives(self, stream.agent, stream.agent_epoch) && stream.agent_epoch.is_some() {
            self.agent_receives(stream.agent, id, Frame::End);
        }
        if lives(self, stream.placer, Some(stream.placer_epoch)) {
            self.placer_receives(stream.placer, stream.agent, id, Frame::End);
        }
    }

    /// Closes the streams of an agent that died on a running machine, as the kernel would. Only reachable
    /// nodes notice.
    pub(super) fn close_streams_of(&mut self, node: NodeId) {
        let of_node = |s: &Stream| {
            let other = if s.agent == node { s.placer } else { s.agent };
            (s.agent == node || s.placer == node) && other != node && self.net.delivers(node, other)
        };
        let ended: Vec<StreamId> =
            self.streams.0.iter().filter(|(_, s)| of_node(s)).map(|(id, _)| *id).collect();
        for id in ended {
            self.schedule(NETWORK, Net::delay(), move |w| w.break_stream(id));
        }
    }

    /// A node considers another dead and closes the connection. The other one may notice later.
    pub(super) fn close_streams_between(&mut self, id: NodeId, other: NodeId) {
        let between = |s: &Stream| (s.placer, s.agent) == (id, other) || (s.placer, s.agent) == (other, id);
        let all: Vec<(StreamId, NodeId)> = self
            .streams
            .0
            .iter()
            .filter(|(_, s)| between(s))
            .map(|(stream, s)| (*stream, s.placer))
            .collect();
        for (stream, placer) in all {
            if placer == id {
                self.reset(stream);
                self.placer_receives(id, other, stream, Frame::End);
            } else {
                if let Some(queue) =
                    self.streams.0.get_mut(&stream).and_then(|s| s.in_flight.get_mut(&Direction::ToPlacer))
                {
                    // The first frame is on its way, and may still arrive.
                    queue.truncate(1);
                }
                self.agent_receives(id, stream, Frame::End);
            }
        }
    }

    /// A random connection breaks.
    pub(super) fn break_any_stream(&mut self) {
        let ids: Vec<StreamId> = self.streams.0.keys().copied().collect();
        if !ids.is_empty() {
            self.break_stream(ids[random_in(0..ids.len() as u64) as usize]);
        }
    }
}
