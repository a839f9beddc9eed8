//! The desired state, read from the ledger. The placer compares it with the nodes' reports.

mod mirrors;
mod replicas;
mod stacks;
pub(crate) mod variants;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use ledger::{
    FinishedRun, Freeze, JobRecord, Ledger, NodeUse, PredecessorEnd, Recoveries, Update, UpdateState,
    VersionRecord, Volumes,
};
use model::{
    change::{Change, required_change},
    error::Refusal,
    ids::{JobKey, NodeId, TaskKey, Uid, Version},
    image::is_same_value,
    job::{
        DocumentError, Job, Kind, Template,
        container::SharedNamespace,
        timing::AfterFailure,
        update::{ProxyGate, Stage},
    },
    resources::Resources,
    task::{Exit, Report, TaskSpec},
};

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
    /// Whether the ledger records releases, and so marks the updates that may convert data.
    pub has_releases: bool,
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
    /// The indexes that have their own volumes, while the other replicas share those of index 0. Empty if none may share.
    unshared: BTreeSet<u32>,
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
        for key in ledger.jobs.keys() {
            intent.update_sharing(key);
        }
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
        self.has_releases = ledger.has_releases();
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
        let mut changed: BTreeSet<JobKey> = changes.iter().map(|(key, ..)| JobKey::clone(key)).collect();
        let have_volumes_changed = ledger.volumes.differs_from(&before.volumes);
        let sharing = self.jobs.values().filter(|wanted| !wanted.unshared.is_empty());
        let mut affected = changed.clone();
        if have_volumes_changed {
            affected.extend(sharing.map(|wanted| wanted.key.clone()));
        }
        changed.extend(affected.into_iter().filter(|key| self.update_sharing(key)));
        if have_volumes_changed || !changes.is_empty() && !self.mirrors.is_empty() {
            self.mirrors = Arc::new(MirrorIndex::new(self));
        }
        changed.into_iter().collect()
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
        let (changes, settled, newest, next_run_ms, moved_ports, unshared) = Default::default();
        DesiredJob {
            key,
            record,
            job,
            changes,
            settled,
            newest,
            passed: true,
            next_run_ms,
            moved_ports,
            unshared,
        }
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
            Ok(_) if record.held_indexes.contains(&index) => {
                Verdict::Unwanted("its volumes are being restored")
            }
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
        // would stay down until the update resumes. Neither applies if the old version may be unable to read
        // the data (PROTOCOL no-downgrade).
        let starts_old = match update.state {
            UpdateState::Halted => !self.record.has_converted_data(),
            UpdateState::Paused => self.is_first_stage(update) && !update.may_convert_data,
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
        // A restart by the liveness check would interrupt the conversion.
        if let Some(health) = &mut spec.health
            && self.settled(index).is_none()
            && self.may_convert_until_deadline()
        {
            health.start_ms = health.start_ms.max(job.update.deadline_ms);
        }
        spec.env.extend(self.record.run.iter().flat_map(|run| run.variables()));
        let gate = spec.gate.clone().filter(|_| self.is_judged(self.version(index)));
        Ok(TaskSpec { gate, is_recovery: self.is_recovery(index), ..spec })
    }

    /// Whether an index has dependencies, and starts a version that has run before (PROTOCOL dependencies). The
    /// rollback of a stack submits an earlier definition again, so an equivalent version counts too.
    pub(crate) fn is_recovery(&self, index: u32) -> bool {
        let changes = self.settled(index).map_or(&self.changes, |settled| &settled.changes);
        let is_equivalent =
            |version| version == self.version(index) || change_of(changes, version, index) != Change::Restart;
        self.template(index).is_some_and(|task| !task.container.depends_on.is_empty())
            && self.record.versions.iter().any(|known| known.passed && is_equivalent(known.version))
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

    /// Whether the index has been released to a new version in which no task has passed its watch yet. A task that may have
    /// converted its data does not count, because it must not restart as the old version (PROTOCOL no-downgrade).
    pub fn is_untried(&self, index: u32) -> bool {
        let update = self
            .record
            .open_update()
            .filter(|update| self.is_first_stage(update) && !update.may_convert_data);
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

// The automatic request with which a task is placed.

impl DesiredJob {
    /// Returns what a new task with this index requests. The result is empty if the document cannot be read.
    pub fn request(&self, index: u32) -> Resources {
        let Ok(job) = self.job_of(index) else { return Resources::default() };
        let task = job.template(index);
        let mut request = task.request.clone();
        // The task of a system job has no choice of node, so it starts small and takes the room that it finds.
        if let Some(measured) = self.record.measured.filter(|_| job.alloc.is_none() && !self.is_system()) {
            // Production is promised its request, so it gets no more than its quota. Lower bands are packed by their use.
            let size = if job.band.is_prod() { measured.request } else { measured.recommended.size };
            task.automatic.resize(&mut request, size);
        }
        request
    }

    /// Gives the specification of a new task what is known about its job.
    fn size(&self, index: u32, spec: &mut TaskSpec) {
        if spec.alloc.is_none() && !spec.sizing.automatic.is_empty() {
            spec.request = self.request(index);
            spec.sizing.recommended = self.record.measured.map(|measured| measured.recommended);
        }
    }
}

// The indexes of a system job: each belongs to one node.

impl DesiredJob {
    /// Whether this is a system job with a readable document.
    pub fn is_system(&self) -> bool {
        self.job.as_deref().is_ok_and(|job| job.kind == Kind::System)
    }

    /// Returns the only node on which the index may run, or `None` if this is not a system job.
    pub fn node_of(&self, index: u32) -> Option<NodeId> {
        self.record.nodes.list.get(index as usize).map(|(id, _)| *id)
    }

    fn verdict_on_node(&self, index: u32) -> Verdict {
        match self.record.nodes.list.get(index as usize) {
            None | Some((_, NodeUse::Unused)) => {
                Verdict::Unwanted("its node is drained, or does not fit the job")
            }
            _ if self.record.stopped_indexes.contains(&index) => {
                Verdict::Unwanted("it was stopped by a user")
            }
            Some((_, NodeUse::Suspended)) => Verdict::Unmanaged("its node is gone, or the job is leaving it"),
            Some((_, NodeUse::Active)) => Verdict::Wanted,
        }
    }

    /// Sets a system job's count to its number of active nodes, which `max_unavailable` and stages are
    /// relative to.
    fn with_node_count(mut self) -> DesiredJob {
        let jobs = self.settled.iter_mut().map(|settled| &mut settled.job).chain([&mut self.job]).flatten();
        jobs.filter(|job| job.kind == Kind::System)
            .for_each(|job| Arc::make_mut(job).count = self.record.nodes.active());
        self
    }
}

// Sets of a job's indexes.

impl DesiredJob {
    /// The indexes that should run. For batch jobs: those that have not completed.
    pub fn indexes(&self) -> impl Iterator<Item = u32> {
        (0..self.wanted_count()).filter(|i| self.verdict(*i) == Verdict::Wanted)
    }

    /// Returns the indexes that should run, except `others`, as ranges. The cost does not depend on the job's
    /// count.
    pub fn indexes_without(&self, others: impl Iterator<Item = u32>) -> Vec<Range<u32>> {
        let count = self.wanted_count();
        let unwanted = self.record.finished.keys().chain(&self.record.stopped_indexes).copied();
        let nodes = &self.record.nodes;
        let unwanted = unwanted.chain((0..nodes.list.len() as u32).filter(|index| nodes.is_inactive(*index)));
        let mut ends: Vec<u32> =
            others.chain(unwanted).filter(|index| *index < count).chain([count]).collect();
        ends.sort();
        let mut start = 0;
        let gaps = ends.into_iter().map(|end| std::mem::replace(&mut start, end + 1)..end);
        gaps.filter(|gap| !gap.is_empty()).collect()
    }

    /// Returns the indexes in a range whose template, version or node may differ from the rest.
    pub(crate) fn exceptions(&self, indexes: &Range<u32>) -> impl Iterator<Item = u32> {
        let overridden =
            self.versions().flat_map(|job| job.overrides.range(indexes.clone()).map(|(index, _)| index));
        let released =
            self.record.open_update().into_iter().flat_map(|update| update.released.range(indexes.clone()));
        let pinned = indexes.start..indexes.end.min(self.record.nodes.list.len() as u32);
        overridden.chain(released).copied().chain(pinned)
    }

    /// The job in each version that tasks may have now.
    pub(crate) fn versions(&self) -> impl Iterator<Item = &Job> {
        self.settled.iter().map(|settled| &settled.job).chain([&self.job]).flatten().map(|job| &**job)
    }

    fn wanted_count(&self) -> u32 {
        let count = |job: &Job| if job.kind == Kind::System { self.record.count() } else { job.count };
        self.job.as_deref().ok().filter(|_| !self.record.stopped).map_or(0, count)
    }
}

// Compares the versions of a job.

/// Computes the change that copies of every other version need in order to reach version `to`.
fn changes(
    key: &JobKey,
    record: &JobRecord,
    to: Version,
    job: &Result<Arc<Job>, DocumentError>,
    images: &BTreeMap<String, String>,
) -> Changes {
    let Ok(new) = job else { return Changes::new() };
    let changed_since = |before: &VersionRecord| {
        let old = before.job()?;
        let differs = |index: u32| {
            let old = old.task_spec(index, key, &before.images, 0);
            let new = new.task_spec(index, key, images, 0);
            match (old, new) {
                (Ok(old), Ok(new)) => required_change(&old, &new),
                _ => Change::Restart,
            }
        };
        let named: BTreeSet<u32> = new.overrides.keys().chain(old.overrides.keys()).copied().collect();
        // All indexes without an override are equal, so one of them stands for all.
        let plain = (0..=u32::MAX).find(|i| !named.contains(i))?;
        Some(Changed {
            default: differs(plain),
            indexes: named.into_iter().map(|i| (i, differs(i))).collect(),
        })
    };
    let others = record.versions.iter().filter(|known| known.version != to);
    others.filter_map(|before| Some((before.version, changed_since(before)?))).collect()
}

// Services whose tasks finish by exiting with 0.
//
// A finished task stays on its node as a record without resources, so that updates and dependencies treat it like
// any other copy. The ledger notes the run too. If the node is lost, another node takes the record without running
// the task.

impl DesiredJob {
    /// Whether the copy is a service's task that has finished, and no new version or requested restart makes it
    /// run again.
    pub fn stays_finished(&self, copy: &Report) -> bool {
        copy.is_finished_service() && self.is_up_to_date(&run_of(copy))
    }

    /// Whether a new copy of this index must not run, because an earlier copy has finished.
    pub fn has_finished_before(&self, index: u32) -> bool {
        // A task with volumes leaves a lost node only for empty or restored volumes, which may lack its work.
        let has_volumes =
            || self.template(index).is_some_and(|task| task.container.kept_volumes().next().is_some());
        self.record.finished_runs.get(&index).is_some_and(|run| self.is_up_to_date(run))
            && !self.is_system()
            && !has_volumes()
    }

    /// Returns the run of a copy that stays finished, if the ledger should note it and has not done so yet.
    pub(crate) fn unrecorded_run(&self, copy: &Report) -> Option<FinishedRun> {
        let run = run_of(copy);
        let is_recorded = self.record.finished_runs.get(&run.index) == Some(&run);
        (!is_recorded && !self.has_exited_instead_of_serving(copy)).then_some(run)
    }

    /// Whether the copy has finished although the open update replaces a server with it. For example, the new
    /// version may only have printed its usage. A version that finishes with an error counts too, unless it replaces
    /// a program that was no server and has finished before.
    pub(crate) fn has_exited_instead_of_serving(&self, copy: &Report) -> bool {
        let Some(old) = &self.settled else { return false };
        let index = copy.key.index;
        let shows_one_shot = |run: &FinishedRun| {
            run.version >= old.version || change_of(&old.changes, run.version, run.index) != Change::Restart
        };
        if !self.stays_finished(copy)
            || copy.version != self.record.version
            || self.update_change(index) != Some(Change::Restart)
        {
            return false;
        }
        let replaces_server = old.job.as_deref().is_ok_and(|job| is_server(job, index))
            && self.job.as_deref().is_ok_and(|job| is_server(job, index));
        let is_one_shot = self.record.finished_runs.values().any(shows_one_shot);
        match failed_exit(copy) {
            Some(_) => replaces_server || !is_one_shot,
            None => replaces_server && !is_one_shot,
        }
    }

    fn is_up_to_date(&self, run: &FinishedRun) -> bool {
        self.template(run.index).is_some_and(|task| task.container.may_finish)
            && self.change(run.version, run.index) != Change::Restart
            && run.restart_at >= self.restart_at(run.index)
    }
}

/// Returns the exit of a finished task if it is an error. Only a Compose service with `restart: "no"` finishes in that way.
pub fn failed_exit(copy: &Report) -> Option<&Exit> {
    copy.exit.as_ref().filter(|exit| !exit.success() && **exit != Exit::NOT_STARTED)
}

fn run_of(copy: &Report) -> FinishedRun {
    FinishedRun { index: copy.key.index, version: copy.version, restart_at: copy.restart_at }
}

/// Whether the job says that this task serves requests. The ports of a stack's task do not show that, because a
/// migration inherits them from the image of its application.
fn is_server(job: &Job, index: u32) -> bool {
    let task = job.template(index);
    let has_own_ports = task.container.stack.is_none() && !task.ports.is_empty();
    // The ports of such a sidecar are declared by its main job.
    let shares_ports = task.container.share.contains(&SharedNamespace::Network);
    has_own_ports || shares_ports || task.is_checked() || !job.publish.is_empty() || !job.domain.is_empty()
}

// Finds the runs of a schedule, and resolves the names in `after`.

impl Intent {
    /// Returns the scheduled runs of a job that are in the ledger, in no particular order.
    pub fn runs<'a>(&'a self, job: &JobKey) -> impl Iterator<Item = &'a DesiredJob> + use<'a> {
        self.jobs.range(job.runs()).map(|(_, run)| &**run)
    }

    /// Resolves `name` in the `after` list of `waiting`. A scheduled job resolves to one of its runs, or to
    /// `None` while that run does not exist yet.
    ///
    /// # Errors
    /// Returns an explanation if the awaited job will never become ready.
    pub(crate) fn awaited(
        &self,
        waiting: &DesiredJob,
        name: &str,
    ) -> Result<Option<&DesiredJob>, PredecessorEnd> {
        let key = JobKey { owner: waiting.key.owner.clone(), name: name.into() };
        let mut other =
            &**self.jobs.get(&key).ok_or_else(|| PredecessorEnd::Removed { name: name.into() })?;
        if other.record.schedule.is_some() && !other.record.stopped {
            let Some(run) = self.awaited_run(waiting, other) else { return Ok(None) };
            other = run;
        }
        let record = &other.record;
        match record.is_batch() && record.all_succeeded() {
            false if record.stopped => Err(PredecessorEnd::Stopped { name: other.key.name.clone() }),
            false if record.is_finished() => Err(PredecessorEnd::Failed { name: other.key.name.clone() }),
            _ => Ok(Some(other)),
        }
    }

    /// Selects the run of `schedule` to wait for, which is normally the newest. If `waiting` is itself a run,
    /// this is the latest run scheduled at or before its time, or else the first run.
    fn awaited_run(&self, waiting: &DesiredJob, schedule: &DesiredJob) -> Option<&DesiredJob> {
        let time = |job: &DesiredJob| job.record.run.as_ref().map(|run| run.time.ms);
        let runs = || self.runs(&schedule.key);
        match time(waiting) {
            None => runs().max_by_key(|run| run.uid()),
            Some(own) if schedule.next_run_ms.is_some_and(|next| next <= own) => None,
            own => runs()
                .filter(|run| time(run) <= own)
                .max_by_key(|run| run.uid())
                .or_else(|| runs().min_by_key(|run| run.uid())),
        }
    }

    /// Returns why a queued job will never be able to start, such as `prep failed`.
    pub fn failed_predecessor(&self, waiting: &DesiredJob) -> Option<PredecessorEnd> {
        let job = waiting.job.as_deref().ok().filter(|_| waiting.record.queued)?;
        job.after.iter().find_map(|name| self.awaited(waiting, name).err())
    }
}

impl DesiredJob {
    fn next_run(&self) -> Option<u64> {
        let record = &self.record;
        let state = record
            .schedule
            .as_ref()
            .filter(|state| !state.paused && !record.stopped && record.count() > 0)?;
        self.schedule()?.calendar()?.next(state.until_ms)
    }

    /// Returns the job's schedule, or `None` if it has none or its document cannot be read.
    pub fn schedule(&self) -> Option<&model::job::timing::Schedule> {
        self.job.as_deref().ok()?.timing.schedule.as_ref()
    }

    /// Whether the job has a schedule, or can fail because of its deadline or a job in `after`.
    fn is_timed(&self) -> bool {
        let can_fail = |job: &Job| match self.record.queued {
            true => job.timing.after_failure == AfterFailure::Fail,
            false => job.timing.deadline_ms.is_some(),
        };
        self.record.schedule.is_some()
            || self.job.as_deref().is_ok_and(|job| can_fail(job) && job.count > 0) && !self.record.is_ended()
    }
}
