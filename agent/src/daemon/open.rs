//! The first phase of an agent's start: it opens the data directory, joins or creates its cell, and opens the
//! ledger. Steps that may be refused come first, so that a refused start leaves nothing behind.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs, UdpSocket},
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::Arc,
};

use agent_core::{cell::clock::CellClock, event::Event};
use agent_member::{
    cell::{Cell, peers::Peers, session},
    dir::{
        DataDir, THROW_AWAY,
        failure::{Depth, probe},
        format, quarantine, reserve,
        store::{Store, StoredState},
    },
    handles::node_handle::{NodeHandle, NodeMsg},
    identity::Identity,
    join,
    journal::Journal,
};
use agent_node::{
    machine::limits,
    network::mesh::MeshHandle,
    observe::{measure, recording},
    runner::own_binary::RUNNING_BINARY,
};
use agent_server::listeners::socket;
use gossip::{
    driver::{self, Driver, Settings},
    token::Token,
};
use history::History;
use host::{clock, private_files, supervision::unsupervised};
use ledger::{Command, Entry};
use model::{error::Refusal, ids::Activation};
use nix::{ifaddrs::getifaddrs, net::if_::InterfaceFlags};
use oci::cgroup::Tree;
use raft::{LedgerCopy, LedgerHandle, ProposeError, known_level};
use tokio::{
    net::UnixListener,
    sync::mpsc::{UnboundedReceiver, unbounded_channel},
    task::spawn_blocking,
};

use super::{
    AgentError, duplicate_node, end,
    error::is_ledger_damage,
    hello,
    membership::{member_events, raft_transport, role},
    own_ports,
};
use crate::config::Config;

/// The name prefix of the network links to containers.
const CONTAINER_LINKS: &str = "cv";
const RESTORED: &str =
    "the data directory was restored from a backup; its tasks start once the placer confirms them";

/// The opened data directory, with connections to the cell.
pub(super) struct Opened {
    pub(super) dir: DataDir,
    pub(super) identity: Identity,
    pub(super) listener: UnixListener,
    pub(super) tree: Tree,
    pub(super) content: Arc<oci_image::content::Store>,
    pub(super) store: Store,
    pub(super) state: StoredState,
    /// Sends messages to the node's loop, which reads them from `inbox`.
    pub(super) node: NodeHandle,
    pub(super) inbox: UnboundedReceiver<NodeMsg>,
    pub(super) driver: Driver,
    pub(super) mesh: MeshHandle,
    pub(super) addr: SocketAddr,
    /// The last known addresses of other nodes.
    pub(super) seeds: Vec<SocketAddr>,
    pub(super) cell: Cell,
    pub(super) copy: LedgerCopy,
    pub(super) journal: Journal,
    pub(super) time: CellClock,
    pub(super) warnings: Vec<String>,
}

pub(super) async fn open(config: &Config) -> Result<Opened, AgentError> {
    let dir = DataDir::open(&config.data)?;
    format::check_level(dir.path(), known_level())?;
    let is_new = ![agent_member::dir::IDENTITY, "ledger.redb", "agent.redb"]
        .iter()
        .any(|name| dir.join(name).exists());
    let opened = open_in(config, dir).await;
    if opened.is_err() && is_new && config.join.is_empty() {
        // Otherwise the next start would continue the cell that this one began to create, even if it should join
        // another one.
        end::forget_cell(&DataDir::open(&config.data)?)?;
    }
    opened
}

async fn open_in(config: &Config, dir: DataDir) -> Result<Opened, AgentError> {
    let mut warnings = limits::prepare();
    warnings.extend(reserve::release(dir.path()));
    if config.dev {
        let path = dir.join(THROW_AWAY);
        fs::write(&path, "").map_err(|source| AgentError::Io { what: "create", path, source })?;
    }
    let time = agent_member::clock::restore(dir.path());
    let identity = enter(config, &dir).await?;
    duplicate_node::refuse(&dir, &identity).await?;
    let is_worker = role::tidy(&dir, &identity)?;
    let listener = socket::listen(&config.socket).await?;
    let (tree, problems) = Tree::open_below(&identity.node.to_string(), config.cgroup.as_deref());
    if let Some(dir) = tree.hierarchy_tree(oci::cgroup::UNIFIED) {
        sys::pace::watch_bands(&dir);
    }
    warnings.extend(problems.iter().map(|w| format!("{}: {} ({})", w.problem, w.effect, w.hint)));
    warnings.extend(measure::warnings());
    let (content, trouble) = content(&dir).await?;
    warnings.extend(trouble);

    let (to_node, inbox) = unbounded_channel();
    let node = NodeHandle::new(to_node);
    let in_memory = databases_in_memory(config, &dir, &identity)?;
    let databases = in_memory.as_deref().unwrap_or(dir.path());
    let (store, state) = open_store(config, databases, &identity, node.clone(), &mut warnings)?;
    warnings.extend(own_ports::take_back(config, &tree));
    let seeds = seeds(config, &dir, &identity);
    let (mesh, quic_socket) =
        MeshHandle::open(&identity, RUNNING_BINARY.as_ref(), dir.path(), &tree, config.listen)
            .map_err(|source| AgentError::Port { addr: config.listen, source })?;
    let (driver, addr) = driver(config, &identity, quic_socket, seeds.clone(), state.epoch)?;
    let peers = Peers::new(identity.node, driver.transport.clone(), driver.members.clone())
        .with_suspects(driver.suspects.clone())
        .with_announcer(driver.announcer());
    peers.remember(identity.node, addr);
    if let Err(error) = duplicate_node::remember(&dir, addr) {
        warnings.push(format!("{error}: a copy of this data directory may not be recognised"));
    }
    let ledger = open_ledger(&dir, databases, &identity, &peers).await?;
    if in_memory.is_some() {
        ledger.give_up_disk().await;
    }
    if !is_worker {
        create_cell(&ledger, &dir, &identity, state.promise).await?;
    }
    let copy = ledger.open_copy(&databases.join("copy.redb")).await?;
    let cell = Cell::new(peers, ledger);
    let journal = open_journal(&dir, &identity)?;
    Ok(Opened {
        dir,
        identity,
        listener,
        tree,
        content,
        store,
        state,
        node,
        inbox,
        driver,
        mesh,
        addr,
        seeds,
        cell,
        copy,
        journal,
        time,
        warnings,
    })
}

/// Whether the cell has other nodes, which have the entries of the ledger.
fn has_other_nodes(dir: &DataDir, identity: &Identity) -> bool {
    identity.admitted.is_some() || !member_events::read_addresses(dir).is_empty()
}

/// If the disk has failed, returns a directory beside the socket in which the agent can open its databases
/// (PROTOCOL failed-disk). It starts with the records of the tasks, and without a ledger, which the other nodes supply.
fn databases_in_memory(
    config: &Config,
    dir: &DataDir,
    identity: &Identity,
) -> Result<Option<PathBuf>, AgentError> {
    if probe(dir.path(), Depth::Open).is_none() || !has_other_nodes(dir, identity) {
        return Ok(None);
    }
    let path = config.socket.with_file_name(format!("{}.failed-disk", identity.node));
    let created = oci::container::delete_tree(&path)
        .and_then(|()| private_files::create_directory(&path))
        .and_then(|()| fs::copy(dir.join("agent.redb"), path.join("agent.redb")));
    let what = "copy the task records from the failed disk to";
    created.map_err(|source| AgentError::Io { what, path: path.clone(), source })?;
    Ok(Some(path))
}

/// Opens the ledger. A damaged ledger is quarantined if other nodes have its entries; the node then does not
/// vote until it has caught up.
async fn open_ledger(
    dir: &DataDir,
    databases: &Path,
    identity: &Identity,
    peers: &Peers,
) -> Result<LedgerHandle, AgentError> {
    let path = databases.join("ledger.redb");
    let open = || LedgerHandle::open_with_peers(&path, identity.node, raft_transport::ask(peers.clone()));
    match open().await {
        Err(ProposeError::Disk(damage)) if is_ledger_damage(&damage) && has_other_nodes(dir, identity) => {
            quarantine::put(dir.path(), &path, &damage.to_string())?;
            Ok(open().await?)
        }
        opened => Ok(opened?),
    }
}

/// Opens the agent's own records. The machine also stores the number of the agent's starts, so that a
/// restored backup is recognised.
fn open_store(
    config: &Config,
    dir: &Path,
    identity: &Identity,
    node: NodeHandle,
    warnings: &mut Vec<String>,
) -> Result<(Store, StoredState), AgentError> {
    let epoch = duplicate_node::EpochFile::new(config, identity);
    let known = epoch.as_ref().map_or(0, duplicate_node::EpochFile::known);
    let path = dir.join("agent.redb");
    let open = || {
        let node = node.clone();
        let stored = Box::new(move |ticket, result: Result<_, _>| {
            node.tell(Event::Stored { ticket, result: result.map_err(Refusal::failed) })
        });
        Store::open(&path, !config.dev, known, stored)
    };
    let again = |why: &str| -> Result<_, AgentError> {
        quarantine::put(dir, &path, why)?;
        Ok(open()?)
    };
    let (store, state) = match catch_unwind(AssertUnwindSafe(|| unsupervised(open))) {
        Ok(Err(error)) if error.is_damage() => again(&error.to_string())?,
        Ok(opened) => opened?,
        // redb panics on some damaged files.
        Err(_) => again("reading it caused a panic")?,
    };
    if let Some(Err(error)) = epoch.map(|epoch| epoch.remember(state.epoch)) {
        warnings
            .push(format!("{error}: a data directory that is restored from a backup will not be recognised"));
    }
    if state.restored {
        warnings.push(RESTORED.to_string());
    }
    for (key, why) in &state.quarantined {
        warnings.push(format!("the record of task {key} cannot be read and is quarantined: {why}"));
    }
    Ok((store, state))
}

/// Opens the history.
fn open_journal(dir: &DataDir, identity: &Identity) -> Result<Journal, AgentError> {
    let path = dir.join("history");
    let (history, last_seq) =
        History::open(&path, identity.node, &identity.name, recording::spare_bytes(dir.path()))
            .map_err(|source| AgentError::Io { what: "start the thread for", path, source })?;
    Ok(Journal::new(&identity.name, last_seq, history))
}

/// Returns the identity in the data directory. If there is none, joins the configured cell or creates a new
/// one.
pub(super) async fn enter(config: &Config, dir: &DataDir) -> Result<Identity, AgentError> {
    let name = config.name.as_deref();
    let cell = config.cell.as_deref();
    if config.join.is_empty() || Identity::read(dir)?.is_some() {
        return Ok(Identity::open(dir, name, cell)?);
    }
    let token: Token = config.token.as_deref().ok_or(AgentError::NoToken)?.parse()?;
    Ok(join::join(dir, &config.join, &token, name, cell, warn_of_retry).await?)
}

pub(super) fn warn_of_retry(why: &str) {
    tracing::warn!("not in the cell yet, trying again: {why}");
}

/// Returns the last known addresses of other nodes. Loopback addresses come last, because they were reported
/// by a node without a network.
fn seeds(config: &Config, dir: &DataDir, identity: &Identity) -> Vec<SocketAddr> {
    let mut seeds = member_events::read_addresses(dir);
    seeds.extend(identity.members.iter().copied());
    seeds.extend(addresses(&config.join));
    seeds.sort_by_key(|seed| seed.ip().is_loopback());
    seeds
}

/// Serves QUIC on `socket`, and contacts the other nodes at the addresses `greet`.
fn driver(
    config: &Config,
    identity: &Identity,
    socket: UdpSocket,
    greet: Vec<SocketAddr>,
    epoch: u64,
) -> Result<(Driver, SocketAddr), AgentError> {
    let advertise = config.advertise.unwrap_or_else(|| reachable(config.listen, &greet));
    let settings = Settings {
        me: identity.credentials()?,
        listen: config.listen,
        advertise: (advertise.port() != 0).then_some(advertise),
        epoch,
        seed: session::random_nonce(),
        seeds: greet,
    };
    let driver =
        driver::start_with_socket(settings, socket).map_err(|source| AgentError::Listen { source })?;
    let port = driver.transport.local_addr().map_or(advertise.port(), |bound| bound.port());
    let addr = SocketAddr::new(advertise.ip(), if advertise.port() == 0 { port } else { advertise.port() });
    Ok((driver, addr))
}

/// Resolves names to addresses. Names that cannot be resolved now are left out.
fn addresses(names: &[String]) -> Vec<SocketAddr> {
    names.iter().filter_map(|name| name.to_socket_addrs().ok()).flatten().collect()
}

/// The address at which other nodes reach this agent. If it listens on all addresses, that is the source
/// address of the route to the other nodes. IPv4 is preferred, because more machines have it.
pub(super) fn reachable(listen: SocketAddr, others: &[SocketAddr]) -> SocketAddr {
    if !listen.ip().is_unspecified() {
        return listen;
    }
    // Connecting a datagram socket sends no packet: the kernel only selects the route.
    let way = |to: &SocketAddr| {
        let socket = UdpSocket::bind((listen.ip(), 0)).ok()?;
        socket.connect(to).ok()?;
        Some(socket.local_addr().ok()?.ip().to_canonical()).filter(|ip| !is_link_local_v6(*ip))
    };
    let mut targets = others.to_vec();
    targets.sort_by_key(|to| (to.ip().is_loopback(), to.is_ipv6()));
    // These addresses are reserved for documentation, so they select the default routes.
    targets.push(SocketAddr::from(([192, 0, 2, 1], 9)));
    targets.push(SocketAddr::from(([0x2001, 0xdb8, 0, 0, 0, 0, 0, 1], 9)));
    let ip = targets.iter().find_map(way);
    SocketAddr::new(ip.unwrap_or_else(|| first_address(listen)), listen.port())
}

/// The fallback for a machine without a default route: the address of its first running interface, or else
/// the loopback address.
fn first_address(listen: SocketAddr) -> IpAddr {
    let works = |flags: InterfaceFlags| {
        flags.contains(InterfaceFlags::IFF_RUNNING) && !flags.contains(InterfaceFlags::IFF_LOOPBACK)
    };
    let all = getifaddrs()
        .into_iter()
        .flatten()
        .filter(|interface| works(interface.flags) && !interface.interface_name.starts_with(CONTAINER_LINKS));
    let addresses = all.filter_map(|interface| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip()));
        let v6 = address.as_sockaddr_in6().map(|v6| IpAddr::V6(v6.ip()));
        v4.or(v6.filter(|ip| listen.is_ipv6() && !is_link_local_v6(*ip)))
    });
    addresses.min_by_key(IpAddr::is_ipv6).unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST))
}

/// Other nodes cannot use such an address, because it needs the name of one of their interfaces.
fn is_link_local_v6(ip: IpAddr) -> bool {
    matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local())
}

/// Opens the content store, and creates `hello:1` if it does not exist.
///
/// Returns a warning if the image could not be created.
async fn content(dir: &DataDir) -> Result<(Arc<oci_image::content::Store>, Option<String>), AgentError> {
    let data = dir.path().to_owned();
    let opened = spawn_blocking(move || {
        let store = oci_image::content::Store::open(&data.join("content"))?;
        let made = hello::create_image(&store, &data);
        let trouble = made.err().map(|error| format!("the image hello:1 cannot be created: {error}"));
        Ok((Arc::new(store), trouble))
    });
    opened.await.unwrap_or(Err(AgentError::Broken))
}

/// Creates the cell in a new ledger, with this node as the first member and only voter.
///
/// # Errors
/// Fails if the node has ever accepted a placer, which means that it had a ledger. Replacing that ledger
/// would orphan all running tasks and lose all jobs.
async fn create_cell(
    ledger: &LedgerHandle,
    dir: &DataDir,
    identity: &Identity,
    promise: Activation,
) -> Result<(), AgentError> {
    if ledger.state().cell.is_some() {
        return Ok(());
    }
    if has_other_nodes(dir, identity) {
        // A copy of the ledger arrives later: from a voter, or after `covey cell recover`.
        return Ok(());
    }
    if promise != Activation::default() {
        return Err(AgentError::LedgerGone(dir.join("ledger.redb")));
    }
    let entry = |command| Entry::new(None, clock::now().wall_ms, command);
    let found =
        Command::CreateCell { cell: identity.cell.clone(), name: identity.cell_name.clone(), generation: 1 };
    let admit = Command::Admit { node: identity.node, name: identity.name.clone() };
    // This node is the only voter of the new cell, so its level can be used immediately.
    let raise = Command::RaiseLevel { level: known_level() };
    Ok(ledger.initialize(vec![entry(found), entry(admit), entry(raise)]).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_listens_on_both_families_advertises_a_plain_ipv4_address() {
        let v4 = SocketAddr::from((Ipv4Addr::LOCALHOST, 7411));
        let v6 = SocketAddr::from((std::net::Ipv6Addr::LOCALHOST, 7411));
        assert_eq!(reachable(agent_member::settings::default_listen(), &[v6, v4]), v4);
    }
}
