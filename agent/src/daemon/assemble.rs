//! The second phase of agent startup creates and connects all components, but does not run them yet.

use std::{collections::BTreeMap, mem::take, net::SocketAddr, sync::Arc};

use agent_control::{
    Control,
    survey::Surveyor,
    upgrades::{self, Upgrades},
};
use agent_core::{
    event::{Action, FoundRun, RunId},
    network::services::LocalServices,
    node::{NodeCore, resources::history::History},
};
use agent_images::{Images, Timing, registry::Registries};
use agent_member::{
    audit::Audit,
    dir::{io_error, quarantine},
    handles::Handles,
    identity::{Identity, IdentityHandle},
    join::removed,
    settings::TASK_PORTS,
};
use agent_node::{
    discovery::{Withdrawal, blocks, stored},
    event_loop::NodeLoop,
    machine::{self, devices::Sources, labels},
    network::{status::NetworkStatus, task_dns::TaskDns},
    observe::{measure, metrics::task_metrics::Scraper},
    runner::{
        Containers, Runner, Storage, TaskFiles,
        own_binary::{OwnBinary, RUNNING_BINARY},
    },
    storage::{
        logs::RetainedLogs,
        mirrors::{self, Mirrors},
        retained_files::RetainedFiles,
        volumes::{Volumes, anonymous::AnonymousVolumes},
    },
};
use agent_server::{Common, Server, https};
use host::{clock, private_files};
use model::{ids::NodeId, node::NodeInfo, resources::Resources};
use oci::{cgroup::Tree, container::ForkServer, storage::quota::Quotas};
use oci_network::{NamespacePool, Networks, NodeAccess};
use tokio::sync::{
    Notify,
    mpsc::{UnboundedReceiver, unbounded_channel},
    watch,
};

use super::{AgentError, Ready, open::Opened, placer::PlacerLoop};
use crate::config::Config;

/// The components of an agent, built from an `Opened` and ready to start.
pub(super) struct Agent {
    pub(super) https_port: Option<https::Port>,
    pub(super) node: NodeLoop,
    /// Runs that are about to be stopped.
    pub(super) withdrawals: UnboundedReceiver<Withdrawal>,
    /// The first actions of the node's core.
    pub(super) first: Vec<Action>,
    pub(super) placer: PlacerLoop,
    pub(super) handles: Handles,
    pub(super) containers: Arc<Containers>,
    pub(super) scraper: Arc<Scraper>,
    /// The endpoints of all jobs, as this node knows them.
    pub(super) local_services: watch::Receiver<LocalServices>,
    pub(super) audit: Audit,
    pub(super) control: Control,
    pub(super) server: Arc<Server>,
    /// Notified when this node has left the cell. The agent then stops and ends all remaining containers.
    pub(super) left: Arc<Notify>,
    pub(super) report: Ready,
}

pub(super) fn assemble(config: &Config, opened: &mut Opened) -> Result<Agent, AgentError> {
    let Opened { dir, identity, tree, content, node, addr, cell, journal, warnings, .. } = opened;
    let (https, https_port) = https::open(&config.http, dir, &identity.name, addr.ip())?.unzip();
    let mut info = info(config, identity, tree, *addr);
    info.labels.extend(https.as_ref().map(|site| (model::node::HTTPS.to_owned(), site.address.clone())));
    warnings.extend(machine::capacity_warnings(&info.capacity, &config.capacity));
    let registries = Registries::open(config.registries.clone(), &dir.join("registries.json"))?;
    let content = content.clone();
    let timing = Timing::default();
    let images = Images::new(content, node.clone(), journal.clone(), cell.clone(), registries, timing);
    let who = IdentityHandle::new(dir, identity.clone())?;
    let files = TaskFiles::new(cell.clone(), who.clone(), journal.clone(), &info);
    let (publish, published) = watch::channel(Default::default());
    let containers = containers(config, opened, images, files)?;
    info.network = blocks::examine(&containers);
    info.volumes = containers.storage.volumes.list();
    info.mirrors = containers.mirrors.reports();
    info.mirror_obstacle = containers.mirrors.obstacle();
    info.failures = take(&mut opened.state.failures);

    let runner = Runner::new(containers.clone(), opened.node.clone(), opened.journal.clone());
    let epoch = opened.state.epoch;
    let found = runner.scan()?;
    let (core, first) = restore_core(config, opened, info.clone(), found);
    let Opened { dir, identity, store, node, addr, cell, journal, warnings, .. } = opened;
    let (placer, placer_handle) =
        PlacerLoop::new(cell.clone(), node.clone(), published.clone(), journal.clone());
    publish.send_replace(core.local_services());
    let exe = (!config.dev).then(|| config.exe.clone());
    let upgrades = Arc::new(Upgrades::new(dir.path(), exe, cell.clone(), journal.clone(), epoch));
    warnings.extend(quarantine::warnings(dir.path()));
    let audit = Audit::new(dir.join("audit.redb"), identity.node, &identity.name, config.audit);
    let handles = Handles {
        cell: cell.clone(),
        journal: journal.clone(),
        identity: who,
        node: node.clone(),
        placer: placer_handle,
    };
    let scraper = Arc::new(Scraper::default());
    let surveyor = Arc::new(Surveyor::new(&handles, containers.clone()));
    let common = Common::new(&handles, surveyor.clone());
    let parts = agent_control::Parts {
        containers: containers.clone(),
        surveyor,
        scraper: scraper.clone(),
        upgrades,
        calls: Box::new(common.clone()),
        local_services: published.clone(),
        addr: *addr,
    };
    let control = Control::new(&handles, parts);
    let left = Arc::new(Notify::new());
    let parts = agent_server::Parts {
        common,
        control: control.clone(),
        audit: audit.clone(),
        https,
        containers: containers.clone(),
        scraper: scraper.clone(),
        local_services: published.clone(),
        left: left.clone(),
    };
    let server = Arc::new(Server::new(&handles, parts));
    let (withdraw, withdrawals) = unbounded_channel();
    let node = NodeLoop::new(core, store.clone(), runner, journal.clone(), publish, withdraw);
    let cell = identity.cell_name.clone();
    let warnings = take(warnings);
    let report = Ready { node: info, cell, socket: config.socket.clone(), warnings };
    Ok(Agent {
        https_port,
        node,
        withdrawals,
        first,
        placer,
        handles,
        containers,
        scraper,
        local_services: published,
        audit,
        control,
        server,
        left,
        report,
    })
}

/// Restores the node's core from the previous agent's stored state and the runs that were found. Returns the
/// core and its first actions.
fn restore_core(
    config: &Config,
    Opened { dir, identity, state, cell, warnings, .. }: &mut Opened,
    node: NodeInfo,
    found: BTreeMap<RunId, FoundRun>,
) -> (NodeCore, Vec<Action>) {
    let mut state = take(state);
    if identity.removed.is_some() {
        removed::stop_all(&mut state.records);
    }
    let mut addresses = stored::read_addresses(dir.path());
    if let Some(assignment) = blocks::assignment(cell) {
        addresses.assign(assignment);
    }
    let about = agent_core::node::NodeConfig {
        node,
        cell: identity.cell_name.clone(),
        epoch: state.epoch,
        promise: state.promise.max(identity.admitted.unwrap_or_default()),
        ports: TASK_PORTS,
        first_port: first_port(identity.node),
        restored_from_backup: state.restored,
        after_boot: state.after_boot,
        devices: Sources::new(&config.devices, &config.capacity).find(warnings),
        estimator: measure::learned::read(config.estimate, state.learned, warnings),
        services: stored::read_services(dir.path()),
        addresses,
    };
    let (mut core, first) = NodeCore::restore(about, state.records, found, clock::now());
    core.restore_history(History::from_records(state.history, state.endings, warnings));
    (core, first)
}

/// The first port that this node allocates. Nodes that share a machine's network start at different ports.
fn first_port(node: NodeId) -> u16 {
    let span = u64::from(TASK_PORTS.end() - TASK_PORTS.start()) + 1;
    TASK_PORTS.start() + u16::try_from(node.0 % span).unwrap_or(0)
}

fn info(config: &Config, identity: &Identity, tree: &Tree, addr: SocketAddr) -> NodeInfo {
    let detected = tree.capacity();
    let capacity = machine::capacity(tree, &config.data, &config.capacity);
    let mut labels = labels::detect(&Resources::new(detected.cpu_milli, detected.memory_bytes));
    labels.extend(labels::of_disk(&config.data));
    labels.extend(labels::of_network(addr.ip()));
    labels.extend(config.labels.clone());
    NodeInfo {
        id: identity.node,
        name: identity.name.clone(),
        addr: addr.to_string(),
        version: upgrades::version().to_string(),
        ledger_level: raft::known_level(),
        labels,
        capacity,
        ..NodeInfo::default()
    }
}

fn node_access(config: &Config) -> NodeAccess {
    let allowed = &config.private_network.allow_ports;
    NodeAccess {
        ports: allowed.iter().map(|port| *port..=*port).collect(),
        // A port chosen by the kernel is closed like any other port of the node.
        agent_port: Some(config.listen.port()).filter(|port| *port != 0 && !allowed.contains(port)),
        metadata: config.private_network.allow_metadata,
    }
}

fn containers(
    config: &Config,
    Opened { dir, identity, cell, tree, store, mesh, node, journal, warnings, .. }: &mut Opened,
    images: Images,
    files: TaskFiles,
) -> Result<Arc<Containers>, AgentError> {
    let bundles = dir.join("bundles");
    let logs = dir.join("logs");
    for path in [&bundles, &logs] {
        private_files::create_directory(path).map_err(io_error("create", path))?;
    }
    let idmaps = oci::storage::rootfs::can_map_ids(images.store().root());
    if let Err(error) = &idmaps {
        let text = "containers have no user namespace here, so only tasks with `host_users` start";
        warnings.push(format!("{text}: {error}"));
    }
    let volumes = Volumes::new(dir.join("volumes"));
    warnings.extend(volumes.mount_all());
    let parts = mirrors::Parts {
        data: dir.path().to_path_buf(),
        exe: RUNNING_BINARY.into(),
        bundles: bundles.clone(),
        tree: tree.clone(),
        cell: cell.clone(),
        mesh: mesh.clone(),
        node: node.clone(),
        journal: journal.clone(),
        volumes: volumes.clone(),
        images: images.clone(),
    };
    let mirrors = Mirrors::open(parts).map_err(io_error("list the mirrors in", dir.path()))?;
    let server = ForkServer::start(&config.exe, tree).map_err(|e| AgentError::ForkServer(Box::new(e)))?;
    let storage = Storage {
        images,
        volumes,
        anonymous: AnonymousVolumes::new(dir.join("anonymous")),
        logs: RetainedLogs::new(logs),
        retained: RetainedFiles::new(dir.join("left")),
    };
    Ok(Arc::new(Containers {
        exe: RUNNING_BINARY.into(),
        binary: OwnBinary::new(config.exe.clone(), dir.path()),
        shares: agent_node::runner::Shares::load(&bundles),
        cell: cell.clone(),
        server,
        quotas: Quotas::detect(&bundles),
        bundles,
        tree: tree.clone(),
        host: oci::spec::HostFeatures::detect(),
        networks: Networks::new(identity.node.0, node_access(config)),
        network: NetworkStatus::default(),
        dns: TaskDns::new(store.clone(), identity.node, identity.cell_name.clone()),
        mesh: mesh.clone(),
        spares: NamespacePool::default(),
        limited_starts: Notify::default(),
        deadlines: agent_node::runner::Deadlines::default(),
        pauses: Default::default(),
        files,
        identities: Default::default(),
        idmaps,
        store: store.clone(),
        storage,
        mirrors,
        is_agent_ending: Default::default(),
    }))
}
