//! Voters that lose their ledger, and start with an empty one.

use super::*;

/// Of three voters, the first misses the latest entries, the second loses its ledger, and the third is down.
/// The first two must not elect a leader that lacks those entries.
async fn scenario() -> usize {
    let none_stopped = BTreeSet::new();
    let mut scenario = Scenario::begin().await;
    for id in [2, 3] {
        scenario.join(NodeId(id)).await;
    }
    scenario.wait_until_settled(&none_stopped).await;
    for _ in 0..3 {
        let ids = scenario.cell.ids();
        let behind = ids[random_in(0..3) as usize];
        let lost = *ids.iter().filter(|id| **id != behind).nth(random_in(0..2) as usize).unwrap();
        let off = *ids.iter().find(|id| ![behind, lost].contains(id)).unwrap();
        scenario.cell.partition(&BTreeSet::from([behind]), true);
        scenario.number += 1;
        let entry = admit(scenario.number);
        scenario.propose_until_acknowledged(&entry, &none_stopped).await;
        scenario.clients.acknowledged.lock().unwrap().push(scenario.number);
        scenario.cell.lose_ledger(lost);
        scenario.cell.crash(off);
        scenario.cell.net.heal();
        scenario.cell.start(lost).await;
        for _ in 0..random_in(1..60) {
            sleep(CHECK_INTERVAL).await;
            scenario.tick();
        }
        scenario.start_except(&none_stopped).await;
        let limit = now() + SETTLE_TIMEOUT_SECONDS * 1_000_000_000;
        while scenario.cell.net.has_lost_ledger(lost) {
            if now() >= limit {
                let ids = scenario.cell.ids();
                let shown = |id: NodeId| Some(scenario.cell.raft(id)?.metrics().borrow().to_string());
                let rafts: Vec<_> = ids.into_iter().map(shown).collect();
                panic!("{lost} is not admitted again: {rafts:#?}");
            }
            sleep(CHECK_INTERVAL).await;
            scenario.tick();
        }
        scenario.wait_until_settled(&none_stopped).await;
    }
    finish(scenario, 0).await.acknowledged
}

#[test]
fn a_voter_that_lost_its_ledger_elects_nobody_and_votes_again_later() {
    run_seeds(seeds(10), |seed| {
        assert_eq!(run(seed, scenario()).0, 3);
        Ok(())
    });
}
