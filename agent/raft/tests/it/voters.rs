//! Ledgers of several nodes on real files. They call each other directly, without a network.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use ledger::{Command, Entry};
use model::ids::{CellId, NodeId};
use placement::voters::{Candidate, ReplaceTimeouts, VoterStep, next_step};
use raft::{LedgerHandle, MAX_RPC_BYTES, RaftCallError, SendRpc, VoterChangeError, VoterUnreachable};
use serde_json::{Value, json};
use tempfile::TempDir;

#[derive(Clone, Default)]
pub(crate) struct Nodes(Arc<Mutex<BTreeMap<NodeId, LedgerHandle>>>);

impl Nodes {
    pub(crate) fn ask(&self) -> SendRpc {
        let nodes = self.clone();
        Arc::new(move |node, call| {
            let ledger = nodes.0.lock().unwrap().get(&node).cloned();
            Box::pin(async move {
                let unreached = |why: String| VoterUnreachable { node, why };
                let ledger = ledger.ok_or_else(|| unreached("it is off".into()))?;
                ledger.handle_rpc(&call).await.map_err(|e| unreached(e.to_string()))
            })
        })
    }

    pub(crate) async fn start(&self, dir: &TempDir, id: u64) -> LedgerHandle {
        self.start_with(dir, id, self.ask()).await
    }

    pub(crate) async fn start_with(&self, dir: &TempDir, id: u64, send: SendRpc) -> LedgerHandle {
        let path = dir.path().join(format!("{id}.redb"));
        let ledger = LedgerHandle::open_with_peers(&path, NodeId(id), send).await.unwrap();
        // As the daemon does when a leader sends it the cell's authority.
        ledger.admit();
        self.0.lock().unwrap().insert(NodeId(id), ledger.clone());
        ledger
    }
}

fn entry(command: Command) -> Entry {
    Entry::new(None, 0, command)
}

pub(crate) fn admit(id: u64) -> Entry {
    entry(Command::Admit { node: NodeId(id), name: format!("n{id}") })
}

pub(crate) fn found() -> Entry {
    entry(Command::CreateCell { cell: CellId("ab".repeat(32)), name: "home".into(), generation: 1 })
}

fn set(ids: impl IntoIterator<Item = u64>) -> BTreeSet<NodeId> {
    ids.into_iter().map(NodeId).collect()
}

/// Follows `next_step` until this many members vote. Returns the leader at that time; on a busy machine it may
/// change.
pub(crate) async fn follow(ledgers: &BTreeMap<u64, LedgerHandle>, members: &[u64], wanted: usize) -> u64 {
    let node = |id| {
        let alive = ledgers.contains_key(id);
        Candidate {
            rack: String::new(),
            alive,
            drained: false,
            leaving: false,
            lost_ledger: false,
            zone: String::new(),
            handicap: 0,
            since_ms: 0,
        }
    };
    let nodes = members.iter().map(|id| (NodeId(*id), node(id))).collect();
    loop {
        for (id, ledger) in ledgers {
            let Some(current) = ledger.voter_set() else { continue };
            match next_step(&current, &nodes, ReplaceTimeouts::default(), 60_000) {
                // Refused if something changed meanwhile. The next round tries again.
                Some(step) => drop(ledger.change_voters(step).await),
                None if current.voters.len() == wanted && current.learners.is_empty() => return *id,
                None => {}
            }
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Proposes the entry through the current leader.
pub(crate) async fn insist(ledgers: &BTreeMap<u64, LedgerHandle>, entry: &Entry) {
    loop {
        for ledger in ledgers.values() {
            if ledger.propose(entry).await.is_ok() {
                return;
            }
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_ledger_grows_to_three_voters_and_shrinks_to_one() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = Nodes::default();
    let mut ledgers = start_three(&nodes, &dir).await;
    let leader = follow(&ledgers, &[1, 2, 3], 3).await;
    assert_eq!(ledgers[&leader].voters(), set(1..=3));
    insist(&ledgers, &admit(2)).await;
    // All voters have applied the entry.
    for ledger in ledgers.values() {
        ledger.applied_index().wait_for(|index| *index >= 3).await.unwrap();
        assert_eq!(ledger.state().roster.len(), 2);
    }

    let gone = if leader == 3 { 2 } else { 3 };
    nodes.0.lock().unwrap().remove(&NodeId(gone));
    ledgers.remove(&gone).unwrap().shutdown().await;
    // It stays a voter until it is removed.
    let leader = follow(&ledgers, &[1, 2, 3], 3).await;
    assert_eq!(ledgers[&leader].voters(), set(1..=3));
    let left: Vec<u64> = ledgers.keys().copied().collect();
    let leader = follow(&ledgers, &left, 1).await;
    assert_eq!(ledgers[&leader].voters(), set([leader]));
    insist(&ledgers, &admit(3)).await;

    // The voters are known after a restart.
    for ledger in ledgers.values() {
        ledger.shutdown().await;
    }
    let ledger = nodes.start(&dir, leader).await;
    assert!(ledger.role().borrow().is_leader());
    assert_eq!(ledger.voters(), set([leader]));
    assert_eq!(ledger.state().roster.len(), 3);
    ledger.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn steps_that_do_not_fit_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = Nodes::default();
    let ledger = nodes.start(&dir, 1).await;
    let nobody = ledger.change_voters(VoterStep::AddLearner(NodeId(2))).await;
    assert!(matches!(nobody, Err(VoterChangeError::NotLeader { leader: None })), "{nobody:?}");
    ledger.initialize(vec![found()]).await.unwrap();
    for step in [
        VoterStep::Finish,
        VoterStep::AddLearner(NodeId(1)),
        VoterStep::Promote(NodeId(2)),
        VoterStep::Demote(NodeId(1)),
        VoterStep::Demote(NodeId(2)),
        VoterStep::RemoveLearner(NodeId(2)),
    ] {
        let refused = ledger.change_voters(step).await;
        assert!(matches!(refused, Err(VoterChangeError::Impossible { .. })), "{refused:?}");
    }
    // A node that does not answer becomes a learner, but gets no vote.
    ledger.change_voters(VoterStep::AddLearner(NodeId(2))).await.unwrap();
    let current = loop {
        match ledger.voter_set() {
            Some(current) => break current,
            None => tokio::time::sleep(Duration::from_millis(5)).await,
        }
    };
    assert_eq!(current.learners, BTreeMap::from([(NodeId(2), false)]));
    let refused = ledger.change_voters(VoterStep::Promote(NodeId(2))).await;
    assert!(matches!(refused, Err(VoterChangeError::Impossible { .. })), "{refused:?}");
    assert_eq!(ledger.voters(), set([1]));
    ledger.shutdown().await;
    let closed = ledger.change_voters(VoterStep::RemoveLearner(NodeId(2))).await;
    assert!(matches!(closed, Err(VoterChangeError::Closed)), "{closed:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_ledger_gives_no_vote_until_a_leader_admits_it() {
    let dir = tempfile::tempdir().unwrap();
    let call =
        json!({"vote": {"vote": {"term": 3, "node": "0000000000000002", "committed": false}, "last": null}});
    for _ in 0..2 {
        // The ledger is still empty after the restart.
        let ledger = LedgerHandle::open(&dir.path().join("ledger.redb"), NodeId(1)).await.unwrap();
        assert_eq!(ledger.handle_rpc(call.to_string().as_bytes()).await.unwrap(), b"\"not_admitted\"");
        ledger.admit();
        let answer = ledger.handle_rpc(call.to_string().as_bytes()).await.unwrap();
        assert!(answer.starts_with(b"{\"voted\""), "{answer:?}");
        ledger.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_voters_say_has_named_fields_and_garbage_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = Nodes::default();
    let ledger = nodes.start(&dir, 1).await;
    let call =
        json!({"vote": {"vote": {"term": 3, "node": "0000000000000002", "committed": false}, "last": null}});
    let answer = ledger.handle_rpc(call.to_string().as_bytes()).await.unwrap();
    let wanted = json!({"voted": {
        "vote": {"term": 3, "node": "0000000000000002", "committed": false}, "granted": true, "last": null,
    }});
    assert_eq!(serde_json::from_slice::<Value>(&answer).unwrap(), wanted);

    let entry = json!({
        "at": {"index": 0, "term": 0, "leader": "0000000000000000"},
        "payload": {"members": {"voters": [["0000000000000002"]], "learners": ["0000000000000001"]}},
    });
    let call = json!({"append": {
        "vote": {"term": 3, "node": "0000000000000002", "committed": true},
        "prev": null, "entries": [entry],
        "committed": {"index": 0, "term": 0, "leader": "0000000000000000"},
        "of_a_later_version": 1,
    }});
    let answer = ledger.handle_rpc(call.to_string().as_bytes()).await.unwrap();
    assert_eq!(serde_json::from_slice::<Value>(&answer).unwrap(), json!("appended"));
    while ledger.voters() != set([2]) {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }

    for garbage in [&b""[..], b"{}", b"\n\n", b"{\"append\":{}}", b"\xff\xfe", b"{\"install\":7}\nchunk"] {
        let refused = ledger.handle_rpc(garbage).await;
        assert!(matches!(refused, Err(RaftCallError::Malformed { .. })), "{refused:?}");
    }
    let refused = ledger.handle_rpc(&vec![b' '; MAX_RPC_BYTES + 1]).await;
    assert!(matches!(refused, Err(RaftCallError::TooLarge { .. })), "{refused:?}");
    ledger.shutdown().await;
}

/// A link on which a large message takes longer than openraft waits for it.
#[tokio::test(flavor = "multi_thread")]
async fn many_large_entries_reach_a_voter_over_a_slow_link() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = Nodes::default();
    let fast = nodes.ask();
    let slow: SendRpc =
        Arc::new(
            move |node, call| {
                if call.len() > 300_000 { Box::pin(std::future::pending()) } else { fast(node, call) }
            },
        );
    let leader = LedgerHandle::open_with_peers(&dir.path().join("1.redb"), NodeId(1), slow).await.unwrap();
    leader.initialize(vec![found(), admit(1)]).await.unwrap();
    nodes.0.lock().unwrap().insert(NodeId(1), leader.clone());
    let mut ledgers = BTreeMap::from([(1, leader)]);
    let large = entry(Command::submit(
        model::ids::JobKey { owner: "root".into(), name: "a".into() },
        json!({"fill": "a".repeat(50_000)}),
        BTreeMap::new(),
        ledger::Expect::Any,
    ));
    for _ in 0..20 {
        insist(&ledgers, &large).await;
    }
    for id in [2, 3] {
        ledgers.insert(id, nodes.start(&dir, id).await);
    }
    tokio::time::timeout(Duration::from_secs(60), follow(&ledgers, &[1, 2, 3], 3)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn one_entry_that_takes_longer_than_openraft_waits_is_committed() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = Nodes::default();
    let fast = nodes.ask();
    let slow: SendRpc = Arc::new(move |node, call| {
        let delay = if call.len() > 200_000 { 1_200 } else { 0 };
        let sent = fast(node, call);
        Box::pin(async move {
            tokio::time::sleep(Duration::from_millis(delay)).await;
            sent.await
        })
    });
    let leader = LedgerHandle::open_with_peers(&dir.path().join("1.redb"), NodeId(1), slow).await.unwrap();
    leader.initialize(vec![found(), admit(1)]).await.unwrap();
    nodes.0.lock().unwrap().insert(NodeId(1), leader.clone());
    let mut ledgers = BTreeMap::from([(1, leader)]);
    for id in [2, 3] {
        let ledger = nodes.start(&dir, id).await;
        // Their links are fast.
        ledger.allow_candidacy(false);
        ledgers.insert(id, ledger);
    }
    follow(&ledgers, &[1, 2, 3], 3).await;
    let large = entry(Command::Address { node: NodeId(1), addr: "a".repeat(200_000), key_hash: None });
    tokio::time::timeout(Duration::from_secs(60), insist(&ledgers, &large)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_learner_of_a_sole_voter_starts_again() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = Nodes::default();
    let ledgers = start_three(&nodes, &dir).await;
    ledgers[&1].change_voters(VoterStep::AddLearner(NodeId(2))).await.unwrap();
    ledgers[&2].applied_index().wait_for(|index| *index >= 2).await.unwrap();
    ledgers[&2].shutdown().await;
    tokio::time::timeout(Duration::from_secs(60), nodes.start(&dir, 2)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_that_has_missed_its_promotion_is_called_again() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = Nodes::default();
    let ledgers = start_three(&nodes, &dir).await;
    let leader = &ledgers[&1];
    leader.change_voters(VoterStep::AddLearner(NodeId(2))).await.unwrap();
    let pause = || tokio::time::sleep(Duration::from_millis(10));
    while leader.voter_set().is_none_or(|set| set.learners.get(&NodeId(2)) != Some(&true)) {
        pause().await;
    }
    nodes.0.lock().unwrap().remove(&NodeId(2));
    let outage = async {
        while leader.millis_since_quorum_ack() < Some(1_500) {
            pause().await;
        }
        nodes.0.lock().unwrap().insert(NodeId(2), ledgers[&2].clone());
    };
    let heals = async {
        let _ = tokio::join!(leader.change_voters(VoterStep::Promote(NodeId(2))), outage);
        insist(&ledgers, &admit(2)).await;
    };
    tokio::time::timeout(Duration::from_secs(60), heals).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_campaigns_is_elected_without_a_timeout() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = Nodes::default();
    let mut ledgers = start_three(&nodes, &dir).await;
    let leader = follow(&ledgers, &[1, 2, 3], 3).await;
    // Only `campaign` calls elections from now on.
    ledgers.values().for_each(|ledger| ledger.allow_candidacy(false));
    ledgers.remove(&leader).unwrap().shutdown().await;
    let elected = async {
        for ledger in ledgers.values().cycle() {
            ledger.campaign().await;
            let mut role = ledger.role();
            if tokio::time::timeout(Duration::from_millis(700), role.wait_for(|role| role.is_leader()))
                .await
                .is_ok()
            {
                return;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(60), elected).await.unwrap();
}

/// Three ledgers, of which the first has created the cell.
async fn start_three(nodes: &Nodes, dir: &TempDir) -> BTreeMap<u64, LedgerHandle> {
    let mut ledgers = BTreeMap::from([(1, nodes.start(dir, 1).await)]);
    ledgers[&1].initialize(vec![found(), admit(1)]).await.unwrap();
    for id in [2, 3] {
        ledgers.insert(id, nodes.start(dir, id).await);
    }
    ledgers
}
