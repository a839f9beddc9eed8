//! Holds the proxy to as many connections as fit into its memory. The kernel enforces the limits, so they stay in
//! force while the agent is down. The next agent reads them from the proxy's bundle.

use std::{
    fs::{self, File},
    io::{self, BufRead as _, BufReader},
    sync::Arc,
    time::{Duration, Instant},
};

use agent_core::{
    domains::proxy::{
        self,
        budget::{Budget, TRUSTED_PROXIES_VARIABLE},
    },
    event::StartRun,
};
use host::{sync::locked, ticks::tick};
use model::resources::MEMORY;
use oci::bundle::bundles_in;
use oci_network::ConnectionLimits;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use super::Containers;
use crate::network::proxy_load::History;

const INTERVAL: Duration = Duration::from_secs(2);
const PORTS: [u16; 2] = [80, 443];
/// The file in the proxy's bundle that holds [`Stored`].
const FILE: &str = "budget.json";
const WARNING: &str = "the proxy's connections are not limited";

#[derive(Serialize, Deserialize)]
struct Stored {
    budget: Budget,
    health_port: Option<u16>,
}

impl Containers {
    /// If the run is the proxy, installs its limits before it has a process. If the kernel rejects them, the proxy
    /// runs without them, and `covey doctor` shows a warning.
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
            tick(INTERVAL).await;
            let containers = self.clone();
            if let Ok(false) = spawn_blocking(move || containers.review_proxy_budget()).await {
                self.network.proxy.started.notified().await;
            }
        }
    }

    /// Returns whether the node has a proxy.
    fn review_proxy_budget(&self) -> bool {
        let mut history = locked(&self.network.proxy.history);
        let Some(limits) = self.proxy_limits() else {
            *history = History::default();
            self.files.journal.warn_while(WARNING, None::<&str>);
            if let Err(error) = self.networks.remove_connection_limits() {
                tracing::debug!("{error}");
            }
            return false;
        };
        let result = self.networks.limit_connections(&limits).and_then(|counters| {
            let suspends = history.observe(limits.total, counters, Instant::now(), open_connections);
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
        let files = bundles_in(&self.bundles).map(|bundle| bundle.dir().join(FILE));
        let latest = files.max_by_key(|file| fs::metadata(file).and_then(|it| it.modified()).ok())?;
        let Stored { budget, health_port } = serde_json::from_slice(&fs::read(latest).ok()?).ok()?;
        Some(ConnectionLimits {
            ports: PORTS.to_vec(),
            health_port,
            total: budget.total,
            per_client: budget.per_client,
            containers: budget.local_tasks,
            trusted: budget.trusted,
        })
    }
}

/// Counts the connections to the proxy that have completed their handshake, and that the proxy has not closed.
fn open_connections() -> usize {
    const ESTABLISHED: &str = "01";
    const CLOSE_WAIT: &str = "08";
    let open_port = |line: String| -> Option<u16> {
        let mut words = line.split_whitespace().skip(1);
        let (_, port) = words.next()?.rsplit_once(':')?;
        let is_open = matches!(words.nth(1)?, ESTABLISHED | CLOSE_WAIT);
        u16::from_str_radix(port, 16).ok().filter(|_| is_open)
    };
    let files = ["/proc/net/tcp", "/proc/net/tcp6"].into_iter().filter_map(|path| File::open(path).ok());
    let lines = files.flat_map(|file| BufReader::new(file).lines().map_while(Result::ok));
    lines.filter_map(open_port).filter(|port| PORTS.contains(port)).count()
}
