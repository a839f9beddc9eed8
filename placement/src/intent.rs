//! The desired state, read from the ledger. The placer compares it with the nodes' reports.

mod after;
mod changes;
mod indexes;
mod system;
pub(crate) mod variants;

use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::{String, ToString},
    sync::Arc,
    vec::Vec,
};
use serde_json::Value;

use self::changes::changes;
use crate::{
    change::Change,
    ids::{JobKey, NodeId, TaskKey, Uid, Version},
    image::is_same_value,
    job::{Job, Kind, Template, document::with_job_settings, update::Stage},
    ledger::{Freeze, JobRecord, Ledger, Recoveries, Update, UpdateState, Volumes},
    task::{Report, TaskSpec},
};

/// Why a task whose job a recovery has lost is left alone.
pub const HELD: &str = "held after a recovery: see `covey doctor`";

/// The ledger's jobs with their parsed documents. Parsing is expensive; `Intent::read` parses only what changed.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Intent {
    /// The cell generation.
    pub cell: u64,
    /// Index of the last entry applied.
    pub applied: u64,
    pub jobs: BTreeMap<JobKey, Arc<DesiredJob>>,
    /// The nodes that a recovery has not heard, and that have neither returned nor been declared off.
    pub unheard: BTreeSet<NodeId>,
    pub freeze: Option<Freeze>,
    /// When the last freeze ended, in milliseconds since 1970.
    pub thawed_ms: u64,
    by_uid: BTreeMap<Uid, JobKey>,
    /// The jobs that may need a step by the clock (`crate::timed`).
    pub(crate) timed: BTreeSet<JobKey>,
    pub recoveries: Arc<Recoveries>,
    /// Which node has the volumes of each task.
    pub volumes: Volumes,
}

/// A job's record and its parsed document.
#[derive(Debug, Clone, PartialEq)]
pub struct DesiredJob {
    pub key: JobKey,
    /// Shared with the ledger.
    pub record: Arc<JobRecord>,
    /// The present version. Or why its document cannot be read.
    pub job: Result<Job, String>,
    changes: Changes,
    /// While an update is open: the version of the indexes that it has not released.
    settled: Option<SettledVersion>,
    /// The newest version that the ledger knows. It may have been taken back.
    newest: Version,
    /// Whether an update can go back to the present version.
    pub passed: bool,
    /// The first time of its schedule that has no run yet, in milliseconds since 1970. None also while it is paused.
    pub next_run_ms: Option<u64>,
    /// Ports to which `publish` or `domain` lead, each with the port that the old version has instead.
    pub moved_ports: Vec<(u16, u16)>,
}

/// The version to which an open update can go back.
#[derive(Debug, Clone, PartialEq)]
struct SettledVersion {
    version: Version,
    images: BTreeMap<String, String>,
    job: Result<Job, String>,
    changes: Changes,
}

/// For each other version: the change that its copies need.
type Changes = BTreeMap<Version, Changed>;

#[derive(Debug, Clone, PartialEq)]
struct Changed {
    default: Change,
    /// For indexes with an override in one of the two versions.
    indexes: BTreeMap<u32, Change>,
}

/// Whether a task should run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Wanted,
    /// It should not, and why: the reason that is sent with the stop.
    Unwanted(&'static str),
    /// Its completion is committed.
    Finished,
    /// This placer cannot decide it (PROTOCOL 18, 28, or an unreadable document). Copies are left alone, and their name
    /// stays in use.
    Unmanaged(&'static str),
}

impl Intent {
    /// Reads the ledger, and reuses the jobs of `before` that have not changed.
    pub fn read(ledger: &Ledger, before: &Intent) -> Intent {
        let read = |(key, record): (&JobKey, _)| (key.clone(), before.read_job(key, record));
        let jobs = ledger.jobs.iter().map(read).collect();
        let mut intent = Intent::from_jobs(0, 0, jobs);
        intent.read_cell(ledger);
        intent
    }

    /// Reads all but the jobs.
    fn read_cell(&mut self, ledger: &Ledger) {
        self.cell = ledger.cell.as_ref().map_or(0, |c| c.generation);
        self.applied = ledger.applied;
        self.volumes = ledger.volumes.clone();
        self.unheard = ledger.unheard();
        self.recoveries = ledger.recoveries.clone();
        self.freeze = ledger.freeze.clone();
        self.thawed_ms = ledger.thawed_ms;
    }

    /// Reads the jobs in which `ledger` differs from `before`, from which this was read. Returns their keys.
    pub fn update(&mut self, before: &Ledger, ledger: &Ledger) -> Vec<JobKey> {
        self.read_cell(ledger);
        let changes = ledger.jobs.changes_since(&before.jobs);
        let read = |(key, _, record): &(&JobKey, _, Option<_>)| Some(self.read_job(key, (*record)?));
        let jobs: Vec<_> = changes.iter().filter_map(read).collect();
        changes.iter().for_each(|(key, ..)| drop(self.remove(key)));
        jobs.into_iter().for_each(|job| self.insert(job));
        changes.into_iter().map(|(key, ..)| key.clone()).collect()
    }

    fn read_job(&self, key: &JobKey, record: &Arc<JobRecord>) -> Arc<DesiredJob> {
        match self.jobs.get(key) {
            Some(wanted) if Arc::ptr_eq(&wanted.record, record) => wanted.clone(),
            Some(wanted) if wanted.reads(record) => Arc::new(DesiredJob::clone(wanted).with(record)),
            _ => Arc::new(DesiredJob::read(key, record)),
        }
    }

    /// From jobs that were parsed before.
    pub fn from_jobs(cell: u64, applied: u64, jobs: BTreeMap<JobKey, Arc<DesiredJob>>) -> Intent {
        let by_uid = jobs.values().map(|w| (w.record.uid, w.key.clone())).collect();
        let timed = jobs.values().filter(|job| job.is_timed()).map(|job| job.key.clone()).collect();
        Intent { cell, applied, jobs, by_uid, timed, ..Intent::default() }
    }

    /// The names of the jobs that were added, changed or removed since `before`, from which this one was read.
    pub fn changed_since<'a>(&'a self, before: &'a Intent) -> impl Iterator<Item = &'a JobKey> {
        let changed = self
            .jobs
            .iter()
            .filter(|(key, job)| !before.jobs.get(key).is_some_and(|old| Arc::ptr_eq(old, job)));
        changed.map(|(key, _)| key).chain(before.jobs.keys().filter(|key| !self.jobs.contains_key(key)))
    }

    /// Adds a job, or replaces the one of its name.
    pub fn insert(&mut self, job: Arc<DesiredJob>) {
        self.remove(&job.key);
        self.by_uid.insert(job.uid(), job.key.clone());
        self.timed.extend(job.is_timed().then(|| job.key.clone()));
        self.jobs.insert(job.key.clone(), job);
    }

    pub fn remove(&mut self, job: &JobKey) -> Option<Arc<DesiredJob>> {
        self.timed.remove(job);
        self.jobs.remove(job).inspect(|old| _ = self.by_uid.remove(&old.uid()))
    }

    /// The job with this uid. None if the ledger has only an older or newer job of that name, or none.
    pub fn by_uid(&self, uid: Uid) -> Option<&DesiredJob> {
        self.by_uid.get(&uid).and_then(|key| self.jobs.get(key)).map(|w| &**w)
    }

    /// Whether the job was lost in a recovery, and no operator has decided on it (PROTOCOL 28).
    pub fn is_held(&self, job: Uid) -> bool {
        job.cell != self.cell && !self.by_uid.contains_key(&job) && !self.recoveries.has_known(job)
    }

    /// Whether the task with this key should run.
    pub fn verdict(&self, key: TaskKey) -> Verdict {
        match self.by_uid(key.uid) {
            Some(wanted) => wanted.verdict(key.index),
            None if self.is_held(key.uid) => Verdict::Unmanaged(HELD),
            None if key.uid.cell == self.cell && key.uid.index > self.applied => {
                Verdict::Unmanaged("its job is newer than this ledger")
            }
            None => Verdict::Unwanted("its job was deleted"),
        }
    }
}

impl DesiredJob {
    pub fn read(key: &JobKey, record: &Arc<JobRecord>) -> DesiredJob {
        let parse = |document: &Value| Job::from_document(document).map_err(|e| e.to_string());
        // Of a schedule, only the runs have tasks.
        let job = parse(&record.document)
            .map(|job| if record.schedule.is_some() { Job { count: 0, ..job } } else { job });
        let settled = record.settled_record().map(|old| {
            let job = parse(&with_job_settings(&old.document.value(), &record.document));
            let changes = changes(key, record, old.version, &job, &old.images);
            SettledVersion { version: old.version, images: old.images.clone(), job, changes }
        });
        let changes = changes(key, record, record.version, &job, &record.images);
        let moved_ports = job.as_ref().map(|job| record.moved_ports(job)).unwrap_or_default();
        let new = DesiredJob::new(key.clone(), record.clone(), job);
        DesiredJob { changes, settled, moved_ports, ..new }.with(record)
    }

    /// Without other versions.
    fn new(key: JobKey, record: Arc<JobRecord>, job: Result<Job, String>) -> DesiredJob {
        let (changes, settled, newest, next_run_ms, moved_ports) = Default::default();
        DesiredJob { key, record, job, changes, settled, newest, passed: true, next_run_ms, moved_ports }
    }

    /// For simulations. The digest of its image is the image's name.
    pub(crate) fn without_document(key: JobKey, uid: Uid, job: Job) -> DesiredJob {
        let images = BTreeMap::from([(job.task.image.clone(), job.task.image.clone())]);
        let record = Arc::new(JobRecord { uid, images, ..JobRecord::default() });
        DesiredJob::new(key, record, Ok(job))
    }

    /// Whether the record has the same documents and earlier versions.
    fn reads(&self, record: &JobRecord) -> bool {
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
        DesiredJob { next_run_ms: new.next_run(), ..new }.with_node_count()
    }

    pub fn uid(&self) -> Uid {
        self.record.uid
    }

    pub fn task(&self, index: u32) -> TaskKey {
        TaskKey { uid: self.record.uid, index }
    }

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

    /// The version that an index keeps until the open update releases it. None: it has the present one.
    fn settled(&self, index: u32) -> Option<&SettledVersion> {
        let update = self.record.open_update()?;
        // What starts anew while the update is halted starts as the old version. The same holds while it is paused and no task of the
        // new version has passed its watch: nobody would withdraw a lost index, and it would be down until the update goes on.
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

    /// The job in the version of an index. Its count and other settings are always those of the present version.
    ///
    /// # Errors
    /// Why the document cannot be read.
    pub fn job_of(&self, index: u32) -> Result<&Job, &String> {
        self.settled(index).map_or(&self.job, |settled| &settled.job).as_ref()
    }

    pub fn template(&self, index: u32) -> Option<&Template> {
        self.job_of(index).ok().map(|job| job.template(index))
    }

    /// The templates of all versions that tasks may have now.
    pub fn templates(&self) -> impl Iterator<Item = &Template> {
        self.versions().flat_map(Job::templates)
    }

    /// The specification that a node is offered for this index.
    ///
    /// # Errors
    /// The reason, for people: an image without a digest, or a document that cannot be read.
    pub fn spec(&self, index: u32) -> Result<TaskSpec, String> {
        let images = self.images_of(index);
        let job = self.job_of(index).map_err(Clone::clone)?;
        let mut spec =
            job.task_spec(index, &self.key, images, self.restart_at(index)).map_err(|e| e.to_string())?;
        spec.env.extend(self.record.run.iter().flat_map(|run| run.variables()));
        let gate = spec.gate.clone().filter(|_| self.is_judged(self.version(index)));
        Ok(TaskSpec { gate, ..spec })
    }

    /// Whether tasks of this version are judged by the gate of the job. Nodes read the metrics of no others.
    pub fn is_judged(&self, version: Version) -> bool {
        self.record.open_update().is_some_and(|update| update.to == version)
            && self.job.as_ref().is_ok_and(|job| job.update.gate.is_some())
    }

    /// Whether the last update was to this version, and has gone back.
    pub(crate) fn was_taken_back(&self, version: Version) -> bool {
        let update = self.record.update.as_ref();
        update.is_some_and(|update| update.to == version && update.state == UpdateState::Back)
    }

    /// Whether an update to this version is being made, which can still go back.
    pub(crate) fn is_tried(&self, version: Version) -> bool {
        let update = self.record.open_update();
        update.is_some_and(|update| update.to == version && update.state == UpdateState::Moving)
    }

    /// The ledger index of the last restart that was requested for this index. 0: none. Runs from before do not count as failures.
    pub fn restart_at(&self, index: u32) -> u64 {
        let new = self.record.open_update().filter(|_| self.settled(index).is_none());
        let retried = new.and_then(|update| update.retried.get(&index)).copied().unwrap_or_default();
        self.record.restart_at(index).max(retried)
    }

    /// The change that a copy of that version needs. A version that the ledger does not know yet was acknowledged and then lost
    /// in a recovery; its copies stay (PROTOCOL 29).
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

    /// Whether the index should have a new version of which no task has passed its watch yet.
    pub fn is_untried(&self, index: u32) -> bool {
        let update = self.record.open_update().filter(|update| self.is_first_stage(update));
        update.is_some_and(|update| update.released.contains(&index)) && self.settled(index).is_none()
    }

    /// Whether the job's file has `update.stages`. Without it, only changes that restart tasks go in stages.
    pub(crate) fn names_stages(&self) -> bool {
        self.record.document.get("update").is_some_and(|update| update.get("stages").is_some())
    }

    fn is_first_stage(&self, update: &Update) -> bool {
        update.stage == 0 && self.job.as_ref().is_ok_and(|job| !job.update.stages.is_empty())
    }

    /// The change that the open update makes to an index. None: no update is open.
    pub fn update_change(&self, index: u32) -> Option<Change> {
        Some(change_of(&self.changes, self.settled.as_ref()?.version, index))
    }

    /// For a copy whose machine went down in its watch: whether the open update to its version has counted that, as far as it counts.
    /// None: there is no such update.
    pub(crate) fn knows_loss(&self, node: NodeId, copy: &Report) -> Option<bool> {
        let update = self.record.open_update().filter(|update| update.to == copy.version)?;
        let is_other_program = self.update_change(copy.key.index) == Some(Change::Restart);
        is_other_program
            .then(|| update.state != UpdateState::Moving || update.knows_loss(node, copy.generation))
    }

    /// Whether a healthy copy of that version stays although the index should have another one: it was started by an update that the
    /// open one has replaced, and is replaced when its index is released.
    pub fn keeps(&self, version: Version, index: u32) -> bool {
        let update = self.record.open_update();
        update.is_some_and(|update| update.given_up.contains(&version) && !update.released.contains(&index))
    }

    /// Whether an index may start on a node with these labels now. While a stage is for nodes with a label, released indexes start
    /// only on those.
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
