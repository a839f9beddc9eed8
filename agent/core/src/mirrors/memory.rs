//! What an agent remembers about one copy between two observations. All times are monotonic milliseconds.

use ledger::{Ledger, Mirror, level::LEVEL_2_1};
use model::{
    ids::NodeId,
    mirror::{CopyReport, Epoch, MirrorId, Position, Progress},
    volume::VolumeKey,
};

use super::{CopyFacts, DiskImage, Mount, Process, Shutdown, Step};

/// How often a copy is examined without a reason, and its progress is reported.
pub const CHECK_INTERVAL_MS: u64 = 2_000;
/// The minimum time between two starts of a primary, each of which costs ledger entries.
const RESTART_INTERVAL_MS: u64 = 1_000;
/// How long a copy rests after a failure.
const FAILURE_PAUSE_MS: u64 = 5_000;
/// A secondary that is not in sync again counts as failed for this long, so that repeated errors look like one.
const FAILURE_MEMORY_MS: u64 = 30_000;
/// A primary that cannot mount for this long counts as failed, although it keeps trying.
const MOUNT_PATIENCE_MS: u64 = 30_000;

/// A mirror and its volumes, as far as this node knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    pub key: VolumeKey,
    pub mirror: Mirror,
}

/// What a node has found out about one of its copies.
#[derive(Debug, Clone)]
pub struct Observation {
    pub me: NodeId,
    pub id: MirrorId,
    /// It must be read before `progress`, or a copy that takes writes could seem to lag behind the ledger.
    pub record: Option<Record>,
    /// The name of the volumes in the copy's note.
    pub key: Option<VolumeKey>,
    pub image: DiskImage,
    pub epoch: Epoch,
    pub progress: Option<Progress>,
    pub process: Option<Process>,
    /// The disk error with which the last process has ended.
    pub disk_error: Option<String>,
    /// The node's disk accepts no writes, so a process could not even record its error (PROTOCOL failed-disk).
    pub has_failed_disk: bool,
    pub mount: Mount,
    pub is_registered: bool,
    pub shutdown: Option<Shutdown>,
}

/// The state that ends with the agent. The default is that of a new agent.
#[derive(Debug, Default)]
pub struct CopyMemory {
    /// The newest mirror in a response from the placer.
    from_placer: Option<Mirror>,
    /// What the secondary has said to be acknowledged.
    witnessed: Position,
    begun_here: Epoch,
    failure: Option<Failure>,
    /// The disk error of the last process, if `failure` has accounted for it.
    counted_error: Option<String>,
    /// When the first of the failed attempts to mount was made.
    mount_failing_since_ms: Option<u64>,
    /// The last step, if it has failed, and when to repeat it.
    retry: Option<(Step, u64)>,
    restart_at_ms: u64,
    report: Option<CopyReport>,
    reported_at_ms: u64,
}

/// An error that makes the copy unusable.
#[derive(Debug)]
struct Failure {
    text: String,
    at_ms: u64,
}

impl CopyMemory {
    /// The copy's record in the local ledger, updated with what the placer has said since.
    pub fn record(&self, ledger: &Ledger, id: MirrorId) -> Option<Record> {
        let (key, local) = ledger.volumes.mirror(id)?;
        let newer = self.from_placer.as_ref().filter(|told| told.pair.revision > local.pair.revision);
        Some(Record { key: key.clone(), mirror: newer.unwrap_or(local).clone() })
    }

    /// The newest mirror that the placer has sent, which is known even before the local ledger is loaded.
    pub fn told_by_placer(&self) -> Option<&Mirror> {
        self.from_placer.as_ref()
    }

    /// Remembers the mirror in a response from the placer. Returns whether it is news.
    pub fn placer_responded(&mut self, mirror: &Mirror) -> bool {
        let is_newer = self.from_placer.as_ref().is_none_or(|old| old.pair.revision < mirror.pair.revision);
        if is_newer {
            self.from_placer = Some(mirror.clone());
        }
        is_newer
    }

    /// Remembers the secondary's response for [`Step::needs_witness`].
    pub fn secondary_responded(&mut self, acknowledged: Position) {
        self.witnessed = acknowledged;
    }

    /// Combines an observation with the ledger and with earlier observations.
    pub fn facts(&mut self, found: &Observation, ledger: &Ledger, now_ms: u64) -> CopyFacts {
        let mirror = found.record.as_ref().map(|record| &record.mirror);
        let pair = mirror.map(|mirror| mirror.pair);
        self.update_failure(found, pair.is_some_and(|pair| pair.in_sync), now_ms);
        let progress = found.progress.unwrap_or(Progress::assumed(found.epoch));
        let has_diverged = mirror.is_some_and(|mirror| {
            mirror.pair.primary != found.me && mirror.history.lacks(progress.acknowledged)
        });
        CopyFacts {
            me: found.me,
            pair,
            is_discarded: ledger.volumes.is_discarded(found.me, found.id),
            is_renamed: found.record.as_ref().is_some_and(|record| Some(&record.key) != found.key.as_ref()),
            is_handing_over: mirror.is_some_and(|mirror| mirror.handing_over),
            shutdown: found.shutdown,
            is_registered: found.is_registered,
            epoch: found.epoch,
            image: found.image,
            progress,
            required: mirror.map(|mirror| mirror.required_position([self.witnessed])).unwrap_or_default(),
            has_diverged: has_diverged && found.image == DiskImage::Consistent,
            begun: mirror.map(|mirror| mirror.history.begun).filter(|_| ledger.level >= LEVEL_2_1),
            begun_here: self.begun_here,
            has_failed: self.failure.is_some() || found.has_failed_disk,
            cannot_mount: self
                .mount_failing_since_ms
                .is_some_and(|since_ms| now_ms >= since_ms + MOUNT_PATIENCE_MS),
            process: found.process,
            mount: found.mount,
        }
    }

    /// Notices a disk error, or the recovery from one.
    fn update_failure(&mut self, found: &Observation, is_in_sync: bool, now_ms: u64) {
        if let Some(process) = found.process {
            let has_recovered = process == Process::Primary || is_in_sync;
            self.failure.take_if(|failure| has_recovered || now_ms >= failure.at_ms + FAILURE_MEMORY_MS);
            self.counted_error = None;
        } else if let Some(text) = &found.disk_error
            && self.counted_error != found.disk_error
        {
            self.failure = Some(Failure { text: text.clone(), at_ms: now_ms });
            self.counted_error = Some(text.clone());
        }
    }

    /// Why the copy counts as failed, if an error is the reason.
    pub fn failure(&self) -> Option<&str> {
        self.failure.as_ref().map(|failure| failure.text.as_str())
    }

    /// How long the node waits before it takes this step. A failure delays its own step, but never a different one.
    pub fn delay_ms(&self, step: Step, now_ms: u64) -> u64 {
        let is_restart = matches!(step, Step::Restart { .. });
        let failure = self.failure.as_ref().filter(|_| is_restart || step == Step::StartSecondary);
        let times = [
            self.retry.filter(|(failed, _)| *failed == step).map(|(_, at_ms)| at_ms),
            is_restart.then_some(self.restart_at_ms),
            failure.map(|failure| failure.at_ms + FAILURE_PAUSE_MS),
        ];
        times.into_iter().flatten().max().unwrap_or(0).saturating_sub(now_ms)
    }

    /// Records that the copy needs no step.
    pub fn settled(&mut self) {
        self.retry = None;
        self.mount_failing_since_ms = None;
    }

    /// Records that a step has succeeded.
    pub fn step_succeeded(&mut self, step: Step, now_ms: u64) {
        self.settled();
        match step {
            Step::Allocate => self.failure = None,
            Step::StartPrimary(_) | Step::StartSecondary => self.started(step, now_ms),
            Step::Begin { .. } => {
                self.begun_here = self.from_placer.as_ref().map(|it| it.history.begun).unwrap_or_default();
            }
            _ => {}
        }
    }

    /// Records that a step has to wait for something, and is repeated after `pause_ms`.
    pub fn step_waits(&mut self, step: Step, pause_ms: u64, now_ms: u64) {
        self.retry = Some((step, now_ms + pause_ms));
        if step == Step::Mount {
            self.mount_failing_since_ms.get_or_insert(now_ms);
        }
    }

    /// Records that a step has failed, and is repeated after `pause_ms`.
    pub fn step_failed(&mut self, step: Step, error: String, pause_ms: u64, now_ms: u64) {
        self.step_waits(step, pause_ms, now_ms);
        let is_start = matches!(step, Step::StartPrimary(_) | Step::StartSecondary);
        if is_start {
            self.started(step, now_ms);
        }
        if is_start || matches!(step, Step::Allocate | Step::Rename) {
            self.failure = Some(Failure { text: error, at_ms: now_ms });
        }
    }

    fn started(&mut self, step: Step, now_ms: u64) {
        self.counted_error = None;
        if step != Step::StartSecondary {
            self.restart_at_ms = now_ms + RESTART_INTERVAL_MS;
        }
    }

    /// The report that the node sends.
    pub fn report(&self) -> Option<&CopyReport> {
        self.report.as_ref()
    }

    /// Takes a change of state into the report at once, and mere progress at a limited rate. Returns whether the
    /// report has changed.
    pub fn publish(&mut self, report: CopyReport, now_ms: u64) -> bool {
        let without_progress = |report: &CopyReport| CopyReport {
            used_percent: None,
            resync_percent: report.resync_percent.and(Some(0)),
            problem: report.problem.as_ref().map(|_| String::new()),
            acknowledged: Position::default(),
            ..report.clone()
        };
        let is_urgent = self.report.as_ref().map(without_progress) != Some(without_progress(&report));
        let is_due =
            now_ms >= self.reported_at_ms + CHECK_INTERVAL_MS && self.report.as_ref() != Some(&report);
        if is_urgent || is_due {
            self.report = Some(report);
            self.reported_at_ms = now_ms;
        }
        is_urgent || is_due
    }

    /// Ends the reports about a copy that neither exists nor should exist.
    pub fn withdraw_report(&mut self) {
        self.report = None;
    }
}
