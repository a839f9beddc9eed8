//! The leader fails while it is demoting a voter.

use super::*;

/// The leader of four voters demotes one of them, and crashes when only that node has received the change.
/// The three survivors are a majority of the voters that they know, so they must elect a leader.
///
/// Returns whether the leader crashed before the change was applied.
async fn scenario() -> bool {
    let mut cell = Cell::new(4).await;
    let found = Command::CreateCell { cell: CellId("ab".repeat(32)), name: "sim".into(), generation: 1 };
    crate::raft::propose_until_acknowledged(&mut cell, &Entry::new(None, 0, found)).await;
    let leader = cell.leader().unwrap();
    let others: Vec<_> = cell.ids().into_iter().filter(|id| *id != leader).collect();
    let removed = others[random_in(0..3) as usize];
    let raft = cell.raft(leader).unwrap();
    let changing = raft.clone();
    spawn_in(cell.group(leader).unwrap(), async move {
        // The scenario interrupts this change on purpose, so it may fail.
        let _ = change_voters(&changing, VoterStep::Demote(removed)).await;
    });
    let proposed = || {
        let metrics = raft.metrics();
        let metrics = metrics.borrow();
        let voters = metrics.membership_config.membership().get_joint_config().clone();
        voters.len() == 1 && !voters[0].contains(&removed)
    };
    let limit = now() + 1_000_000_000;
    while !proposed() && now() < limit {
        sleep(Duration::from_micros(10)).await;
    }
    let unaware = others.iter().filter(|id| **id != removed);
    unaware.for_each(|id| cell.net.cut(leader, *id));
    sleep(Duration::from_millis(50)).await;
    let in_time = raft.metrics().borrow().last_applied < *raft.metrics().borrow().membership_config.log_id();
    cell.crash(leader);
    cell.net.heal();
    let limit = now() + 10_000_000_000;
    while cell.leader().is_none() {
        let rafts = others.iter().map(|id| cell.raft(*id).unwrap().metrics().borrow().to_string());
        assert!(now() < limit, "three of four voters elect nobody: {:#?}", rafts.collect::<Vec<_>>());
        sleep(CHECK_INTERVAL).await;
    }
    in_time
}

#[test]
fn a_leader_is_replaced_though_it_fails_while_it_removes_a_voter() {
    let in_time = Mutex::new(0);
    run_seeds(seeds(10), |seed| {
        *in_time.lock().unwrap() += usize::from(run(seed, scenario()).0);
        Ok(())
    });
    assert!(*in_time.lock().unwrap() > 0, "the leader never crashed during the change");
}
