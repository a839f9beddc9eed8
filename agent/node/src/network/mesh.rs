//! Keeps the mesh running (the crate `mesh`), and tells it about the other nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    io,
    net::{SocketAddr, UdpSocket},
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use agent_core::network::services::pace;
use agent_member::{cell::Cell, identity::Identity};
use host::{sync::locked, ticks::tick};
use ledger::Ledger;
use mesh::{Mesh, NodeCpu, Peer, Peers, PrivateKey, Problem, PublicKey, Settings};
use model::{ids::NodeId, network::Reach};
use oci::cgroup::Tree;
use tokio::{
    io::{Interest, unix::AsyncFd},
    task::spawn_blocking,
    time::{sleep, timeout},
};
use wire::diagnosis::{MeshDiagnosis, NarrowPath, RelayedPath};

/// The mesh's directory in the node's data directory.
const DIRECTORY: &str = "mesh";
/// How often the device is checked, and whatever has failed is retried.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The minimum time between two rounds, so that a burst of ledger entries is handled at once.
const MIN_PAUSE: Duration = Duration::from_millis(50);
/// The time that each member adds to the pause, because a round looks at all of them.
const PAUSE_PER_MEMBER: Duration = Duration::from_micros(250);
/// The maximum number of peers in each list of a diagnosis.
const MAX_NAMED_PEERS: usize = 8;
/// The maximum number of relayed paths in a diagnosis. It covers all pinged nodes.
const MAX_RELAYED_PATHS: usize = 64;

// The packet rules set the marks that the mesh reads, and neither crate knows the other.
const _: () = assert!(matches!(oci_network::BACKGROUND_DSCPS, mesh::BACKGROUND_DSCPS));

/// The node's mesh. Clones share the same state.
#[derive(Clone)]
pub struct MeshHandle {
    shared: Arc<Shared>,
}

struct Shared {
    dir: PathBuf,
    private_key: PrivateKey,
    public_key: PublicKey,
    /// `None` after [`MeshHandle::stop`]. It is locked during blocking work.
    state: Mutex<Option<State>>,
    problem: Mutex<Option<String>>,
}

struct State {
    mesh: Mesh,
    /// What the peers file should contain, and whether it does.
    peers: Option<Peers>,
    is_written: bool,
    /// Whether the device was created anew, and has not got its routes yet.
    lacks_routes: bool,
}

/// The UDP address that the mesh of this data directory keeps open, even while no agent runs.
pub fn held_address(data: &Path) -> Option<SocketAddr> {
    mesh::held_address(&data.join(DIRECTORY))
}

/// Ends the mesh of a data directory whose agent is not running. Blocks.
pub fn stop(data: &Path) {
    mesh::stop(&data.join(DIRECTORY));
}

impl MeshHandle {
    /// Opens the port and the device, or takes them from the running mesh. Also returns the socket for QUIC. Nothing
    /// new outlives the agent until [`MeshHandle::maintain`] runs.
    ///
    /// # Errors
    /// The port cannot be opened. All other failures are reported by [`MeshHandle::problem`].
    pub fn open(
        identity: &Identity,
        exe: &Path,
        data: &Path,
        tree: &Tree,
        listen: SocketAddr,
    ) -> io::Result<(MeshHandle, UdpSocket)> {
        let dir = data.join(DIRECTORY);
        let device = oci_network::mesh_device(identity.node.0);
        let cgroups = tree.shim_cgroups();
        let cpu = NodeCpu {
            capacity_milli: tree.capacity().cpu_milli,
            production_cgroups: tree.production_cpu_cgroups(),
        };
        let mut mesh =
            Mesh::open(Settings { exe: exe.to_path_buf(), dir: dir.clone(), cgroups, cpu, listen, device })?;
        let socket = mesh.agent_socket()?;
        let created = mesh.ensure_device();
        if created.is_ok()
            && let Err(error) = mesh::check_steering()
        {
            tracing::warn!(
                "batch traffic from this node will not give way to production, because covey cannot use eBPF here: {error}"
            );
        }
        let lacks_routes = matches!(created, Ok(true));
        let private_key = PrivateKey::derive(identity.key.as_bytes());
        let peers = Peers::read(&dir).ok();
        let shared = Shared {
            dir,
            public_key: private_key.public(),
            private_key,
            state: Mutex::new(Some(State { mesh, peers, is_written: true, lacks_routes })),
            problem: Mutex::new(created.err().map(|problem| problem.to_string())),
        };
        Ok((MeshHandle { shared: Arc::new(shared) }, socket))
    }

    /// The node's public key, as 64 lower-case hex digits.
    pub fn public_key(&self) -> String {
        self.shared.public_key.to_string()
    }

    /// Why the mesh does not work, as a clause that follows the node's name: `has no /dev/net/tun`.
    pub fn problem(&self) -> Option<String> {
        locked(&self.shared.problem).clone()
    }

    /// What the mesh has found out about how this node can be reached, or `None` if it does not know yet. Blocks.
    pub fn reach(&self, ledger: &Ledger) -> Option<Reach> {
        let found = locked(&self.shared.state).as_ref()?.mesh.status().reach?;
        let node_of = |key: &PublicKey| {
            let key = key.to_string();
            ledger.roster.iter().find(|(_, member)| member.network.mesh_key == key).map(|(node, _)| *node)
        };
        let reach = Reach {
            is_closed: found.is_closed,
            outer_addresses: found.outer_addresses,
            relays: found.relays.iter().filter_map(node_of).collect(),
            has_random_ports: found.has_random_ports,
        };
        Some(reach.bounded())
    }

    /// Ends the mesh for good, and removes its device and directory. Blocks.
    pub fn stop(&self) {
        *locked(&self.shared.state) = None;
        mesh::stop(&self.shared.dir);
    }

    /// Keeps the processes running and the peers file up to date. `restore_routes` is called on a blocking thread
    /// after the device was created anew, until it succeeds.
    pub async fn maintain(
        self,
        cell: Cell,
        restore_routes: impl Fn() -> Result<bool, oci_network::Error> + Clone + Send + 'static,
    ) {
        let mut roster_change = std::pin::pin!(cell.roster_change());
        let mut members = cell.peers.watch();
        let mut has_cell_changed = true;
        let mut exit_pause = MIN_PAUSE;
        loop {
            let handle = self.clone();
            let changed_cell = has_cell_changed.then(|| cell.clone());
            let restore_routes = restore_routes.clone();
            let round = spawn_blocking(move || handle.reconcile(changed_cell.as_ref(), restore_routes));
            let exit = round.await.ok().flatten();
            let size = u32::try_from(cell.state().roster.len()).unwrap_or(u32::MAX);
            if has_cell_changed {
                sleep(MIN_PAUSE + PAUSE_PER_MEMBER * size).await;
            }
            has_cell_changed = tokio::select! {
                () = &mut roster_change => {
                    roster_change.set(cell.roster_change());
                    true
                }
                Ok(()) = members.changed() => {
                    // Members come and go in bursts. A change of the roster cannot wait, because it may revoke a key.
                    let pause = pace::update_pause(size as usize);
                    if !pause.is_zero() && timeout(pause, &mut roster_change).await.is_ok() {
                        roster_change.set(cell.roster_change());
                    }
                    true
                }
                () = readable(exit) => {
                    // The process may keep exiting, or somebody may be in the middle of deleting its directory.
                    sleep(exit_pause).await;
                    exit_pause = (exit_pause + exit_pause / 4).min(CHECK_INTERVAL);
                    false
                }
                () = tick(CHECK_INTERVAL) => {
                    exit_pause = MIN_PAUSE;
                    false
                }
            };
        }
    }

    /// Runs one round, and returns a descriptor that signals the exit of the mesh. Blocks.
    fn reconcile(
        &self,
        changed_cell: Option<&Cell>,
        restore_routes: impl Fn() -> Result<bool, oci_network::Error>,
    ) -> Option<OwnedFd> {
        let mut state = locked(&self.shared.state);
        let state = state.as_mut()?;
        if let Some(peers) = changed_cell.and_then(|cell| self.peers_of(cell, state.peers.as_ref())) {
            state.is_written &= state.peers.as_ref() == Some(&peers);
            state.peers = Some(peers);
        }
        let written = state.write_peers();
        let running = state.ensure_running();
        if state.lacks_routes {
            match restore_routes() {
                Ok(_) => state.lacks_routes = false,
                Err(error) => tracing::debug!("cannot restore the routes of the mesh: {error}"),
            }
        }
        *locked(&self.shared.problem) = running.and(written).err().map(|problem| problem.to_string());
        state.mesh.exit_descriptor()
    }

    /// Lists all other members, dead or alive: a node whose agent is down still runs tasks. Returns `None` if the
    /// ledger lacks this node, because it is then empty or outdated.
    fn peers_of(&self, cell: &Cell, last: Option<&Peers>) -> Option<Peers> {
        let ledger = cell.state();
        let blocks = ledger.roster.get(&cell.me())?.network.blocks.all().collect();
        let alive = cell.peers.members();
        let mut peers = BTreeMap::new();
        // If two members claim one key, the older keeps it, so that a new node cannot cut it off.
        let mut others: Vec<_> = ledger.roster.iter().filter(|(node, _)| **node != cell.me()).collect();
        others.sort_by_key(|(_, member)| member.admitted);
        for (node, member) in others {
            let Ok(key) = member.network.mesh_key.parse::<PublicKey>() else { continue };
            let live = alive.get(node);
            let known = last.and_then(|last| last.peers.get(&key));
            let address = live.map(|peer| peer.addr).or(known.map(|peer| peer.address));
            let address = address.or_else(|| cell.peers.address(*node));
            let Some(address) = address.or_else(|| member.addr.as_ref()?.parse().ok()) else { continue };
            let epoch = live.map(|peer| peer.epoch).or(known.map(|peer| peer.epoch)).unwrap_or(0);
            let mut reach = with_mesh_keys(&member.network.reach, &ledger);
            if reach.outer_addresses.is_empty() {
                // The node may be a newcomer behind a router, or a cloud machine that does not know its public address.
                reach.outer_addresses.extend(cell.peers.observed_address(*node));
            }
            peers.entry(key).or_insert(Peer {
                address,
                epoch,
                blocks: member.network.blocks.all().collect(),
                is_worker: member.worker.is_some(),
                reach,
            });
        }
        Some(Peers { private_key: self.shared.private_key.clone(), blocks, peers })
    }

    /// Examines the mesh for `covey cell doctor`, including the paths to the `pinged` nodes and to those with recent
    /// traffic. Returns `None` if there is nothing to report. Blocks.
    pub fn diagnose(&self, cell: &Cell, pinged: &BTreeSet<NodeId>) -> Option<MeshDiagnosis> {
        let status = locked(&self.shared.state).as_ref()?.mesh.status();
        let mut diagnosis = MeshDiagnosis {
            dropped_percent: status.dropped_percent,
            forged: status.rejected.forged,
            replayed: status.rejected.replayed,
            unknown_sender: status.rejected.unknown_sender,
            wrong_address: status.rejected.wrong_address,
            rate_limited: status.rejected.rate_limited,
            not_relayed: status.rejected.not_relayed,
            ..MeshDiagnosis::default()
        };
        let ledger = cell.state();
        let mut nodes_by_key: BTreeMap<PublicKey, NodeId> = BTreeMap::new();
        if status.paths.values().any(|path| path.relay.is_some()) {
            // Workers never relay, and could claim the key of a node that does.
            for (node, member) in ledger.roster.iter().filter(|(_, member)| member.worker.is_none()) {
                nodes_by_key
                    .extend(member.network.mesh_key.parse::<PublicKey>().ok().map(|key| (key, *node)));
            }
        }
        for (&node, peer) in &cell.peers.members() {
            let Some(member) = ledger.roster.get(&node) else { continue };
            let Ok(key) = member.network.mesh_key.parse::<PublicKey>() else { continue };
            if status.unanswered.contains(&key) {
                diagnosis.unanswered.push(node);
            }
            if let Some(path) = status.paths.get(&key)
                && let Some(&relay) = path.relay.as_ref().and_then(|relay| nodes_by_key.get(relay))
            {
                diagnosis.relayed_paths.push(RelayedPath { node, relay, rtt_us: path.round_trip_us });
                continue;
            }
            let needed_mtu = mesh::needed_mtu(peer.addr);
            if (pinged.contains(&node) || status.active.contains(&key))
                && let Ok(mtu) = mesh::path_mtu(peer.addr)
                && mtu < needed_mtu
            {
                diagnosis.narrow_paths.push(NarrowPath { node, mtu, needed_mtu });
            }
        }
        diagnosis.relayed_paths.sort_by_key(|path| !pinged.contains(&path.node));
        diagnosis.relayed_paths.truncate(MAX_RELAYED_PATHS);
        diagnosis.unanswered.truncate(MAX_NAMED_PEERS);
        diagnosis.narrow_paths.truncate(MAX_NAMED_PEERS);
        (diagnosis != MeshDiagnosis::default()).then_some(diagnosis)
    }
}

impl State {
    fn write_peers(&mut self) -> Result<(), Problem> {
        let Some(peers) = &self.peers else { return Ok(()) };
        let is_deleted = !peers.peers.is_empty() && !self.mesh.has_peers();
        if !self.is_written || is_deleted {
            self.mesh.set_peers(peers)?;
            self.is_written = true;
        }
        Ok(())
    }

    fn ensure_running(&mut self) -> Result<(), Problem> {
        self.lacks_routes |= self.mesh.ensure_device()?;
        self.mesh.ensure_process()
    }
}

/// Converts what a node has published to the mesh's form, which names relays by their keys.
fn with_mesh_keys(reach: &Reach, ledger: &Ledger) -> mesh::Reach {
    let key_of = |node: &NodeId| ledger.roster.get(node)?.network.mesh_key.parse::<PublicKey>().ok();
    mesh::Reach {
        is_closed: reach.is_closed,
        outer_addresses: reach.outer_addresses.clone(),
        relays: reach.relays.iter().filter_map(key_of).collect(),
        has_random_ports: reach.has_random_ports,
    }
}

/// Waits until the descriptor is readable, or forever if there is none.
async fn readable(descriptor: Option<OwnedFd>) {
    // SAFETY: the `AsyncFd` owns the descriptor, which therefore stays open while it is registered.
    let register = |fd: OwnedFd| unsafe { AsyncFd::register_with_interest(fd, Interest::READABLE) }.ok();
    let Some(descriptor) = descriptor.and_then(register) else {
        return pending().await;
    };
    // An error only causes an early round.
    let _ = descriptor.readable().await;
}
