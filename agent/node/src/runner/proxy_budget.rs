//! Holds the proxy to as many connections as fit into its memory. The kernel enforces the limits, so they stay in
//! force while the agent is down. The next agent reads them from the proxy's bundle.
//!
//! Some connections cost far more than their budget. The agent closes connections before the kernel kills the proxy.

use std::{
    fs, io,
    net::{SocketAddr, TcpStream},
    os::fd::AsRawFd as _,
    sync::Arc,
    time::{Duration, Instant},
};

use agent_core::{
    event::StartRun,
    network::domains::proxy::{
        self, HTTP1_PORT,
        budget::{Budget, SMALL_CLIENT_CONNECTIONS, TRUSTED_PROXIES_VARIABLE},
        shedding::{Connection, idle_victims},
    },
};
use host::{clock, sync::locked, ticks::tick};
use model::resources::MEMORY;
use oci::bundle::{Bundle, BundleConfig, bundles_in};
use oci_network::{ConnectionLimits, Diversion};
use serde::{Deserialize, Serialize};
use sys::{
    os::{done, tolerate},
    pidfd,
};
use tokio::task::spawn_blocking;

use super::Containers;
use crate::{
    network::{
        proxy_load::History,
        socket_table::{self, CLOSE_WAIT, ESTABLISHED, LISTENING},
    },
    storage::read_json,
};

const MEMORY_INTERVAL: Duration = Duration::from_millis(250);
const MEMORY_CHECKS_PER_REVIEW: u32 = 8;
const HTTPS_PORT: u16 = 443;
const PUBLIC_PORTS: [u16; 2] = [80, HTTPS_PORT];
const PORTS: [u16; 3] = [80, HTTPS_PORT, HTTP1_PORT];
/// The file in the proxy's bundle that holds [`Stored`].
const FILE: &str = "budget.json";
const WARNING: &str = "the proxy's connections are not limited";
const IDLE_WARNING: &str = "cannot close idle connections of the full proxy";
const SHED_WARNING: &str = "cannot close connections to free the proxy's memory";

#[derive(Serialize, Deserialize)]
struct Stored {
    budget: Budget,
    health_port: Option<u16>,
}

/// What the checks of the proxy's memory need.
struct ProxyRun {
    config: BundleConfig,
    budget: Budget,
}

impl Containers {
    /// If the run is the proxy, installs its limits before it has a process. If the kernel rejects them, the proxy
    /// runs without them, and `covey cell doctor` shows a warning.
    pub(super) fn enforce_proxy_budget(&self, start: &StartRun) -> io::Result<()> {
        if start.spec.job != proxy::key() {
            return Ok(());
        }
        let trusted = start.env.get(TRUSTED_PROXIES_VARIABLE).map_or("", String::as_str);
        let stored = Stored {
            budget: Budget::new(start.spec.limit().get(MEMORY), trusted),
            health_port: start.env.get("PORT_health").and_then(|port| port.parse().ok()),
        };
        fs::write(self.bundle(start.run).dir().join(FILE), serde_json::to_vec(&stored)?)?;
        self.review_proxy_budget();
        self.network.proxy.started.notify_one();
        Ok(())
    }

    /// Records refusals, and restores rules that something has removed. Sleeps while the node has no proxy.
    pub(crate) async fn watch_proxy_budget(self: Arc<Self>) {
        loop {
            let containers = self.clone();
            if let Ok(false) = spawn_blocking(move || containers.review_proxy_budget()).await {
                self.network.proxy.started.notified().await;
            }
            self.clone().watch_proxy_memory().await;
        }
    }

    /// Checks the proxy's memory until the next review is due.
    async fn watch_proxy_memory(self: Arc<Self>) {
        let containers = self.clone();
        let found = spawn_blocking(move || containers.proxy_run()).await.ok().flatten().map(Arc::new);
        let is_full = locked(&self.network.proxy.history).is_full(Instant::now());
        if !is_full {
            self.files.journal.withdraw(IDLE_WARNING);
        } else if let Some(run) = found.clone()
            && let Ok(result) = spawn_blocking(move || close_idle_connections(&run)).await
        {
            self.files.journal.warn_while(IDLE_WARNING, result.err());
        }
        for _ in 0..MEMORY_CHECKS_PER_REVIEW {
            tick(MEMORY_INTERVAL).await;
            let Some(run) = found.clone() else { continue };
            let containers = self.clone();
            if let Ok(result) = spawn_blocking(move || containers.shed_connections(&run)).await {
                self.files.journal.warn_while(SHED_WARNING, result.err());
            }
        }
    }

    /// Closes connections if the proxy is about to run out of memory.
    fn shed_connections(&self, run: &ProxyRun) -> io::Result<()> {
        let Some(limit) = run.config.limits.memory_bytes else { return Ok(()) };
        let Some(usage) = run.config.cgroup.memory_usage() else { return Ok(()) };
        let history = &self.network.proxy.history;
        let shed = locked(history).pressure.observe(usage.unreclaimable(), limit, clock::now().mono_ms);
        let Some(shed) = shed else { return Ok(()) };
        let mut result = Ok(());
        for pid in run.config.cgroup.processes() {
            // Two passes, because holding all sockets at once could use up the agent's descriptors.
            let mut peers = Vec::new();
            visit_connections(pid, &PORTS, |peer, _| peers.push(peer.ip()))?;
            let victims = shed.victims(&peers, &run.budget.trusted);
            if victims.is_empty() {
                continue;
            }
            visit_connections(pid, &PORTS, |peer, socket| {
                if victims.contains(&peer.ip()) {
                    match reset_connection(socket) {
                        Ok(()) => locked(history).record_shedding(run.budget.total, Instant::now()),
                        Err(error) => result = Err(error),
                    }
                }
            })?;
        }
        result
    }

    fn proxy_run(&self) -> Option<ProxyRun> {
        let bundle = self.proxy_bundle()?;
        let Stored { budget, .. } = read_json(&bundle.dir().join(FILE))?;
        Some(ProxyRun { config: bundle.config().ok()?, budget })
    }

    /// Returns the bundle of the proxy's latest run.
    fn proxy_bundle(&self) -> Option<Bundle> {
        let written =
            |bundle: &Bundle| fs::metadata(bundle.dir().join(FILE)).and_then(|it| it.modified()).ok();
        bundles_in(&self.bundles).filter(|bundle| written(bundle).is_some()).max_by_key(written)
    }

    /// Returns whether the node has a proxy.
    fn review_proxy_budget(&self) -> bool {
        let mut history = locked(&self.network.proxy.history);
        let Some(limits) = self.proxy_limits() else {
            *history = History::default();
            for warning in [WARNING, IDLE_WARNING, SHED_WARNING] {
                self.files.journal.withdraw(warning);
            }
            if let Err(error) = self.networks.remove_connection_limits() {
                tracing::debug!("{error}");
            }
            return false;
        };
        let result = self.networks.limit_connections(&limits).and_then(|counters| {
            let suspends = history.observe(limits.total, counters, Instant::now(), open_connections);
            history.set_trusted(&limits.trusted);
            if suspends == counters.is_total_suspended {
                return Ok(());
            }
            self.networks.suspend_total_limit(suspends)
        });
        self.files.journal.warn_while(WARNING, result.err());
        true
    }

    /// Reads the limits of the proxy's latest run.
    fn proxy_limits(&self) -> Option<ConnectionLimits> {
        let Stored { budget, health_port } = read_json(&self.proxy_bundle()?.dir().join(FILE))?;
        let diversion =
            Diversion { from_port: HTTPS_PORT, to_port: HTTP1_PORT, after: budget.http2_per_client() };
        Some(ConnectionLimits {
            ports: PUBLIC_PORTS.to_vec(),
            reserve: budget.reserve(),
            reserve_per_client: SMALL_CLIENT_CONNECTIONS,
            diversion: (!lacks_http1_port()).then_some(diversion),
            health_port,
            total: budget.total,
            per_client: budget.per_client,
            containers: budget.local_tasks,
            trusted: budget.trusted,
        })
    }
}

/// Makes room in a full proxy.
fn close_idle_connections(run: &ProxyRun) -> io::Result<()> {
    let mut result = Ok(());
    for pid in run.config.cgroup.processes() {
        let mut connections = Vec::new();
        visit_connections(pid, &PORTS, |peer, socket| {
            connections.push(Connection { peer, silent_ms: silent_ms(socket).unwrap_or(0) });
        })?;
        let victims = idle_victims(connections, &run.budget);
        visit_connections(pid, &PORTS, |peer, socket| {
            if victims.contains(&peer)
                && let Err(error) = reset_connection(socket)
            {
                result = Err(error);
            }
        })?;
    }
    result
}

/// Whether the proxy runs with the configuration of an older placer, which has no listener on [`HTTP1_PORT`].
fn lacks_http1_port() -> bool {
    let listeners = |path: &str| socket_table::read(path).take_while(|socket| socket.state == LISTENING);
    let ports: Vec<u16> =
        listeners("/proc/net/tcp").chain(listeners("/proc/net/tcp6")).map(|socket| socket.port).collect();
    PUBLIC_PORTS.iter().all(|port| ports.contains(port)) && !ports.contains(&HTTP1_PORT)
}

/// Counts the connections to the proxy that have completed their handshake, and that the proxy has not closed.
fn open_connections() -> usize {
    let sockets = socket_table::read("/proc/net/tcp").chain(socket_table::read("/proc/net/tcp6"));
    sockets
        .filter(|socket| matches!(socket.state, ESTABLISHED | CLOSE_WAIT) && PORTS.contains(&socket.port))
        .count()
}

// Lists and resets the connections of another process. It duplicates the process's descriptors, because not all
// kernels are built with `SOCK_DESTROY`.

/// Calls `visit` with the peer and the socket of each connection that the process has accepted on one of `ports`.
/// A process that has ended has no connections.
fn visit_connections(
    pid: i32,
    ports: &[u16],
    mut visit: impl FnMut(SocketAddr, &TcpStream),
) -> io::Result<()> {
    let Some(process) = tolerate(libc::ESRCH, pidfd::open(pid))? else { return Ok(()) };
    let Some(entries) = tolerate(libc::ENOENT, fs::read_dir(format!("/proc/{pid}/fd")))? else {
        return Ok(());
    };
    for entry in entries.map_while(Result::ok) {
        let Ok(number) = entry.file_name().to_string_lossy().parse::<i32>() else { continue };
        let socket = match pidfd::duplicate(&process, number) {
            Ok(descriptor) => TcpStream::from(descriptor),
            Err(error) if matches!(error.raw_os_error(), Some(libc::EBADF | libc::ESRCH)) => continue,
            Err(error) => return Err(error),
        };
        // A file has no local address, and a listener has no peer.
        if socket.local_addr().is_ok_and(|local| ports.contains(&local.port()))
            && let Ok(peer) = socket.peer_addr()
        {
            visit(SocketAddr::new(peer.ip().to_canonical(), peer.port()), &socket);
        }
    }
    Ok(())
}

/// Returns the time since a connection last carried data in either direction.
fn silent_ms(socket: &TcpStream) -> io::Result<u32> {
    // SAFETY: the structure consists of integers.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut length = size_of::<libc::tcp_info>() as libc::socklen_t;
    let buffer = (&raw mut info).cast();
    // SAFETY: the buffer is valid for `length` bytes.
    done(unsafe {
        libc::getsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_INFO, buffer, &raw mut length)
    })?;
    Ok(info.tcpi_last_data_recv.min(info.tcpi_last_data_sent))
}

/// Resets a connection. Unlike `shutdown`, this also discards the requests that the process has not read yet.
fn reset_connection(socket: &TcpStream) -> io::Result<()> {
    let nowhere = libc::sockaddr { sa_family: libc::AF_UNSPEC as libc::sa_family_t, sa_data: [0; 14] };
    let length = size_of::<libc::sockaddr>() as libc::socklen_t;
    // SAFETY: the address is valid for `length` bytes.
    done(unsafe { libc::connect(socket.as_raw_fd(), &nowhere, length) })
}
