//! The desired state, read from the ledger. The placer compares it with the nodes' reports.

mod after;
mod changes;
mod finished;
mod indexes;
mod mirrors;
mod sizing;
mod system;
pub(crate) mod variants;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use ledger::{Freeze, JobRecord, Ledger, Recoveries, Update, UpdateState, Volumes};
use model::{
    change::Change,
    error::Refusal,
    ids::{JobKey, NodeId, TaskKey, Uid, Version},
    image::is_same_value,
    job::DocumentError,
    job::{
        Job, Kind, Template,
        update::{ProxyGate, Stage},
    },
    task::{Report, TaskSpec},
};

use self::changes::changes;

pub use self::mirrors::{MirrorIndex, Mirrored};

/// The ledger's jobs with their parsed documents. Parsing is expensive; `Intent::read` parses only what changed.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Intent {
    /// The cell generation.
    pub cell: u64,
    /// Index of the last entry applied.
    pub applied: u64,
    pub jobs: BTreeMap<JobKey, Arc<DesiredJob>>,
    /// The nodes that did not respond during a recovery, and have neither returned nor been declared off
    /// since.
    pub unheard: BTreeSet<NodeId>,
    pub freeze: Option<Freeze>,
    /// When the last freeze ended, in milliseconds since 1970.
    pub thawed_ms: u64,
    by_uid: BTreeMap<Uid, JobKey>,
    /// The jobs that may need a time-triggered step (`crate::timed`).
    pub(crate) timed: BTreeSet<JobKey>,
    pub recoveries: Arc<Recoveries>,
    /// Which node has the volumes of each task.
    pub volumes: Volumes,
    /// Derived from `volumes` and `jobs` by [`Intent::read`] and [`Intent::update`].
    pub mirrors: Arc<MirrorIndex>,
}

/// A job's record and its parsed document.
#[derive(Debug, Clone, PartialEq)]
pub struct DesiredJob {
    pub key: JobKey,
    /// The job's record, shared with the ledger.
    pub record: Arc<JobRecord>,
    /// The current version, or the error from parsing its document.
    pub job: Result<Arc<Job>, DocumentError>,
    changes: Changes,
    /// During an update, the old version that unreleased indexes keep.
    settled: Option<SettledVersion>,
    /// The newest version that the ledger knows, even if it was rolled back.
    newest: Version,
    /// Whether an update can roll back to the current version.
    pub passed: bool,
    /// The next scheduled time that has no run yet, in milliseconds since the Unix epoch. `None` if there is
    /// none or the schedule is paused.
    pub next_run_ms: Option<u64>,
    /// The target ports of `publish` and `domain`, each paired with the port that the old version uses
    /// instead.
    pub moved_ports: Vec<(u16, u16)>,
}

/// The version that an update in progress can roll back to.
#[derive(Debug, Clone, PartialEq)]
struct SettledVersion {
    version: Version,
    images: BTreeMap<String, String>,
    job: Result<Arc<Job>, DocumentError>,
    changes: Changes,
}

/// Maps every other version to the change that its copies need.
type Changes = BTreeMap<Version, Changed>;

#[derive(Debug, Clone, PartialEq)]
struct Changed {
    default: Change,
    /// The change for each index that has an override in either version.
    indexes: BTreeMap<u32, Change>,
}

/// Whether a task should run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Wanted,
    /// The task should not run. The reason is sent with the stop command.
    Unwanted(&'static str),
    /// The task's completion is committed.
    Finished,
    /// This placer cannot decide, because the job is newer than its ledger (PROTOCOL unknown-jobs), or has
    /// an unreadable document. Copies are left alone, and their name stays in use.
    Unmanaged(&'static str),
}

impl Intent {
    /// Reads the ledger, and reuses the jobs of `before` that have not changed.
    pub fn read(ledger: &Ledger, before: &Intent) -> Intent {
        let read = |(key, record): (&JobKey, _)| (key.clone(), before.read_job(key, record));
        let jobs = ledger.jobs.iter().map(read).collect();
        let mut intent = Intent::from_jobs(0, 0, jobs);
        intent.read_cell(ledger);
        intent.mirrors = Arc::new(MirrorIndex::new(&intent));
        intent
    }

    /// Reads everything from the ledger except the jobs.
    fn read_cell(&mut self, ledger: &Ledger) {
        self.cell = ledger.cell.as_ref().map_or(0, |c| c.generation);
        self.applied = ledger.applied;
        self.volumes = ledger.volumes.clone();
        self.unheard = ledger.unheard();
        self.recoveries = ledger.recoveries.clone();
        self.freeze = ledger.freeze.clone();
        self.thawed_ms = ledger.thawed_ms;
    }

    /// Brings an intent that was read from `before` up to date with `ledger`. Returns the keys of the jobs
    /// that changed.
    pub fn update(&mut self, before: &Ledger, ledger: &Ledger) -> Vec<JobKey> {
        self.read_cell(ledger);
        let changes = ledger.jobs.changes_since(&before.jobs);
        let read = |(key, _, record): &(&JobKey, _, Option<_>)| Some(self.read_job(key, (*record)?));
        let jobs: Vec<_> = changes.iter().filter_map(read).collect();
        changes.iter().for_each(|(key, ..)| drop(self.remove(key)));
        jobs.into_iter().for_each(|job| self.insert(job));
        if ledger.volumes.differs_from(&before.volumes) || !changes.is_empty() && !self.mirrors.is_empty() {
            self.mirrors = Arc::new(MirrorIndex::new(self));
        }
        changes.into_iter().map(|(key, ..)| key.clone()).collect()
    }

    fn read_job(&self, key: &JobKey, record: &Arc<JobRecord>) -> Arc<DesiredJob> {
        match self.jobs.get(key) {
            Some(wanted) if Arc::ptr_eq(&wanted.record, record) => wanted.clone(),
            Some(wanted) if wanted.has_same_documents(record) => {
                Arc::new(DesiredJob::clone(wanted).with(record))
            }
            _ => Arc::new(DesiredJob::read(key, record)),
        }
    }

    /// Builds an intent from already parsed jobs.
    pub fn from_jobs(cell: u64, applied: u64, jobs: BTreeMap<JobKey, Arc<DesiredJob>>) -> Intent {
        let by_uid = jobs.values().map(|w| (w.record.uid, w.key.clone())).collect();
        let timed = jobs.values().filter(|job| job.is_timed()).map(|job| job.key.clone()).collect();
        Intent { cell, applied, jobs, by_uid, timed, ..Intent::default() }
    }

    /// Returns the keys of the jobs that were added, changed or removed since `before`. This intent must have
    /// been derived from `before`.
    pub fn changed_since<'a>(&'a self, before: &'a Intent) -> impl Iterator<Item = &'a JobKey> {
        let changed = self
            .jobs
            .iter()
            .filter(|(key, job)| !before.jobs.get(key).is_some_and(|old| Arc::ptr_eq(old, job)));
        changed.map(|(key, _)| key).chain(before.jobs.keys().filter(|key| !self.jobs.contains_key(key)))
    }

    /// Adds a job, replacing any job with the same name.
    pub fn insert(&mut self, job: Arc<DesiredJob>) {
        self.remove(&job.key);
        self.by_uid.insert(job.uid(), job.key.clone());
        self.timed.extend(job.is_timed().then(|| job.key.clone()));
        self.jobs.insert(job.key.clone(), job);
    }

    /// Removes a job and returns it, if it exists.
    pub fn remove(&mut self, job: &JobKey) -> Option<Arc<DesiredJob>> {
        self.timed.remove(job);
        self.jobs.remove(job).inspect(|old| _ = self.by_uid.remove(&old.uid()))
    }

    /// The jobs of one owner, in the order of their names.
    pub(crate) fn jobs_of<'a>(&'a self, owner: &'a str) -> impl Iterator<Item = &'a DesiredJob> {
        let first = JobKey { owner: owner.into(), name: String::new() };
        self.jobs.range(first..).take_while(move |(key, _)| key.owner == owner).map(|(_, job)| &**job)
    }

    /// Looks up a job by uid. An older or newer job with the same name does not match.
    pub fn by_uid(&self, uid: Uid) -> Option<&DesiredJob> {
        self.by_uid.get(&uid).and_then(|key| self.jobs.get(key)).map(|w| &**w)
    }

    /// Whether the task with this key should run.
    pub fn verdict(&self, key: TaskKey) -> Verdict {
        match self.by_uid(key.uid) {
            Some(wanted) => wanted.verdict(key.index),
            None if (key.uid.cell, key.uid.index) > (self.cell, self.applied) => {
                Verdict::Unmanaged("its job is newer than this ledger")
            }
            None => Verdict::Unwanted("its job was deleted"),
        }
    }
}

impl DesiredJob {
    /// Reads a job's record and compares its versions. A parse error is stored in the `job` field.
    pub fn read(key: &JobKey, record: &Arc<JobRecord>) -> DesiredJob {
        let mut job = record.job();
        // A scheduled job has no tasks itself. Only its runs do.
        if record.schedule.is_some()
            && let Ok(job) = &mut job
        {
            Arc::make_mut(job).count = 0;
        }
        let settled = record.rollback_target().map(|old| {
            let job = old.document.job().and_then(|old| Ok(Arc::new(old.with_settings_of(&*record.job()?))));
            let changes = changes(key, record, old.version, &job, &old.images);
            SettledVersion { version: old.version, images: old.images.clone(), job, changes }
        });
        let changes = changes(key, record, record.version, &job, &record.images);
        let moved_ports = job.as_ref().map(|job| record.moved_ports(job)).unwrap_or_default();
        let new = DesiredJob::new(key.clone(), record.clone(), job);
        DesiredJob { changes, settled, moved_ports, ..new }.with(record)
    }

    /// Creates a job without information about its other versions.
    fn new(key: JobKey, record: Arc<JobRecord>, job: Result<Arc<Job>, DocumentError>) -> DesiredJob {
        let (changes, settled, newest, next_run_ms, moved_ports) = Default::default();
        DesiredJob { key, record, job, changes, settled, newest, passed: true, next_run_ms, moved_ports }
    }

    /// Creates a job for simulations, using the image's name as its digest.
    pub(crate) fn without_document(key: JobKey, uid: Uid, job: Job) -> DesiredJob {
        let images = BTreeMap::from([(job.task.image.clone(), job.task.image.clone())]);
        let record = Arc::new(JobRecord { uid, images, ..JobRecord::default() });
        DesiredJob::new(key, record, Ok(Arc::new(job)))
    }

    /// Whether `record` has the same documents and earlier versions, so that the parsed ones can be reused.
    fn has_same_documents(&self, record: &JobRecord) -> bool {
        let settled = self.settled.as_ref().map(|settled| settled.version);
        (self.record.uid, self.record.version, self.record.revision, settled)
            == (record.uid, record.version, record.revision, record.open_update().map(|update| update.from))
            && self.record.summary == record.summary
    }

    /// Keeps the parsed documents and replaces the record.
    fn with(self, record: &Arc<JobRecord>) -> DesiredJob {
        let newest = record.versions.iter().map(|known| known.version).max().unwrap_or_default();
        let new = DesiredJob {
            record: record.clone(),
            newest: newest.max(record.version),
            passed: record.version_record(record.version).is_some_and(|known| known.passed),
            ..self
        };
        DesiredJob { next_run_ms: new.next_run(), ..new }.with_node_count().with_current_count()
    }

    /// Gives a service with a range its current count. A pinned service loses its range, so it neither scales nor sleeps.
    fn with_current_count(mut self) -> DesiredJob {
        let Some(current) = self.record.current_count else { return self };
        let jobs = self.settled.iter_mut().map(|settled| &mut settled.job).chain([&mut self.job]).flatten();
        for job in jobs {
            if job.count != current.count {
                Arc::make_mut(job).count = current.count;
            }
            if current.pinned && job.scaling.is_some() {
                Arc::make_mut(job).scaling = None;
            }
            // A rollback can combine `min = 0` with a version that no connection could wake.
            if !job.has_tcp_port()
                && let Some(scaling) = &mut Arc::make_mut(job).scaling
            {
                scaling.min = scaling.min.max(1);
            }
        }
        self
    }

    pub fn uid(&self) -> Uid {
        self.record.uid
    }

    /// Returns the key of the task with this index.
    pub fn task(&self, index: u32) -> TaskKey {
        TaskKey { uid: self.record.uid, index }
    }

    /// Decides whether the task with this index should run.
    pub fn verdict(&self, index: u32) -> Verdict {
        let record = &self.record;
        if record.finished.contains_key(&index) {
            return Verdict::Finished;
        }
        if record.stopped {
            return Verdict::Unwanted("its job was stopped");
        }
        match &self.job {
            Err(_) => Verdict::Unmanaged("its job's document cannot be read"),
            Ok(job) if job.kind == Kind::System => self.verdict_on_node(index),
            Ok(job) if index >= job.count => Verdict::Unwanted("its job was scaled down"),
            Ok(_) if record.stopped_indexes.contains(&index) => Verdict::Unwanted("it was stopped by a user"),
            Ok(_) => Verdict::Wanted,
        }
    }

    /// Returns the old version that an index keeps until the update releases it, or `None` if the index has
    /// the current version.
    fn settled(&self, index: u32) -> Option<&SettledVersion> {
        let update = self.record.open_update()?;
        // While the update is halted, tasks that start use the old version. They also do while it is paused
        // before any new task has passed its watch. Otherwise, nothing would withdraw a lost index, and it
        // would stay down until the update resumes.
        let starts_old = match update.state {
            UpdateState::Halted => true,
            UpdateState::Paused => self.is_first_stage(update),
            _ => false,
        };
        self.settled.as_ref().filter(|_| starts_old || !update.released.contains(&index))
    }

    /// The version that an index has when it starts.
    pub fn version(&self, index: u32) -> Version {
        self.settled(index).map_or(self.record.version, |settled| settled.version)
    }

    /// Returns the version of the job that applies to an index. The count and other job settings always come
    /// from the current version.
    ///
    /// # Errors
    /// Returns the parse error if the document cannot be read.
    pub fn job_of(&self, index: u32) -> Result<&Job, &DocumentError> {
        self.settled(index).map_or(&self.job, |settled| &settled.job).as_deref()
    }

    /// Returns the template for an index in the version that applies to it, or `None` if the document cannot
    /// be read.
    pub fn template(&self, index: u32) -> Option<&Template> {
        self.job_of(index).ok().map(|job| job.template(index))
    }

    /// The templates of all versions that tasks may have now.
    pub fn templates(&self) -> impl Iterator<Item = &Template> {
        self.versions().flat_map(Job::templates)
    }

    /// Builds the specification that a node is offered for this index.
    ///
    /// # Errors
    /// Returns a message for the user if an image has no digest or the document cannot be read.
    pub fn spec(&self, index: u32) -> Result<TaskSpec, Refusal> {
        let images = self.images_of(index);
        let job = self.job_of(index).map_err(Clone::clone)?;
        let mut spec =
            job.task_spec(index, &self.key, images, self.restart_at(index)).map_err(Refusal::invalid)?;
        self.size(index, &mut spec);
        if let Some(attempt) = &mut spec.gang {
            attempt.number = self.record.gang_attempt();
        }
        spec.env.extend(self.record.run.iter().flat_map(|run| run.variables()));
        let gate = spec.gate.clone().filter(|_| self.is_judged(self.version(index)));
        Ok(TaskSpec { gate, ..spec })
    }

    /// The percentage of the domains' requests that the last update's new version gets, if a stage has set one.
    /// After a failure it is 0, so that requests do not wait until the version's tasks are replaced.
    pub fn traffic_share(&self) -> Option<u8> {
        let update = self.record.update.as_ref()?;
        let percent = self.job.as_ref().ok()?.update.traffic_at(update.stage)?;
        match update.state {
            UpdateState::Queued | UpdateState::Moving | UpdateState::Paused => Some(percent),
            UpdateState::Halted => Some(0),
            UpdateState::Back => (self.record.version != update.to).then_some(0),
            UpdateState::Done => None,
        }
    }

    /// Returns the job's gate on the proxy's metrics while there is something to judge: a moving update has
    /// released a task that changes, and lets requests reach it.
    pub fn proxy_gate(&self) -> Option<&ProxyGate> {
        let update = self.record.open_update().filter(|update| update.state == UpdateState::Moving)?;
        let job = self.job.as_ref().ok()?;
        let gate = job.update.proxy_gate.as_ref()?;
        let is_tested = |index: &u32| self.verdict(*index) == Verdict::Wanted && self.needs_stages(*index);
        let gets_requests = !job.domain.is_empty() && self.traffic_share() != Some(0);
        (gets_requests && update.released.iter().any(is_tested)).then_some(gate)
    }

    /// Whether the update's change to an index is rolled out in stages, and not applied at once.
    pub(crate) fn needs_stages(&self, index: u32) -> bool {
        self.update_change(index).is_none_or(|change| match change {
            Change::None | Change::Metadata => false,
            Change::InPlace => self.names_stages(),
            Change::Restart => true,
        })
    }

    /// Whether the job's gate applies to tasks of this version. Nodes only read gate metrics from such tasks.
    pub fn is_judged(&self, version: Version) -> bool {
        self.record.open_update().is_some_and(|update| update.to == version)
            && self.job.as_deref().is_ok_and(|job| job.update.gate.is_some())
    }

    /// Whether the last update targeted this version and was rolled back.
    pub(crate) fn was_rolled_back(&self, version: Version) -> bool {
        let update = self.record.update.as_ref();
        update.is_some_and(|update| update.to == version && update.state == UpdateState::Back)
    }

    /// Whether an update to this version is progressing and can still be rolled back.
    pub(crate) fn is_tried(&self, version: Version) -> bool {
        let update = self.record.open_update();
        update.is_some_and(|update| update.to == version && update.state == UpdateState::Moving)
    }

    /// Returns the ledger index of the last restart requested for this task, or 0 if there was none. Earlier
    /// runs do not count as failures.
    pub fn restart_at(&self, index: u32) -> u64 {
        let new = self.record.open_update().filter(|_| self.settled(index).is_none());
        let retried = new.and_then(|update| update.retried.get(&index)).copied().unwrap_or_default();
        self.record.restart_at(index).max(retried)
    }

    /// Returns the change that a copy of `version` needs. A version newer than any in the ledger was
    /// acknowledged and then lost in a recovery, so its copies are left running (PROTOCOL held-tasks).
    pub fn change(&self, version: Version, index: u32) -> Change {
        if version == self.version(index) || version > self.newest || self.job.is_err() {
            return Change::None;
        }
        // While an update is paused or halted, copies of both versions stay.
        let stays = |update: &Update| {
            update.state != UpdateState::Moving && (version == update.to || update.released.contains(&index))
        };
        if self.record.open_update().is_some_and(stays) {
            return Change::None;
        }
        change_of(self.settled(index).map_or(&self.changes, |settled| &settled.changes), version, index)
    }

    /// Whether the index has been released to a new version in which no task has passed its watch yet.
    pub fn is_untried(&self, index: u32) -> bool {
        let update = self.record.open_update().filter(|update| self.is_first_stage(update));
        update.is_some_and(|update| update.released.contains(&index)) && self.settled(index).is_none()
    }

    /// Whether the job file sets `update.stages`. Without it, only changes that restart tasks are rolled out
    /// in stages.
    pub(crate) fn names_stages(&self) -> bool {
        self.record.stored().has_stages()
    }

    fn is_first_stage(&self, update: &Update) -> bool {
        update.stage == 0 && self.job.as_deref().is_ok_and(|job| !job.update.stages.is_empty())
    }

    /// Returns the change that the update in progress makes to an index, or `None` if there is no such
    /// update.
    pub fn update_change(&self, index: u32) -> Option<Change> {
        Some(change_of(&self.changes, self.settled.as_ref()?.version, index))
    }

    /// For a copy whose machine went down during its watch, returns whether the update to its version has
    /// recorded the loss or does not need to. Returns `None` unless an update in progress restarts the task
    /// into that version.
    pub(crate) fn knows_loss(&self, node: NodeId, copy: &Report) -> Option<bool> {
        let update = self.record.open_update().filter(|update| update.to == copy.version)?;
        let is_other_program = self.update_change(copy.key.index) == Some(Change::Restart);
        is_other_program
            .then(|| update.state != UpdateState::Moving || update.knows_loss(node, copy.generation))
    }

    /// Whether a healthy copy of `version` may keep running although its index should have another version.
    /// This applies to copies from an update that the current one superseded, until their index is released.
    pub fn keeps(&self, version: Version, index: u32) -> bool {
        let update = self.record.open_update();
        update.is_some_and(|update| update.given_up.contains(&version) && !update.released.contains(&index))
    }

    /// Whether an index may currently start on a node with these labels. During a stage that targets a label,
    /// released indexes only start on nodes with that label.
    pub(crate) fn may_start_on<'n>(&self, index: u32, label: impl Fn(&str) -> Option<&'n str>) -> bool {
        let (Some(update), Ok(job)) = (self.record.open_update(), &self.job) else { return true };
        if self.settled(index).is_some() || update.stage as usize >= job.update.stages.len() {
            return true;
        }
        let stages = &job.update.stages[..=update.stage as usize];
        let admits = |stage: &Stage| match stage {
            Stage::Label { label: name, value, .. } => {
                label(name).is_some_and(|has| is_same_value(name, has, value))
            }
            _ => matches!(stage, Stage::Tasks(_)),
        };
        stages.iter().any(admits) || !stages.iter().any(|stage| matches!(stage, Stage::Label { .. }))
    }
}

fn change_of(changes: &Changes, version: Version, index: u32) -> Change {
    changes.get(&version).map_or(Change::Restart, |c| c.indexes.get(&index).copied().unwrap_or(c.default))
}
