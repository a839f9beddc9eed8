//! A test node: membership, a ledger with all names, an image store, and the answers to other nodes.

use std::{
    collections::BTreeMap,
    io::Read,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::{Duration, SystemTime},
};

use agent_core::node::{NodeConfig, NodeCore};
use agent_images::{
    FetchPhase, Images, Timing,
    registry::{self, Registries},
};
use agent_member::{
    cell::{Cell, peers::Peers},
    handles::node_handle::{NodeHandle, NodeMsg},
    journal::Journal,
};
use gossip::{
    driver::{self, Driver, Settings},
    tls::{Authority, Credentials, Key},
    transport::{Event, Stream, StreamKind, Transport},
};
use host::clock;
use ledger::{Command, Entry};
use model::{
    ids::{Activation, NodeId},
    node::NodeInfo,
    resources::Resources,
};
use oci_image::digest::Digest;
use raft::LedgerHandle;
use tempfile::TempDir;
use tokio::sync::{mpsc, watch};
use wire::{
    images::{ImageRequest, ImageResponse},
    peer_request::{PeerRequest, PeerResponse},
};

/// Generous, for busy machines. Tests end as soon as they are done.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
/// Blobs above this size are layers.
const MIN_LAYER_BYTES: u64 = 64 << 10;

/// How a node sends layers.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Sends {
    Well,
    /// One byte is wrong.
    Wrong,
    /// Sends this many bytes, then ends the stream.
    Short(usize),
    /// Sends this many bytes, then stalls.
    Stuck(usize),
    /// Sends this many bytes, then the node disappears.
    Gone(usize),
}

pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) id: NodeId,
    pub(crate) images: Images,
    pub(crate) cell: Cell,
    pub(crate) sends: Arc<Mutex<Sends>>,
    /// Digest → how often it was requested.
    pub(crate) requested: Arc<Mutex<BTreeMap<String, u32>>>,
    pub(crate) journal: Journal,
    pub(crate) dir: TempDir,
    members: watch::Receiver<gossip::peer::Members>,
    _driver: Driver,
}

/// Starts nodes that know each other. A name may include a rack: `h1/r1`.
pub(crate) async fn cell(names: &[&str]) -> Vec<Node> {
    cell_timed(names, timing()).await
}

/// Starts nodes that know each other, with these timeouts.
pub(crate) async fn cell_timed(names: &[&str], timing: Timing) -> Vec<Node> {
    let registries = registry::Settings { response_timeout: TIMEOUT, ..registry::Settings::named_only() };
    start_cell(names, registries, timing).await
}

/// Starts nodes that know each other, with these registry settings.
pub(crate) async fn cell_with(names: &[&str], registries: registry::Settings) -> Vec<Node> {
    start_cell(names, registries, timing()).await
}

async fn start_cell(names: &[&str], registries: registry::Settings, timing: Timing) -> Vec<Node> {
    let authority = Authority::create("test").unwrap();
    let opened = Authority::open(&authority, "test").unwrap();
    let split = |name: &&str| {
        let (name, rack) = name.split_once('/').unwrap_or((name, ""));
        (name.to_string(), rack.to_string(), Key::generate().unwrap())
    };
    let keys: Vec<(String, String, Key)> = names.iter().map(split).collect();
    let roster: Vec<(NodeId, String, String)> =
        keys.iter().map(|(name, rack, key)| (key.node(), name.clone(), rack.clone())).collect();
    let mut nodes: Vec<Node> = Vec::new();
    for (name, _, key) in &keys {
        let me = credentials(&opened, &authority.certificate, key, name);
        let greet = nodes.first().map(|first| first.addr()).into_iter().collect();
        nodes.push(Node::start(name, me, greet, &roster, registries.clone(), timing).await);
    }
    for node in &mut nodes {
        node.wait_for_members(names.len() - 1).await;
    }
    nodes
}

fn credentials(authority: &Authority, certificate: &str, key: &Key, name: &str) -> Credentials {
    let own = authority.issue(key.public(), name, SystemTime::now()).unwrap();
    Credentials::new(&key.pem(), &own, certificate).unwrap()
}

/// No node counts as stuck or slow.
pub(crate) fn patient() -> Timing {
    Timing { chunk_timeout: TIMEOUT, ..timing() }
}

/// A node counts as stuck or slow after a moment. On a busy machine that can happen to a healthy node too.
pub(crate) fn impatient() -> Timing {
    Timing { chunk_timeout: Duration::from_millis(300), ..timing() }
}

fn timing() -> Timing {
    Timing {
        request_timeout: Duration::from_secs(5),
        retry_interval: Duration::from_millis(50),
        replica_check_interval: Duration::from_millis(200),
        ..Timing::default()
    }
}

impl Node {
    async fn start(
        name: &str,
        me: Credentials,
        greet: Vec<SocketAddr>,
        roster: &[(NodeId, String, String)],
        registries: registry::Settings,
        timing: Timing,
    ) -> Node {
        let dir = tempfile::tempdir().unwrap();
        let id = me.subject.node;
        let cell_id = me.cell.clone();
        let listen = "127.0.0.1:0".parse().unwrap();
        let driver =
            driver::start(Settings { me, listen, advertise: None, epoch: 1, seed: id.0, seeds: greet })
                .unwrap();
        let ledger = LedgerHandle::open(&dir.path().join("ledger.redb"), id).await.unwrap();
        let mut entries = vec![Command::CreateCell { cell: cell_id, name: "test".into(), generation: 1 }];
        for (node, name, rack) in roster {
            entries.push(Command::Admit { node: *node, name: name.clone() });
            let labels = BTreeMap::from([("rack".to_string(), Some(rack.clone()).filter(|r| !r.is_empty()))]);
            entries.push(Command::Label { node: *node, labels });
        }
        let entry = |command| Entry::new(None, 0, command);
        ledger.initialize(entries.into_iter().map(entry).collect()).await.unwrap();
        let (history, _) =
            history::History::open(&dir.path().join("history"), id, name, Box::new(|| 0)).unwrap();
        let journal = Journal::new(name, 0, history);
        let content = oci_image::content::Store::open(&dir.path().join("content")).unwrap();
        let cell = Cell::new(Peers::new(id, driver.transport.clone(), driver.members.clone()), ledger);
        let node = read_only_node(id, name);
        let registries = Registries::open(registries, &dir.path().join("registries.json")).unwrap();
        let images = Images::new(Arc::new(content), node, journal.clone(), cell.clone(), registries, timing);
        let sends = Arc::new(Mutex::new(Sends::Well));
        let requested = Arc::new(Mutex::new(BTreeMap::new()));
        let members = driver.members.clone();
        let transport = driver.transport.clone();
        let mut driver = driver;
        let (_, nothing) = mpsc::channel(1);
        let arrived = std::mem::replace(&mut driver.incoming, nothing);
        tokio::spawn(serve(arrived, images.clone(), transport, sends.clone(), requested.clone()));
        let name = name.to_string();
        Node { name, id, images, cell, sends, requested, journal, dir, members, _driver: driver }
    }

    fn addr(&self) -> SocketAddr {
        self.cell.peers.transport().local_addr().unwrap()
    }

    pub(crate) async fn wait_for_members(&mut self, others: usize) {
        let seen = self.members.wait_for(|members| members.len() == others);
        let seen = tokio::time::timeout(TIMEOUT, seen).await.is_ok_and(|seen| seen.is_ok());
        assert!(seen, "{} sees {} others, not {others}", self.name, self.members.borrow().len());
    }

    pub(crate) fn sends(&self, how: Sends) {
        *self.sends.lock().unwrap() = how;
    }

    /// How often each blob was requested.
    pub(crate) fn times_requested(&self) -> Vec<u32> {
        self.requested.lock().unwrap().values().copied().collect()
    }

    /// All files of the store: blobs, layers and temporary files.
    pub(crate) fn content(&self) -> Vec<String> {
        let mut found = Vec::new();
        for dir in ["blobs/sha256", "layers", "tmp"] {
            for entry in std::fs::read_dir(self.dir.path().join("content").join(dir)).unwrap() {
                found.push(format!("{dir}/{}", entry.unwrap().file_name().to_str().unwrap()));
            }
        }
        found.sort();
        found
    }

    pub(crate) fn names(&self) -> Vec<String> {
        let names = self.images.store().list().unwrap().names;
        names.into_iter().map(|named| named.reference.to_string()).collect()
    }

    /// Fetches the image until the phase matches.
    pub(crate) async fn fetch_until(
        &self,
        name: &str,
        digest: Digest,
        wanted: impl FnMut(&FetchPhase) -> bool,
    ) -> (watch::Receiver<FetchPhase>, FetchPhase) {
        let mut phase = self.images.fetch(name, digest);
        let waited = tokio::time::timeout(TIMEOUT, phase.wait_for(wanted)).await;
        let seen = waited.ok().and_then(Result::ok).map(|seen| seen.clone());
        let Some(seen) = seen else { panic!("{} is still at {:?}", self.name, *phase.borrow()) };
        (phase, seen)
    }

    pub(crate) fn whole(&self, digest: &Digest) -> bool {
        let store = self.images.store();
        store.missing_blobs(digest).unwrap().is_empty() && store.ensure_unpacked(digest).is_ok()
    }
}

pub(crate) fn is_over(phase: &FetchPhase) -> bool {
    matches!(phase, FetchPhase::Done(_) | FetchPhase::Failed(_))
}

/// A node's loop that only answers reads of its core.
fn read_only_node(id: NodeId, name: &str) -> NodeHandle {
    let (tell, mut told) = mpsc::unbounded_channel();
    let node = NodeInfo {
        id,
        name: name.into(),
        addr: String::new(),
        version: String::new(),
        ledger_level: 1,
        labels: BTreeMap::new(),
        capacity: Resources::default(),
        images: Default::default(),
        volumes: Default::default(),
        mirrors: Vec::new(),
        mirror_obstacle: None,
        failures: Vec::new(),
        findings: Vec::new(),
        shutting_down: false,
        disk_failed: false,
        network: Default::default(),
    };
    let config = NodeConfig {
        node,
        cell: "test".into(),
        epoch: 1,
        promise: Activation::default(),
        ports: 20_000..=20_010,
        first_port: 20_000,
        restored_from_backup: false,
        after_boot: false,
        devices: Vec::new(),
        estimator: None,
        services: Default::default(),
        addresses: Default::default(),
    };
    let (core, _) = NodeCore::restore(config, Vec::new(), BTreeMap::new(), clock::now());
    tokio::spawn(async move {
        while let Some(message) = told.recv().await {
            if let NodeMsg::Read(look) = message {
                look(&core);
            }
        }
    });
    NodeHandle::new(tell)
}

async fn serve(
    mut arrived: mpsc::Receiver<Event>,
    images: Images,
    transport: Transport,
    sends: Arc<Mutex<Sends>>,
    requested: Arc<Mutex<BTreeMap<String, u32>>>,
) {
    while let Some(event) = arrived.recv().await {
        let Event::Stream { kind: StreamKind::PeerRequest, mut stream, .. } = event else { continue };
        let images = images.clone();
        let transport = transport.clone();
        let sends = sends.clone();
        let requested = requested.clone();
        tokio::spawn(async move {
            let Ok(Some(PeerRequest::Image(question))) = stream.read::<PeerRequest>().await else { return };
            let sends = *sends.lock().unwrap();
            if let ImageRequest::Blob { digest, from } = &question {
                *requested.lock().unwrap().entry(digest.clone()).or_default() += 1;
                if let Ok((mut file, size)) = images.store().blob(&digest.parse().unwrap())
                    && size > MIN_LAYER_BYTES
                    && sends != Sends::Well
                {
                    let mut bytes = Vec::new();
                    file.read_to_end(&mut bytes).unwrap();
                    return send_badly(stream, sends, bytes, *from as usize, &transport).await;
                }
            }
            agent_images::handle_request(question, stream, &images).await;
        });
    }
}

/// The requesting node may close the stream at any time.
async fn send_badly(
    mut stream: Stream,
    sends: Sends,
    mut bytes: Vec<u8>,
    from: usize,
    transport: &Transport,
) {
    let size = bytes.len() as u64;
    let _ = stream.write(&PeerResponse::Image(ImageResponse::Blob { size })).await;
    let some = match sends {
        Sends::Well => bytes.len(),
        Sends::Wrong => {
            // The last byte, so that it is also sent if the transfer resumes somewhere.
            *bytes.last_mut().unwrap() ^= 1;
            bytes.len()
        }
        Sends::Short(n) | Sends::Stuck(n) | Sends::Gone(n) => (from + n).min(bytes.len()),
    };
    let _ = stream.outgoing.write_all(&bytes[from..some]).await;
    match sends {
        Sends::Stuck(_) => drop(stream.outgoing.stopped().await),
        Sends::Gone(_) => transport.close().await,
        _ => stream.finish().await,
    }
}
