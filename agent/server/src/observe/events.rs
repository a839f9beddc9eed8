//! `covey report events`: the events of all nodes, ordered by time.

mod names;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use agent_core::explain::documents;
use agent_member::journal::Journal;
use api::{Call, EventRecord, EventsCall, Reply, calls, documents::List};
use history::answer::FAN_OUT;
use host::clock;
use model::{
    error::{ErrorCode, Refusal},
    ids::{NodeId, Principal},
};
use tokio::{
    sync::{
        broadcast::{Receiver, error::RecvError},
        mpsc,
    },
    task::JoinSet,
    time::{Instant, sleep_until},
};
use wire::{
    observe::history::Query,
    peer_request::{ForwardTarget, ForwardedRequest},
};

use super::cell_history::{self, Found, Queries};
use crate::request::{
    connection::{Answered, Out},
    context::Context,
    forward::{ForwardError, forward_to},
    sink::Sink,
};

/// In a large cell, a short event list is cached for this long per node, because open web pages poll for it.
const REUSE_PER_NODE: Duration = Duration::from_millis(5);
const MAX_REUSED_EVENTS: u32 = 500;
/// The maximum number of moves in a task's history whose cause is looked up.
const MAX_EXPLAINED_MOVES: usize = 3;
/// Interval at which a follower reconnects to live nodes whose streams have broken.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(250);
/// Number of events that are buffered for a slow follower.
const MAX_BUFFERED_EVENTS: usize = 256;

/// Selects the requested events.
#[derive(Debug, Clone)]
pub(crate) struct EventFilter {
    call: EventsCall,
    reader: Principal,
    /// The owners whose jobs the reader may see, or `None` for all. Events need this restriction because they
    /// contain commands, paths and reasons.
    owners: Option<BTreeSet<String>>,
    /// For each reissued name, the time before which its events are those of an earlier owner.
    hidden_before: BTreeMap<String, u64>,
}

impl EventFilter {
    pub(crate) fn new(cx: &Context<'_>, mut call: EventsCall) -> Result<EventFilter, Refusal> {
        cell_history::complete_job(cx, &mut call.job, call.index)?;
        cell_history::complete_node(cx, &mut call.node);
        cell_history::complete_node(cx, &mut call.about);
        // A worker knows no users, so the requesting node filters its events.
        let owners =
            cx.ledger().readable_owners(&cx.stamp.principal).filter(|_| !cx.cell.peers.is_worker_here());
        let hidden_before = cx.ledger().events_hidden_before(&cx.stamp.principal);
        Ok(EventFilter { call, reader: cx.stamp.principal.clone(), owners, hidden_before })
    }

    /// The client's node checks this, because it is the only one that is sure to know of the reissue.
    fn is_of_earlier_owner(&self, event: &EventRecord) -> bool {
        let reissued_ms = event.owner.as_ref().and_then(|owner| self.hidden_before.get(owner));
        reissued_ms.is_some_and(|&at_ms| clock::parse_rfc3339(&event.time).unwrap_or(0) < at_ms)
    }

    fn takes(&self, event: &EventRecord) -> bool {
        history::selects(&self.call, self.owners.as_ref(), event)
    }

    /// This node's past events, and a receiver of all later ones.
    async fn read(&self, journal: &Journal) -> (Vec<EventRecord>, Receiver<Arc<EventRecord>>) {
        journal.read(self.call.clone(), self.owners.clone()).await
    }

    /// The past events of the whole cell.
    async fn gather(&self, queries: &Queries) -> Result<Arc<Found>, Refusal> {
        let _turn = queries.turn(&self.reader).await;
        let query = Query::Events { call: self.call.clone(), owners: self.owners.clone() };
        let work = cell_history::gather(queries, &query, self.call.node.as_deref(), clock::now().wall_ms);
        let nodes = queries.cell.state().roster.len();
        match nodes > FAN_OUT && self.call.limit() <= MAX_REUSED_EVENTS {
            true => queries.shared(format!("{query:?}"), REUSE_PER_NODE * nodes as u32, work).await,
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
                let message = format!("this reader is too slow: it has missed {missed} events");
                let hint = "covey report events -f --since TIME resumes from that point";
                return Err(Refusal::new(ErrorCode::Invalid, message, Some(hint)));
            }
            Err(RecvError::Closed) => return Ok(None),
        }
    }
}

/// Handles another node's request: sends the past events as one list and, with `follow`, one item for each
/// new event.
pub(crate) async fn stream_local(cx: &Context<'_>, call: EventsCall, out: &mut Out) -> Answered {
    let filter = EventFilter::new(cx, call)?;
    let (past, mut live) = filter.read(cx.journal).await;
    out.item(past).await?;
    while filter.call.follow
        && let Some(event) = next(&mut live, &filter).await?
    {
        out.item(&*event).await?;
    }
    Ok(())
}

/// Sends the past events as one list. With `follow`, sends each event as an item and does not end.
pub(crate) async fn stream_cell(
    cx: &Context<'_>,
    queries: &Queries,
    call: EventsCall,
    out: &mut Sink<'_, List<EventRecord>, EventRecord>,
) -> Answered {
    let mut filter = EventFilter::new(cx, call)?;
    let found = filter.gather(queries).await?;
    let Found { answer, coverage, as_of_ms } = Arc::unwrap_or_clone(found);
    let mut events = answer.events;
    let is_cut_off = events.len() == filter.call.limit() as usize;
    events.retain(|event| !filter.is_of_earlier_owner(event));
    if events.is_empty() {
        names::check(cx, queries, &filter).await?;
    }
    if !filter.call.follow {
        if filter.call.index.is_some() && filter.call.kind.is_none() {
            explain_moves(queries, &filter, &mut events).await?;
        }
        return out.respond(documents::list(as_of_ms, coverage, events)).await;
    }
    // Each node resends its past events, so that none is missed in between. Exclude those that the limit has
    // cut off.
    if is_cut_off {
        filter.call.since_ms =
            events.first().and_then(|first| clock::parse_rfc3339(&first.time)).or(Some(as_of_ms));
    }
    filter.call.last = None;
    let mut passed_on = PassedOn::default();
    for event in events {
        passed_on.is_news(&event);
        out.item(event).await?;
    }
    follow(cx, &filter, passed_on, out).await
}

/// Adds to `accepted` events where the task moved from and why, based on the task's history and the events
/// about its previous node.
///
/// This is needed when there is no `moved` event, because a new placer does not know which tasks a failed
/// node had.
async fn explain_moves(
    queries: &Queries,
    filter: &EventFilter,
    events: &mut [EventRecord],
) -> Result<(), Refusal> {
    for (before, at) in unexplained_moves(events).into_iter().rev().take(MAX_EXPLAINED_MOVES) {
        let from = events[before].node.clone();
        let [since_ms, until_ms] = [before, at].map(|at| clock::parse_rfc3339(&events[at].time));
        let about = Some(from.clone());
        let kind = Some("node_gone".to_string());
        let call = EventsCall { about, kind, since_ms, until_ms, last: Some(20), ..EventsCall::default() };
        let found = EventFilter { call, ..filter.clone() }.gather(queries).await?;
        let is_gone = found.answer.events.iter().any(|event| event.about.as_ref() == Some(&from));
        let event = &mut events[at];
        event.text += &format!("; moved from {from}{}", if is_gone { ", which was gone" } else { "" });
        event
            .detail
            .extend([("from".to_string(), from.into()), ("to".to_string(), event.node.clone().into())]);
    }
    Ok(())
}

/// Returns the positions of consecutive `accepted` events on different nodes, where no event in between
/// explains the move.
fn unexplained_moves(events: &[EventRecord]) -> Vec<(usize, usize)> {
    let mut moves = Vec::new();
    let mut before = None::<usize>;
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
    /// Events from the node: its past events after each connection, and then each new one.
    Events(Vec<EventRecord>),
    /// The stream has broken, or the node is unreachable.
    Over,
    /// The reader is too slow, or is not authorized.
    Refused(Refusal),
}

type Tell = mpsc::Sender<(NodeId, Heard)>;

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

/// Sends the new events of all live nodes.
async fn follow(
    cx: &Context<'_>,
    filter: &EventFilter,
    mut passed_on: PassedOn,
    out: &mut Sink<'_, List<EventRecord>, EventRecord>,
) -> Answered {
    let mut question = cx.with_call(Call::from(calls::ListEvents { filter: filter.call.clone() })).forwarded;
    question.to = ForwardTarget::Node;
    let cell = cx.cell;
    let (tell, mut told) = mpsc::channel(MAX_BUFFERED_EVENTS);
    let mut members = cell.peers.watch();
    let mut followed = BTreeSet::new();
    let mut tasks = JoinSet::new();
    let is_wanted = |node| filter.call.node.as_ref().is_none_or(|only| *only == cell.name(node));
    loop {
        while tasks.try_join_next().is_some() {}
        for node in cell.peers.alive() {
            if !is_wanted(node) || !followed.insert(node) {
                continue;
            }
            if node == cell.me() {
                tasks.spawn(follow_own(cx.journal.clone(), filter.clone(), node, tell.clone()));
            } else {
                tasks.spawn(follow_other(cell.clone(), node, question.clone(), tell.clone()));
            }
        }
        let again = Instant::now() + RECONNECT_INTERVAL;
        loop {
            let (node, heard) = tokio::select! {
                Some(message) = told.recv() => message,
                // Nodes have joined, or are alive again.
                Ok(()) = members.changed() => break,
                () = sleep_until(again) => break,
            };
            // A worker may only report events under its own name, and cannot end the command.
            let is_worker = cell.peers.is_worker(node);
            let mut events = match heard {
                Heard::Events(events) => events,
                Heard::Refused(refusal) if !is_worker => return Err(refusal.into()),
                Heard::Refused(_) | Heard::Over => {
                    followed.remove(&node);
                    continue;
                }
            };
            if is_worker {
                events.iter_mut().for_each(|event| event.node = cell.name(node));
                events.retain(|event| filter.takes(event));
            }
            events.sort_by_key(|event| event.seq);
            events.retain(|event| passed_on.is_news(event) && !filter.is_of_earlier_owner(event));
            for event in events {
                out.item(event).await?;
            }
        }
    }
}

async fn follow_own(journal: Journal, filter: EventFilter, node: NodeId, tell: Tell) {
    let (past, mut live) = filter.read(&journal).await;
    let mut heard = Heard::Events(past);
    // Sending fails when the reader has disconnected.
    while tell.send((node, heard)).await.is_ok() {
        heard = match next(&mut live, &filter).await {
            Ok(Some(event)) => Heard::Events(vec![EventRecord::clone(&event)]),
            Ok(None) => return,
            Err(refusal) => Heard::Refused(refusal),
        };
    }
}

async fn follow_other(cell: agent_member::cell::Cell, node: NodeId, forwarded: ForwardedRequest, tell: Tell) {
    let followed = async {
        let mut answer = forward_to(&cell, node, &forwarded).await?;
        let mut first = true;
        while let Some(reply) = answer.next().await? {
            let Reply::Item(item) = reply else { continue };
            let garbled = |error: serde_json::Error| ForwardError::Broken(error.to_string());
            let heard = match std::mem::take(&mut first) {
                true => Heard::Events(serde_json::from_value(item).map_err(garbled)?),
                false => Heard::Events(vec![serde_json::from_value(item).map_err(garbled)?]),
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
    // This fails only if the reader has disconnected.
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
