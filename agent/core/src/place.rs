//! The placer's state machine. It compares the ledger with the nodes' reports, and produces commands for
//! nodes and entries for the ledger. The rules are in docs/protocol.md.
//!
//! [`PlacerCore::handle_all`] lists the stages of its work in their order, and `timers` lists all reasons for
//! which it wakes up without an event.
//!
//! - `session` applies the nodes' reports, and `link` and `timeouts` decide when a silent node is gone.
//! - `instruct` executes a plan. `brake` limits replacements, and `rebalance` starts moves to returned nodes.
//! - `strict` (leases of strict singletons), `workers`, `storage`, `resources`, `releases`, `operations`, `one_off`,
//!   `schedules`, `freeze` and `services` each keep one more thing up to date.
//! - `status`, `jobs` and `preview` serve user queries. `leaderless` does so while no placer is active.
//! - `lease` decides when this node is the placer, which needs an applied activation and a recent quorum
//!   (PROTOCOL activation, placer-lease). The agent sends `Activated` and `Deposed` accordingly, and other
//!   events only between the two.
//! - `node_liveness` combines the roster with membership.

mod brake;
mod freeze;
mod instruct;
mod jobs;
mod leaderless;
pub mod lease;
mod link;
pub mod node_liveness;
mod node_times;
mod one_off;
mod operations;
mod preview;
mod rebalance;
mod release_events;
mod releases;
pub(crate) mod resources;
mod schedules;
mod services;
mod session;
pub(crate) mod status;
mod storage;
mod strict;
mod timeouts;
mod timers;
mod workers;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use ledger::{Command, Completion, Ledger};
use model::{
    ids::{Activation, JobKey, NodeId, TaskKey, Uid},
    time::Now,
};
use placement::{
    intent::{Intent, Verdict},
    plan::{Plan, Planner},
    view::{NodeStatus, NodeView, ProxyVerdict, StepId, View},
};
use wire::{FromAgent, SessionId, ToAgent, load::NodeLoad};

use self::status::last_reports;
use crate::network::services::ServiceList;
use link::Link;

pub use self::status::rollout_status::RolloutStatus;
pub use self::status::rows::{NodeRow, TaskRow};
pub use self::status::scaling_status::last_count_change;
pub(crate) use self::status::update_status::needs_approval;
pub use estimate::count::INTERVAL_MS as LOAD_INTERVAL_MS;
pub use leaderless::self_report;
pub use link::{MAX_OPENING_SESSIONS, MIN_SUSPICION_MS};
pub use preview::{describe_changes, preview_jobs};
pub use release_events::release_events;
pub use storage::mirrors::mirror_events;

/// The inputs of the placer.
#[derive(Debug, Clone, PartialEq)]
pub enum PlacerEvent {
    /// This node's activation entry is applied (PROTOCOL activation).
    Activated {
        activation: Activation,
        ledger: Arc<Ledger>,
    },
    /// The services that this node knew when it became the placer. Sent after `Activated`.
    EarlierServices(ServiceList),
    /// The new ledger state, after an entry was applied.
    Ledger(Arc<Ledger>),
    /// The node accepted this placer's `Hello`.
    SessionOpened {
        node: NodeId,
        session: SessionId,
    },
    Report {
        node: NodeId,
        message: Box<FromAgent>,
    },
    SessionClosed {
        node: NodeId,
        session: SessionId,
    },
    /// Membership sees the node as alive.
    MemberAlive(NodeId),
    /// Membership has declared the node dead.
    MemberDead(NodeId),
    /// A dead member's machine is unreachable too, so its agent is not merely restarting or slow.
    MachineSilent(NodeId),
    /// The verdicts of all gates on the proxy's metrics. They replace the earlier verdicts.
    ProxyGates(BTreeMap<Uid, ProxyVerdict>),
    /// The responses to one round of load queries.
    Loads(BTreeMap<NodeId, NodeLoad>),
    /// This node is no longer the placer: there is another one, or it has lost its quorum.
    Deposed,
    /// The timer from the last `SetTimer` expired.
    TimerFired,
}

/// The outputs of the placer.
#[derive(Debug, Clone, PartialEq)]
pub enum PlacerAction {
    /// Send on the node's session, in order.
    Send { node: NodeId, message: ToAgent },
    /// Close the session. The full report of the next one will show the node's state.
    CloseSession { node: NodeId, session: SessionId },
    /// Propose an entry for the ledger. If that fails, the placer proposes it again.
    Propose(Command),
    /// What users see may have changed.
    ViewChanged,
    /// Send `TimerFired` at this monotonic time. Replaces the previous timer.
    SetTimer { mono_ms: u64 },
}

/// Settings of the placer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PlacerConfig {
    /// A member counts as gone this long after both its death verdict and its last message
    /// (PROTOCOL node-gone).
    pub lost_after_ms: u64,
    /// A member that is alive but has not reported for this long, and for `lost_after_ms`, is gone for
    /// placement (PROTOCOL node-gone).
    pub silent_after_ms: u64,
    /// A new placer waits at most this long for the first reports of live members before it places new tasks. Otherwise the
    /// first node to report would get all of them.
    pub gather_timeout_ms: u64,
    /// An autoscaled service keeps the highest count that it has needed within this time (PROTOCOL scale-down).
    pub scale_window_ms: u64,
    /// For tests: panics if a plan or the service list differs from the one made from scratch.
    pub checks_plans: bool,
}

impl Default for PlacerConfig {
    fn default() -> Self {
        PlacerConfig {
            lost_after_ms: 1_000,
            silent_after_ms: 10_000,
            gather_timeout_ms: 200,
            scale_window_ms: estimate::count::WINDOW_MS,
            checks_plans: false,
        }
    }
}

/// The placer's state machine. It ignores all events until it receives `Activated`.
#[derive(Debug, Default)]
pub struct PlacerCore {
    config: PlacerConfig,
    active: Option<Active>,
}

/// The state of one activation. Dropped when it ends.
#[derive(Debug, Default)]
struct Active {
    config: PlacerConfig,
    activation: Activation,

    // The inputs of planning, and its result.
    ledger: Arc<Ledger>,
    intent: Intent,
    view: View,
    planner: Planner,
    plan: Plan,
    sent: Sent,

    // The contact with the nodes.
    links: BTreeMap<NodeId, Link>,
    takeover: Takeover,
    /// The nodes that have changed or reached their deadline in this step, and those that have a refusal. Only these are
    /// looked at after each event.
    watched: BTreeSet<NodeId>,
    /// When each silent node must be watched again. Its real deadline may have become later since.
    deadlines: node_times::NodeTimes,

    // What is remembered of earlier reports.
    /// The last report of each wanted or finished task, and its node.
    last: last_reports::LastReports,
    /// The tasks in `last` that are neither wanted nor finished. They are dropped when the next ledger is
    /// applied.
    last_unwanted: BTreeSet<TaskKey>,
    /// The usage profiles of jobs, merged from the nodes' reports. They are kept only in memory.
    profiles: BTreeMap<JobKey, resources::profiles::MergedProfile>,

    // The state of the individual features, each managed by its own module.
    sizes: resources::sizing::SizeReviews,
    /// The services whose count follows their load.
    autoscaled: BTreeMap<JobKey, resources::scaling::Autoscaled>,
    services: services::Sharing,
    schedules: schedules::Schedules,
    releases: releases::ReleaseReviews,
    operations: operations::OperationReviews,
    one_offs: one_off::OneOffs,
    losses: brake::Losses,
    returns: rebalance::Returns,
    singletons: strict::Singletons,
    volumes: storage::volumes::VolumeBookkeeping,
    mirrors: storage::mirrors::MirrorBookkeeping,
    workers: workers::Workers,

    // The output.
    /// The time of the last `SetTimer`. `None` once that timer has fired, or if there is no deadline.
    wake: Option<u64>,
    /// The actions of the events that are being handled.
    out: Vec<PlacerAction>,
}

/// How far a new placer has come in contacting the members. Times are monotonic.
#[derive(Debug, Default)]
struct Takeover {
    /// The time of the activation.
    since_ms: u64,
    /// The time at which the placer last opened a first session with a queued member, or 0 if none had to queue.
    turn_ms: u64,
    /// The members that are not known to be dead, and whose first report is still missing.
    awaited: BTreeSet<NodeId>,
}

/// What the placer remembers of the plans that it has carried out, beyond what the planner needs in the `View`.
#[derive(Debug, Default)]
struct Sent {
    /// Sequence number of the next generation (PROTOCOL generations).
    next_seq: u64,
    /// Completions that were proposed and are not yet applied.
    completing: BTreeMap<TaskKey, Completing>,
    /// Stops that were sent in the open session. The next session repeats them (PROTOCOL final-stop).
    stops: BTreeSet<(NodeId, TaskKey)>,
    /// Why each task in `View::destinations` is moving. It is kept here because a task that stops immediately
    /// never reports the reason.
    move_reasons: BTreeMap<TaskKey, String>,
}

/// A proposed completion of a task. A lost proposal cannot be detected, so it is kept and proposed again until the ledger shows
/// it or a newer state.
#[derive(Debug)]
struct Completing {
    done: Completion,
    /// When to retry the proposal.
    again_ms: u64,
}

/// What must follow an event.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Effect {
    Nothing,
    /// Only displayed values changed, so no new plan is needed.
    Shown,
    Replan,
}

impl PlacerCore {
    pub fn new(config: PlacerConfig) -> PlacerCore {
        PlacerCore { config, active: None }
    }

    /// Sets [`PlacerConfig::gather_timeout_ms`] for the following activations.
    pub fn set_gather_timeout(&mut self, timeout_ms: u64) {
        self.config.gather_timeout_ms = timeout_ms;
    }

    /// Returns the current activation, or `None` if this node is not the placer.
    pub fn activation(&self) -> Option<Activation> {
        self.active.as_ref().map(|a| a.activation)
    }

    /// Returns the desired and the reported state, or `None` if this node is not the placer.
    pub fn view(&self) -> Option<(&Intent, &View)> {
        self.active.as_ref().map(|a| (&a.intent, &a.view))
    }

    /// Returns the ledger that the view is based on, or `None` if this node is not the placer.
    pub fn ledger(&self) -> Option<Arc<Ledger>> {
        self.active.as_ref().map(|a| a.ledger.clone())
    }

    /// The newest plan, which says why tasks are pending.
    pub fn plan(&self) -> Option<&Plan> {
        self.active.as_ref().map(|a| &a.plan)
    }

    /// Handles one event. The returned actions must be executed in order.
    pub fn handle(&mut self, now: Now, event: PlacerEvent) -> Vec<PlacerAction> {
        self.handle_all(now, [event])
    }

    /// Handles a batch of events, and plans only once for all of them.
    ///
    /// The stages first bring the view up to date, then plan, and then act on the result. Each stage runs for
    /// every batch, and checks for itself whether it has work.
    pub fn handle_all(
        &mut self,
        now: Now,
        events: impl IntoIterator<Item = PlacerEvent>,
    ) -> Vec<PlacerAction> {
        // 1. Events come before timeouts, so that a node whose report is in this batch does not count as silent.
        let (effect, actions) = self.apply_events(now, events);
        let Some(active) = &mut self.active else { return actions };
        active.out = actions;
        active.view.now_ms = now.mono_ms;
        active.view.wall_ms = now.wall_ms;

        // 2. Timeouts and ended leases come before the plan, which replaces the tasks that they give up.
        let mut has_changed = active.expire(now);
        has_changed |= active.update_leases(now);

        // 3. Workers come after leases, because a task is not withdrawn from a worker while it has a lease.
        has_changed |= active.review_workers(now, has_changed || effect == Effect::Replan);
        active.volumes.has_news |= has_changed;

        // 4. Stages 2 and 3 may close the session of an offer that waits for the ledger, so such offers are released
        // only now. If one is withdrawn instead, the plan must place its task again.
        has_changed |= active.release_one_offs();
        has_changed |= active.release_held_offers();

        // 5. The view is now up to date, so one round of planning covers all changes.
        let needs_plan = has_changed || effect == Effect::Replan;
        if needs_plan {
            active.replan(now);
            active.services.changed = true;
        }

        // 6. These stages do not depend on each other, but they read what the plan has left.
        // A mirror's next change depends on the tasks that the plan has stopped.
        active.review_mirrors(now, needs_plan);
        // A copy that the plan has stopped must not get a new lease.
        active.grant_leases(now);
        // Schedules and deadlines only propose entries, which take effect in a later batch.
        active.propose_timed(now);
        // The review finds a job's copies in the planner's index, which planning has updated.
        active.review_sizes(now);
        // A release is judged by its tasks, whose copies and obstacles the plan has found.
        active.review_releases(now, needs_plan || effect == Effect::Shown);
        // An operation waits for the copies that the plan has stopped.
        active.review_operations(now, needs_plan || effect == Effect::Shown);
        // The plan may have offered a one-off command for the first or for a second time.
        active.review_one_offs(now, needs_plan);
        // The plan says which jobs are balanced.
        active.mark_rebalancing(now);
        // The service list reflects the plan's stops and pending tasks.
        active.share_services(now);
        // The offers that the plan has held back need records of their volumes.
        active.record_volumes(now);

        // 7. Messages to workers may have to wait for the ledger, so this follows all stages that send messages.
        active.entrust(now);

        if needs_plan || effect == Effect::Shown {
            active.out.push(PlacerAction::ViewChanged);
        }

        // 8. The timer is set last, because every stage can change a deadline.
        active.schedule_timer(now);
        std::mem::take(&mut active.out)
    }

    /// Applies the events in order. Returns their strongest effect, and the actions that they cause directly.
    fn apply_events(
        &mut self,
        now: Now,
        events: impl IntoIterator<Item = PlacerEvent>,
    ) -> (Effect, Vec<PlacerAction>) {
        let mut actions = Vec::new();
        let mut effect = Effect::Nothing;
        for event in events {
            match (event, &mut self.active) {
                (PlacerEvent::Activated { activation, ledger }, _) => {
                    self.active = Some(Active::new(self.config, activation, ledger, now));
                    effect = Effect::Replan;
                }
                (PlacerEvent::Deposed, _) => {
                    self.active = None;
                    actions.push(PlacerAction::ViewChanged);
                }
                (other, Some(active)) => {
                    effect = effect.max(active.apply(now, other));
                    actions.append(&mut active.out);
                }
                (_, None) => {}
            }
        }
        (effect, actions)
    }
}

impl Active {
    fn new(config: PlacerConfig, activation: Activation, ledger: Arc<Ledger>, now: Now) -> Active {
        let view =
            View { older_jobs: ledger.jobs.keys().cloned().collect(), ramps_up: true, ..View::default() };
        let returns = rebalance::Returns::new(&ledger, now);
        let takeover = Takeover { since_ms: now.mono_ms, ..Takeover::default() };
        let mut active = Active { config, activation, takeover, view, returns, ..Active::default() };
        active.apply_ledger(ledger, now);
        active
    }

    fn apply(&mut self, now: Now, event: PlacerEvent) -> Effect {
        match event {
            PlacerEvent::Ledger(ledger) => self.apply_ledger(ledger, now),
            PlacerEvent::SessionOpened { node, session } => {
                return self.on_session_opened(node, session, now);
            }
            PlacerEvent::Report { node, message: from } => return self.on_report(node, *from, now),
            PlacerEvent::SessionClosed { node, session } => {
                return self.on_session_closed(node, session, now);
            }
            PlacerEvent::EarlierServices(earlier) => {
                self.set_earlier_services(earlier);
                return Effect::Nothing;
            }
            PlacerEvent::ProxyGates(verdicts) => self.view.proxy_gates = verdicts,
            PlacerEvent::Loads(loads) => return self.on_loads(&loads),
            PlacerEvent::MemberAlive(node) => self.set_member_dead(node, None),
            PlacerEvent::MemberDead(node) => self.set_member_dead(node, Some(now.mono_ms)),
            PlacerEvent::MachineSilent(node) => {
                self.watched.insert(node);
                self.links.entry(node).and_modify(|link| link.machine_silent = link.dead_ms.is_some());
                return Effect::Nothing;
            }
            PlacerEvent::TimerFired => {
                self.wake = None;
                return Effect::Nothing;
            }
            PlacerEvent::Activated { .. } | PlacerEvent::Deposed => return Effect::Nothing,
        }
        Effect::Replan
    }

    /// Applies a newer ledger. Only the ledger adds and removes members (PROTOCOL roster).
    fn apply_ledger(&mut self, ledger: Arc<Ledger>, now: Now) {
        let changed = self.intent.update(&self.ledger, &ledger);
        changed.iter().for_each(|job| self.planner.job_changed(job));
        changed.iter().for_each(|job| self.services.job_changed(job, &self.intent));
        for job in &changed {
            let [old, new] = [&self.ledger, &ledger].map(|it| it.jobs.get(job).map(|record| &**record));
            self.one_offs.job_changed(job, old, new);
        }
        self.volumes.has_news |= ledger.volumes.differs_from(&self.ledger.volumes)
            || !changed.is_empty() && !ledger.volumes.is_empty();
        self.apply_lost_after(ledger.settings.lost_after_ms);
        self.apply_roster(&ledger, now);
        self.apply_upgrade(&ledger);
        self.forget_completions();
        self.forget_last_reports(&changed);
        self.forget_moves();
        self.forget_steps(now);
        self.forget_refusals();
        self.forget_profiles(&changed);
        self.note_autoscaled(&changed);
        self.note_quotas(&ledger, &changed);
        self.schedules.wake_ms = Some(0);
        // This comes last, because the parts above compare the new ledger with `self.ledger`.
        self.ledger = ledger;
    }

    /// Applies the cell's `lost-after` setting, on which the deadlines of the nodes depend.
    fn apply_lost_after(&mut self, lost_after_ms: u64) {
        if self.config.lost_after_ms != lost_after_ms {
            self.config.lost_after_ms = lost_after_ms;
            self.watched.extend(self.deadlines.take_until(u64::MAX));
        }
    }

    /// Forgets the proposed completions that the ledger has applied or made obsolete.
    fn forget_completions(&mut self) {
        let intent = &self.intent;
        self.sent.completing.retain(|key, completing| {
            let Some(wanted) = intent.by_uid(key.uid).filter(|w| !w.record.stopped) else { return false };
            let overtaken =
                !completing.done.success && wanted.restart_at(key.index) > completing.done.restart_at;
            !overtaken && wanted.verdict(key.index) != Verdict::Finished
        });
        self.view.completing = self.sent.completing.keys().copied().collect();
    }

    /// Forgets the last reports of tasks that are neither wanted nor finished.
    fn forget_last_reports(&mut self, changed: &[JobKey]) {
        let changed_uids = changed.iter().filter_map(|job| Some(self.ledger.jobs.get(job)?.uid));
        let tasks = changed_uids.map(|uid| TaskKey { uid, index: 0 }..=TaskKey { uid, index: u32::MAX });
        for keys in tasks.chain(std::mem::take(&mut self.last_unwanted).into_iter().map(|key| key..=key)) {
            self.last.retain_in(keys, |key| is_wanted_or_finished(&self.intent, *key));
        }
    }

    /// Forgets the moves of tasks that are no longer wanted.
    fn forget_moves(&mut self) {
        self.view.moving.retain(|key, _| self.intent.verdict(*key) == Verdict::Wanted);
        self.view.destinations.retain(|key, _| self.view.moving.contains_key(key));
        self.sent.move_reasons.retain(|key, _| self.view.moving.contains_key(key));
        self.view.predecessors.retain(|key, _| self.view.moving.contains_key(key));
        self.view.preempted.retain(|key| self.view.moving.contains_key(key));
    }

    /// Forgets the proposed steps that the ledger has applied or made obsolete, so that the next ones can follow.
    fn forget_steps(&mut self, now: Now) {
        self.view.sent_steps.retain(|uid, sent| {
            let Some(wanted) = self.intent.by_uid(*uid) else { return false };
            let update = wanted.record.open_update();
            match sent.id {
                StepId::Update { .. } => update.map(StepId::next_of) == Some(sent.id),
                StepId::Nodes { seq } => seq > wanted.record.nodes.seq,
                StepId::GangAttempt(attempt) => {
                    attempt == wanted.record.gang_attempt() && sent.again_ms > now.mono_ms
                }
                StepId::Served { .. } | StepId::TasksFinished => false,
                StepId::WithoutUpdate => {
                    // The step that starts a new job has the same id as the step that marks its version
                    // as passed, so also compare `queued`.
                    let was_queued = self.ledger.jobs.get(&wanted.key).is_some_and(|was| was.queued);
                    // A job that is started again can be queued with a version that has passed.
                    let is_due = !wanted.passed || wanted.record.queued;
                    update.is_none() && is_due && was_queued == wanted.record.queued
                }
            }
        });
    }

    /// Forgets the refusals of tasks that are neither wanted nor finished.
    fn forget_refusals(&mut self) {
        let intent = &self.intent;
        for id in &self.watched {
            if let Some(node) = self.view.nodes.get_mut(id)
                && node.refusals.extract_if(.., |key, _| !is_wanted_or_finished(intent, *key)).count() > 0
            {
                self.planner.node_changed(*id);
            }
        }
    }

    fn apply_roster(&mut self, ledger: &Ledger, now: Now) {
        for (id, _, member) in ledger.roster.changes_since(&self.ledger.clone().roster) {
            let Some(member) = member else {
                self.view.nodes.remove(id).inspect(|node| self.last.save_all(*id, node));
                self.links.remove(id);
                self.watched.insert(*id);
                self.returns.forget(*id);
                self.services.node_changed(*id);
                self.planner.node_changed(*id);
                continue;
            };
            let is_same = |node: &NodeView| {
                (&node.name, node.draining, &node.labels) == (&member.name, member.draining, &member.labels)
                    && node.drain_deadline_ms == member.drain_deadline_ms
            };
            if self.view.nodes.get(id).is_some_and(is_same) {
                continue;
            }
            if member.admitted > self.activation.index && !self.view.nodes.contains_key(id) {
                self.rebalance_onto(*id);
            }
            self.node_changed(*id);
            self.links.entry(*id).or_insert_with(|| Link {
                heard_ms: now.mono_ms,
                traffic_ms: now.mono_ms,
                ..Link::default()
            });
            let node = self.view.nodes.entry(*id).or_insert_with(|| {
                // A member admitted after this activation cannot have obeyed an older placer
                // (PROTOCOL agent-promise).
                let new = member.admitted > self.activation.index;
                let status = if new { NodeStatus::Disconnected } else { NodeStatus::NotReported };
                NodeView { status, ..NodeView::default() }
            });
            node.name.clone_from(&member.name);
            node.draining = member.draining;
            node.drain_deadline_ms = member.drain_deadline_ms;
            node.labels.clone_from(&member.labels);
        }
    }

    /// Must be called for each change of a node's view or link, except for measurements that no plan depends on.
    fn node_changed(&mut self, id: NodeId) {
        self.planner.node_changed(id);
        self.services.node_changed(id);
        self.watched.insert(id);
    }

    /// The nodes that may list a copy of the job, including those that are gone.
    fn nodes_of(&self, job: &JobKey) -> Vec<(&NodeId, &NodeView)> {
        let present = self.planner.locations(job).map(|(_, id)| id);
        let ids: BTreeSet<NodeId> = present.chain(self.planner.gone_nodes()).collect();
        ids.iter().filter_map(|id| self.view.nodes.get_key_value(id)).collect()
    }

    fn set_member_dead(&mut self, node: NodeId, dead_ms: Option<u64>) {
        self.node_changed(node);
        if let Some(link) = self.links.get_mut(&node) {
            link.dead_ms = dead_ms.map(|now| link.dead_ms.unwrap_or(now));
            link.machine_silent &= dead_ms.is_some();
        }
    }
}

fn is_wanted_or_finished(intent: &Intent, key: TaskKey) -> bool {
    matches!(intent.verdict(key), Verdict::Wanted | Verdict::Finished)
}
