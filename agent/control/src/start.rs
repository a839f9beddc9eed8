//! Creates the components of this crate, and starts their loops.

use std::{net::SocketAddr, path::Path, sync::Arc};

use agent_core::network::services::LocalServices;
use agent_member::{dir::SURPLUS, handles::Handles};
use agent_node::{
    observe::metrics::{load::LoadSampler, task_metrics::Scraper},
    runner::Containers,
};
use host::supervision::Supervisor;
use tokio::sync::watch;

use crate::{
    alerts::{self, Alerts},
    backups::{Backups, moving::UserCalls, schedule},
    doctor::{Examiner, self_check},
    domains::Keeper,
    log_forwarding::Forwarder,
    recovery::{Recovery, give_way},
    rotation, scaling,
    survey::Surveyor,
    upgrades::{Upgrades, level, roll},
};

/// The components that a [`Control`] is built from.
pub struct Parts {
    pub containers: Arc<Containers>,
    pub surveyor: Arc<Surveyor>,
    pub scraper: Arc<Scraper>,
    pub upgrades: Arc<Upgrades>,
    pub calls: Box<dyn UserCalls>,
    /// The endpoints of all jobs, as this node knows them.
    pub local_services: watch::Receiver<LocalServices>,
    /// This node's address in the cell.
    pub addr: SocketAddr,
}

/// The state that the loops share with request handlers. Clones refer to the same state.
#[derive(Clone)]
pub struct Control {
    pub alerts: Arc<Alerts>,
    pub backups: Arc<Backups>,
    pub examiner: Arc<Examiner>,
    pub recovery: Arc<Recovery>,
    pub upgrades: Arc<Upgrades>,
    domains: Keeper,
    loads: Arc<LoadSampler>,
    logs: Forwarder,
}

impl Control {
    /// Creates the components. Nothing runs until [`start`] is called.
    pub fn new(handles: &Handles, parts: Parts) -> Control {
        let Parts { containers, surveyor, scraper, upgrades, calls, local_services, addr } = parts;
        let domains = Keeper {
            cell: handles.cell.clone(),
            identity: handles.identity.clone(),
            journal: handles.journal.clone(),
            images: containers.storage.images.clone(),
            services: local_services.clone(),
        };
        let logs = Forwarder {
            cell: handles.cell.clone(),
            identity: handles.identity.clone(),
            journal: handles.journal.clone(),
            containers: containers.clone(),
        };
        let traffic = scraper.proxy.clone();
        let loads = Arc::new(LoadSampler::new(handles.node.clone(), containers.clone(), scraper.clone()));
        let alerts = Arc::new(Alerts {
            cell: handles.cell.clone(),
            journal: handles.journal.clone(),
            identity: handles.identity.clone(),
            placer: handles.placer.clone(),
            surveyor: surveyor.clone(),
            scraper,
            loads: loads.clone(),
            hand_over: Default::default(),
        });
        let backups = Arc::new(Backups::new(handles, containers.clone(), surveyor, calls));
        let recovery = Arc::new(Recovery::new(handles, addr));
        let examiner = Arc::new(Examiner {
            cell: handles.cell.clone(),
            journal: handles.journal.clone(),
            identity: handles.identity.clone(),
            node: handles.node.clone(),
            placer: handles.placer.clone(),
            containers,
            local_services,
            traffic,
            backups: backups.clone(),
            recovery: recovery.clone(),
            examined: Default::default(),
        });
        Control { alerts, backups, examiner, recovery, upgrades, domains, loads, logs }
    }
}

/// Starts all loops of this crate. `dir` is the data directory.
pub fn start(supervisor: &Supervisor, handles: &Handles, control: Control, dir: &Path) {
    let Handles { cell, journal, identity, placer, .. } = handles;
    let Control { alerts, backups, examiner, recovery, upgrades, domains, loads, logs } = control;
    supervisor.spawn("rotation", rotation::follow(cell.clone(), identity.clone(), journal.clone()));
    supervisor.spawn("rotation steps", rotation::lead::run(cell.clone(), identity.clone(), journal.clone()));
    supervisor.spawn("missed rotation", rotation::warn_if_missed(cell.clone()));

    supervisor.spawn("upgrades", roll::run(upgrades.clone(), placer.clone()));
    // These two tasks are not supervised, because they finish when their work is done.
    tokio::spawn(level::follow(cell.clone(), dir.to_path_buf(), upgrades.known_since.clone()));
    tokio::spawn(upgrades.end_trial());

    supervisor.spawn("cell generation", give_way::run(recovery, dir.join(SURPLUS)));
    supervisor.spawn("proxy", domains.clone().maintain_proxy());
    supervisor.spawn("site certificates", domains.clone().store_certificates());
    supervisor.spawn("domain certificates", domains.renew_certificates());
    supervisor.spawn("backups", schedule::run(backups));
    supervisor.spawn("proxy gates", alerts::proxy_limits::run_gates(alerts.clone()));
    supervisor.spawn("autoscaling", scaling::run(cell.clone(), placer.clone(), loads));
    supervisor.spawn("alerts", alerts::run(alerts));
    supervisor.spawn("log forwarding", logs.run());
    supervisor.spawn("self-check", self_check::run(examiner));
}
