//! The third phase of agent startup runs all components under the supervisor. If one of them ends, the agent
//! exits.

use std::{path::Path, sync::Arc};

use agent_control::{
    rotation,
    upgrades::{self, level},
};
use agent_member::{
    audit, certificates,
    dir::{SURPLUS, reserve},
    removed,
};
use agent_node::{
    devices,
    discovery::{self, Discovery},
    eviction::{self, Snapshots, memory::Parts, signals::Signals},
    leftovers::Leftovers,
    measure,
    metrics::gates,
    orphans,
    recording::{self, history_file},
    volumes::{self, anonymous},
};
use host::supervision::Supervisor;
use tokio::sync::mpsc::UnboundedSender;

use super::{
    Ready,
    assemble::Agent,
    end::{End, Running},
    membership::{ledger_copy, member_events, role, voters},
    open::Opened,
    streams,
};
use crate::{
    config::Config,
    memory,
    server::{self, Services},
};

impl Agent {
    /// Starts all components. A component can ask the agent to exit by sending to `ends`.
    pub(super) fn start(
        self,
        opened: Opened,
        config: &Config,
        supervisor: &Supervisor,
        ends: UnboundedSender<End>,
    ) -> (Running, Ready) {
        let Opened { dir, listener, mut driver, inbox, copy, .. } = opened;
        let Agent { https_port, node: node_loop, withdrawals, first, placer, services, report } = self;
        let Services { node, cell, journal, identity, containers, .. } = &*services;
        let is_removed = identity.identity().removed.is_some();
        let record = orphans::record::write(cell.me(), dir.path());
        let record = record.map_err(|error| {
            journal.warn(format!("cannot record in /run where this node's data is: {error}; if the directory is deleted while the agent is down, its packet rules stay"));
        });
        let tasks = node_loop.snapshots();
        let addr = services.addr;
        let range = config.service_range;
        let settings = discovery::Settings { dir: dir.path().to_path_buf(), addr, range };
        let discovery = Discovery::new(containers.clone(), node.clone(), journal.clone(), settings);
        let discovery = supervisor
            .spawn("service discovery", discovery.run(services.local_services.clone(), withdrawals));
        supervisor.spawn("node", node_loop.run(first, inbox));
        supervisor.spawn("placer", placer.run());

        let (news, arrived) = driver.take_receivers();
        supervisor.spawn(
            "membership",
            member_events::record_events(news, cell.clone(), journal.clone(), ends.clone()),
        );
        supervisor
            .spawn("members file", member_events::persist_addresses(cell.clone(), member_events::path(&dir)));
        supervisor.spawn("ledger copy", ledger_copy::sync_copy(cell.clone(), copy, node.clone()));
        start_cell(supervisor, &services, ends);
        start_upgrades_and_recovery(supervisor, &services, dir.path());
        start_domains(supervisor, &services);
        start_storage(supervisor, &services, config);
        start_recording(supervisor, &services, tasks.clone());
        start_evictors(supervisor, &services, tasks, config);

        let store = &containers.store;
        supervisor.spawn(
            "estimates",
            measure::learned::save_periodically(node.clone(), store.clone(), journal.clone()),
        );
        supervisor.spawn("history", history_file::run(node.clone(), store.clone(), journal.clone()));
        supervisor.spawn("measurements", measure::run(containers.clone(), node.clone(), journal.clone()));
        supervisor.spawn(
            "devices",
            devices::watch(devices::Sources::new(&config.devices, &config.capacity), node.clone()),
        );
        supervisor.spawn("containers", containers.clone().maintain());
        supervisor.spawn("self-check", server::self_check::run(services.clone()));
        supervisor.spawn("own memory", memory::trim_periodically());
        if !config.dev {
            supervisor.spawn("disk reserve", reserve::refill_periodically(dir.path().to_path_buf()));
            let own = dir.path().to_path_buf();
            supervisor.spawn(
                "orphans",
                orphans::clean_up_periodically(containers.tree.clone(), own, journal.clone()),
            );
        }
        supervisor.spawn("streams", streams::serve(arrived, services.clone()));
        if let Some(port) = https_port {
            supervisor.spawn("https", server::serve_https(port, services.clone()));
        }
        supervisor.spawn("sockets of tasks", server::serve_tasks(services.clone()));
        let requests = supervisor.spawn("requests", server::serve(listener, services.clone()));

        journal.node("agent_started", format!("covey {} started", upgrades::version()));
        if is_removed {
            removed::begin(identity, node, journal);
        }
        report.warnings.iter().for_each(|warning| journal.warn(warning.clone()));
        let discovery = discovery.abort_handle();
        let requests = requests.abort_handle();
        (Running { dir, record: record.ok(), discovery, requests, driver, services, dev: config.dev }, report)
    }
}

/// Starts the components that maintain the proxy and the domain certificates while this node is the placer.
fn start_domains(supervisor: &Supervisor, services: &Services) {
    let keeper = agent_control::domains::Keeper {
        cell: services.cell.clone(),
        identity: services.identity.clone(),
        journal: services.journal.clone(),
        images: services.storage.images.clone(),
        services: services.local_services.clone(),
    };
    supervisor.spawn("proxy", keeper.clone().keep_proxy());
    supervisor.spawn("domain certificates", keeper.keep_certificates());
}

/// Starts the components that record usage and metrics, replicate the history, back up volumes, and evaluate
/// alert rules.
fn start_recording(supervisor: &Supervisor, services: &Arc<Services>, tasks: Snapshots) {
    let Services { node, cell, journal, .. } = &**services;
    supervisor.spawn("usage samples", recording::sample(node.clone(), journal.clone(), cell.clone()));
    supervisor
        .spawn("daily sums", recording::daily_sums::maintain_sums(journal.history().clone(), cell.clone()));
    supervisor.spawn("history copies", recording::replicate(journal.clone(), cell.clone()));
    supervisor.spawn("backups", server::backups::schedule::run(services.clone()));
    let address_of = services.containers.addresses();
    supervisor.spawn("task metrics", services.scraper.clone().run(tasks, address_of, cell.clone()));
    supervisor.spawn("alerts", server::alerts::run(services.clone()));
}

/// Starts the components for upgrades and recovery. `dir` is the data directory.
fn start_upgrades_and_recovery(supervisor: &Supervisor, services: &Arc<Services>, dir: &Path) {
    let Services { upgrades, cell, placer, .. } = &**services;
    supervisor.spawn("upgrades", upgrades::roll::run(upgrades.clone(), placer.clone()));
    // These two tasks are not supervised, because they finish when their work is done.
    tokio::spawn(level::follow(cell.clone(), dir.to_path_buf(), upgrades.known_since.clone()));
    tokio::spawn(upgrades.clone().end_trial());
    supervisor.spawn("cell generation", server::recover::give_way::run(services.clone(), dir.join(SURPLUS)));
    supervisor.spawn("automatic recovery", server::recover::automatic::run(services.clone()));
}

/// Starts the components that manage the cell: voters, elections, the roster, certificates and the audit log.
fn start_cell(supervisor: &Supervisor, services: &Services, ends: UnboundedSender<End>) {
    let Services { node, placer, cell, journal, identity, .. } = services;
    let cell = || cell.clone();
    let identity = || identity.clone();
    let survey = level::Survey::new(services.upgrades.known_since.clone());
    supervisor.spawn("voters", voters::run(cell(), placer.clone(), identity(), journal.clone(), survey));
    supervisor.spawn("audit log", services.audit.clone().keep(journal.clone()));
    if !services.cell.peers.is_worker_here() {
        supervisor.spawn("audit copies", audit::replicate(services.audit.clone(), cell()));
    }
    supervisor.spawn("elections", voters::manage_candidacy(cell()));
    supervisor.spawn("early elections", super::membership::early_election::run(cell()));
    supervisor.spawn("authority", voters::drop_authority_when_demoted(cell(), identity()));
    supervisor.spawn("rotation", rotation::follow(cell(), identity(), journal.clone()));
    supervisor.spawn("rotation steps", rotation::lead::run(cell(), identity(), journal.clone()));
    supervisor.spawn("missed rotation", rotation::warn_if_missed(cell()));
    supervisor.spawn("roster", member_events::follow(cell(), identity(), node.clone(), journal.clone()));
    let held = identity();
    let node = node.clone();
    let log = journal.clone();
    let learn = move |proof: &str| removed::learn(&held, &node, &log, proof);
    supervisor.spawn("certificates", certificates::renew_certificates(cell(), identity(), learn));
    supervisor.spawn("role", role::follow(cell(), identity(), journal.clone(), ends));
}

/// Starts the components that copy, report and delete images and volumes.
fn start_storage(supervisor: &Supervisor, services: &Services, config: &Config) {
    let Services { node, cell, journal, containers, storage, .. } = services;
    let images = || storage.images.clone();
    let volumes = || storage.volumes.clone();
    let bundles = || containers.bundles.clone();
    if !cell.peers.is_worker_here() {
        supervisor.spawn("image copies", agent_images::maintain_replicas(images()));
    }
    let logs = storage.logs.clone();
    let retained = storage.retained.clone();
    supervisor.spawn(
        "image pruning",
        agent_images::collect_garbage(images(), config.collect, Leftovers { logs, files: retained }),
    );
    supervisor.spawn("image reports", agent_images::report(images(), node.clone()));
    supervisor.spawn("volume reports", volumes::report(volumes(), node.clone()));
    let renamer = volumes::Renamer {
        volumes: volumes(),
        bundles: bundles(),
        cell: cell.clone(),
        node: node.clone(),
        journal: journal.clone(),
    };
    supervisor.spawn("volume renames", renamer.run());
    let unused = anonymous::remove_unused(storage.anonymous.clone(), bundles(), node.clone());
    supervisor.spawn("anonymous volumes", unused);
    supervisor.spawn("secrets", containers.clone().watch_secrets(node.clone()));
}

/// Starts the components that enforce task limits, and that evict tasks when the node runs short of
/// resources.
fn start_evictors(supervisor: &Supervisor, services: &Services, tasks: Snapshots, config: &Config) {
    let Services { node, journal, containers, .. } = services;
    let node = || node.clone();
    let journal = || journal.clone();
    let tree = || containers.tree.clone();
    let data = config.data.clone();
    let limit = config.capacity.clone();
    let parts = Parts { tree: tree(), tasks: tasks.clone(), node: node(), journal: journal(), data, limit };
    eviction::memory::start(parts);
    let history = services.journal.history().clone();
    let examined = services.examined.clone();
    let examine = move || drop(examined.send_replace(None));
    supervisor.spawn(
        "disk evictor",
        eviction::disk::run(containers.clone(), tasks.clone(), node(), history, examine),
    );
    let gated = tasks.clone();
    let address_of = containers.addresses();
    let signals = Signals { tree: tree(), tasks, address_of, node: node(), journal: journal() };
    supervisor.spawn("signals", signals.run());
    supervisor.spawn("gates", gates::run(gated, containers.addresses(), node()));
    supervisor.spawn("write limits", measure::write_throttle::run(containers.clone(), node()));
}
