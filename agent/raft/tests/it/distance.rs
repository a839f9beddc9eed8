//! Three voters whose calls are delayed or lost.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use model::ids::NodeId;
use raft::{LedgerHandle, RaftCall, SendRpc};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use crate::voters::{Nodes, admit, follow, found, insist};

const TIMEOUT: Duration = Duration::from_secs(100);
/// The age at which the placer's lease ends.
const LEASE_MS: u64 = 400;

#[derive(Default)]
struct Network {
    round_trip: Duration,
    /// Added to the calls that the receiver writes to disk.
    flush: Duration,
    cut_off: Option<u64>,
    calls: u32,
    appends: u32,
    renewals: u32,
    /// What the node that is cut off has tried to send.
    lost_pre_votes: u32,
    lost_votes: u32,
}

impl Network {
    /// Returns the delay in each direction, or `None` if the call is lost.
    fn delay(&mut self, from: u64, to: u64, call: &RaftCall) -> Option<Duration> {
        if self.cut_off == Some(from) {
            self.lost_pre_votes += u32::from(matches!(call, RaftCall::PreVote { .. }));
            self.lost_votes += u32::from(matches!(call, RaftCall::Vote { .. }));
            return None;
        }
        self.appends += u32::from(matches!(call, RaftCall::Append { .. }));
        self.renewals += u32::from(matches!(call, RaftCall::Renew { .. }));
        let writes = match call {
            RaftCall::Append { entries, .. } => !entries.is_empty(),
            other => matches!(other, RaftCall::Vote { .. }),
        };
        // At 1 % loss in each direction, one call in fifty needs a retransmission.
        self.calls = (self.calls + 1) % 50;
        let round_trips: u32 = if self.calls == 0 { 3 } else { 1 };
        let total = self.round_trip * round_trips + self.flush * u32::from(writes);
        (self.cut_off != Some(to)).then_some(total / 2)
    }
}

fn transport(from: u64, direct: SendRpc, network: Arc<Mutex<Network>>) -> SendRpc {
    Arc::new(move |to, call| {
        let decoded: RaftCall = serde_json::from_slice(&call).unwrap();
        let delay = network.lock().unwrap().delay(from, to.0, &decoded);
        let delivery = direct(to, call);
        Box::pin(async move {
            let Some(delay) = delay else { return std::future::pending().await };
            sleep(delay).await;
            let reply = delivery.await;
            sleep(delay).await;
            reply
        })
    })
}

struct Cell {
    ledgers: BTreeMap<u64, LedgerHandle>,
    network: Arc<Mutex<Network>>,
    _dir: TempDir,
}

impl Cell {
    /// Starts three voters. Node 1 leads, and the others do not campaign yet.
    async fn start(network: Network) -> Cell {
        let dir = tempfile::tempdir().unwrap();
        let network = Arc::new(Mutex::new(network));
        let nodes = Nodes::default();
        let mut ledgers = BTreeMap::new();
        for id in 1..=3 {
            let ledger = nodes.start_with(&dir, id, transport(id, nodes.ask(), network.clone())).await;
            ledger.allow_candidacy(id == 1);
            ledgers.insert(id, ledger);
        }
        ledgers[&1].initialize(vec![found(), admit(1)]).await.unwrap();
        timeout(TIMEOUT, follow(&ledgers, &[1, 2, 3], 3)).await.unwrap();
        until(|| ledgers.values().all(|ledger| ledger.voters().contains(&NodeId(3)))).await;
        Cell { ledgers, network, _dir: dir }
    }

    fn has_lease(&self, id: u64) -> bool {
        self.ledgers[&id].millis_since_quorum_ack().is_some_and(|age| age < LEASE_MS)
    }

    fn calls(&self, count: impl Fn(&Network) -> u32) -> u32 {
        count(&self.network.lock().unwrap())
    }

    async fn commit(&self, id: u64) {
        timeout(TIMEOUT, insist(&self.ledgers, &admit(id))).await.unwrap();
    }

    /// Cuts off node 1, and checks that its lease has ended when another node leads.
    async fn replace_leader(&mut self) {
        until(|| self.has_lease(1)).await;
        self.network.lock().unwrap().cut_off = Some(1);
        self.ledgers.values().for_each(|ledger| ledger.allow_candidacy(true));
        until(|| self.has_lease(2) || self.has_lease(3)).await;
        assert!(!self.has_lease(1));
        self.ledgers.remove(&1);
        self.commit(3).await;
    }
}

async fn until(holds: impl Fn() -> bool) {
    let wait = async {
        while !holds() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, wait).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_regains_its_lease_when_the_round_trip_suddenly_exceeds_it() {
    let cell = Cell::start(Network::default()).await;
    cell.network.lock().unwrap().round_trip = Duration::from_millis(LEASE_MS + 20);
    cell.commit(2).await;
    until(|| cell.ledgers[&1].commit_time() >= Duration::from_millis(2 * LEASE_MS)).await;
    until(|| cell.has_lease(1)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_is_cut_off_starts_no_election_and_returns_to_the_same_leader() {
    let cell = Cell::start(Network::default()).await;
    let role = *cell.ledgers[&1].role().borrow();
    cell.network.lock().unwrap().cut_off = Some(3);
    cell.ledgers[&3].allow_candidacy(true);
    cell.commit(2).await;
    until(|| cell.network.lock().unwrap().lost_pre_votes >= 4).await;
    assert_eq!(cell.network.lock().unwrap().lost_votes, 0);
    // On an overloaded machine, the leader could really lose its lease later.
    cell.ledgers[&3].allow_candidacy(false);
    cell.network.lock().unwrap().cut_off = None;
    until(|| cell.ledgers[&3].state().roster.len() == 2).await;
    assert_eq!(*cell.ledgers[&1].role().borrow(), role);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resting_leader_sends_no_heartbeats_and_can_commit_and_be_replaced() {
    let mut cell = Cell::start(Network::default()).await;
    until(|| cell.ledgers[&1].is_resting()).await;
    // The rest outlasts the time after which a silent Raft core would cost the leader its lease.
    let before = cell.calls(|network| network.renewals);
    until(|| cell.calls(|network| network.renewals) >= before + 4).await;
    let appends = cell.calls(|network| network.appends);
    until(|| cell.calls(|network| network.renewals) >= before + 18).await;
    assert_eq!(cell.calls(|network| network.appends), appends);

    cell.commit(2).await;
    until(|| cell.ledgers[&3].state().roster.len() == 2).await;
    until(|| cell.ledgers[&1].is_resting()).await;
    cell.replace_leader().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run by make long"]
async fn distant_nodes_become_voters_and_replace_their_leader() {
    let mut cell =
        Cell::start(Network { round_trip: Duration::from_millis(300), ..Network::default() }).await;
    cell.commit(2).await;
    cell.replace_leader().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run by make long"]
async fn nodes_that_confirm_writes_slowly_become_voters_and_replace_their_leader() {
    let mut cell = Cell::start(Network { flush: Duration::from_millis(700), ..Network::default() }).await;
    cell.commit(2).await;
    cell.replace_leader().await;
}
