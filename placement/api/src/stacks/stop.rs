//! The order in which a stack's jobs stop, so that a database outlives the shutdown of its clients.

use std::{collections::BTreeSet, time::Duration};

use model::{ids::JobKey, job::document::items, task::State, util::text::counted};
use serde_json::Value;

use crate::documents::{job::JobDetails, task::Task};

/// How long one stage can delay the next. A task on an unreachable node may never be reported as stopped.
pub const STAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// Something to stop, and the jobs that should outlive it.
#[derive(Debug)]
pub struct Dependent<T> {
    target: T,
    key: JobKey,
    needs: Vec<JobKey>,
}

impl<T> Dependent<T> {
    /// Reads `after` and `depends_on` from the document of the job `key`.
    pub fn new(target: T, key: JobKey, document: &Value) -> Dependent<T> {
        let listed = items(document, "after").chain(items(document, "depends_on")).filter_map(Value::as_str);
        let with_condition = document["depends_on"].as_object().into_iter().flat_map(|table| table.keys());
        let names = listed.chain(with_condition.map(String::as_str));
        let needs = names.map(|name| key.sibling(name)).collect();
        Dependent { target, key, needs }
    }
}

/// Each stage has the jobs that no job of the same or a later stage needs. A cycle stops in the last stage.
pub fn stages<T>(mut jobs: Vec<Dependent<T>>) -> Vec<Vec<T>> {
    let mut stages = Vec::new();
    while !jobs.is_empty() {
        let needed: BTreeSet<JobKey> = jobs.iter().flat_map(|job| job.needs.iter().cloned()).collect();
        let is_cycle = jobs.iter().all(|job| needed.contains(&job.key));
        let stage = jobs.extract_if(.., |job| is_cycle || !needed.contains(&job.key));
        stages.push(stage.map(|job| job.target).collect());
    }
    stages
}

/// Returns why a job or its task `index` is not stopped yet, or `None` if it is.
pub fn why_not_stopped(details: &JobDetails, index: Option<u32>) -> Option<String> {
    let tasks = || details.tasks.iter().filter(move |task| index.is_none_or(|index| task.index == index));
    let stays_down = |task: &Task| task.stopped || task.state.is(State::Succeeded);
    let has_ended = details.job.has_ended() || (tasks().next().is_some() && tasks().all(stays_down));
    if details.coverage.stale {
        return Some("no placer is available to report its state".to_owned());
    }
    still_active(tasks()).or_else(|| (!has_ended).then(|| "it has not been stopped".to_owned()))
}

/// Counts the tasks whose containers have not exited, if there are any.
pub fn still_active<'a>(tasks: impl Iterator<Item = &'a Task>) -> Option<String> {
    let is_down = |state: State| state.is_final() || state == State::Pending;
    let active = tasks.filter(|task| !task.state.known().copied().is_some_and(is_down)).count();
    (active > 0).then(|| format!("{} left", counted(active, "task")))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::json;

    use super::*;
    use crate::documents::job::JobState;

    fn order(documents: &Value) -> Vec<String> {
        let documents = documents.as_object().unwrap().iter();
        let key = |name: &str| JobKey { owner: "ann".into(), name: name.into() };
        let jobs = documents.map(|(name, document)| Dependent::new(name.as_str(), key(name), document));
        stages(jobs.collect()).iter().map(|stage| stage.join(" ")).collect()
    }

    #[test]
    fn a_job_stops_after_the_jobs_that_need_it() {
        let jobs = json!({
            "api": {"depends_on": {"db": "ready"}},
            "db": {},
            "mail": {"after": ["elsewhere"]},
            "web": {"after": ["api", "db"]},
        });
        assert_eq!(order(&jobs), ["mail web", "api", "db"]);
    }

    #[test]
    fn jobs_that_need_each_other_stop_together() {
        let jobs = json!({"a": {"depends_on": ["b"]}, "b": {"depends_on": ["a"]}, "c": {"after": ["a"]}});
        assert_eq!(order(&jobs), ["c", "a b"]);
    }

    #[test]
    fn a_job_is_stopped_only_when_its_containers_have_exited() {
        let task = Task { state: State::Stopping.into(), ..Task::default() };
        let mut details = JobDetails { tasks: vec![task], ..JobDetails::default() };
        details.job.state = JobState::Stopped.into();
        assert_eq!(why_not_stopped(&details, None).as_deref(), Some("1 task left"));
        details.tasks.clear();
        assert_eq!(why_not_stopped(&details, None), None);
    }

    #[test]
    fn a_task_that_waits_for_a_node_is_not_stopped() {
        let task = Task { state: State::Pending.into(), ..Task::default() };
        let mut details = JobDetails { tasks: vec![task], ..JobDetails::default() };
        assert!(why_not_stopped(&details, Some(0)).is_some());
        details.tasks[0].stopped = true;
        assert_eq!(why_not_stopped(&details, Some(0)), None);
    }
}
