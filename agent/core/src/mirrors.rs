//! What a node does with its copy of a mirrored disk image (PROTOCOL mirror-process).
//!
//! The node observes the copy, takes the one step that [`CopyFacts::next_step`] returns, and observes again. It
//! keeps no plan, so a new agent continues wherever the last one has ended. [`CopyMemory`] turns each observation
//! into facts and a report, and [`next_start_step`] decides when a task may use its volumes.

#[cfg(test)]
mod tests;

use ledger::{Ledger, Mirror, MirrorChange, level::LEVEL_2_1};
use model::{
    ids::NodeId,
    job::container::Container,
    mirror::{CopyReport, CopyState, Epoch, MirrorId, Pair, PairChange, Position, Progress},
    volume::VolumeKey,
};

/// Everything that decides the next step for one copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CopyFacts {
    pub me: NodeId,
    /// The pair in the node's ledger, which may be old or not loaded yet.
    pub pair: Option<Pair>,
    pub is_discarded: bool,
    /// The ledger has the volumes under another name than the node.
    pub is_renamed: bool,
    pub is_handing_over: bool,
    pub shutdown: Option<Shutdown>,
    /// The directory of the index is reserved for this copy.
    pub is_registered: bool,
    /// The highest epoch that the copy has stored.
    pub epoch: Epoch,
    pub image: DiskImage,
    pub progress: Progress,
    /// The position that every current copy has reached, according to the ledger and the other copy.
    pub required: Position,
    /// The copy has acknowledged writes that the primary's copy lacks.
    pub has_diverged: bool,
    /// The newest epoch whose start the ledger has recorded. `None` if its level does not allow that yet.
    pub begun: Option<Epoch>,
    /// The newest epoch whose start this agent has recorded itself.
    pub begun_here: Epoch,
    /// The disk has returned an error, and has not proved itself since.
    pub has_failed: bool,
    /// All attempts to mount have failed for a while.
    pub cannot_mount: bool,
    pub process: Option<Process>,
    pub mount: Mount,
}

/// How far the shutdown of the machine has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shutdown {
    /// A primary is released as soon as its own tasks have ended, so that other tasks cannot delay its failover.
    StoppingTasks,
    /// The secondaries are released too.
    TasksEnded,
}

/// The state of a copy's disk image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskImage {
    Missing,
    /// It is new, in the middle of a resync, or unreadable.
    Inconsistent,
    Consistent,
}

/// A running mirror process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Process {
    Primary,
    Secondary {
        is_connected: bool,
        /// No connected primary has accepted the copy's position.
        awaits_primary: bool,
        /// The node's address in the mesh has changed since the process started.
        has_old_address: bool,
    },
}

/// The state of a copy's file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mount {
    Absent,
    Working,
    /// It works, but may be smaller than the disk image.
    TooSmall,
    /// The kernel has found an error, or somebody else has unmounted it.
    Broken,
}

/// One change to a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Ends the process at once, kills the runs that use the volumes, and unmounts.
    Abort,
    /// Aborts, and deletes the copy.
    Delete,
    /// Unmounts cleanly once no run uses the volumes, and stops the process.
    Release,
    /// Kills the runs and unmounts, so that the next mount checks the file system.
    Repair,
    /// Unmounts once no run uses the volumes, and stores their new name.
    Rename,
    /// Gives up the directory of the index.
    Unregister,
    Allocate,
    StartSecondary,
    /// Stops the process, and makes the copy a mirror of its own (PROTOCOL mirror-divergence).
    SetAside,
    /// Stores that the disk image is consistent, after the record of that was damaged.
    MarkConsistent,
    StartPrimary(Pair),
    /// Asks the ledger for a new epoch.
    Restart {
        revision: u64,
    },
    /// Tells the ledger from which position the primary will start.
    Begin {
        revision: u64,
        from: Position,
    },
    Mount,
    Grow,
}

impl Step {
    /// Whether the step would do harm if the node's ledger were old, as it is after a revert of its disk. The node
    /// first catches up with the placer, and then decides again.
    pub fn needs_current_ledger(self) -> bool {
        matches!(
            self,
            Step::Delete
                | Step::Rename
                | Step::Allocate
                | Step::StartSecondary
                | Step::SetAside
                | Step::MarkConsistent
                | Step::Restart { .. }
                | Step::Begin { .. }
        )
    }

    /// Whether the node must also ask the secondary what it knows, and then decide again. A new epoch would put that
    /// copy out of sync, although it may be the newer one (PROTOCOL mirror-position).
    pub fn needs_witness(self) -> bool {
        matches!(self, Step::Restart { .. })
    }
}

impl CopyFacts {
    /// The next step, or `None` if the node has to wait or has nothing to do.
    pub fn next_step(&self) -> Option<Step> {
        if self.mount != Mount::Absent && self.process != Some(Process::Primary) {
            return Some(Step::Abort);
        }
        if let Some(shutdown) = self.shutdown {
            // A release would leave the tasks running beside their successors for the whole grace period.
            if self.is_deposed() {
                return Some(Step::Abort);
            }
            let is_due = self.process? == Process::Primary || shutdown == Shutdown::TasksEnded;
            return is_due.then_some(Step::Release);
        }
        if self.is_deposed() || self.process == Some(Process::Primary) && self.is_behind() {
            return Some(Step::Abort);
        }
        if self.has_diverged {
            return Some(Step::SetAside);
        }
        if self.is_discarded {
            return Some(Step::Delete);
        }
        let pair = self.current_pair()?;
        match self.process {
            _ if self.is_renamed => Some(Step::Rename),
            Some(Process::Primary) => self.step_of_primary(),
            _ if self.is_registered && pair.primary != self.me => Some(Step::Unregister),
            Some(Process::Secondary { is_connected, has_old_address, .. }) => {
                // A connection proves that the primary wants this copy, whatever an old ledger says.
                let is_useless = !is_connected && (has_old_address || pair.secondary != Some(self.me));
                (pair.primary == self.me || is_useless).then_some(Step::Release)
            }
            None if pair.primary == self.me => self.step_towards_primary(pair),
            None if pair.secondary != Some(self.me) => None,
            // An empty copy would hide that the lost one may have been newer (PROTOCOL mirror-after-recovery).
            None if self.image == DiskImage::Missing => (!pair.in_doubt).then_some(Step::Allocate),
            None => Some(Step::StartSecondary),
        }
    }

    /// Whether a primary still runs in an epoch that has ended (PROTOCOL mirror-fencing).
    fn is_deposed(&self) -> bool {
        self.process == Some(Process::Primary) && self.pair.is_some_and(|pair| pair.epoch > self.epoch)
    }

    /// Whether this is the primary's copy, and has gone back in time (PROTOCOL mirror-position).
    fn is_behind(&self) -> bool {
        let Some(pair) = self.current_pair().filter(|pair| pair.primary == self.me) else { return false };
        // Only the primary of an epoch can have marked it as in sync.
        let has_forgotten_epoch = pair.in_sync && self.epoch < pair.epoch;
        self.image == DiskImage::Consistent && (has_forgotten_epoch || self.progress.reached < self.required)
    }

    /// The pair, unless the copy has seen a later epoch.
    fn current_pair(&self) -> Option<Pair> {
        self.pair.filter(|pair| pair.epoch >= self.epoch)
    }

    fn step_of_primary(&self) -> Option<Step> {
        match self.mount {
            Mount::Broken => Some(Step::Repair),
            // PROTOCOL mirror-handover
            _ if self.is_handing_over => Some(Step::Release),
            Mount::Absent => Some(Step::Mount),
            Mount::TooSmall => Some(Step::Grow),
            Mount::Working => None,
        }
    }

    fn step_towards_primary(&self, pair: Pair) -> Option<Step> {
        // A new epoch would put the healthy copy out of sync, and so prevent the failover.
        let awaits_promotion = self.is_handing_over || (self.has_failed && pair.in_sync);
        if awaits_promotion || pair.in_doubt || self.is_behind() {
            return None;
        }
        let revision = pair.revision;
        match self.image {
            DiskImage::Missing => None,
            // A damaged state has no epoch. Only a consistent copy can have become the primary.
            DiskImage::Inconsistent => {
                let is_state_damaged = self.epoch < self.progress.reached.epoch;
                is_state_damaged.then_some(Step::MarkConsistent)
            }
            DiskImage::Consistent if self.epoch >= pair.epoch => Some(Step::Restart { revision }),
            DiskImage::Consistent => Some(match self.begun {
                Some(begun) if begun < pair.epoch => Step::Begin { revision, from: self.progress.reached },
                // An earlier agent may have started a primary, which a reverted disk has forgotten.
                Some(_) if self.begun_here != pair.epoch => Step::Restart { revision },
                Some(_) | None => Step::StartPrimary(pair),
            }),
        }
    }

    /// Whether the node may tell `sender` how to connect to this copy, and so let it overwrite the copy. `begun` is the
    /// newest epoch whose start the sender knows to be recorded.
    pub fn admits_primary(&self, sender: NodeId, begun: Epoch) -> bool {
        let Some(pair) = self.pair else { return false };
        let has_roles = pair.primary == sender && pair.secondary == Some(self.me);
        // PROTOCOL mirror-after-recovery, PROTOCOL mirror-divergence
        has_roles && !pair.in_doubt && self.begun.unwrap_or_default() >= begun && !self.has_diverged
    }

    /// The report about the copy, without the fields that only describe it to users.
    pub fn report(&self, id: MirrorId) -> CopyReport {
        let takes_writes =
            matches!(self.process, Some(Process::Primary | Process::Secondary { awaits_primary: false, .. }));
        CopyReport {
            id,
            state: self.state(),
            epoch: self.epoch,
            consistent: self.image == DiskImage::Consistent,
            bytes: 0,
            used_percent: None,
            resync_percent: None,
            problem: None,
            is_too_small: false,
            awaited_image: None,
            reached: (!takes_writes).then_some(self.progress.reached),
            acknowledged: self.progress.acknowledged,
            is_behind: self.is_behind(),
        }
    }

    /// The state that the node reports.
    pub fn state(&self) -> CopyState {
        let is_primary = self.current_pair().is_some_and(|pair| pair.primary == self.me);
        match self.process {
            _ if self.is_behind() => CopyState::Failed,
            Some(Process::Primary) if matches!(self.mount, Mount::Working | Mount::TooSmall) => {
                CopyState::Serving
            }
            // The process continues, because a failover needs it to bring the secondary in sync.
            Some(Process::Primary) if self.cannot_mount => CopyState::Failed,
            Some(Process::Primary) => CopyState::Idle,
            _ if self.has_failed => CopyState::Failed,
            Some(Process::Secondary { .. }) => CopyState::Receiving,
            None if !is_primary || self.mount != Mount::Absent => CopyState::Idle,
            None if self.image != DiskImage::Consistent => CopyState::Failed,
            None if self.is_handing_over || self.shutdown.is_some() => CopyState::Released,
            None => CopyState::Idle,
        }
    }
}

/// What the placer does with a change that a node has sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    Propose,
    /// The pair has changed since. The sender learns that from the response, without a ledger entry.
    Outdated,
    Refuse,
}

/// Checks that `sender` may ask for `change`. `pair` is from the placer's ledger.
pub fn admit(sender: NodeId, change: &MirrorChange, pair: Option<Pair>) -> Admission {
    let revision = match *change {
        MirrorChange::Create { node, .. } | MirrorChange::SetAside { node, .. } if node == sender => {
            return Admission::Propose;
        }
        MirrorChange::Remove { revision }
        | MirrorChange::Verified { revision, .. }
        | MirrorChange::Pair {
            revision,
            change:
                PairChange::MarkInSync | PairChange::MarkOutOfSync | PairChange::Restart | PairChange::Begin(_),
        } => revision,
        _ => return Admission::Refuse,
    };
    match pair {
        // Only a committed entry proves that the mirror is gone, and that this ledger is not merely behind.
        None => Admission::Propose,
        Some(pair) if pair.revision > revision => Admission::Outdated,
        Some(pair) if pair.revision == revision && pair.primary == sender => Admission::Propose,
        Some(_) => Admission::Refuse,
    }
}

// Decides when a task may start with its volumes, and when they are converted first (PROTOCOL mirror-conversion).

/// An index whose primary is on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MirroredIndex {
    pub id: MirrorId,
    /// Whether tasks, backups and commands may begin to use the volumes.
    pub is_mounted: bool,
}

/// What a node has of the mirrored volumes of one index.
#[derive(Debug, Clone, Default)]
pub struct LocalCopies {
    /// All copies that have the index's name, whatever their role.
    pub ids: Vec<MirrorId>,
    /// One of them whose conversion has not finished.
    pub converting: Option<MirrorId>,
    pub registered: Option<MirroredIndex>,
}

/// What a start has to do next about its volumes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartStep {
    Start,
    ToMirrored {
        bytes: u64,
    },
    ToPlain(MirrorId),
    Wait {
        /// Completes the phrase "waiting for".
        what: &'static str,
        /// The copy whose problem may be the cause.
        copy: Option<MirrorId>,
    },
}

/// Whether the node has a copy that its ledger does not know, perhaps because the ledger is behind.
pub fn has_unknown_copy(ledger: &Ledger, me: NodeId, local: &LocalCopies) -> bool {
    local.ids.iter().any(|id| ledger.volumes.mirror(*id).is_none() && !ledger.volumes.is_discarded(me, *id))
}

/// The next step of a start on the node `me` that mounts the volumes of `key`.
pub fn next_start_step(
    ledger: &Ledger,
    me: NodeId,
    key: &VolumeKey,
    container: &Container,
    local: &LocalCopies,
    has_placer: bool,
) -> StartStep {
    let wait_for = |what, copy| StartStep::Wait { what, copy };
    if local.converting.is_some() {
        return wait_for("the conversion of its volumes", local.converting);
    }
    let record = ledger.volumes.get(key);
    let is_here =
        record.is_some_and(|record| record.copy.node == me) && ledger.volumes.new_name(key, me).is_none();
    if let Some(mirror) = record.and_then(|record| record.mirror.as_ref()) {
        let is_mounted = local.registered == Some(MirroredIndex { id: mirror.id, is_mounted: true });
        if !is_here || !is_mounted || mirror.handing_over {
            return wait_for("its mirrored volumes to be mounted", Some(mirror.id));
        }
        let wants_plain = container.volumes_of.is_none() && container.mirror_bytes().is_none();
        return if wants_plain { StartStep::ToPlain(mirror.id) } else { StartStep::Start };
    }
    if let Some(registered) = local.registered {
        return wait_for("its earlier volumes to be unmounted", Some(registered.id));
    }
    if has_unknown_copy(ledger, me, local) && !has_placer {
        return wait_for("a placer to confirm where its volumes are", None);
    }
    match container.mirror_bytes() {
        None => StartStep::Start,
        Some(bytes) if is_here && record.is_some_and(|record| !record.renaming) => {
            StartStep::ToMirrored { bytes }
        }
        Some(_) => wait_for("the ledger to assign its volumes to this node", None),
    }
}

// What an agent remembers about one copy between two observations. All times are monotonic milliseconds.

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
