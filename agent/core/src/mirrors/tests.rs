#![allow(clippy::unwrap_used)]

use super::*;

const ME: NodeId = NodeId(1);
const OTHER: NodeId = NodeId(2);
const PAIR: Pair = Pair {
    primary: ME,
    secondary: Some(OTHER),
    epoch: Epoch(5),
    in_sync: true,
    revision: 7,
    in_doubt: false,
};
const SWAPPED: Pair = Pair { primary: OTHER, secondary: Some(ME), ..PAIR };
const AT: Position = Position { epoch: PAIR.epoch, writes: 20 };
const LATER: Position = Position { writes: 21, ..AT };
const STOPPED: CopyFacts = CopyFacts {
    me: ME,
    pair: Some(PAIR),
    is_discarded: false,
    is_renamed: false,
    is_handing_over: false,
    shutdown: None,
    is_registered: false,
    epoch: PAIR.epoch,
    image: DiskImage::Consistent,
    progress: Progress { reached: AT, acknowledged: AT },
    required: AT,
    has_diverged: false,
    begun: None,
    begun_here: Epoch(0),
    has_failed: false,
    cannot_mount: false,
    process: None,
    mount: Mount::Absent,
};
const SERVING: CopyFacts = CopyFacts { process: Some(Process::Primary), mount: Mount::Working, ..STOPPED };
const RECEIVING: CopyFacts = CopyFacts {
    pair: Some(SWAPPED),
    process: Some(Process::Secondary { is_connected: true, awaits_primary: false, has_old_address: false }),
    ..STOPPED
};

#[test]
fn an_old_or_missing_ledger_disturbs_no_copy() {
    for pair in [None, Some(Pair::new(ME)), Some(Pair::new(OTHER))] {
        for facts in [SERVING, RECEIVING, STOPPED] {
            assert_eq!(CopyFacts { pair, ..facts }.next_step(), None);
        }
    }
    assert_eq!(CopyFacts { pair: Some(Pair { secondary: None, ..SWAPPED }), ..RECEIVING }.next_step(), None);
}

#[test]
fn a_primary_that_has_ended_loses_its_runs_and_needs_a_new_epoch() {
    assert_eq!(CopyFacts { process: None, pair: None, ..SERVING }.next_step(), Some(Step::Abort));
    assert_eq!(STOPPED.next_step(), Some(Step::Restart { revision: 7 }));
    let pair = PAIR.changed(7, PairChange::Restart);
    assert_eq!(CopyFacts { pair, ..STOPPED }.next_step(), pair.map(Step::StartPrimary));
}

#[test]
fn a_promotion_replaces_both_processes() {
    let pair = PAIR.changed(7, PairChange::Promote);
    assert_eq!(CopyFacts { pair, ..SERVING }.next_step(), Some(Step::Abort));
    assert_eq!(CopyFacts { pair, ..STOPPED }.next_step(), Some(Step::StartSecondary));
    let pair = SWAPPED.changed(7, PairChange::Promote);
    assert_eq!(CopyFacts { pair, ..RECEIVING }.next_step(), Some(Step::Release));
    assert_eq!(CopyFacts { pair, ..STOPPED }.next_step(), pair.map(Step::StartPrimary));
}

#[test]
fn a_failed_primary_retries_only_if_no_failover_is_possible() {
    let failed = CopyFacts { has_failed: true, ..STOPPED };
    assert_eq!((failed.next_step(), failed.state()), (None, CopyState::Failed));
    let pair = PAIR.changed(7, PairChange::MarkOutOfSync);
    assert_eq!(CopyFacts { pair, ..failed }.next_step(), Some(Step::Restart { revision: 8 }));
}

#[test]
fn a_primary_that_cannot_mount_allows_a_failover_and_keeps_trying() {
    let stuck = CopyFacts { cannot_mount: true, mount: Mount::Absent, ..SERVING };
    assert_eq!((stuck.next_step(), stuck.state()), (Some(Step::Mount), CopyState::Failed));
}

#[test]
fn only_a_secondary_gets_an_empty_disk_image() {
    let missing = CopyFacts { image: DiskImage::Missing, epoch: Epoch(0), ..STOPPED };
    assert_eq!((missing.next_step(), missing.state()), (None, CopyState::Failed));
    assert_eq!(CopyFacts { pair: Some(SWAPPED), ..missing }.next_step(), Some(Step::Allocate));
}

#[test]
fn a_handover_releases_the_copy_and_waits() {
    assert_eq!(CopyFacts { is_handing_over: true, ..SERVING }.next_step(), Some(Step::Release));
    let released = CopyFacts { is_handing_over: true, ..STOPPED };
    assert_eq!((released.next_step(), released.state()), (None, CopyState::Released));
}

#[test]
fn after_a_recovery_no_primary_starts_or_stops() {
    for facts in [SERVING, STOPPED] {
        assert_eq!(CopyFacts { pair: Some(PAIR.recovered()), ..facts }.next_step(), None);
    }
}

#[test]
fn only_the_primary_changes_the_pair_and_it_cannot_promote() {
    let ask = |sender, revision, change| admit(sender, &MirrorChange::Pair { revision, change }, Some(PAIR));
    assert_eq!(ask(ME, 7, PairChange::MarkOutOfSync), Admission::Propose);
    assert_eq!(ask(OTHER, 7, PairChange::MarkInSync), Admission::Refuse);
    assert_eq!(ask(OTHER, 4, PairChange::MarkOutOfSync), Admission::Outdated);
    assert_eq!(ask(ME, 7, PairChange::Promote), Admission::Refuse);
}

#[test]
fn a_shutdown_releases_a_primary_before_all_tasks_have_ended_and_a_secondary_afterwards() {
    let shutdown = Some(Shutdown::StoppingTasks);
    assert_eq!(CopyFacts { shutdown, ..SERVING }.next_step(), Some(Step::Release));
    assert_eq!(CopyFacts { shutdown, ..STOPPED }.state(), CopyState::Released);
    assert_eq!(CopyFacts { shutdown, pair: Some(SWAPPED), ..STOPPED }.next_step(), None);
    assert_eq!(CopyFacts { shutdown, ..RECEIVING }.next_step(), None);
    let shutdown = Some(Shutdown::TasksEnded);
    assert_eq!(CopyFacts { shutdown, ..RECEIVING }.next_step(), Some(Step::Release));
}

#[test]
fn a_primary_that_is_deposed_during_a_shutdown_does_not_wait_for_its_tasks() {
    let pair = Some(Pair { epoch: Epoch(6), ..SWAPPED });
    let facts = CopyFacts { shutdown: Some(Shutdown::StoppingTasks), pair, ..SERVING };
    assert_eq!(facts.next_step(), Some(Step::Abort));
}

#[test]
fn a_primary_that_has_gone_back_in_time_neither_starts_nor_continues() {
    for behind in [CopyFacts { required: LATER, ..STOPPED }, CopyFacts { epoch: Epoch(4), ..STOPPED }] {
        assert_eq!((behind.next_step(), behind.state()), (None, CopyState::Failed));
        assert!(behind.report(MirrorId(1)).is_behind);
    }
    assert_eq!(CopyFacts { required: LATER, ..SERVING }.next_step(), Some(Step::Abort));
    assert_eq!(
        CopyFacts { required: LATER, pair: Some(SWAPPED), ..STOPPED }.next_step(),
        Some(Step::StartSecondary)
    );
}

#[test]
fn a_primary_starts_only_in_an_epoch_that_its_own_agent_has_begun() {
    let pair = PAIR.changed(7, PairChange::Restart).unwrap();
    let facts = CopyFacts { pair: Some(pair), begun: Some(PAIR.epoch), ..STOPPED };
    assert_eq!(facts.next_step(), Some(Step::Begin { revision: 8, from: AT }));
    let facts = CopyFacts { begun: Some(pair.epoch), ..facts };
    assert_eq!(facts.next_step(), Some(Step::Restart { revision: 8 }));
    assert_eq!(CopyFacts { begun_here: pair.epoch, ..facts }.next_step(), Some(Step::StartPrimary(pair)));
}

#[test]
fn a_diverged_copy_is_neither_overwritten_nor_deleted() {
    assert!(RECEIVING.admits_primary(OTHER, Epoch(0)));
    assert!(!RECEIVING.admits_primary(OTHER, PAIR.epoch), "its ledger cannot tell yet");
    let diverged = CopyFacts { has_diverged: true, ..RECEIVING };
    assert!(!diverged.admits_primary(OTHER, Epoch(0)));
    assert_eq!(diverged.next_step(), Some(Step::SetAside));
    assert_eq!(CopyFacts { is_discarded: true, ..diverged }.next_step(), Some(Step::SetAside));
}
