//! Rules that can be disabled, to prove that the checks notice.

/// A protocol rule that can be disabled. Each variant describes the resulting bug; the numbers refer to
/// `docs/protocol.md`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rule {
    /// Disables rule 1: a reported task belongs to the job that has its name now.
    Uids,
    /// Disables rule 2: the placer does not wait for copies of an older job with the same name.
    Names,
    /// Disables rule 3: a node that becomes the placer again uses its last activation.
    NewActivation,
    /// Disables rule 7: an agent accepts every placer.
    Promise,
    /// Disables rule 10: the placer knows only the members that gossip sees.
    Roster,
    /// Disables rule 12: the placer waits forever for a member that does not report.
    SilentNodes,
    /// Disables rule 14: the loss of a report is not noticed.
    ReportNumbers,
    /// Disables rule 15: an offer counts as refused when its session ends.
    OpenOffers,
    /// Disables rule 16: each stop is sent once.
    RepeatedStops,
    /// Disables rule 21: a new agent does not look for containers.
    Scan,
    /// Disables rule 23: batch tasks start again without a `Keep`.
    Keep,
    /// Disables rule 6: a leader acts even without a quorum.
    QuorumCheck,
    /// Disables rules 9 and 11: nodes that have not reported to a new placer count as empty.
    WaitForReports,
    /// Disables part of rule 311: a node sends the difference from its own standby report, even if the placer
    /// has another one.
    StandbyDigest,
    /// Disables rule 19: the disk confirms writes before they are durable.
    DurableWrites,
    /// Disables a part of rule 53: a cancellation that arrives after the switch ends the successor.
    CancelOnTrial,
    /// Disables a part of rule 60: the placer acts before the ledger says which indexes have the new version.
    ReleaseInLedger,
    /// Disables rule 61: an update step is applied regardless of what has happened since it was computed.
    StepNumbers,
    /// Disables part of rule 62: an update rolls back to the previous version, even if that version has not
    /// passed.
    LastPassed,
    /// Disables part of rule 62: an update rolls back one index at a time.
    BackAtOnce,
    /// Disables part of rule 62: copies of a rolled-back version stay, because they are newer.
    NewerCopies,
    /// Disables rule 63: a rolled-back version is deployed again when it is resubmitted.
    TakenBack,
    /// Disables part of rule 64: a rollback restores the count of the old version.
    CountOfJob,
    /// Disables rule 65: any number of tasks may be down.
    DisruptionLimit,
    /// Disables rule 66: a task counts as soon as it runs.
    Watch,
    /// Disables a part of rule 67: a stage for a label updates tasks on any node.
    LabelStage,
    /// Disables a part of rule 67: a stage that no task belongs to waits for one.
    EmptyStage,
    /// Disables rule 68: updates have no deadline.
    Deadline,
    /// Disables rule 69: the placer treats a successor on trial as the newest copy.
    OnTrial,
    /// Disables part of rule 70: jobs that were updated together roll back independently.
    BackTogether,
    /// Disables part of rule 73: an update continues no matter how many nodes were lost.
    LostNodes,
    /// Disables rule 74: a node lowers a limit below what the program uses.
    LimitBelowUse,
    /// Disables part of rule 73: a machine that crashed restarts the task that may have caused the crash.
    KeepAfterLoss,
    /// Disables rule 331: a task whose node is gone starts elsewhere, with an empty volume.
    WaitForData,
    /// Disables rule 330: a placer knows only the volumes that nodes have reported to it.
    VolumeRecords,
}

impl Rule {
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
        )
    }
}
