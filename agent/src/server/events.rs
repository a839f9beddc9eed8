//! `covey events`: the events of all nodes, ordered by time.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use host::clock;
use placement::{
    ids::{JobKey, NodeId},
    ledger::{Refusal, RequestStamp},
};
use serde_json::{Value, json};
use tokio::{
    sync::{broadcast::error::RecvError, mpsc},
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep_until, timeout},
};
use wire::{
    EventRecord, JobName, Reply,
    documents::Coverage,
    peer_request::{ForwardTarget, ForwardedRequest},
};

use super::{
    Out, Services, Stopped,
    access::Reader,
    change::key,
    forward::{ForwardError, pass},
    member::find,
};
use crate::{api, journal::Journal};

/// Timeout for a node's past events. A node that exceeds it is listed as missing; a follower can still
/// receive its events later.
const PAST_EVENTS_TIMEOUT: Duration = Duration::from_millis(500);
/// Interval at which a follower reconnects to live nodes whose streams have broken.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(250);
/// Number of events that are buffered for a slow follower.
const MAX_BUFFERED_EVENTS: usize = 256;

/// Selects the requested events.
#[derive(Debug, Clone)]
pub(super) struct EventFilter {
    pub(super) job: Option<JobName>,
    pub(super) node: Option<String>,
    pub(super) since_ms: Option<u64>,
    reader: Reader,
}

impl EventFilter {
    /// Completes the job's name with its owner. A name without an owner is a job of the requesting principal.
    pub(super) fn of(
        services: &Services,
        stamp: &RequestStamp,
        (job, node, since_ms): (Option<JobName>, Option<String>, Option<u64>),
    ) -> EventFilter {
        let whole = |job: JobName| {
            let JobKey { owner, name } = key(stamp, &job);
            JobName { owner: Some(owner), name }
        };
        EventFilter { job: job.map(whole), node, since_ms, reader: Reader::new(services, stamp) }
    }

    /// Whether the filter selects an event. The node is not checked: the events are those of one node.
    fn takes(&self, event: &EventRecord) -> bool {
        let of_job = self.job.as_ref().is_none_or(|wanted| {
            event
                .job
                .as_deref()
                .is_some_and(|job| job == wanted.name || placement::ids::base_name(job) == wanted.name)
                && wanted.owner.as_ref().is_none_or(|o| event.owner.as_ref() == Some(o))
        });
        let since = self.since_ms.map(clock::rfc3339);
        // All times have the same format, so they can be compared as text.
        of_job && since.is_none_or(|since| event.time >= since) && self.reader.sees(event.owner.as_deref())
    }
}

/// This node's events: the past ones as a list, then each new event.
struct Own {
    journal: Journal,
    filter: EventFilter,
}

impl Own {
    fn past(&self) -> (Vec<EventRecord>, tokio::sync::broadcast::Receiver<Arc<EventRecord>>) {
        let (past, live) = self.journal.read();
        (past.iter().filter(|event| self.filter.takes(event)).map(|e| EventRecord::clone(e)).collect(), live)
    }
}

/// The next event that the filter selects, or `None` if the agent is stopping.
async fn next(
    live: &mut tokio::sync::broadcast::Receiver<Arc<EventRecord>>,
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
pub(super) async fn here(
    services: &Services,
    filter: EventFilter,
    follow: bool,
    out: &mut Out,
) -> Result<(), Stopped> {
    let own = Own { journal: services.journal.clone(), filter };
    let (past, mut live) = own.past();
    out.item(json!(past)).await?;
    while follow && let Some(event) = next(&mut live, &own.filter).await? {
        out.item(json!(*event)).await?;
    }
    Ok(())
}

/// Sends the past events as one list. With `follow`, sends each event as an item and does not end.
pub(super) async fn all(
    services: &Services,
    forwarded: &ForwardedRequest,
    filter: EventFilter,
    follow: bool,
    out: &mut Out,
) -> Result<(), Stopped> {
    let only = match &filter.node {
        Some(name) => Some(find(&services.cell.ledger.state(), name)?),
        None => None,
    };
    let forwarded = ForwardedRequest { to: ForwardTarget::Node, ..forwarded.clone() };
    match follow {
        true => Following::new(services, forwarded, filter, only).run(out).await,
        false => out.item(past(services, &forwarded, filter, only).await).await,
    }
}

async fn past(
    services: &Services,
    forwarded: &ForwardedRequest,
    filter: EventFilter,
    only: Option<NodeId>,
) -> Value {
    let (cell, me) = (&services.cell, services.cell.me());
    let ledger = services.cell.ledger.state();
    let wanted: BTreeSet<NodeId> = match only {
        Some(node) => [node].into(),
        // This node is added because it may have been removed from the roster; its past events remain.
        None => ledger.roster.keys().copied().chain([me]).collect(),
    };
    let mut missing: BTreeMap<NodeId, String> = wanted.iter().map(|node| (*node, cell.name(*node))).collect();
    let mut events = Vec::new();
    let mut asked = JoinSet::new();
    for node in wanted {
        if node == me {
            events.extend(Own { journal: services.journal.clone(), filter: filter.clone() }.past().0);
            missing.remove(&me);
        } else if cell.peers.is_alive(node) {
            let (cell, forwarded) = (cell.clone(), forwarded.clone());
            asked.spawn(async move {
                let list = async { pass(&cell, node, &forwarded).await?.document().await };
                (node, timeout(PAST_EVENTS_TIMEOUT, list).await)
            });
        }
    }
    while let Some(answer) = asked.join_next().await {
        let Ok((node, Ok(Ok(list)))) = answer else { continue };
        match serde_json::from_value::<Vec<EventRecord>>(list) {
            Ok(list) => {
                events.extend(list);
                missing.remove(&node);
            }
            Err(error) => tracing::warn!("the events of {} make no sense: {error}", cell.name(node)),
        }
    }
    sort(&mut events);
    let missing: Vec<String> = missing.into_values().collect();
    json!(api::list(clock::now().wall_ms, Coverage::without(missing), events))
}

/// Orders by time, then by node, then by the node's sequence number.
fn sort(events: &mut [EventRecord]) {
    events.sort_by(|a, b| (&a.time, &a.node, a.seq).cmp(&(&b.time, &b.node, b.seq)));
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
    only: Option<NodeId>,
    tell: mpsc::Sender<(NodeId, Heard)>,
    heard: mpsc::Receiver<(NodeId, Heard)>,
    /// The nodes that are followed now.
    nodes: BTreeMap<NodeId, AbortHandle>,
    passed_on: PassedOn,
}

/// The last event of each node that was sent to the reader. A node sends its past events again after a
/// reconnection, so duplicates must be dropped.
#[derive(Debug, Default)]
struct PassedOn(BTreeMap<NodeId, u64>);

impl PassedOn {
    fn is_news(&mut self, node: NodeId, event: &EventRecord) -> bool {
        let news = self.0.get(&node).is_none_or(|last| event.seq > *last);
        if news {
            self.0.insert(node, event.seq);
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
    fn new(
        services: &'a Services,
        forwarded: ForwardedRequest,
        filter: EventFilter,
        only: Option<NodeId>,
    ) -> Following<'a> {
        let (tell, heard) = mpsc::channel(MAX_BUFFERED_EVENTS);
        let (nodes, passed_on) = (BTreeMap::new(), PassedOn::default());
        Following { services, forwarded, filter, only, tell, heard, nodes, passed_on }
    }

    async fn run(mut self, out: &mut Out) -> Result<(), Stopped> {
        self.begin(out).await?;
        let mut members = self.services.cell.peers.watch();
        let mut again = Instant::now() + RECONNECT_INTERVAL;
        loop {
            tokio::select! {
                heard = self.heard.recv() => match heard {
                    Some((node, heard)) => {
                        let events = self.take(node, heard)?;
                        self.pass_on(node, events, out).await?;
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

    /// Sends the past events of all nodes that answer before the timeout, in order.
    async fn begin(&mut self, out: &mut Out) -> Result<(), Stopped> {
        self.ask();
        let until = Instant::now() + PAST_EVENTS_TIMEOUT;
        let mut waiting: Vec<NodeId> = self.nodes.keys().copied().collect();
        let mut all: Vec<(NodeId, EventRecord)> = Vec::new();
        while !waiting.is_empty() {
            let heard = tokio::select! {
                heard = self.heard.recv() => heard,
                () = sleep_until(until) => break,
            };
            let Some((node, heard)) = heard else { break };
            waiting.retain(|waiting| *waiting != node);
            all.extend(self.take(node, heard)?.into_iter().map(|event| (node, event)));
        }
        all.sort_by(|(_, a), (_, b)| (&a.time, &a.node, a.seq).cmp(&(&b.time, &b.node, b.seq)));
        for (node, event) in all {
            self.pass_on(node, vec![event], out).await?;
        }
        Ok(())
    }

    fn take(&mut self, node: NodeId, heard: Heard) -> Result<Vec<EventRecord>, Refusal> {
        match heard {
            Heard::Past(mut events) => {
                sort(&mut events);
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

    async fn pass_on(
        &mut self,
        node: NodeId,
        events: Vec<EventRecord>,
        out: &mut Out,
    ) -> Result<(), Stopped> {
        for event in events {
            if self.passed_on.is_news(node, &event) {
                out.item(json!(event)).await?;
            }
        }
        Ok(())
    }

    /// Follows all live nodes that are not followed yet.
    fn ask(&mut self) {
        let cell = &self.services.cell;
        for node in cell.peers.alive().into_iter().filter(|node| self.only.is_none_or(|only| only == *node)) {
            if self.nodes.contains_key(&node) {
                continue;
            }
            let tell = self.tell.clone();
            let task = if node == cell.me() {
                let own = Own { journal: self.services.journal.clone(), filter: self.filter.clone() };
                tokio::spawn(follow_own(own, node, tell))
            } else {
                tokio::spawn(follow_other(cell.clone(), node, self.forwarded.clone(), tell))
            };
            self.nodes.insert(node, task.abort_handle());
        }
    }
}

async fn follow_own(own: Own, node: NodeId, tell: mpsc::Sender<(NodeId, Heard)>) {
    let (past, mut live) = own.past();
    let mut heard = Heard::Past(past);
    // Sending fails when the reader has disconnected.
    while tell.send((node, heard)).await.is_ok() {
        heard = match next(&mut live, &own.filter).await {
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
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn event(time: &str, node: &str, seq: u64) -> EventRecord {
        let event = json!({"time": time, "node": node, "seq": seq, "kind": "started", "text": "", "job": "web",
            "owner": "ann"});
        serde_json::from_value(event).unwrap()
    }

    #[test]
    fn events_go_by_time_then_node_then_number() {
        let mut events = vec![event("2", "b", 1), event("1", "b", 9), event("2", "a", 7), event("2", "a", 5)];
        sort(&mut events);
        let order: Vec<_> = events.iter().map(|e| (e.node.as_str(), e.seq)).collect();
        assert_eq!(order, [("b", 9), ("a", 5), ("a", 7), ("b", 1)]);
    }

    #[test]
    fn what_a_node_tells_again_is_no_news() {
        let mut passed_on = PassedOn::default();
        let mut news = |node, seq| passed_on.is_news(NodeId(node), &event("1", "a", seq));
        assert!(news(1, 0) && news(1, 5) && news(2, 0));
        // The stream broke. After the reconnection, the node sends its past events again.
        assert!(!news(1, 0) && !news(1, 5) && news(1, 6));
    }

    #[test]
    fn a_filter_takes_a_job_of_its_owner_since_a_time() {
        let job = |owner: &str, name: &str| JobName { owner: Some(owner.into()), name: name.into() };
        let filter = |job, since_ms| EventFilter { job, node: None, since_ms, reader: Reader::default() };
        let event = event("1970-01-01T00:00:05.000Z", "a", 1);
        assert!(filter(None, None).takes(&event));
        assert!(filter(Some(job("ann", "web")), Some(5_000)).takes(&event));
        assert!(!filter(Some(job("bob", "web")), None).takes(&event));
        assert!(!filter(Some(job("ann", "db")), None).takes(&event));
        assert!(!filter(None, Some(6_000)).takes(&event));
        // Who may not read the job does not see its events.
        let reader = Reader { owners: Some(["bob".to_string()].into()) };
        assert!(!EventFilter { reader, ..filter(None, None) }.takes(&event));
    }
}
