//! A voter, made of the daemon's parts, on threads like the daemon's.

use std::{
    collections::BTreeSet, fs, net::SocketAddr, path::Path, sync::atomic::Ordering::Relaxed, time::Duration,
};

use agent::daemon::{
    membership::{ledger_copy, raft_transport},
    placer::PlacerLoop,
};
use agent_member::{
    cell::Cell,
    journal::Journal,
    node_handle::{NodeHandle, NodeMsg},
    peers::Peers,
    placer_handle::PlacerHandle,
    session,
};
use gossip::{
    driver::{self, Driver, Settings},
    peer::Peer,
    tls::Credentials,
    transport::{Event, Stream, StreamKind},
};
use history::History;
use ledger::{Answer, Command, Entry};
use model::ids::NodeId;
use placement::view::View;
use raft::{LedgerHandle, Role};
use tokio::{
    runtime::{Builder, Runtime},
    sync::{mpsc::unbounded_channel, watch},
    time::{sleep, timeout},
};
use wire::peer_request::PeerRequest;

use crate::{
    Members,
    node::{COUNTS, Node},
};

pub(crate) struct Voter {
    pub(crate) peer: Peer,
    pub(crate) cell: Cell,
    placer: PlacerHandle,
    driver: Driver,
    runtime: Runtime,
    /// The name of its runtime's threads, and the id of its membership thread.
    name: String,
    members_thread: String,
}

impl Voter {
    /// Starts a voter. `nodes` lists the other live nodes; the voters are discovered through membership.
    pub(crate) async fn start(
        me: Credentials,
        seeds: Vec<SocketAddr>,
        dir: &Path,
        nodes: watch::Receiver<Members>,
    ) -> Voter {
        let id = me.subject.node;
        let name = me.subject.name.clone();
        let others = threads("members");
        let listen = ([127, 0, 0, 1], 0).into();
        let mut driver =
            driver::start(Settings { me, listen, advertise: None, epoch: 1, seed: id.0, seeds }).unwrap();
        let members_thread = threads("members").difference(&others).next().unwrap().clone();
        let peer = Peer::new(id, driver.transport.local_addr().unwrap(), 1);
        let runtime =
            Builder::new_multi_thread().worker_threads(2).thread_name(&name).enable_all().build().unwrap();
        let (members, all) = watch::channel(Members::new());
        let peers = Peers::new(id, driver.transport.clone(), all);
        runtime.spawn(merge([driver.members.clone(), nodes], members, peers.clone()));
        let path = dir.join(format!("{name}.redb"));
        let raft = raft_transport::ask(peers.clone());
        let ledger = runtime.spawn(async move { LedgerHandle::open_with_peers(&path, id, raft).await });
        let cell = Cell::new(peers, ledger.await.unwrap().unwrap());
        runtime.spawn(count_elections(cell.ledger.role()));

        let (history, _) = History::open(&dir.join(&name), id, &name, Box::new(|| i64::MAX)).unwrap();
        let own = Node::new(id, 0);
        let (to_node, mut inbox) = unbounded_channel();
        let (run, placer) =
            PlacerLoop::new(cell.clone(), NodeHandle::new(to_node), Journal::new(&name, 0, history));
        runtime.spawn(run.run());
        let node = own.clone();
        let served = cell.clone();
        let (_, mut arrived) = driver.take_receivers();
        runtime.spawn(async move {
            while let Some(message) = inbox.recv().await {
                if let NodeMsg::Session(end) = message {
                    node.handle(end);
                }
            }
        });
        runtime.spawn(async move {
            while let Some(event) = arrived.recv().await {
                if let Event::Stream { from, kind, stream } = event {
                    tokio::spawn(answer(from, kind, stream, served.clone(), own.clone()));
                }
            }
        });
        Voter { peer, cell, placer, driver, runtime, name, members_thread }
    }

    pub(crate) fn is_placer(&self) -> bool {
        self.cell.ledger.role().borrow().is_leader()
    }

    /// The CPU time of its threads.
    pub(crate) fn cpu(&self) -> Duration {
        let nanos = |id: &String| {
            let text = fs::read_to_string(format!("/proc/self/task/{id}/schedstat")).ok()?;
            text.split(' ').next()?.parse::<u64>().ok()
        };
        Duration::from_nanos(threads(&self.name).iter().chain([&self.members_thread]).filter_map(nanos).sum())
    }

    /// Closes its port without telling anybody. Its other threads stop, and free nothing.
    pub(crate) fn kill(self) {
        for _ in 0..2 {
            self.runtime.spawn(async { std::thread::sleep(Duration::MAX) });
        }
        std::mem::forget((self.runtime, self.cell));
        std::thread::spawn(move || drop(self.driver));
    }
}

/// The ids of this process's threads of that name.
fn threads(name: &str) -> BTreeSet<String> {
    let all = fs::read_dir("/proc/self/task").unwrap().flatten();
    let named =
        all.filter(|task| fs::read_to_string(task.path().join("comm")).is_ok_and(|comm| comm.trim() == name));
    named.map(|task| task.file_name().to_string_lossy().into_owned()).collect()
}

async fn count_elections(mut role: watch::Receiver<Role>) {
    while role.changed().await.is_ok() {
        COUNTS.elections.fetch_add(role.borrow_and_update().is_leader().into(), Relaxed);
    }
}

async fn merge(
    [mut voters, mut nodes]: [watch::Receiver<Members>; 2],
    all: watch::Sender<Members>,
    peers: Peers,
) {
    loop {
        let mut members = nodes.borrow_and_update().clone();
        members.extend(voters.borrow_and_update().clone());
        members.values().for_each(|peer| peers.remember(peer.id, peer.addr));
        all.send_replace(members);
        tokio::select! {
            Ok(()) = voters.changed() => {}
            Ok(()) = nodes.changed() => {}
        }
    }
}

async fn answer(from: NodeId, kind: StreamKind, mut stream: Stream, cell: Cell, own: Node) {
    match kind {
        StreamKind::Raft => raft_transport::answer(stream, &cell.ledger).await,
        StreamKind::Session => {
            let stream = tokio::io::join(stream.incoming, stream.outgoing);
            let _ = session::agent_end(stream, &cell.own_report, |end| own.handle(end)).await;
        }
        _ => match stream.read().await {
            Ok(Some(PeerRequest::PullLedger { after, wait_ms, level, generation, .. })) => {
                ledger_copy::answer(stream, &cell, generation, after, wait_ms, level).await
            }
            Ok(Some(PeerRequest::KeepReport(report))) => {
                cell.kept_reports.store_while_open(from, report, stream).await
            }
            _ => {}
        },
    }
}

pub(crate) fn entry(command: Command) -> Entry {
    Entry::new(None, host::clock::now().wall_ms, command)
}

/// Commits a command through whichever voter leads. It may be committed twice.
pub(crate) async fn commit(voters: &[Voter], command: Command) {
    let entry = entry(command);
    loop {
        if let Some(leader) = voters.iter().find(|voter| voter.is_placer())
            && let Ok(Ok(answer)) = timeout(Duration::from_secs(5), leader.cell.ledger.propose(&entry)).await
        {
            return assert!(matches!(answer, Answer::Done { .. }), "{answer:?}");
        }
        sleep(Duration::from_millis(10)).await;
    }
}

/// Reads the placer's view. Returns `None` if there is no placer.
pub(crate) async fn read<T: Send + 'static>(
    voters: &[Voter],
    look: impl FnOnce(&View) -> T + Send + 'static,
) -> Option<T> {
    let placer = &voters.iter().find(|voter| voter.is_placer())?.placer;
    placer.read(|core| core.view().map(|(_, view)| look(view))).await?
}
