//! The second phase of an agent's start: it creates all parts and connects them. No part runs yet.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc};

use agent_core::{
    event::{Action, FoundRun, RunId},
    history::History,
    node::NodeCore,
};
use host::{clock, private_files};
use ledger::LedgerCopy;
use oci::{
    cgroup::Tree,
    container::{BundlePool, ForkServer},
    network::{NamespacePool, Networks, NodeAccess},
    quota::Quotas,
};
use placement::{ids::NodeId, node::NodeInfo, resources::Resources};
use tokio::{
    net::UnixListener,
    sync::{
        Notify,
        mpsc::{UnboundedReceiver, unbounded_channel},
        watch,
    },
};

use super::{AgentError, Ready, node::NodeLoop, open::Opened, placer::PlacerLoop};
use crate::{
    audit::Audit,
    cell::Cell,
    config::Config,
    devices::Sources,
    dir::{DataDir, quarantine},
    discovery::{self, Withdrawal},
    firewall::Firewall,
    https,
    identity::{Identity, IdentityHandle},
    images::{Images, registry::Registries},
    labels, machine, measure,
    node_handle::NodeMsg,
    removed,
    retained::RetainedFiles,
    runner::{Containers, Runner, Storage},
    server::{Intake, Services},
    store::{Store, StoredState},
    task_dns::TaskDns,
    upgrade::{self, Upgrades},
    volumes::{Volumes, anonymous::AnonymousVolumes},
};

/// Host ports that a node allocates to tasks.
pub(super) const PORTS: std::ops::RangeInclusive<u16> = 20_000..=31_999;

/// All parts of an agent, ready to start.
pub(super) struct Agent {
    pub(super) dir: DataDir,
    pub(super) listener: UnixListener,
    pub(super) https_port: Option<https::Port>,
    pub(super) driver: gossip::driver::Driver,
    pub(super) node: NodeLoop,
    /// Runs that are about to be stopped.
    pub(super) withdrawals: UnboundedReceiver<Withdrawal>,
    pub(super) inbox: UnboundedReceiver<NodeMsg>,
    /// The first actions of the node's core.
    pub(super) first: Vec<Action>,
    pub(super) placer: PlacerLoop,
    pub(super) copy: LedgerCopy,
    pub(super) services: Arc<Services>,
    pub(super) report: Ready,
}

pub(super) fn assemble(config: &Config, opened: Opened) -> Result<Agent, AgentError> {
    let Opened { dir, identity, listener, tree, content, store, mut state, .. } = opened;
    let Opened { node, inbox, driver, addr, cell, copy, journal, mut warnings, .. } = opened;
    let (https, https_port) = https::open(&config.http, &dir, (&identity.name, addr.ip()))?.unzip();
    let mut info = info(config, &identity, &tree, addr);
    info.labels.extend(https.as_ref().map(|site| (placement::node::HTTPS.to_owned(), site.address.clone())));
    warnings.extend(machine::capacity_warnings(&info.capacity, &config.capacity));
    let registries = Registries::open(config.registries.clone(), &dir.join("registries.json"))?;
    let images = Images::new(content, node.clone(), journal.clone(), cell.clone(), registries);
    let who = IdentityHandle::new(&dir, identity.clone())?;
    let files = crate::runner::TaskFiles::new(cell.clone(), who.clone(), journal.clone(), &info);
    let (publish, published) = watch::channel(Default::default());
    let parts = (images, files, Firewall::new(cell.clone(), published.clone()));
    let containers = containers(config, &dir, (&identity, &cell), parts, tree, store.clone(), &mut warnings)?;
    info.volumes = containers.storage.volumes.list();
    info.failures = std::mem::take(&mut state.failures);

    let runner = Runner::new(containers.clone(), node.clone());
    let (epoch, found) = (state.epoch, runner.scan()?);
    let (core, first) = restore_core(config, &dir, &identity, info.clone(), (state, found), &mut warnings);
    let (placer, placer_handle) = PlacerLoop::new(cell.clone(), node.clone(), journal.clone());
    let recorder = crate::decisions::Recorder::start(dir.path(), &identity.name, journal.clone());
    let placer = placer.with_recorder(recorder.clone());
    publish.send_replace(core.local_services());
    let exe = (!config.dev).then(|| config.exe.clone());
    let upgrades = Upgrades::new(dir.path(), exe, cell.clone(), journal.clone(), epoch);
    warnings.extend(quarantine::warnings(dir.path()));
    let services = Arc::new(Services {
        node,
        placer: placer_handle,
        local_services: published,
        cell,
        addr,
        audit: Audit::new(dir.join("audit.redb"), identity.node, &identity.name, config.audit),
        recorder,
        identity: who,
        journal: journal.clone(),
        https,
        intake: Intake::default(),
        queries: Default::default(),
        statements: Default::default(),
        computations: Default::default(),
        survey: Default::default(),
        scraper: Default::default(),
        hand_over: Default::default(),
        recovery: Default::default(),
        upgrades,
        backups: Default::default(),
        worker_events: Default::default(),
        examined: Default::default(),
        storage: containers.storage.clone(),
        containers,
        left: Arc::new(Notify::new()),
    });
    let (withdraw, withdrawals) = unbounded_channel();
    let node = NodeLoop::new(core, store, runner, journal, publish, withdraw);
    let report = Ready { node: info, cell: identity.cell_name, socket: config.socket.clone(), warnings };
    Ok(Agent {
        dir,
        listener,
        https_port,
        driver,
        node,
        withdrawals,
        inbox,
        first,
        placer,
        copy,
        services,
        report,
    })
}

/// The node's core and its first actions, from what an earlier agent has stored and the runs that were found.
fn restore_core(
    config: &Config,
    dir: &DataDir,
    identity: &Identity,
    node: NodeInfo,
    (mut state, found): (StoredState, BTreeMap<RunId, FoundRun>),
    warnings: &mut Vec<String>,
) -> (NodeCore, Vec<Action>) {
    if identity.removed.is_some() {
        removed::stop_all(&mut state.records);
    }
    let about = agent_core::node::NodeConfig {
        node,
        cell: identity.cell_name.clone(),
        epoch: state.epoch,
        promise: state.promise.max(identity.admitted.unwrap_or_default()),
        ports: PORTS,
        first_port: first_port(identity.node),
        restored_from_backup: state.restored,
        after_boot: state.after_boot,
        devices: Sources::of(config).find(warnings),
        estimator: measure::learned::read(config.estimate, state.learned, warnings),
        services: discovery::read(dir.path()),
    };
    let (mut core, first) = NodeCore::restore(about, state.records, found, clock::now());
    core.restore_history(History::from_records(state.history, state.endings, warnings));
    (core, first)
}

/// The first port that this node allocates. Nodes that share a machine's network start at different ports.
fn first_port(node: NodeId) -> u16 {
    let span = u64::from(PORTS.end() - PORTS.start()) + 1;
    PORTS.start() + u16::try_from(node.0 % span).unwrap_or(0)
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
        version: upgrade::version().to_string(),
        ledger_level: ledger::known_level(),
        labels,
        capacity,
        images: Default::default(),
        volumes: Default::default(),
        failures: Vec::new(),
        findings: Vec::new(),
    }
}

fn node_access(config: &Config) -> NodeAccess {
    let allowed = &config.private_network.allow_ports;
    NodeAccess {
        ports: allowed.iter().map(|port| *port..=*port).chain([PORTS]).collect(),
        // A port that the kernel chooses is closed like any other of the node.
        agent_port: Some(config.listen.port()).filter(|port| *port != 0 && !allowed.contains(port)),
        metadata: config.private_network.allow_metadata,
    }
}

fn containers(
    config: &Config,
    dir: &DataDir,
    (identity, cell): (&Identity, &Cell),
    (images, files, firewall): (Images, crate::runner::TaskFiles, Firewall),
    tree: Tree,
    store: Store,
    warnings: &mut Vec<String>,
) -> Result<Arc<Containers>, AgentError> {
    let (bundles, logs, pool) = (dir.join("bundles"), dir.join("logs"), dir.join("stock"));
    for path in [&bundles, &logs] {
        let failed = |source| AgentError::Io { what: "create", path: path.clone(), source };
        private_files::create_directory(path).map_err(failed)?;
    }
    let failed = |source| AgentError::Io { what: "empty", path: pool.clone(), source };
    let pool = BundlePool::open(pool.clone()).map_err(failed)?;
    let idmaps = oci::rootfs::can_map_ids(images.store().root());
    if let Err(error) = &idmaps {
        let text = "containers have no user namespace here, so only tasks with `host_users` start";
        warnings.push(format!("{text}: {error}"));
    }
    let server = ForkServer::start(&config.exe, &tree).map_err(|e| AgentError::ForkServer(Box::new(e)))?;
    let storage = Storage {
        images,
        volumes: Volumes::new(dir.join("volumes")),
        anonymous: AnonymousVolumes::new(dir.join("anonymous")),
        logs,
        retained: RetainedFiles::new(dir.join("left")),
    };
    Ok(Arc::new(Containers {
        exe: config.exe.clone(),
        cell: cell.clone(),
        server,
        quotas: Quotas::detect(&bundles),
        bundles,
        pool,
        tree,
        host: oci::spec::HostFeatures::detect(),
        networks: Networks::new(identity.node.0, config.subnet)
            .with_access(node_access(config))
            .with_trusted(config.trusted.clone()),
        firewall,
        dns: TaskDns::new(store.clone(), identity.node, identity.cell_name.clone()),
        spares: NamespacePool::default(),
        limited_starts: Notify::default(),
        deadlines: crate::runner::Deadlines::default(),
        pauses: Default::default(),
        files,
        identities: Default::default(),
        idmaps: idmaps.map_err(|error| error.to_string()),
        store,
        storage,
    }))
}
