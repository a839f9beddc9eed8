//! What preemption must never do. The checks look at the nodes, and know the true priorities of the jobs.

use std::collections::{BTreeMap, BTreeSet};

use agent_core::event::RunId;
use ledger::Ledger;
use model::{
    ids::{Generation, JobKey, NodeId, TaskKey},
    obstacle::Infeasible,
    resources::{CPU, Resources},
    task::{Report, State},
};
use placement::plan::Plan;
use wire::PlacerCommand;

use super::{GPU, Node, Shape};

/// The text that precedes the preemptor's name in a victim's reason.
pub(super) const PREEMPTED_BY: &str = "preempted by ";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Accident {
    /// Two jobs evict each other in turn.
    InTurn,
    /// A victim has no lower priority, or is production.
    WrongVictim,
    /// Tasks ended for a preemptor that was not stopped, and it needs other victims or never runs.
    InVain,
    /// A victim ends although its node has room for all.
    Needless,
    /// More ready tasks of a job are being preempted than its job file allows.
    Overspent,
    OverCapacity,
    StartsThoughStopped,
    /// At rest, a task waits although a node has room for it without its tasks of lower priority.
    Starves,
}

#[derive(Default)]
pub(crate) struct Checks {
    shapes: BTreeMap<String, Shape>,
    /// The only accident to check for, or `None` to check for all.
    only: Option<Accident>,
    /// The placer gave a node up, with the room that was held and the tasks that were ending there.
    pub(crate) node_lost: bool,
    /// The tasks of each node after its last event.
    tasks: BTreeMap<NodeId, Vec<Report>>,
    /// Tasks that were offered and have not started, by name. Each has its generation, and whether a victim
    /// was preempted for it.
    preemptors: BTreeMap<String, (Generation, bool)>,
    /// Which job has evicted which.
    evictions: BTreeSet<(String, String)>,
    /// Victims that were ready when they were told to end.
    were_ready: BTreeSet<Generation>,
    /// Copies for which a stop was sent, and whether that was for a preemptor.
    sent_stops: BTreeMap<Generation, bool>,
    /// Copies whose stop has reached their agent, with its epoch.
    pub(super) heard_stops: BTreeSet<(Generation, u64)>,
    pub(super) reached: BTreeMap<&'static str, u32>,
}

/// Returns the `OWNER/JOB/INDEX` of this task's preemptor.
fn preemptor(task: &Report) -> Option<&str> {
    task.reason.as_ref()?.split_once(PREEMPTED_BY)?.1.split(' ').next()
}

fn fits<'a>(node: &Node, amounts: impl Iterator<Item = &'a Resources>) -> bool {
    let mut sum = Resources::default();
    amounts.for_each(|amount| sum.add(amount));
    node.config.node.capacity.first_shortage(&sum).is_none()
}

impl Checks {
    pub(super) fn new(shapes: BTreeMap<String, Shape>, only: Option<Accident>) -> Checks {
        Checks { shapes, only, ..Checks::default() }
    }

    pub(super) fn shape(&self, job: &JobKey) -> &Shape {
        &self.shapes[&job.name]
    }

    fn yields(&self, job: &JobKey, priority: u32) -> bool {
        self.shape(job).priority < priority.min(200)
    }

    fn never(&self, accident: Accident, happened: bool, text: std::fmt::Arguments<'_>) {
        let excused = self.node_lost && matches!(accident, Accident::InVain | Accident::Overspent);
        assert!(
            !happened || excused || self.only.is_some_and(|only| only != accident),
            "{accident:?}: {text}"
        );
    }

    fn reach(&mut self, what: &'static str, happened: bool) {
        *self.reached.entry(what).or_default() += u32::from(happened);
    }

    /// Returns whether a victim was preempted for the copy.
    fn close(&mut self, generation: Generation) -> bool {
        let evicted = self.preemptors.values().any(|open| *open == (generation, true));
        self.preemptors.retain(|_, (open, _)| *open != generation);
        evicted
    }

    /// Records a command that the placer sends.
    pub(super) fn sent(&mut self, order: &PlacerCommand) {
        match order {
            PlacerCommand::Offer(offer) => {
                let name = format!("{}/{}", offer.spec.job, offer.key.index);
                let before = self.preemptors.insert(name.clone(), (offer.generation, false));
                let again = before.is_some_and(|(_, evicted)| evicted) && !offer.victims.is_empty();
                self.never(
                    Accident::InVain,
                    again,
                    format_args!("{name} needs victims again, after {before:?}"),
                );
            }
            PlacerCommand::Stop { generation, reason, .. } => {
                let preempts = reason.starts_with(PREEMPTED_BY);
                *self.sent_stops.entry(*generation).or_insert(true) &= preempts;
                let given_back = self.close(*generation);
                self.reach("given back", given_back);
                self.reach("next stage", preempts);
            }
            _ => {}
        }
    }

    /// Copies that are not wanted any more count as stopped. No stop is sent for one that is ending already.
    pub(super) fn demand_changed(&mut self, ledger: &Ledger) {
        let wanted: BTreeSet<TaskKey> = ledger.desired_tasks().map(|(key, ..)| key).collect();
        let unwanted = self.tasks.values().flatten().filter(|task| !wanted.contains(&task.key));
        self.sent_stops.extend(unwanted.map(|task| (task.generation, false)));
    }

    /// Checks a node after it has handled an event.
    pub(crate) fn observe(&mut self, id: NodeId, node: &Node, started: &[RunId]) {
        let now = node.core.reports();
        let before = self.tasks.insert(id, now.clone()).unwrap_or_default();
        for task in &now {
            let stayed =
                before.iter().any(|was| was.generation == task.generation && preemptor(was).is_none());
            if let Some(by) = preemptor(task).filter(|_| stayed) {
                self.evicted(task, by, node, &before);
            }
        }
        for run in started {
            let stopped = self.heard_stops.contains(&(run.generation, node.config.epoch));
            self.never(Accident::StartsThoughStopped, stopped, format_args!("{run}"));
            let limits = node.living().map(|(run, _)| &node.runs[&run].limit);
            self.never(Accident::OverCapacity, !fits(node, limits), format_args!("{id} with {run}"));
            let evicted = self.close(run.generation);
            self.reach("preemptor started", evicted);
        }
    }

    fn evicted(&mut self, victim: &Report, by: &str, node: &Node, before: &[Report]) {
        let low = victim.job.name.clone();
        let high = by.split('/').nth(1).unwrap().to_string();
        let what = format!("{}/{} ({}) ends for {by}", victim.job, victim.key.index, victim.generation);
        let priority = self.shapes[&high].priority;
        let in_turn = low != high && self.evictions.contains(&(low.clone(), high.clone()));
        self.never(Accident::InTurn, in_turn, format_args!("{what}"));
        self.evictions.insert((high, low));
        self.never(Accident::WrongVictim, !self.yields(&victim.job, priority), format_args!("{what}"));
        self.reach("for production", priority >= 200);

        // A stop is never revoked, even if capacity becomes free while it is in flight (PROTOCOL final-stop).
        // A stop for another reason ends the task anyway.
        let is_late = self
            .sent_stops
            .get(&victim.generation)
            .is_some_and(|preempts| !preempts || victim.preempted_by.is_none());
        let staying =
            before.iter().filter(|task| task.state != State::Stopping || !self.yields(&task.job, priority));
        let needless = !is_late && fits(node, staying.map(|task| &task.reservation));
        self.never(Accident::Needless, needless, format_args!("{what}"));

        self.were_ready
            .extend(before.iter().filter(|was| was.key == victim.key && was.ready).map(|was| was.generation));
        let counts = |task: &&Report| {
            let for_others =
                preemptor(task).is_some() && self.sent_stops.get(&task.generation) != Some(&false);
            task.key.uid == victim.key.uid && for_others && self.were_ready.contains(&task.generation)
        };
        let ending = self.tasks.values().flatten().filter(counts).count();
        let overspent = self.shape(&victim.job).max_unavailable.is_some_and(|most| ending > most);
        self.never(Accident::Overspent, overspent, format_args!("{what}, as one of {ending}"));

        // A preemptor that is itself evicted starts over.
        self.close(victim.generation);
        if let Some((_, evicted)) = self.preemptors.get_mut(by).filter(|_| !is_late) {
            *evicted = true;
        }
    }

    pub(crate) fn at_rest(&self, ledger: &Ledger, nodes: &BTreeMap<NodeId, Node>, plan: &Plan) {
        let running: BTreeSet<TaskKey> =
            nodes.values().flat_map(Node::living).map(|(run, _)| run.key).collect();
        for (key, job, _) in ledger.desired_tasks().filter(|(key, ..)| !running.contains(key)) {
            let shape = self.shape(job);
            let wanted: Resources = [(CPU, shape.cpu), (GPU, shape.gpu)].into_iter().collect();
            // The room on these nodes is kept for a task whose turn comes first (PROTOCOL reserved-room).
            let obstacles = plan.pending.get(&key).into_iter().flat_map(|pending| pending.obstacles.iter());
            let reserved = obstacles.filter(|obstacle| obstacle.reason == Infeasible::ReservedForOther);
            let reserved: Vec<&String> = reserved.flat_map(|obstacle| &obstacle.nodes).collect();
            for (id, node) in nodes.iter().filter(|(_, node)| !reserved.contains(&&node.config.node.name)) {
                let others = node.living().filter(|(_, other)| !self.yields(other, shape.priority));
                let has_room = fits(node, others.map(|(run, _)| &node.runs[&run].limit).chain([&wanted]));
                self.never(
                    Accident::Starves,
                    has_room,
                    format_args!("{job}/{} could run on {id}", key.index),
                );
            }
        }
        for (name, (_, evicted)) in &self.preemptors {
            self.never(Accident::InVain, *evicted, format_args!("{name} never ran"));
        }
    }
}
