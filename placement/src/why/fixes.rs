//! Finds changes that would help. Each is tried on a copy of the state.

mod cuts;
mod repair;

use alloc::{
    collections::{BTreeMap, BTreeSet},
    format,
    string::{String, ToString},
    sync::Arc,
    vec::Vec,
};
use serde_json::json;

use super::{Fix, waiting_update};
use crate::{
    change::growth,
    ids::{Generation, TaskKey},
    intent::{DesiredJob, Intent, Verdict},
    job::Job,
    ledger::{JobRecord, UnknownFields, UpdateState, VersionRecord},
    obstacle::{Infeasible, format_amount},
    plan::{Plan, is_current, plan},
    resources::{MEMORY, Resources},
    view::View,
};

/// How many other jobs are tried, and how many are suggested.
const MAX_JOBS_TRIED: usize = 20;
const MAX_JOBS_NAMED: usize = 3;

/// The task or job that is asked about.
pub(super) struct Question<'a> {
    pub(super) intent: &'a Intent,
    pub(super) view: &'a View,
    pub(super) wanted: &'a DesiredJob,
    /// The job's name as the asker would write it.
    pub(super) name: &'a str,
    /// The first index that has obstacles.
    pub(super) index: Option<u32>,
    /// Whether the question is about the whole job.
    pub(super) whole: bool,
    pub(super) now: &'a Plan,
    /// The tasks that wait for the same: a fix is tried for all of them.
    waiting: Vec<TaskKey>,
}

pub(super) fn fixes(question: &Question<'_>) -> Vec<Fix> {
    let mut all = Vec::new();
    all.extend(question.run_again());
    all.extend(question.steer_update());
    if let Some(index) = question.index {
        all.extend(question.read_log(index));
        all.extend(question.restart(index));
        all.extend(question.load_image(index));
        if question.wanted.verdict(index) == Verdict::Wanted {
            all.extend(question.more_memory(index));
            if question.waiting.contains(&question.wanted.task(index)) {
                all.extend(question.repairs(index));
                all.extend(question.stop_another());
                all.extend(question.scale_down());
            }
        }
    }
    all.sort_by(|a, b| (a.cost, &a.command).cmp(&(b.cost, &b.command)));
    all
}

impl<'a> Question<'a> {
    pub(super) fn new(
        (intent, view, now): (&'a Intent, &'a View, &'a Plan),
        (wanted, name): (&'a DesiredJob, &'a str),
        index: Option<u32>,
        whole: bool,
    ) -> Question<'a> {
        let mut question = Question { intent, view, wanted, name, index, whole, now, waiting: Vec::new() };
        let Some(index) = index else { return question };
        let of_job = wanted.task(0)..=wanted.task(u32::MAX);
        let keys = now.pending.of_job(wanted.uid()).map(|(key, _)| key);
        let keys: BTreeSet<TaskKey> = keys.chain(now.blocked.range(of_job).map(|(key, _)| *key)).collect();
        let waits = |key: &TaskKey| question.is_alike(index, key.index) && is_hindered(now, *key);
        question.waiting = keys.into_iter().filter(waits).collect();
        question
    }

    /// Whether two tasks of the job have the same specification.
    fn is_alike(&self, one: u32, other: u32) -> bool {
        let template = |index| self.wanted.template(index).map(core::ptr::from_ref);
        template(one) == template(other)
    }

    /// The cell's jobs after a change to this job's record.
    fn changed(&self, change: impl FnOnce(&mut JobRecord)) -> Intent {
        let mut record = self.wanted.record.clone();
        record.versions.push(VersionRecord {
            version: record.version,
            at_ms: 0,
            by: None,
            node: None,
            document: record.document.clone(),
            images: record.images.clone(),
            passed: false,
            went_back: None,
            origin: None,
            unknown_fields: UnknownFields::new(),
        });
        change(&mut record);
        record.update = None;
        if record.document != self.wanted.record.document {
            record.version.number += 1;
        }
        let mut jobs = self.intent.jobs.clone();
        jobs.insert(self.wanted.key.clone(), Arc::new(DesiredJob::read(&self.wanted.key, &record)));
        Intent::from_jobs(self.intent.cell, self.intent.applied, jobs)
    }

    fn after(&self, change: impl FnOnce(&mut JobRecord)) -> Plan {
        plan(&self.changed(change), self.view)
    }

    /// How many of the waiting tasks would get a place, or could move.
    fn helped(&self, intent: &Intent, view: &View) -> usize {
        let mut next = plan(intent, view);
        let moved: BTreeSet<TaskKey> = next.stops.iter().map(|stop| stop.key).collect();
        if next.updates.iter().any(|update| update.key.uid == self.wanted.uid()) {
            // Running tasks release what their lower limits leave.
            next = plan(intent, &carried_out(view, &next));
        }
        let helped = |key: &&TaskKey| {
            moved.contains(key) || !is_hindered(&next, **key) && !self.fails_repeatedly(**key)
        };
        self.waiting.iter().filter(helped).count()
    }

    /// Whether the task waits because it fails on its node: then only a move helps.
    fn fails_repeatedly(&self, key: TaskKey) -> bool {
        let failures =
            self.view.nodes.values().filter_map(|node| node.info.as_ref()).flat_map(|i| &i.failures);
        self.now.blocked.contains_key(&key)
            && failures.into_iter().any(|f| f.key == key && is_current(f, self.wanted))
    }

    /// `helped`: for how many of the waiting tasks.
    fn fix(&self, command: String, text: String, cost: u32, helped: usize) -> Fix {
        let text = match self.waiting.len() {
            0 | 1 => text,
            all => format!("{text}; helps {helped} of {all} tasks"),
        };
        Fix { command, text, cost }
    }

    fn can_place(&self, plan: &Plan, index: u32) -> bool {
        let key = self.wanted.task(index);
        plan.offers.iter().any(|o| o.key == key)
    }

    fn run_again(&self) -> Option<Fix> {
        if !self.wanted.record.stopped {
            return None;
        }
        let plan = self.after(|record| record.stopped = false);
        plan.offers.iter().any(|o| o.key.uid == self.wanted.uid()).then(|| Fix {
            command: format!("covey run {}", self.file()),
            text: "with the job's file: creates the job again".to_string(),
            cost: 1,
        })
    }

    /// For an update that waits for a user.
    fn steer_update(&self) -> Vec<Fix> {
        let Some(update) = self.wanted.record.open_update().filter(|_| waiting_update(self.wanted).is_some())
        else {
            return Vec::new();
        };
        let (from, to) = (update.from.number, update.to.number);
        let fix = |verb: &str, text: String, cost: u32| Fix {
            command: format!("covey {verb} {}", self.name),
            text,
            cost,
        };
        let next = match update.state {
            UpdateState::Moving => fix("promote", format!("approves version {to}"), 1),
            UpdateState::Halted => fix("resume", format!("tries version {to} again"), 1),
            _ => fix("resume", format!("goes on with the update to version {to}"), 1),
        };
        Vec::from([next, fix("abort", format!("goes back to version {from}"), 2)])
    }

    /// For indexes that have failed: the log usually has the reason.
    fn read_log(&self, index: u32) -> Option<Fix> {
        let failed =
            self.wanted.verdict(index) == Verdict::Finished && !self.wanted.record.has_succeeded(index);
        failed.then(|| Fix {
            command: format!("covey logs {}/{index}", self.name),
            text: "shows what it wrote before it failed".to_string(),
            cost: 0,
        })
    }

    /// For indexes that were stopped, have failed, or were refused a moment ago.
    fn restart(&self, index: u32) -> Option<Fix> {
        let text = match self.wanted.verdict(index) {
            Verdict::Finished if !self.wanted.record.has_succeeded(index) => "retries it",
            Verdict::Unwanted(_) if self.wanted.record.stopped_indexes.contains(&index) => "starts it again",
            Verdict::Wanted if self.refused(index) => "tries again at once",
            _ => return None,
        };
        let plan = self.after(|record| {
            record.stopped_indexes.remove(&index);
            record.finished.remove(&index);
            record.restarts.insert(index, self.intent.applied + 1);
        });
        self.can_place(&plan, index).then(|| Fix {
            command: format!("covey restart {}/{index}", self.name),
            text: text.to_string(),
            cost: 1,
        })
    }

    fn refused(&self, index: u32) -> bool {
        let pending = self.now.pending.get(&self.wanted.task(index));
        pending.is_some_and(|p| p.obstacles.iter().any(|o| matches!(o.reason, Infeasible::Refused(_))))
    }

    fn load_image(&self, index: u32) -> Option<Fix> {
        let image = &self.wanted.template(index)?.image;
        if self.wanted.record.images.contains_key(image) {
            return None;
        }
        let plan = self.after(|record| {
            record.images.insert(image.clone(), String::from("sha256:"));
        });
        self.can_place(&plan, index).then(|| Fix {
            command: format!("covey image load FILE --name {image}"),
            text: format!("with an archive of the image; then `covey run {}` again", self.file()),
            cost: 2,
        })
    }

    /// For a running task that loses processes at its memory limit.
    fn more_memory(&self, index: u32) -> Option<Fix> {
        let key = self.wanted.task(index);
        let copy =
            self.view.nodes.values().filter_map(|node| node.tasks.get(&key)).max_by_key(|t| t.generation)?;
        let memory = copy.oom_kills?.higher_limit(&copy.limit)?;
        let plan = self.after(|record| record.document["task"]["memory"] = json!(memory));
        let in_place = plan.updates.iter().any(|update| update.key == key);
        (in_place || plan.stops.iter().any(|stop| stop.key == key)).then(|| Fix {
            command: format!("covey run {} --set task.memory={memory}", self.file()),
            text: format!(
                "with the job's file: each task may use {memory} instead of {}{}",
                format_amount(MEMORY, copy.limit.get(MEMORY)),
                if in_place { ", without a restart" } else { "" }
            ),
            cost: 5,
        })
    }

    /// Only for the whole job: reduces the count to the tasks that can run now.
    fn scale_down(&self) -> Option<Fix> {
        let job = self.wanted.job.as_ref().ok().filter(|_| self.whole && !self.wanted.record.stopped)?;
        let waiting = |plan: &Plan| plan.pending.keys().filter(|k| k.uid == self.wanted.uid()).count() as u32;
        let count = job.count.checked_sub(waiting(self.now)).filter(|n| (1..job.count).contains(n))?;
        let plan = self.after(|record| crate::job::document::set_count(&mut record.document, count));
        (waiting(&plan) == 0).then(|| Fix {
            command: format!("covey scale {} {count}", self.name),
            text: format!("then no task is pending: {count} of {} can run", job.count),
            cost: 30,
        })
    }

    /// Suggests stopping jobs of the same or a lower priority, the least important and smallest first.
    fn stop_another(&self) -> Vec<Fix> {
        let priority = |w: &DesiredJob| w.job.as_ref().map_or(0, |j: &Job| j.priority);
        let mine = priority(self.wanted);
        let mut held: BTreeMap<_, u64> = BTreeMap::new();
        for report in self.view.nodes.values().flat_map(|n| n.tasks.values()).filter(|t| !t.state.is_final())
        {
            *held.entry(report.key.uid).or_default() += report.limit.get(MEMORY).saturating_add(1);
        }
        let others = self.intent.jobs.values().filter(|w| w.uid() != self.wanted.uid() && !w.record.stopped);
        let mut others: Vec<(u32, u64, &DesiredJob)> = others
            .filter_map(|w| held.get(&w.uid()).map(|memory| (priority(w), *memory, &**w)))
            .filter(|(priority, ..)| *priority <= mine)
            .collect();
        others.sort_by(|a, b| (a.0, a.1, &a.2.key).cmp(&(b.0, b.1, &b.2.key)));
        others
            .into_iter()
            .take(MAX_JOBS_TRIED)
            .map(|(priority, _, other)| (priority, other, self.helped_without(other)))
            .filter(|(.., helped)| *helped > 0)
            .take(MAX_JOBS_NAMED)
            .map(|(priority, other, helped)| {
                let command = format!("covey stop {}", self.short(other));
                let text = format!("stops {}, which has priority {priority} (this job: {mine})", other.key);
                self.fix(command, text, 100 + priority, helped)
            })
            .collect()
    }

    fn helped_without(&self, other: &DesiredJob) -> usize {
        let mut jobs = self.intent.jobs.clone();
        jobs.remove(&other.key);
        let intent = Intent::from_jobs(self.intent.cell, self.intent.applied, jobs);
        self.helped(&intent, &without(self.view, |key| key.uid == other.uid()))
    }

    /// The name of another job as the asker would write it.
    fn short(&self, other: &DesiredJob) -> String {
        let bare = self.name == self.wanted.key.name && other.key.owner == self.wanted.key.owner;
        if bare { other.key.name.clone() } else { other.key.to_string() }
    }

    /// A guess at the name of the job's file, which the placer never saw.
    fn file(&self) -> String {
        format!("{}.toml", self.wanted.key.name)
    }
}

/// Whether something keeps the task from a place that does not pass by itself.
fn is_hindered(plan: &Plan, key: TaskKey) -> bool {
    let pending = plan.pending.get(&key).into_iter().flat_map(|pending| pending.obstacles.iter());
    let blocked = plan.blocked.get(&key).into_iter().flat_map(|obstacles| obstacles.iter());
    pending.chain(blocked).any(|obstacle| !obstacle.reason.is_passing())
}

/// The view without some tasks, as if they had ended.
fn without(view: &View, ended: impl Fn(TaskKey) -> bool) -> View {
    let mut view = view.clone();
    for node in view.nodes.values_mut() {
        for copy in node.tasks.values().filter(|t| ended(t.key) && t.state.holds_resources()) {
            node.allocations.remove(copy.band, &copy.limit, &copy.reservation);
        }
        node.tasks.retain(|key, _| !ended(*key));
        node.offers.retain(|key, _| !ended(*key));
        node.sent_updates.retain(|key, _| !ended(*key));
    }
    view
}

/// The view once the nodes have made the plan's updates in place. Its offers are open.
fn carried_out(view: &View, plan: &Plan) -> View {
    let mut view = view.clone();
    for update in &plan.updates {
        let Some(node) = view.nodes.get_mut(&update.node) else { continue };
        let Some(copy) = node.tasks.get_mut(&update.key) else { continue };
        let released = growth(&update.spec.limit, &copy.limit);
        // A node reserves no more than the limit.
        let unreserved = growth(&update.spec.limit, &copy.reservation);
        node.allocations.remove(copy.band, &released, &unreserved);
        copy.reservation.sub(&unreserved);
        node.allocations.add(copy.band, &update.added, &Resources::default());
        (copy.version, copy.limit) = (update.version, update.spec.limit.clone());
    }
    for offer in &plan.offers {
        let Some(node) = view.nodes.get_mut(&offer.node) else { continue };
        node.offers.insert(offer.key, offer.open(Generation::default()));
    }
    view
}
