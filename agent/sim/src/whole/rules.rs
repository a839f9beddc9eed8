//! Rules that can be disabled, to prove that the checks notice.

/// A protocol rule that can be disabled. Each variant describes the resulting bug; the names refer to
/// `docs/protocol.md`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rule {
    /// Disables PROTOCOL job-uid: a reported task belongs to the job that has its name now.
    Uids,
    /// Disables PROTOCOL one-copy: the placer does not wait for copies of an older job with the same name.
    Names,
    /// Disables PROTOCOL generations: a node that becomes the placer again uses its last activation.
    NewActivation,
    /// Disables PROTOCOL agent-promise: an agent accepts every placer.
    Promise,
    /// Disables PROTOCOL roster: the placer knows only the members that gossip sees.
    Roster,
    /// Disables part of PROTOCOL node-gone: the placer waits forever for a member that does not report.
    SilentNodes,
    /// Disables PROTOCOL ordered-session: the loss of a report is not noticed.
    ReportNumbers,
    /// Disables PROTOCOL open-offers: an offer counts as refused when its session ends.
    OpenOffers,
    /// Disables PROTOCOL final-stop: each stop is sent once.
    RepeatedStops,
    /// Disables PROTOCOL orphan-scan: a new agent does not look for containers.
    Scan,
    /// Disables PROTOCOL keep-before-start: batch tasks start again without a `Keep`.
    Keep,
    /// Disables PROTOCOL placer-lease: a leader acts even without a quorum.
    QuorumCheck,
    /// Disables PROTOCOL wait-for-reports: nodes that have not reported to a new placer count as empty.
    WaitForReports,
    /// Disables part of PROTOCOL standby-reports: a node sends the difference from its own standby report,
    /// even if the placer has another one.
    StandbyDigest,
    /// Disables PROTOCOL record-first: the disk confirms writes before they are durable.
    DurableWrites,
    /// Disables part of PROTOCOL successor-cancel: a cancellation that arrives after the switch ends the
    /// successor.
    CancelOnTrial,
    /// Disables part of PROTOCOL release-first: the placer acts before the ledger says which indexes have the
    /// new version.
    ReleaseInLedger,
    /// Disables PROTOCOL numbered-steps: an update step is applied regardless of what has happened since it
    /// was computed.
    StepNumbers,
    /// Disables part of PROTOCOL rollback-target: an update rolls back to the previous version, even if that
    /// version has not passed.
    LastPassed,
    /// Disables part of PROTOCOL rollback-target: an update rolls back one index at a time.
    BackAtOnce,
    /// Disables part of PROTOCOL rollback-target: copies of a rolled-back version stay, because they are
    /// newer.
    NewerCopies,
    /// Disables PROTOCOL no-automatic-retry: a rolled-back version is deployed again when it is resubmitted.
    TakenBack,
    /// Disables part of PROTOCOL rollback-target: a rollback restores the count of the old version.
    CountOfJob,
    /// Disables PROTOCOL disruption-budget: any number of tasks may be down.
    DisruptionLimit,
    /// Disables PROTOCOL watch-on-node: a task counts as soon as it runs.
    Watch,
    /// Disables part of PROTOCOL untried-version: a stage for a label updates tasks on any node.
    LabelStage,
    /// Disables part of PROTOCOL watch-on-node: a stage that no task belongs to waits for one.
    EmptyStage,
    /// Disables PROTOCOL update-deadline: updates have no deadline.
    Deadline,
    /// Disables part of PROTOCOL successor-switch: the placer treats a successor on trial as the newest copy.
    OnTrial,
    /// Disables part of PROTOCOL joint-rollback: before an upgrade is finished, jobs that were updated together roll back independently.
    BackTogether,
    /// Disables part of PROTOCOL crashed-machines: an update continues no matter how many nodes were lost.
    LostNodes,
    /// Disables part of PROTOCOL in-place-change: a node lowers a limit below what the program uses.
    LimitBelowUse,
    /// Disables part of PROTOCOL crashed-machines: a machine that crashed restarts the task that may have
    /// caused the crash.
    KeepAfterLoss,
    /// Disables PROTOCOL wait-for-data: a task whose node is gone starts elsewhere, with an empty volume.
    WaitForData,
    /// Disables PROTOCOL volume-in-ledger: a placer knows only the volumes that nodes have reported to it.
    VolumeRecords,
    /// Disables PROTOCOL failed-disk: a node does not notice that its disk is read-only, and retries its writes forever.
    NoticeFailedDisk,
    /// Disables part of PROTOCOL failed-disk: a node gives up its work when its disk is merely full.
    FullIsNotFailed,
    /// Disables PROTOCOL newest-placer: a node prefers the leader that its Raft core names, however old that is.
    NewestPlacer,
    /// Disables PROTOCOL former-voter: a node knows only the voters in its own Raft log.
    FormerVoter,
    /// Disables part of PROTOCOL mirror-position: a primary trusts a secondary that has the right baseline.
    SecondaryPosition,
    /// Disables part of PROTOCOL mirror-position: a primary starts with whatever its copy has.
    PrimaryPosition,
    /// Disables part of PROTOCOL mirror-position: a node asks for a new epoch without asking the secondary.
    Witness,
    /// Disables PROTOCOL mirror-divergence: a copy with writes that the primary lacks is overwritten.
    SetAside,
    /// Disables part of PROTOCOL volume-move: the last pass does not wait until the task has ended.
    MoveAfterStop,
    /// Disables PROTOCOL whole-release: only the job that has failed a release goes back.
    WholeRelease,
    /// Disables PROTOCOL no-downgrade: a database goes back like any other service.
    NoDowngrade,
    /// Disables PROTOCOL at-most-once: a one-off command is an ordinary batch job.
    AtMostOnce,
    /// Disables PROTOCOL whole-restore: each volume is restored by an operation of its own.
    WholeRestore,
}

impl Rule {
    /// The rules that the main scenario needs. Those about disks, volumes, former voters, releases and operations have their own scenarios in `features`.
    pub(super) const ALL: [Rule; 35] = [
        Rule::Uids,
        Rule::Names,
        Rule::NewActivation,
        Rule::Promise,
        Rule::Roster,
        Rule::SilentNodes,
        Rule::ReportNumbers,
        Rule::OpenOffers,
        Rule::RepeatedStops,
        Rule::Scan,
        Rule::Keep,
        Rule::QuorumCheck,
        Rule::WaitForReports,
        Rule::StandbyDigest,
        Rule::DurableWrites,
        Rule::CancelOnTrial,
        Rule::ReleaseInLedger,
        Rule::StepNumbers,
        Rule::LastPassed,
        Rule::BackAtOnce,
        Rule::NewerCopies,
        Rule::TakenBack,
        Rule::CountOfJob,
        Rule::DisruptionLimit,
        Rule::Watch,
        Rule::LabelStage,
        Rule::EmptyStage,
        Rule::Deadline,
        Rule::OnTrial,
        Rule::BackTogether,
        Rule::LostNodes,
        Rule::KeepAfterLoss,
        Rule::LimitBelowUse,
        Rule::WaitForData,
        Rule::VolumeRecords,
    ];

    /// Whether the rule says how the ledger applies its entries.
    pub(super) fn is_of_ledger(self) -> bool {
        matches!(
            self,
            Rule::LastPassed
                | Rule::BackAtOnce
                | Rule::TakenBack
                | Rule::CountOfJob
                | Rule::EmptyStage
                | Rule::BackTogether
                | Rule::LostNodes
                | Rule::WholeRelease
                | Rule::NoDowngrade
        )
    }
}
