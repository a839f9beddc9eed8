//! The events of this node, for users. The journal numbers them, and passes them to the history and to followers.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt::Display,
    sync::{Arc, Mutex},
};

use agent_core::{explain::doctor::tenants, fair};
use api::{EventRecord, EventsCall};
use history::{History, bounded};
use host::{clock, sync::locked};
use model::ids::Principal;
use tokio::sync::{Notify, broadcast};
use wire::{
    diagnosis::{NodeWarning, ReachedLimit},
    observe::history::Query,
};

pub use agent_core::event::{of_admins, of_cell, of_job, of_node};

/// How many events a follower can lag behind. Beyond that, it misses events and is told how many.
const MAX_BUFFERED_EVENTS: usize = 1_024;
/// Sequence numbers that are skipped at a start. If an agent is killed, followers may have received events
/// that were not on disk yet, and their numbers must not be used again.
const SKIPPED_NUMBERS: u64 = 1_000;
/// The kind of an event that reports a limitation of the node.
pub const WARNING: &str = "warning";
/// The number of recent warnings kept for `covey cell doctor`.
const MAX_WARNINGS: usize = 32;

/// A handle to the node's events; cheap to clone.
#[derive(Clone)]
pub struct Journal {
    node: Arc<str>,
    state: Arc<Mutex<State>>,
    live: broadcast::Sender<Arc<EventRecord>>,
    history: History,
    limit_reached: Arc<Notify>,
}

#[derive(Default)]
struct State {
    next: u64,
    /// The current warnings, oldest first and without duplicates.
    warnings: VecDeque<NodeWarning>,
    tenant_limits: TenantLimits,
}

impl Journal {
    /// Creates the journal. `last_seq` is the sequence number of the last stored event.
    pub fn new(node: &str, last_seq: u64, history: History) -> Journal {
        // Start at the current time or higher, so that numbers keep growing even if the history was lost or a
        // new node reuses an old name.
        let next = (last_seq + SKIPPED_NUMBERS).max(clock::now().wall_ms);
        Journal {
            node: node.into(),
            state: Arc::new(Mutex::new(State { next, ..State::default() })),
            limit_reached: Arc::default(),
            live: broadcast::channel(MAX_BUFFERED_EVENTS).0,
            history,
        }
    }

    /// Where the events are stored.
    pub fn history(&self) -> &History {
        &self.history
    }

    /// Adds an event that a user has caused.
    pub fn by(&self, user: &Principal, event: EventRecord) {
        self.add(EventRecord { by: Some(user.name().into()), ..event });
    }

    /// Adds an event about this node.
    pub fn node(&self, kind: &str, text: String) {
        self.add(of_node(kind, &self.node, text));
    }

    /// Adds an event about this node. If it has an `owner`, it is hidden like that owner's jobs.
    pub fn node_for(&self, owner: Option<String>, kind: &str, text: String) {
        self.add(EventRecord { owner, ..of_node(kind, &self.node, text) });
    }

    /// Adds a warning about a limitation of the node, and writes it to the log.
    pub fn warn(&self, text: String) {
        tracing::warn!("{text}");
        self.node(WARNING, text);
    }

    /// Reports the result of a repeated operation. The first failure adds the warning "WHAT: WHY", further
    /// failures only update it, and a success withdraws it.
    pub fn warn_while(&self, what: &str, failure: Option<impl Display>) {
        let prefix = format!("{what}: ");
        let text = failure.map(|why| bounded(of_cell(WARNING, format!("{prefix}{why}"))).text);
        let mut state = locked(&self.state);
        match (state.warnings.iter().position(|warned| warned.text.starts_with(&prefix)), text) {
            (Some(at), text) => {
                state.warnings.remove(at);
                state.warnings.extend(text.map(|text| NodeWarning {
                    text,
                    at_ms: clock::now().wall_ms,
                    stuck: false,
                }));
            }
            (None, Some(text)) => {
                drop(state);
                self.warn(text);
            }
            (None, None) => {}
        }
    }

    /// Like a failure in `warn_while`, but `covey cell doctor` shows a problem instead of a note.
    pub fn report_stuck(&self, what: &str, why: impl Display) {
        self.warn_while(what, Some(why));
        let prefix = format!("{what}: ");
        let mut state = locked(&self.state);
        for warned in &mut state.warnings {
            warned.stuck |= warned.text.starts_with(&prefix);
        }
    }

    /// Withdraws a warning from `warn_while` when the operation is no longer attempted.
    pub fn withdraw(&self, what: &str) {
        self.warn_while(what, None::<&str>);
    }

    /// The warnings that were not withdrawn, each with the time of its last occurrence, oldest first.
    pub fn warnings(&self) -> Vec<NodeWarning> {
        locked(&self.state).warnings.iter().cloned().collect()
    }

    /// Adds an event, with the time and this node as its writer.
    pub fn add(&self, record: EventRecord) {
        // What a user has done is always recorded. The audit log limits their changes.
        if record.by.is_none() && record.owner.as_deref().is_some_and(|owner| !self.admits_event(owner)) {
            return;
        }
        let mut record = bounded(record);
        let at_ms = clock::now().wall_ms;
        record.node = self.node.to_string();
        record.time = clock::rfc3339(at_ms);
        let mut state = locked(&self.state);
        if record.kind == WARNING {
            state.warnings.retain(|warned| warned.text != record.text);
            if state.warnings.len() == MAX_WARNINGS {
                state.warnings.pop_front();
            }
            state.warnings.push_back(NodeWarning { text: record.text.clone(), at_ms, stuck: false });
        }
        record.seq = state.next;
        state.next += 1;
        let record = Arc::new(record);
        // Sent under the lock, so that followers and the history receive the events in order.
        self.history.add_event(EventRecord::clone(&record));
        // This fails only if nobody is following the events.
        let _ = self.live.send(record);
    }

    /// Returns the matching events so far, oldest first, and a receiver for all later ones. An event may
    /// appear in both.
    ///
    /// `owners` restricts the stored events to those owners' jobs; `None` means no restriction.
    pub async fn read(
        &self,
        call: EventsCall,
        owners: Option<BTreeSet<String>>,
    ) -> (Vec<EventRecord>, broadcast::Receiver<Arc<EventRecord>>) {
        let live = self.live.subscribe();
        (self.history.read(Query::Events { call, owners }, None).await.events, live)
    }
}

// The limits that tenants have recently reached on this node.

/// How long a limit is shown after it was last reported.
const SHOWN_MS: u64 = 300_000;
const MAX_REMEMBERED: usize = 1_024;
/// The maximum number of events about a tenant's jobs in one window. It is a quarter of the history's write buffer.
const MAX_EVENTS: u32 = 3_000;
const EVENT_WINDOW_MS: u64 = 30_000;

#[derive(Default)]
struct TenantLimits {
    /// The last report for each owner and resource.
    reports: BTreeMap<(String, String), Report>,
    /// The recent events of each tenant who has run a task on this node.
    events: BTreeMap<String, EventWindow>,
}

#[derive(Default)]
struct EventWindow {
    start_ms: u64,
    count: u32,
}

struct Report {
    reached: ReachedLimit,
    at_ms: u64,
}

impl TenantLimits {
    /// Records a report, and returns whether it is new.
    fn add(&mut self, reached: ReachedLimit, now_ms: u64) -> bool {
        self.expire(now_ms);
        let key = (reached.owner.clone(), reached.resource.clone());
        let has_room = self.reports.len() < MAX_REMEMBERED || self.reports.contains_key(&key);
        has_room && self.reports.insert(key, Report { reached, at_ms: now_ms }).is_none()
    }

    /// Counts an event of `owner`, and returns whether it is within their limit.
    fn count_event(&mut self, owner: &str, now_ms: u64) -> bool {
        let Some(window) = self.events.get_mut(owner) else { return true };
        if now_ms.saturating_sub(window.start_ms) >= EVENT_WINDOW_MS {
            *window = EventWindow { start_ms: now_ms, count: 0 };
        }
        window.count = window.count.saturating_add(1);
        window.count <= MAX_EVENTS
    }

    fn current(&mut self, now_ms: u64) -> Vec<ReachedLimit> {
        self.expire(now_ms);
        let all: Vec<ReachedLimit> = self.reports.values().map(|report| report.reached.clone()).collect();
        fair::take(all, tenants::MAX_LIMITS, |reached| reached.owner.clone())
    }

    fn expire(&mut self, now_ms: u64) {
        self.reports.retain(|_, report| now_ms.saturating_sub(report.at_ms) < SHOWN_MS);
    }
}

impl Journal {
    /// Reports that `owner` has reached a limit on this node. `covey why` and `covey cell doctor` show it until five
    /// minutes after the last report. Only the first report adds an event, so callers may repeat it freely.
    ///
    /// For example, `tenant_limit("ann", "disk space", "2 GiB", Some("node-disk=SIZE"))` reads "ann has reached
    /// their limit of disk space on h1 (2 GiB)". `option` is the argument of `covey user quota set` that raises it.
    pub fn tenant_limit(
        &self,
        owner: &str,
        resource: &'static str,
        limit: impl Display,
        option: Option<&str>,
    ) {
        let reached = ReachedLimit {
            owner: owner.to_owned(),
            resource: resource.to_owned(),
            limit: limit.to_string(),
            option: option.map(str::to_owned),
        };
        let text = tenants::describe(&reached, &self.node);
        let is_new = locked(&self.state).tenant_limits.add(reached, clock::now().mono_ms);
        if is_new {
            self.node("tenant_limit", text);
            self.limit_reached.notify_one();
        }
    }

    /// Forgets the limits that `owner` has reached, because they have changed. One that still holds is reported again.
    pub fn forget_tenant_limits(&self, owner: &str) {
        locked(&self.state).tenant_limits.reports.retain(|(other, _), _| other != owner);
        self.request_self_check();
    }

    /// Forgets that `owner` has reached their limit of `resource`, if that was another limit than `limit`.
    pub fn forget_older_tenant_limit(&self, owner: &str, resource: &str, limit: &str) {
        let key = (owner.to_owned(), resource.to_owned());
        let mut state = locked(&self.state);
        let reports = &mut state.tenant_limits.reports;
        if reports.get(&key).is_some_and(|report| report.reached.limit != limit) {
            reports.remove(&key);
            drop(state);
            self.request_self_check();
        }
    }

    /// Sets whether `owner` is a tenant, whose events are dropped beyond a rate.
    pub fn set_tenant(&self, owner: &str, is_tenant: bool) {
        let mut state = locked(&self.state);
        if is_tenant {
            state.tenant_limits.events.entry(owner.to_owned()).or_default();
        } else {
            state.tenant_limits.events.remove(owner);
        }
    }

    /// Returns whether a further event about a job of `owner` may be recorded.
    fn admits_event(&self, owner: &str) -> bool {
        let is_admitted = locked(&self.state).tenant_limits.count_event(owner, clock::now().mono_ms);
        if !is_admitted {
            self.tenant_limit(owner, "events", format!("{MAX_EVENTS} in {} s", EVENT_WINDOW_MS / 1000), None);
        }
        is_admitted
    }

    /// The limits that tenants have recently reached.
    pub fn tenant_limits(&self) -> Vec<ReachedLimit> {
        locked(&self.state).tenant_limits.current(clock::now().mono_ms)
    }

    /// Makes the node check itself now, so that `covey why` shows a change without delay.
    pub fn request_self_check(&self) {
        self.limit_reached.notify_one();
    }

    /// Waits until a tenant reaches a further limit, or a self-check is requested. Only one caller may wait.
    pub async fn next_tenant_limit(&self) {
        self.limit_reached.notified().await;
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use model::ids::NodeId;

    use super::*;

    fn open(dir: &std::path::Path) -> Journal {
        let (history, last_seq) = History::open(dir, NodeId(1), "n1", Box::new(|| i64::MAX)).unwrap();
        Journal::new("n1", last_seq, history)
    }

    /// A user whose request is denied chooses the contents of the event: here names of 1 MB.
    #[tokio::test]
    async fn what_users_put_into_events_is_cut() {
        let temp = tempfile::tempdir().unwrap();
        let journal = open(temp.path());
        let long = "ä".repeat(500_000);
        journal.node("denied", format!("ann: the job root/{long} is not its own"));
        let job = model::ids::JobKey { owner: long.clone(), name: long.clone() };
        journal.by(&Principal(long.clone()), of_job("volume_removed", &job, long.clone()));
        journal.warn(long);
        assert!(journal.warnings()[0].text.len() < 1_100);
        let (events, _) = journal.read(EventsCall::default(), None).await;
        assert!(events[0].text.starts_with("ann: the job root/ää") && events[0].text.ends_with('…'));
        assert!(events.iter().all(|event| serde_json::to_vec(event).unwrap().len() < 2_000));
    }

    #[tokio::test]
    async fn a_warning_ends_with_its_cause() {
        let temp = tempfile::tempdir().unwrap();
        let journal = open(temp.path());
        let after = |failure: Option<&str>| {
            journal.warn_while("cannot write", failure);
            journal.warnings().into_iter().map(|warned| warned.text).collect::<Vec<_>>()
        };
        journal.warn("it is dark".into());
        assert_eq!(after(Some("full")), ["it is dark", "cannot write: full"]);
        assert_eq!(after(Some("read-only")), ["it is dark", "cannot write: read-only"]);
        assert_eq!(after(None), ["it is dark"]);
        assert_eq!(after(Some("full")), ["it is dark", "cannot write: full"]);
        assert_eq!(journal.read(EventsCall::default(), None).await.0.len(), 3);
    }

    #[tokio::test]
    async fn the_next_agent_has_the_events_but_not_the_warnings() {
        let temp = tempfile::tempdir().unwrap();
        let journal = open(temp.path());
        ["it is dark", "it is cold", "it is dark"].into_iter().for_each(|text| journal.warn(text.into()));
        let warned: Vec<String> = journal.warnings().into_iter().map(|warned| warned.text).collect();
        assert_eq!(warned, ["it is cold", "it is dark"]);
        journal.history().close().await;

        let journal = open(temp.path());
        assert_eq!(journal.warnings(), []);
        journal.node("agent_started", "again".into());
        let (events, _) = journal.read(EventsCall::default(), None).await;
        assert_eq!(events.len(), 4);
        assert!(events[3].seq >= events[2].seq + SKIPPED_NUMBERS);
    }
}

#[cfg(test)]
mod tenant_limits_tests {
    use super::*;

    #[test]
    fn a_tenants_limit_is_new_once_and_is_shown_until_its_reports_end() {
        let reached = ReachedLimit { owner: "ann".into(), ..ReachedLimit::default() };
        let mut limits = TenantLimits::default();
        assert!(limits.add(reached.clone(), 0));
        assert!(!limits.add(reached.clone(), 10));
        assert_eq!(limits.current(SHOWN_MS), [reached]);
        assert!(limits.current(SHOWN_MS + 10).is_empty());
    }

    #[test]
    fn only_a_tenants_events_are_limited_and_only_for_a_while() {
        let mut limits = TenantLimits::default();
        limits.events.insert("ann".into(), EventWindow::default());
        assert!((0..MAX_EVENTS).all(|_| limits.count_event("ann", 0) && limits.count_event("root", 0)));
        assert!(!limits.count_event("ann", 1) && limits.count_event("root", 1));
        assert!(limits.count_event("ann", EVENT_WINDOW_MS));
    }
}
