//! `covey events`: the events of all nodes, ordered by time.

mod names;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use history::answer::FAN_OUT;
use host::clock;
use placement::{
    ids::{NodeId, Principal},
    ledger::{Refusal, RequestStamp},
};
use serde_json::json;
use tokio::{
    sync::{
        broadcast::{Receiver, error::RecvError},
        mpsc,
    },
    task::AbortHandle,
    time::{Instant, sleep_until},
};
use wire::{
    Call, EventRecord, EventsCall, Reply,
    history::Query,
    peer_request::{ForwardTarget, ForwardedRequest},
};

use super::{
    Out, Services, Stopped,
    forward::{ForwardError, pass},
    past::{self, Found},
};
use crate::{api, journal::Journal};

/// In a large cell, a short list of events is used again for this long for each node: open pages ask again and again.
const REUSE_PER_NODE: Duration = Duration::from_millis(5);
const MAX_REUSED_EVENTS: u32 = 500;
/// The most moves in a task's history whose cause is looked up.
const MAX_EXPLAINED_MOVES: usize = 3;
/// Interval at which a follower reconnects to live nodes whose streams have broken.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(250);
/// Number of events that are buffered for a slow follower.
const MAX_BUFFERED_EVENTS: usize = 256;

/// Selects the requested events.
#[derive(Debug, Clone)]
pub(super) struct EventFilter {
    call: EventsCall,
    reader: Principal,
    /// The owners whose jobs the reader may see; none: all. Events contain commands, paths and reasons.
    owners: Option<BTreeSet<String>>,
}

impl EventFilter {
    pub(super) fn of(
        services: &Services,
        stamp: &RequestStamp,
        mut call: EventsCall,
    ) -> Result<EventFilter, Refusal> {
        past::complete(services, stamp, (&mut call.job, call.index), &mut call.node)?;
        past::complete(services, stamp, (&mut None, None), &mut call.about)?;
        // A worker knows no users. The node that has asked it selects the events.
        let owners = services
            .cell
            .state()
            .readable_owners(&stamp.principal)
            .filter(|_| !services.cell.peers.is_worker_here());
        Ok(EventFilter { call, reader: stamp.principal.clone(), owners })
    }

    fn takes(&self, event: &EventRecord) -> bool {
        history::selects(&self.call, self.owners.as_ref(), event)
    }

    /// This node's past events, and a receiver of all later ones.
    async fn read(&self, journal: &Journal) -> (Vec<EventRecord>, Receiver<Arc<EventRecord>>) {
        journal.read(self.call.clone(), self.owners.clone()).await
    }

    /// The past events of the whole cell.
    async fn gather(&self, services: &Services) -> Result<Arc<Found>, Refusal> {
        let _turn = services.queries.turn(&self.reader).await;
        let query = Query::Events { call: self.call.clone(), owners: self.owners.clone() };
        let work = past::gather(services, &query, self.call.node.as_deref());
        let nodes = services.cell.state().roster.len();
        match nodes > FAN_OUT && self.call.limit() <= MAX_REUSED_EVENTS {
            true => services.queries.shared(format!("{query:?}"), REUSE_PER_NODE * nodes as u32, work).await,
            false => work.await,
        }
    }
}

/// The next event that the filter selects, or `None` if the agent is stopping.
async fn next(
    live: &mut Receiver<Arc<EventRecord>>,
    filter: &EventFilter,
) -> Result<Option<Arc<EventRecord>>, Refusal> {
    loop {
        match live.recv().await {
            Ok(event) if filter.takes(&event) => return Ok(Some(event)),
            Ok(_) => {}
            Err(RecvError::Lagged(missed)) => {
                return Err(Refusal {
                    code: "invalid".into(),
                    message: format!("this reader is too slow: it has missed {missed} events"),
                    hint: Some("covey events -f --since TIME goes on from there".into()),
                });
            }
            Err(RecvError::Closed) => return Ok(None),
        }
    }
}

/// Answers another node: sends one list and, with `follow`, one item for each new event.
pub(super) async fn here(services: &Services, filter: EventFilter, out: &mut Out) -> Result<(), Stopped> {
    let (past, mut live) = filter.read(&services.journal).await;
    out.item(json!(past)).await?;
    while filter.call.follow
        && let Some(event) = next(&mut live, &filter).await?
    {
        out.item(json!(*event)).await?;
    }
    Ok(())
}

/// Sends the past events as one list. With `follow`, sends each event as an item and does not end.
pub(super) async fn all(
    services: &Services,
    forwarded: &ForwardedRequest,
    mut filter: EventFilter,
    out: &mut Out,
) -> Result<(), Stopped> {
    let found = filter.gather(services).await?;
    let Found { answer, coverage, as_of_ms } = Arc::unwrap_or_clone(found);
    let mut events = answer.events;
    if events.is_empty() {
        names::check(services, forwarded, &filter).await?;
    }
    if !filter.call.follow {
        if filter.call.index.is_some() && filter.call.kind.is_none() {
            explain_moves(services, &filter, &mut events).await?;
        }
        return out.item(json!(api::list(as_of_ms, coverage, events))).await;
    }
    // Each node sends its past events again, so that none is missed in between; but not those that the limit has left out.
    if events.len() == filter.call.limit() as usize {
        filter.call.since_ms =
            events.first().and_then(|first| clock::parse_rfc3339(&first.time)).or(Some(as_of_ms));
    }
    filter.call.last = None;
    let mut forwarded = ForwardedRequest { to: ForwardTarget::Node, ..forwarded.clone() };
    forwarded.request.call = Call::Events(filter.call.clone());
    let mut following = Following::new(services, forwarded, filter);
    for event in events {
        following.passed_on.is_news(&event);
        out.item(json!(event)).await?;
    }
    following.run(out).await
}

/// A new placer does not know where a task was whose node has failed, so there is no event `moved`. The task's history and the
/// events about that node tell it: they are added to the event `accepted`.
async fn explain_moves(
    services: &Services,
    filter: &EventFilter,
    events: &mut [EventRecord],
) -> Result<(), Refusal> {
    for (before, at) in unexplained_moves(events).into_iter().rev().take(MAX_EXPLAINED_MOVES) {
        let from = events[before].node.clone();
        let [since_ms, until_ms] = [before, at].map(|at| clock::parse_rfc3339(&events[at].time));
        let (about, kind) = (Some(from.clone()), Some("node_gone".to_string()));
        let call = EventsCall { about, kind, since_ms, until_ms, last: Some(20), ..EventsCall::default() };
        let found = EventFilter { call, ..filter.clone() }.gather(services).await?;
        let is_gone = found.answer.events.iter().any(|event| event.about.as_ref() == Some(&from));
        let event = &mut events[at];
        event.text += &format!("; moved from {from}{}", if is_gone { ", which was gone" } else { "" });
        event
            .detail
            .extend([("from".to_string(), from.into()), ("to".to_string(), event.node.clone().into())]);
    }
    Ok(())
}

/// The positions of an `accepted` on one node, and of the next one on another, if no event in between says why.
fn unexplained_moves(events: &[EventRecord]) -> Vec<(usize, usize)> {
    let (mut moves, mut before) = (Vec::new(), None::<usize>);
    for (at, event) in events.iter().enumerate() {
        match event.kind.as_str() {
            "moved" | "stopped" | "deleted" => before = None,
            "removed" => before = before.filter(|before| events[*before].generation != event.generation),
            "accepted" => {
                let elsewhere = before.replace(at).filter(|before| events[*before].node != event.node);
                moves.extend(elsewhere.map(|before| (before, at)));
            }
            _ => {}
        }
    }
    moves
}

/// A message from the task that follows one node.
enum Heard {
    /// Sent first, and again after each reconnection.
    Past(Vec<EventRecord>),
    Live(Box<EventRecord>),
    /// The stream has broken, or the node is unreachable.
    Over,
    /// The reader is too slow, or is not authorized.
    Refused(Refusal),
}

struct Following<'a> {
    services: &'a Services,
    forwarded: ForwardedRequest,
    filter: EventFilter,
    tell: mpsc::Sender<(NodeId, Heard)>,
    heard: mpsc::Receiver<(NodeId, Heard)>,
    /// The nodes that are followed now.
    nodes: BTreeMap<NodeId, AbortHandle>,
    passed_on: PassedOn,
}

/// The last event of each node that was sent to the reader. A node sends its past events again after a
/// reconnection, so duplicates must be dropped.
#[derive(Debug, Default)]
struct PassedOn(BTreeMap<String, u64>);

impl PassedOn {
    fn is_news(&mut self, event: &EventRecord) -> bool {
        let news = self.0.get(&event.node).is_none_or(|last| event.seq > *last);
        if news {
            self.0.insert(event.node.clone(), event.seq);
        }
        news
    }
}

impl Drop for Following<'_> {
    fn drop(&mut self) {
        self.nodes.values().for_each(AbortHandle::abort);
    }
}

impl<'a> Following<'a> {
    fn new(services: &'a Services, forwarded: ForwardedRequest, filter: EventFilter) -> Following<'a> {
        let (tell, heard) = mpsc::channel(MAX_BUFFERED_EVENTS);
        let (nodes, passed_on) = (BTreeMap::new(), PassedOn::default());
        Following { services, forwarded, filter, tell, heard, nodes, passed_on }
    }

    async fn run(mut self, out: &mut Out) -> Result<(), Stopped> {
        self.ask();
        let mut members = self.services.cell.peers.watch();
        let mut again = Instant::now() + RECONNECT_INTERVAL;
        loop {
            tokio::select! {
                heard = self.heard.recv() => match heard {
                    Some((node, heard)) => {
                        let events = self.take(node, heard)?;
                        self.pass_on(events, out).await?;
                    }
                    None => return Ok(()),
                },
                // Nodes have joined, or are alive again.
                Ok(()) = members.changed() => self.ask(),
                () = sleep_until(again) => {
                    again = Instant::now() + RECONNECT_INTERVAL;
                    self.ask();
                }
            }
        }
    }

    fn take(&mut self, node: NodeId, heard: Heard) -> Result<Vec<EventRecord>, Refusal> {
        let cell = &self.services.cell;
        if !cell.peers.is_worker(node) {
            return self.events_in(node, heard);
        }
        // A worker speaks only in its own name, and cannot end the command.
        let heard = if matches!(heard, Heard::Refused(_)) { Heard::Over } else { heard };
        let named = self
            .events_in(node, heard)?
            .into_iter()
            .map(|event| EventRecord { node: cell.name(node), ..event });
        Ok(named.filter(|event| self.filter.takes(event)).collect())
    }

    fn events_in(&mut self, node: NodeId, heard: Heard) -> Result<Vec<EventRecord>, Refusal> {
        match heard {
            Heard::Past(mut events) => {
                events.sort_by_key(|event| event.seq);
                Ok(events)
            }
            Heard::Live(event) => Ok(vec![*event]),
            Heard::Over => {
                self.nodes.remove(&node);
                Ok(Vec::new())
            }
            Heard::Refused(refusal) => Err(refusal),
        }
    }

    async fn pass_on(&mut self, events: Vec<EventRecord>, out: &mut Out) -> Result<(), Stopped> {
        for event in events {
            if self.passed_on.is_news(&event) {
                out.item(json!(event)).await?;
            }
        }
        Ok(())
    }

    /// Follows all live nodes that are not followed yet.
    fn ask(&mut self) {
        let cell = &self.services.cell;
        let only = self.filter.call.node.as_ref();
        for node in
            cell.peers.alive().into_iter().filter(|node| only.is_none_or(|only| *only == cell.name(*node)))
        {
            if self.nodes.contains_key(&node) {
                continue;
            }
            let tell = self.tell.clone();
            let task = if node == cell.me() {
                tokio::spawn(follow_own(self.services.journal.clone(), self.filter.clone(), node, tell))
            } else {
                tokio::spawn(follow_other(cell.clone(), node, self.forwarded.clone(), tell))
            };
            self.nodes.insert(node, task.abort_handle());
        }
    }
}

async fn follow_own(
    journal: Journal,
    filter: EventFilter,
    node: NodeId,
    tell: mpsc::Sender<(NodeId, Heard)>,
) {
    let (past, mut live) = filter.read(&journal).await;
    let mut heard = Heard::Past(past);
    // Sending fails when the reader has disconnected.
    while tell.send((node, heard)).await.is_ok() {
        heard = match next(&mut live, &filter).await {
            Ok(Some(event)) => Heard::Live(Box::new(EventRecord::clone(&event))),
            Ok(None) => return,
            Err(refusal) => Heard::Refused(refusal),
        };
    }
}

async fn follow_other(
    cell: crate::cell::Cell,
    node: NodeId,
    forwarded: ForwardedRequest,
    tell: mpsc::Sender<(NodeId, Heard)>,
) {
    let followed = async {
        let mut answer = pass(&cell, node, &forwarded).await?;
        let mut first = true;
        while let Some(reply) = answer.next().await? {
            let Reply::Item(item) = reply else { continue };
            let garbled = |error: serde_json::Error| ForwardError::Broken(error.to_string());
            let heard = match std::mem::take(&mut first) {
                true => Heard::Past(serde_json::from_value(item).map_err(garbled)?),
                false => Heard::Live(Box::new(serde_json::from_value(item).map_err(garbled)?)),
            };
            if tell.send((node, heard)).await.is_err() {
                break;
            }
        }
        Ok::<_, ForwardError>(())
    };
    let last = match followed.await {
        Err(ForwardError::Refused(refusal)) => Heard::Refused(refusal),
        _ => Heard::Over,
    };
    let _ = tell.send((node, last)).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(node: &str, seq: u64, kind: &str) -> EventRecord {
        EventRecord { node: node.into(), seq, kind: kind.into(), ..EventRecord::default() }
    }

    #[test]
    fn what_a_node_tells_again_is_no_news() {
        let mut passed_on = PassedOn::default();
        let mut news = |node, seq| passed_on.is_news(&event(node, seq, "started"));
        assert!(news("a", 0) && news("a", 5) && news("b", 0));
        // The stream broke. After the reconnection, the node sends its past events again.
        assert!(!news("a", 0) && !news("a", 5) && news("a", 6));
    }

    #[test]
    fn only_a_change_of_node_without_a_cause_is_explained() {
        let story = "a accepted,b moved,b accepted,b accepted,c accepted,c removed,a accepted";
        let events: Vec<_> = story.split(',').map(|step| event(&step[..1], 0, &step[2..])).collect();
        assert_eq!(unexplained_moves(&events), [(3, 4)]);
    }
}
