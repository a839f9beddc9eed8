//! Snapshots and the copy.
#![allow(clippy::unwrap_used)]
use openraft::{CommittedLeaderId, storage::RaftLogStorage};

use super::*;
use crate::{LedgerFile, MetaKey, TokioTypeConfig as Config};

fn machine() -> (tempfile::TempDir, StateMachine<LedgerFile>) {
    let dir = tempfile::tempdir().unwrap();
    let file = LedgerFile::open(&dir.path().join("ledger"), NodeId(1)).unwrap();
    (dir, StateMachine::open(file, Arc::default()).unwrap())
}

fn at(index: u64) -> LogId<NodeId> {
    LogId::new(CommittedLeaderId::new(1, NodeId(1)), index)
}

async fn store(machine: &mut StateMachine<LedgerFile>, index: u64) {
    machine.last = Some(at(index));
    RaftStateMachine::<Config>::get_snapshot_builder(machine).await.build().await.unwrap();
}

#[tokio::test]
async fn the_log_is_purged_only_as_far_as_the_stored_snapshot_goes() {
    let (_dir, mut machine) = machine();
    let mut log = machine.log();
    let disk = machine.disk.clone();
    let (purged, ()) = tokio::join!(RaftLogStorage::<Config>::purge(&mut log, at(5)), store(&mut machine, 5));
    purged.unwrap();
    let mark = disk.meta(MetaKey::Purged).unwrap();
    drop(machine);
    RaftLogStorage::<Config>::purge(&mut log, at(9)).await.unwrap_err();
    assert_eq!(disk.meta(MetaKey::Purged).unwrap(), mark);
}

#[tokio::test]
async fn an_older_snapshot_does_not_replace_a_newer_one() {
    let (_dir, mut machine) = machine();
    store(&mut machine, 9).await;
    store(&mut machine, 5).await;
    assert_eq!(stored_snapshot(&machine.disk).unwrap().unwrap().0.last_log_id, Some(at(9)));
}

#[tokio::test]
async fn a_snapshot_has_no_entries_of_a_newer_copy() {
    let (_dir, machine) = machine();
    let mut copy = machine.view.ledger();
    Arc::make_mut(&mut copy).applied = 7;
    machine.view.set_copy(copy);
    assert_eq!((machine.view.ledger().applied, machine.snapshot().ledger.applied), (7, 0));
    let copy = Arc::downgrade(&machine.view.ledger());
    machine.view.update(|ledger| Arc::make_mut(ledger).applied = 7);
    assert!(copy.upgrade().is_none(), "the copy is dropped once the voter has its entries");
}
