//! What the planner must know about the jobs of a stack that belong together.

use model::job::{Job, Kind, container::Source};

use super::{DesiredJob, Intent};

impl Intent {
    /// Returns the other *members* of a job's group: the services of its stack that have the same image, and each their own
    /// volume (PROTOCOL member-turns). During an update, both images count.
    pub(crate) fn other_members<'a>(&'a self, wanted: &'a DesiredJob) -> Vec<&'a DesiredJob> {
        let Some(stack) = wanted.stack_as_member() else { return Vec::new() };
        let has_image = |job: &Job| wanted.versions().any(|own| own.task.image == job.task.image);
        // A new member protects nothing yet, and may not become ready before the others have been told about it.
        let has_run = |other: &DesiredJob| {
            !other.record.queued && other.record.versions.iter().any(|version| version.passed)
        };
        self.jobs_of(&wanted.key.owner)
            .filter(|other| other.key != wanted.key && other.stack_as_member() == Some(stack))
            .filter(|other| has_run(other) && other.versions().any(has_image))
            .collect()
    }

    /// Returns a service's *peers*: the other services of its stack that have the same image. They are likely to form a
    /// cluster, which one failed node should not take down.
    pub(crate) fn peers<'a>(&'a self, wanted: &'a DesiredJob) -> Vec<&'a DesiredJob> {
        let Some(own) = wanted.stack_and_image() else { return Vec::new() };
        self.jobs_of(&wanted.key.owner)
            .filter(|other| other.stack_and_image() == Some(own) && other.key != wanted.key)
            .collect()
    }
}

impl DesiredJob {
    /// Returns the job's stack and image, if the job is a service of a stack.
    fn stack_and_image(&self) -> Option<(&str, &str)> {
        let job = self.job.as_deref().ok().filter(|job| job.kind == Kind::Service)?;
        Some((job.task.container.stack.as_deref()?, job.task.image.as_str()))
    }

    /// Returns the job's stack, if the job is a service with a named volume of its own.
    fn stack_as_member(&self) -> Option<&str> {
        let job = self.job.as_deref().ok().filter(|job| job.kind == Kind::Service)?;
        let container = &job.task.container;
        let has_volume = container.volumes.iter().any(|volume| matches!(volume.source, Source::Name(_)));
        let is_holder = container.volumes_of.as_ref().is_none_or(|holder| *holder == self.key.name);
        container.stack.as_deref().filter(|_| has_volume && is_holder)
    }

    /// Whether the open update may convert data, and the user has not said how long that can take. Failed checks then
    /// mean nothing until the update's deadline.
    pub(crate) fn may_convert_until_deadline(&self) -> bool {
        self.record.open_update().is_some_and(|update| update.may_convert_data) && !self.has_start_period()
    }

    /// Whether the job's file gives a start period. The defaults of covey and of the image only allow for a usual start.
    fn has_start_period(&self) -> bool {
        let Ok(job) = &self.job else { return false };
        let task = &self.record.document["task"];
        let is_written = |table: &str| !task[table]["start"].is_null();
        let ready_table =
            if task["ready"]["from_image"].as_bool() == Some(true) { "image_check" } else { "ready" };
        [("health", &job.task.health), (ready_table, &job.task.ready)]
            .into_iter()
            .any(|(table, check)| is_written(table) && check.as_ref().is_some_and(|check| check.start_ms > 0))
    }
}
