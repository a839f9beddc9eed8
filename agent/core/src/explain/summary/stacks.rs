//! The stacks in the cell summary, and the overview of one stack.

use std::collections::{BTreeMap, BTreeSet};

use api::{
    documents::{
        List,
        job::{JobState, JobSummary},
        stack::{StackDetails, StackSummary},
    },
    observe::{
        stack::{Rehearsal, StackActivity, StackOverview, StackService},
        summary::CellSummary,
    },
};
use ledger::{
    JobRecord, Ledger,
    stacks::{
        Attempt, CopyState, FOLLOWER_SUFFIX, Following, StackKey, Tried, follower_of, rehearsal_prefix,
    },
};
use model::{
    ids::{JobKey, Uid},
    job::{
        builder,
        stack::{Condition, STACK_LABEL},
    },
};

use super::{
    MAX_SUMMARY_ITEMS, MIN_REFRESH_MS, MayRead, Survey, cost,
    jobs::{self, Tally},
    reuse_ms, updates,
};
use crate::{explain::documents::Seen, fair, place::PlacerCore, text::rfc3339};

const MAX_STACKS: usize = 60;

/// Lists the stacks that most need attention.
pub(super) fn add_to(summary: &mut CellSummary, jobs: &[Tally]) {
    let has_stack =
        |job: &&JobSummary| job.labels.contains_key(STACK_LABEL) || job.name.ends_with(FOLLOWER_SUFFIX);
    let mut items: Vec<JobSummary> = jobs.iter().map(|job| &job.row).filter(has_stack).cloned().collect();
    items.sort_by(|one, other| one.name.cmp(&other.name));
    let mut stacks = StackSummary::of_jobs(List { items, ..List::default() }).items;
    stacks.sort_by_key(|stack| {
        let urgency = JobState::BY_URGENCY.iter().position(|state| stack.state.is(*state));
        (urgency, stack.failed_release.is_none())
    });
    summary.stack_count = stacks.len() as u32;
    summary.stacks = fair::take(stacks, MAX_STACKS, |stack| stack.owner.clone());
}

impl Survey {
    /// The answer to `calls::SummarizeStack` without its releases, for a reader who may see `stack`. Only its problems
    /// come from the survey.
    pub fn stack(
        &self,
        core: &PlacerCore,
        seen: &Seen,
        stack: StackDetails,
        may_read: MayRead<'_>,
    ) -> StackOverview {
        let ledger = &*seen.ledger;
        let key = StackKey { owner: stack.owner.clone(), name: stack.name.clone() };
        let keys: Vec<JobKey> = stack.jobs.iter().map(|job| key.sibling(&job.name)).collect();
        let members = || keys.iter().filter_map(|job| Some((job, ledger.jobs.get(job)?)));
        let mut uids: BTreeSet<Uid> = members().map(|(_, record)| record.uid).collect();
        uids.extend(ledger.jobs.get(&follower_of(&key)).map(|record| record.uid));
        let problems: Vec<_> = self.problems.iter().filter(|found| !found.jobs.is_disjoint(&uids)).collect();
        let prefix = format!("{}-", key.name);
        let mut services = Vec::new();
        let mut total_cost = 0;
        for (job, record) in members() {
            let Some(census) = core.job_census(job) else { continue };
            total_cost += cost(&census);
            let (row, update) = census.status();
            let troubled = problems.iter().any(|found| found.jobs.contains(&record.uid));
            services.push(StackService {
                service: job.name.strip_prefix(&prefix).unwrap_or(&job.name).to_owned(),
                job: Tally { troubled, ..Tally::new(&census, row) }.line_of(&census),
                depends_on: dependencies(ledger, job, record),
                is_step: record.runs_once(),
                update: update.and_then(|update| updates::progress(&census, &update, ledger)),
                tasks: jobs::worst_tasks(&census, None, MAX_SUMMARY_ITEMS),
            });
        }
        StackOverview {
            as_of: rfc3339(seen.now.wall_ms),
            refresh_ms: reuse_ms(total_cost).max(MIN_REFRESH_MS),
            coverage: self.summary.coverage.clone(),
            stack,
            releases: Vec::new(),
            services,
            problems: self.shown(problems.into_iter(), may_read),
            activity: activity(core, ledger, &key, may_read),
        }
    }
}

fn dependencies(ledger: &Ledger, key: &JobKey, record: &JobRecord) -> BTreeMap<String, Condition> {
    let job = record.job().unwrap_or_default();
    let depends_on = job.templates().flat_map(|task| task.container.depends_on.clone());
    let condition_of_after = |name: &str| match ledger.jobs.get(&key.sibling(name)) {
        Some(awaited) if awaited.is_batch() => Condition::Succeeded,
        _ => Condition::Ready,
    };
    // A `depends_on` for the same job replaces `after`.
    job.after.iter().map(|name| (name.clone(), condition_of_after(name))).chain(depends_on).collect()
}

fn activity(core: &PlacerCore, ledger: &Ledger, key: &StackKey, may_read: MayRead<'_>) -> StackActivity {
    // These jobs may be beyond the limit of an API token for the stack.
    let summary = |job: &JobKey| {
        let mut row = core.job(job)?;
        if !may_read(&job.owner) {
            row.hide_private();
        }
        Some(row)
    };
    let prefix = rehearsal_prefix(&key.name);
    let rehearsal = ledger.stacks_of(&key.owner).find(|(other, stack)| {
        let copy = stack.copy.as_ref().filter(|copy| copy.original == key.name);
        other.name.starts_with(&prefix)
            && copy.is_some_and(|it| matches!(it.state, CopyState::Temporary { .. }))
    });
    StackActivity {
        build: summary(&key.sibling(&builder::name(&key.name))).filter(|job| !job.has_ended()),
        follower: summary(&follower_of(key)),
        rehearsal: rehearsal.map(|(copy, _)| Rehearsal {
            stack: copy.name.clone(),
            jobs: ledger.members(copy).filter_map(|(job, _)| summary(job)).collect(),
        }),
        missing_variables: ledger.following(key).map(missing_variables).unwrap_or_default(),
    }
}

fn missing_variables(following: &Following) -> Vec<String> {
    match &following.tried {
        Some(Tried { outcome: Attempt::Failed { missing_variables, .. }, .. }) => missing_variables.clone(),
        _ => Vec::new(),
    }
}
