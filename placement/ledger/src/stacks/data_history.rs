//! Remembers which images and steps have touched the data in a volume (PROTOCOL data-history).
//!
//! A backup needs no record of its own, because its time selects a point in this history.

use std::{collections::BTreeSet, sync::Arc};

use model::{
    error::{ErrorCode, Refusal},
    ids::JobKey,
    image::Pinned,
    util::shared_map::SharedMap,
    volume::VolumeKey,
};

use super::dependencies;
use crate::{Command, ImageUse, JobRecord, Ledger, VolumeRecord, context::Context};

/// How many changes of the image a volume remembers.
const MAX_IMAGE_USES: usize = 20;

impl ImageUse {
    /// The image of a job's main container.
    fn of(record: &JobRecord, since_ms: u64) -> Option<ImageUse> {
        let name = record.document["task"]["image"].as_str()?;
        let digest = Pinned(record.images.get(name)?).digest().to_owned();
        Some(ImageUse { since_ms, name: name.to_owned(), digest })
    }

    /// The name without its tag and digest.
    fn repository(&self) -> &str {
        let name = self.name.split('@').next().unwrap_or_default();
        name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(name, |(repository, _)| repository)
    }

    fn describe(&self) -> String {
        format!("{} ({})", self.name, Pinned(&self.digest).short_digest())
    }
}

impl VolumeRecord {
    /// The image that had last opened the data at this time.
    fn image_at(&self, ms: u64) -> Option<&ImageUse> {
        self.images.iter().rfind(|used| used.since_ms <= ms)
    }

    /// Returns the image of the data at `ms`, if `image` had opened the volumes before that one first did.
    fn later_image_than(&self, image: &ImageUse, ms: u64) -> Option<&ImageUse> {
        let first_use = |of: &ImageUse| self.images.iter().position(|used| used.digest == of.digest);
        let data = self.image_at(ms)?;
        (first_use(image)? < first_use(data)?).then_some(data)
    }

    fn add_image(&mut self, image: ImageUse) {
        self.images.push(image);
        let surplus = self.images.len().saturating_sub(MAX_IMAGE_USES);
        self.images.drain(..surplus);
    }
}

impl Ledger {
    /// Returns the image of a stack's service whose tasks should run, unless it is the user's own code.
    fn data_image(&self, job: &JobKey, now_ms: u64) -> Option<ImageUse> {
        let record =
            self.jobs.get(job).filter(|record| record.released_with().is_some() && !record.is_batch())?;
        record.desired_indexes().next()?;
        ImageUse::of(record, now_ms).filter(|_| record.job().is_ok_and(|it| self.is_data_service(job, &it)))
    }

    /// Returns the volumes that a one-off command opens in place of their service, with another version of its image.
    fn opened_by_one_off(&self, job: &JobKey, now_ms: u64) -> Option<(VolumeKey, ImageUse)> {
        let record =
            self.jobs.get(job).filter(|record| record.stored().is_one_off() && !record.is_ended())?;
        let key = self.volumes_mounted_by(job, 0);
        let (image, last) = ImageUse::of(record, now_ms).zip(self.volumes.get(&key)?.images.last())?;
        // Beside the running service, the command is one of its clients.
        let is_alone = self.data_image(&key.job, now_ms).is_none();
        (is_alone && image.repository() == last.repository() && image.digest != last.digest)
            .then_some((key, image))
    }

    /// Records the image of a one-off command that is about to run.
    pub(crate) fn note_one_off_image(&mut self, job: &JobKey, now_ms: u64) {
        if let Some((key, image)) = self.opened_by_one_off(job, now_ms)
            && let Some(volumes) = self.volumes.get_mut(&key)
        {
            volumes.add_image(image);
        }
    }

    /// Records the images of the jobs that have changed since `before`, if their present versions have been ready.
    pub(crate) fn note_images(&mut self, now_ms: u64, before: &SharedMap<JobKey, Arc<JobRecord>>) {
        for (job, _, record) in self.jobs.clone().changes_since(before) {
            let Some(record) = record.filter(|record| record.ready_version == Some(record.version)) else {
                continue;
            };
            let Some(image) = ImageUse::of(record, now_ms) else { continue };
            let is_new = |(key, volumes): &(&VolumeKey, &VolumeRecord)| {
                !record.stopped_indexes.contains(&key.index)
                    && volumes.images.last().is_none_or(|last| last.digest != image.digest)
            };
            let keys: Vec<VolumeKey> =
                self.volumes.of_job(job).filter(is_new).map(|(key, _)| key.clone()).collect();
            if !keys.is_empty() && self.data_image(job, now_ms).is_some() {
                for key in &keys {
                    self.volumes
                        .get_mut(key)
                        .into_iter()
                        .for_each(|volumes| volumes.add_image(image.clone()));
                }
            }
        }
    }

    /// Records that the volumes have their own data of `data_ms` again, or else that of another task.
    pub(crate) fn note_restored_image(&mut self, at: &Context<'_>, key: &VolumeKey, data_ms: Option<u64>) {
        let Some(volumes) = self.volumes.get_mut(key) else { return };
        match data_ms.and_then(|ms| volumes.image_at(ms)).cloned() {
            Some(image) => volumes.add_image(ImageUse { since_ms: at.ms, ..image }),
            None => volumes.images.clear(),
        }
    }

    /// Lets the steps run again that may have changed the volumes after `data_ms`. Returns their names.
    pub(crate) fn undo_later_steps(&mut self, key: &VolumeKey, data_ms: u64) -> Vec<String> {
        let Some(stack) = self.stack_of(&key.job) else { return Vec::new() };
        let users = self.tasks_that_mount(&BTreeSet::from([key.clone()]));
        let users: BTreeSet<String> = users.into_iter().map(|task| task.job.name).collect();
        let is_later = |(job, record): &(&JobKey, &Arc<JobRecord>)| {
            let is_step = record.runs_once() && record.is_finished() && !record.is_undone;
            if !is_step || record.changed_ms <= data_ms {
                return false;
            }
            // A step that names no dependency may reach any service.
            let reached = self.with_dependencies([JobKey::clone(job)]);
            reached.len() == 1 || reached.iter().any(|other| users.contains(&other.name))
        };
        let steps: Vec<JobKey> = self.members(&stack).filter(is_later).map(|(job, _)| job.clone()).collect();
        for step in &steps {
            self.job_mut(step).into_iter().for_each(|record| record.is_undone = true);
        }
        steps.into_iter().map(|step| step.name).collect()
    }

    /// Returns the jobs, followed by the members of their stacks that they need, directly or through others.
    pub fn with_dependencies(&self, jobs: impl IntoIterator<Item = JobKey>) -> Vec<JobKey> {
        let mut seen = BTreeSet::new();
        let mut all: Vec<JobKey> = jobs.into_iter().filter(|job| seen.insert(job.clone())).collect();
        let mut next = 0;
        while let Some(job) = all.get(next).cloned() {
            next += 1;
            let Some((record, stack)) = self.jobs.get(&job).zip(self.stack_of(&job)) else { continue };
            let needed = dependencies(record).into_iter().map(|name| job.sibling(&name));
            all.extend(
                needed.filter(|it| self.stack_of(it).as_ref() == Some(&stack) && seen.insert(it.clone())),
            );
        }
        all
    }

    /// Checks that a user's command starts no image on data that a later image has opened.
    ///
    /// # Errors
    /// Returns `unconfirmed`, and names both images.
    pub fn check_no_downgrade(&self, now_ms: u64, command: &Command) -> Result<(), Refusal> {
        let owners = command.owners_of_started_jobs();
        let has_history = |owner| self.volumes.of_owner(owner).any(|(_, volumes)| volumes.images.len() > 1);
        if !owners.into_iter().any(has_history) {
            return Ok(());
        }
        let check = |job: &JobKey, image: &ImageUse, volumes: &VolumeRecord, data_ms: u64| {
            volumes.later_image_than(image, data_ms).map_or(Ok(()), |later| Err(question(job, image, later)))
        };
        if let Command::Operate(new) = command {
            for fill in new.work.fills().iter().filter(|fill| fill.from.is_none()) {
                let found = self.data_image(&fill.key.job, now_ms).zip(self.volumes.get(&fill.key));
                found
                    .map_or(Ok(()), |(image, volumes)| check(&fill.key.job, &image, volumes, fill.data_ms))?;
            }
            return Ok(());
        }
        let mut after = self.clone();
        after.try_command(now_ms, command.clone())?;
        for (job, _, _) in after.jobs.changes_since(&self.jobs) {
            if let Some((key, image)) = after.opened_by_one_off(job, now_ms) {
                self.volumes.get(&key).map_or(Ok(()), |volumes| check(job, &image, volumes, u64::MAX))?;
            }
            let Some(image) = after.data_image(job, now_ms) else { continue };
            if self.data_image(job, now_ms).is_none_or(|running| running.digest != image.digest) {
                for key in after.volumes_opened_by(job) {
                    self.volumes.get(&key).map_or(Ok(()), |volumes| check(job, &image, volumes, u64::MAX))?;
                }
            }
        }
        Ok(())
    }

    /// Returns the volumes of a job, and those of its stack that it takes over.
    fn volumes_opened_by(&self, job: &JobKey) -> Vec<VolumeKey> {
        let Some(parsed) = self.jobs.get(job).and_then(|record| record.job().ok()) else { return Vec::new() };
        let container = &parsed.task.container;
        let is_opened = |(key, volumes): &(&VolumeKey, &VolumeRecord)| {
            let takes_over = container.volumes_of.is_none()
                && volumes.stack == container.stack
                && container.stack_volumes().any(|name| volumes.copy.names.contains(name));
            key.job == *job || takes_over
        };
        self.volumes.of_owner(&job.owner).filter(is_opened).map(|(key, _)| key.clone()).collect()
    }
}

fn question(job: &JobKey, image: &ImageUse, later: &ImageUse) -> Refusal {
    let message = format!(
        "{job} would start {} on data that the later image {} has opened, and may have converted",
        image.describe(),
        later.describe()
    );
    let hint = "keep the later image, or restore a backup from before it";
    Refusal::new(ErrorCode::Unconfirmed, message, Some(hint))
}
