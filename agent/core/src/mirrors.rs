//! What a node does with its copy of a mirrored disk image (PROTOCOL mirror-process).
//!
//! The node observes the copy, takes the one step that [`CopyFacts::next_step`] returns, and observes again. It
//! keeps no plan, so a new agent continues wherever the last one has ended. [`CopyMemory`] turns each observation
//! into facts and a report, and [`next_start_step`] decides when a task may use its volumes.

mod memory;
mod start;
#[cfg(test)]
mod tests;

use ledger::MirrorChange;
use model::{
    ids::NodeId,
    mirror::{CopyReport, CopyState, Epoch, MirrorId, Pair, PairChange, Position, Progress},
};

pub use self::{
    memory::{CHECK_INTERVAL_MS, CopyMemory, Observation, Record},
    start::{LocalCopies, MirroredIndex, StartStep, has_unknown_copy, next_start_step},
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
