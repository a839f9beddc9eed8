//! What service discovery tells the runner and `covey cell doctor` about the node's network.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use agent_core::{event::Sleeper, network::addresses::TaskAddress, record::CopyId};
use host::sync::locked;
use model::{
    error::Refusal,
    ids::{Generation, JobKey},
};
use tokio::{sync::watch, time::timeout};
use wire::diagnosis::{FailedPort, RefusedConnection};

use super::proxy_load::ProxyLoad;

/// How long a start waits for the task's packet rules. They are nearly always in place already.
const RULES_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a start waits for the task's names. A disk that hangs must not keep it from starting.
const NAMES_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a refused connection is shown after its last attempt.
const REFUSAL_LIFETIME: Duration = Duration::from_secs(3_600);
/// The maximum number of refusals to remember for the clients of one owner. A port scan causes many.
const MAX_REFUSALS_OF_OWNER: usize = 32;
const MAX_REFUSALS: usize = 1_024;

/// The tasks that sleep, or that may fall asleep.
pub(crate) type Sleepers = Arc<BTreeMap<CopyId, Sleeper>>;

/// The state of the node's network. Clones share it.
#[derive(Clone, Default)]
pub struct NetworkStatus {
    pub(crate) rules: Arc<watch::Sender<RulesState>>,
    /// The addresses of the local tasks that the last write of the DNS zone has covered.
    pub(crate) named: Arc<watch::Sender<BTreeSet<Ipv4Addr>>>,
    /// The gangs whose members are all in the DNS zone, as in `Service::assembled`.
    pub(crate) named_gangs: Arc<watch::Sender<BTreeMap<JobKey, Generation>>>,
    /// The published ports that this node cannot open.
    pub(crate) failed_ports: Arc<Mutex<Vec<FailedPort>>>,
    pub(crate) proxy: Arc<ProxyLoad>,
    /// `None` until the node's core has been restored.
    pub(crate) sleepers: Arc<watch::Sender<Option<Sleepers>>>,
    /// Each refusal with the time of its last attempt.
    refused: Arc<Mutex<BTreeMap<RefusedConnection, Instant>>>,
}

/// The result of the last change of the packet rules.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RulesState {
    /// The local tasks whose policy is in force, and whose addresses are not redirected.
    pub(crate) prepared: BTreeSet<TaskAddress>,
    /// Why the rules cannot be written.
    pub(crate) failure: Option<String>,
}

impl NetworkStatus {
    /// Waits until a task's first packet would be judged correctly, and its first query answered.
    ///
    /// # Errors
    /// Returns a message for the user if the packet rules cannot be written.
    pub(crate) async fn await_prepared(&self, address: TaskAddress) -> Result<(), Refusal> {
        let mut rules = self.rules.subscribe();
        let decided = rules.wait_for(|rules| rules.prepared.contains(&address) || rules.failure.is_some());
        let failure = match timeout(RULES_TIMEOUT, decided).await {
            Ok(Ok(rules)) => rules.failure.clone(),
            Ok(Err(_)) | Err(_) => Some("its packet rules were not written in time".to_string()),
        };
        if let Some(failure) = failure {
            return Err(Refusal::failed(format!("cannot set up the task's network: {failure}")));
        }
        let mut named = self.named.subscribe();
        // After the timeout the task starts anyway, and its names follow.
        let _ = timeout(NAMES_TIMEOUT, named.wait_for(|named| named.contains(&address.ip))).await;
        Ok(())
    }

    /// Waits until the DNS zone has all members of a gang's attempt. The packet rules are written before the zone.
    pub(crate) async fn await_gang(&self, job: &JobKey, placed: Generation) {
        let mut gangs = self.named_gangs.subscribe();
        // This cannot fail, because `self` has the sender.
        let _ = gangs.wait_for(|gangs| gangs.get(job) == Some(&placed)).await;
    }

    /// Remembers a refusal, and returns whether it is new. Once there are too many, new ones are left out.
    pub(crate) fn add_refusal(&self, refusal: RefusedConnection) -> bool {
        let mut all = locked(&self.refused);
        all.retain(|_, last| last.elapsed() < REFUSAL_LIFETIME);
        let of_owner = all.keys().filter(|other| other.client.owner == refusal.client.owner).count();
        if !all.contains_key(&refusal) && (of_owner >= MAX_REFUSALS_OF_OWNER || all.len() >= MAX_REFUSALS) {
            tracing::debug!("too many refused connections to report that of {}", refusal.client);
            return false;
        }
        all.insert(refusal, Instant::now()).is_none()
    }

    /// The connections of local tasks that were refused within the last hour.
    pub(crate) fn refusals(&self) -> Vec<RefusedConnection> {
        let all = locked(&self.refused);
        all.iter().filter(|(_, last)| last.elapsed() < REFUSAL_LIFETIME).map(|(it, _)| it.clone()).collect()
    }
}
