//! Finds changes that would help. Each is tried in a forecast.

use std::collections::BTreeSet;

use ledger::{Command, Expect, UpdateState};
use model::{
    fix::{Action, JobVerb, Setting},
    ids::{JobKey, Principal, TaskKey},
    obstacle::Infeasible,
    resources::MEMORY,
    task::{Report, State},
};
use serde_json::{Value, json};

use super::{Fix, LimitKill, exact_amount, largest, search::search, task_key, waiting_update};
use crate::{
    forecast::{Forecast, HasTime},
    intent::{DesiredJob, Verdict},
    plan::Plan,
};

/// The task or job that a query is about.
pub(super) struct Question<'a> {
    /// The cell's steady state without any fix. `rest` is its plan.
    pub(super) cell: &'a Forecast,
    pub(super) rest: &'a Plan,
    pub(super) wanted: &'a DesiredJob,
    pub(super) asker: &'a str,
    /// The first index that has obstacles.
    pub(super) index: Option<u32>,
    /// Whether the question is about the whole job.
    pub(super) whole: bool,
    pub(super) has_time: HasTime<'a>,
}

/// The cell's steady state after some commands.
pub(super) struct After {
    pub(super) cell: Forecast,
    pub(super) rest: Plan,
    pub(super) evicted: BTreeSet<TaskKey>,
}

pub(super) fn fixes(question: &Question<'_>) -> Vec<Fix> {
    let mut all = Vec::new();
    all.extend(question.run_again());
    all.extend(question.steer_update());
    if let Some(index) = question.index {
        all.extend(question.read_log(index));
        all.extend(question.restart(index));
        if question.wanted.verdict(index) == Verdict::Wanted {
            all.extend(question.bring_back_volumes(index));
            all.extend(question.load_image(index));
            all.extend(question.wait_for_turn(index));
            all.extend(question.scale_down(index));
            all.extend(question.raise_max_per(index));
            all.extend(question.more_allocs(index));
            all.extend(search(question, index));
        }
    }
    all.sort_by(|a, b| (a.cost, &a.command).cmp(&(b.cost, &b.command)));
    all
}

fn copy_of(cell: &Forecast, key: TaskKey) -> Option<&Report> {
    cell.view.nodes.values().filter_map(|node| node.tasks.get(&key)).max_by_key(|copy| copy.generation)
}

impl Question<'_> {
    /// Forecasts the effect of the commands, letting the placer act after each one as it would for a user.
    /// Returns `None` if the ledger would reject a command or the time runs out.
    pub(super) fn after(&self, commands: impl IntoIterator<Item = Command>) -> Option<After> {
        let mut after = After { cell: self.cell.clone(), rest: Plan::default(), evicted: BTreeSet::new() };
        for command in commands {
            after.cell.apply(command).ok()?;
            let count = |plan: &Plan| after.evicted.extend(plan.victims().map(|victim| victim.key));
            after.rest = after.cell.settle(self.has_time, count)?;
        }
        // A gang that loses one task is stopped as a whole.
        let jobs: BTreeSet<_> = after.evicted.iter().map(|key| key.uid).collect();
        for victim in jobs.into_iter().filter_map(|uid| self.cell.intent.by_uid(uid)) {
            if victim.job.as_ref().is_ok_and(|job| job.gang) {
                after.evicted.extend(victim.indexes().map(|index| victim.task(index)));
            }
        }
        Some(after)
    }

    /// Whether the requesting user may run the command. A user whom the ledger does not know is assumed to be
    /// allowed.
    pub(super) fn is_allowed(&self, command: &Command) -> bool {
        let ledger = &self.cell.ledger;
        let asker = Principal(self.asker.into());
        ledger.role(&asker).is_none() || ledger.authorize(&asker, command).is_ok()
    }

    /// What `covey set` submits for these dotted keys and values, and its action.
    pub(super) fn set(&self, values: &[(String, Value)]) -> (Command, Action) {
        let mut document = self.wanted.record.document.value();
        for (key, value) in values {
            let place = key.split('.').try_fold(&mut document, |outer, step| match outer {
                Value::Array(items) => items.get_mut(step.parse::<usize>().ok()?),
                Value::Object(table) => Some(table.entry(step).or_insert_with(|| json!({}))),
                _ => None,
            });
            place.into_iter().for_each(|place| place.clone_from(value));
        }
        let job = self.wanted.key.clone();
        let images = self.wanted.record.images.clone();
        let values = values.iter().cloned().map(|(key, value)| Setting { key, value }).collect();
        (
            Command::submit(job.clone(), document, images, Expect::Any),
            Action::Set { job, values, again: false },
        )
    }

    /// Returns the dotted path from which the index gets a `[task]` key.
    pub(super) fn key_of(&self, key: &str) -> String {
        task_key(&self.wanted.record, self.index, key)
    }

    fn run_again(&self) -> Option<Fix> {
        let record = &self.wanted.record;
        (record.stopped && record.summary.is_none() && record.run.is_none())
            .then(|| Fix::new(JobVerb::Start.on(&self.wanted.key), "starts it again").with_cost(1))
    }

    /// Suggests how to continue or abort an update that is waiting for a user or for other jobs.
    fn steer_update(&self) -> Vec<Fix> {
        let Some(update) = self.wanted.record.open_update().filter(|_| waiting_update(self.wanted).is_some())
        else {
            return Vec::new();
        };
        let from = update.from.number;
        let to = update.to.number;
        let fix =
            |verb: JobVerb, text: String, cost| Fix::new(verb.on(&self.wanted.key), text).with_cost(cost);
        let mut fixes = match update.state {
            UpdateState::Queued => self.inspect_earlier_jobs(),
            UpdateState::Moving => Vec::from([fix(JobVerb::Promote, format!("approves version {to}"), 1)]),
            UpdateState::Halted => Vec::from([fix(JobVerb::Resume, format!("tries version {to} again"), 1)]),
            _ => Vec::from([fix(JobVerb::Resume, format!("resumes the update to version {to}"), 1)]),
        };
        fixes.push(fix(JobVerb::Abort, format!("rolls back to version {from}"), 2));
        fixes
    }

    /// Suggests looking at the jobs in `after`, because no command can make a queued update begin before them.
    fn inspect_earlier_jobs(&self) -> Vec<Fix> {
        let inspect = |name: &String| {
            Fix::new(
                JobVerb::Why.on(&self.wanted.key.sibling(name)),
                format!("shows whether {name} is ready"),
            )
        };
        self.wanted.job.iter().flat_map(|job| &job.after).map(inspect).collect()
    }

    /// Suggests reading a failed task's log, which usually shows the reason.
    fn read_log(&self, index: u32) -> Option<Fix> {
        let failed =
            self.wanted.verdict(index) == Verdict::Finished && !self.wanted.record.has_succeeded(index);
        let text = "shows what it wrote before it failed";
        failed.then(|| Fix::new(JobVerb::Logs.on_task(&self.wanted.key, index), text))
    }

    /// Suggests what to do about a task that is waiting for its data.
    fn bring_back_volumes(&self, index: u32) -> Vec<Fix> {
        let obstacles = self.rest.obstacles_of(self.wanted.task(index)).iter();
        let ways = obstacles.flat_map(|obstacle| match &obstacle.reason {
            Infeasible::VolumeUnavailable(volume) => volume.ways_out(),
            _ => Vec::new(),
        });
        ways.zip(0..).map(|(way, cost)| way.with_cost(cost)).collect()
    }

    /// Suggests restarting an index that was stopped, has failed, or was recently refused.
    fn restart(&self, index: u32) -> Option<Fix> {
        let key = self.wanted.task(index);
        let is_refused =
            self.rest.obstacles_of(key).iter().any(|o| matches!(o.reason, Infeasible::Refused(_)));
        let text = match self.wanted.verdict(index) {
            Verdict::Finished if !self.wanted.record.has_succeeded(index) => "retries it",
            Verdict::Unwanted(_) if self.wanted.record.stopped_indexes.contains(&index) => "starts it again",
            Verdict::Wanted if is_refused && self.rest.pending.contains_key(&key) => "tries again at once",
            _ => return None,
        };
        self.try_restart(index, text)
    }

    /// Suggests a restart if the index would be placed afterwards.
    pub(super) fn try_restart(&self, index: u32, text: &str) -> Option<Fix> {
        let after = self.after([Command::Restart { job: self.wanted.key.clone(), index: Some(index) }])?;
        let has_place = !after.rest.pending.contains_key(&self.wanted.task(index));
        has_place.then(|| Fix::new(JobVerb::Restart.on_task(&self.wanted.key, index), text).with_cost(1))
    }

    fn load_image(&self, index: u32) -> Option<Fix> {
        let image = &self.wanted.template(index)?.image;
        // An alloc has no image.
        (!image.is_empty() && !self.wanted.record.images.contains_key(image)).then(|| {
            let text = format!(
                "looks the image up again; `covey image load FILE --name {image}` adds it to the cell"
            );
            Fix::new(self.set(&[(self.key_of("image"), json!(image))]).1, text).with_cost(2)
        })
    }

    /// Suggests a higher limit after an OOM kill.
    pub(super) fn more_memory(&self, kill: LimitKill<'_>) -> Option<Fix> {
        let mut fix = kill.fix(&self.cell.ledger)?;
        let effect = self.effect_of_raise(kill, &fix.actions);
        fix.text.push_str(effect.unwrap_or_default());
        Some(fix)
    }

    /// Forecasts what `actions` do to the task, if they only set the task's limit.
    fn effect_of_raise(&self, kill: LimitKill<'_>, actions: &[Action]) -> Option<&'static str> {
        let job = self.wanted.job.as_deref().ok()?;
        let limit = exact_amount(MEMORY, kill.raise(&self.cell.ledger, job)?.to);
        let (submit, action) = self.set(&[(kill.limit_key(&self.wanted.record, job), json!(limit))]);
        let copy = copy_of(self.cell, self.wanted.task(kill.index)).filter(|_| actions == [action])?;
        let after = self.after([submit])?;
        if after.rest.waits(copy.key) {
            return Some(", but the change would have to wait (add --dry-run to see why)");
        }
        let new = copy_of(&after.cell, copy.key).filter(|new| new.version != copy.version)?;
        (copy.state == State::Running && new.generation == copy.generation).then_some(", without a restart")
    }

    /// Suggests raising the exhausted `max_per` limits by the smallest amount that lets all tasks run.
    fn raise_max_per(&self, index: u32) -> Option<Fix> {
        let raised = |by: u64| -> Vec<(String, Value)> {
            let reached =
                self.rest.obstacles_of(self.wanted.task(index)).iter().filter_map(|why| match &why.reason {
                    Infeasible::MaxPer { label, most } => {
                        Some((format!("max_per.{label}"), json!(u64::from(*most) + by)))
                    }
                    _ => None,
                });
            reached.collect()
        };
        let works = |by: u64| {
            self.after([self.set(&raised(by)).0]).is_some_and(|after| {
                self.wanted.indexes().all(|index| after.rest.obstacles_of(self.wanted.task(index)).is_empty())
            })
        };
        let count = self.wanted.record.count().into();
        (!raised(0).is_empty() && works(count)).then(|| {
            let by = largest(0..=count, |by| !works(by)) + 1;
            Fix::new(self.set(&raised(by)).1, "more of its tasks can fail together").with_cost(25)
        })
    }

    /// Suggests scaling up an alloc set that has fewer allocs than the job has tasks.
    fn more_allocs(&self, index: u32) -> Option<Fix> {
        let job = self.wanted.job.as_ref().ok()?;
        let set = JobKey { owner: self.wanted.key.owner.clone(), name: job.alloc.clone()? };
        self.cell.ledger.jobs.get(&set).filter(|set| set.count() <= index)?;
        let action = Action::Scale { job: set.clone(), count: job.count };
        let after = self.after([Command::Scale { job: set, count: job.count, expect: Expect::Any }])?;
        let cost = if after.evicted.is_empty() { 5 } else { 100 };
        let all_run = after.rest.pending.ranges_of(self.wanted.uid()).next().is_none();
        all_run.then(|| Fix::new(action, "then each task has an alloc").with_cost(cost))
    }

    /// Suggests reducing the count to the tasks that can run now, if the query is about the whole job.
    fn scale_down(&self, index: u32) -> Option<Fix> {
        let is_pending = |plan: &Plan, index: u32| plan.pending.contains_key(&self.wanted.task(index));
        let job = self.wanted.job.as_ref().ok().filter(|_| self.whole && is_pending(self.rest, index))?;
        // The tasks of a batch job take turns, and scaling it down would drop work. Scaling an autoscaled service would
        // pin its count.
        if self.wanted.record.is_batch() || job.scaling.is_some() {
            return None;
        }
        let waiting = |plan: &Plan| (0..job.count).filter(|index| is_pending(plan, *index)).count() as u32;
        let count = Some(job.count - waiting(self.rest)).filter(|count| *count > 0)?;
        let after =
            self.after([Command::Scale { job: self.wanted.key.clone(), count, expect: Expect::Any }])?;
        let text = format!("then no task is pending: {count} of {} can run", job.count);
        (waiting(&after.rest) == 0)
            .then(|| Fix::new(Action::Scale { job: self.wanted.key.clone(), count }, text).with_cost(90))
    }
}
