//! Worker-specific requests, and the table of which requests a worker may send and receive
//! (PROTOCOL worker-allowlist). See docs/nodes.md.

use ledger::CellGeneration;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    backups::{BackupRequest, Step},
    images::{Credential, ImageRequest},
    peer_request::{
        PeerRequest, PeerResponse, monitoring::MonitoringRequest, pairing::requests,
        recovery::RecoveryRequest, upgrades::UpgradeRequest,
    },
    recovery::ReportPart,
};

requests! {
    /// A request from a worker to a full node. It always concerns the sender.
    #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
    #[serde(rename_all = "snake_case")]
    pub enum WorkerRequest -> PeerResponse, sent as PeerRequest::Worker {
        /// Like `PullLedger`, but for the worker's part of the ledger. The response is that part in
        /// `LedgerPart`s, or an empty `Entries`.
        PullPart { after: u64, wait_ms: u64, generation: CellGeneration },
        /// Requests the registry credentials for the images of the worker's tasks.
        Credentials -> Credentials(Vec<Credential>),
        /// Asks the placer to drain the worker, which wants to leave. The response is `Done`.
        Drain,
        /// Asks the placer to remove the drained worker from the cell. The response is `Done`.
        Remove,
    }
}

/// In which direction a message may pass between a worker and a full node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Passage {
    /// Only between full nodes.
    Never,
    FromWorker,
    ToWorker,
    /// In both directions, and also between two workers.
    Both,
}

/// Whether the sender and the receiver of a message are workers.
#[derive(Debug, Clone, Copy)]
pub struct Roles {
    pub from_worker: bool,
    pub to_worker: bool,
}

impl Passage {
    /// Whether the message may pass between two nodes with these roles.
    pub fn allows(self, Roles { from_worker, to_worker }: Roles) -> bool {
        match self {
            Passage::Never => !from_worker && !to_worker,
            Passage::FromWorker => !to_worker,
            Passage::ToWorker => !from_worker,
            Passage::Both => true,
        }
    }
}

impl PeerRequest {
    /// Returns whether workers may send or receive this request. The match has no wildcard, so every new
    /// request has to be classified.
    ///
    /// A handler must still limit a worker to what is entrusted to it, and a worker's responses are filtered
    /// by `agent_core::cell::worker_reports`.
    pub fn passage(&self) -> Passage {
        use Passage::{Both, FromWorker, Never, ToWorker};
        match self {
            PeerRequest::Ping => Both,
            PeerRequest::Worker(
                WorkerRequest::PullPart { .. }
                | WorkerRequest::Credentials
                | WorkerRequest::Drain
                | WorkerRequest::Remove,
            )
            | PeerRequest::Renew { .. }
            | PeerRequest::Secret { .. }
            | PeerRequest::LogHeaders { .. }
            | PeerRequest::KeepReport(_)
            | PeerRequest::PullServices(_)
            | PeerRequest::PublishReach(_)
            | PeerRequest::StoreHistory(_)
            | PeerRequest::StoreDailySums(_) => FromWorker,
            PeerRequest::Snapshot
            | PeerRequest::Diagnose
            | PeerRequest::ConfirmApplied { .. }
            | PeerRequest::Authorities
            | PeerRequest::Runs { .. }
            | PeerRequest::LastLine { .. }
            | PeerRequest::TenantUse { .. }
            | PeerRequest::Volumes { .. }
            | PeerRequest::History { .. }
            | PeerRequest::EndOrphans => ToWorker,
            // A worker is only queried for its own history.
            PeerRequest::ReadHistory { others, copy: None, query: _ } if others.is_empty() => ToWorker,
            PeerRequest::ReadPage(request) if request.file.is_some() => ToWorker,
            PeerRequest::ReadHistory { .. }
            | PeerRequest::ReadPage(_)
            | PeerRequest::PullLedger { .. }
            | PeerRequest::Latency
            | PeerRequest::Mirror(_)
            | PeerRequest::Readiness(_)
            | PeerRequest::Join(_)
            | PeerRequest::StoreAuthority(_)
            | PeerRequest::RenewLogin { .. }
            | PeerRequest::StoreAudit { .. }
            | PeerRequest::Audit { .. } => Never,
            PeerRequest::Recovery(request) => match request {
                // A worker gets its part instead of the ledger.
                RecoveryRequest::Standing
                | RecoveryRequest::Ledger
                | RecoveryRequest::Report { part: ReportPart::End, .. } => FromWorker,
                RecoveryRequest::Report { part: ReportPart::Held(_) | ReportPart::Succeeded(_), .. }
                | RecoveryRequest::Claim { .. } => Never,
            },
            PeerRequest::Upgrade(request) => match request {
                // The receiver verifies the binary against the digest in its ledger.
                UpgradeRequest::Binary { .. } => Both,
                UpgradeRequest::Switch { .. } | UpgradeRequest::KnownLevel => ToWorker,
            },
            PeerRequest::Image(request) => match request {
                ImageRequest::Have { .. } | ImageRequest::Blob { .. } | ImageRequest::IsShared { .. } => {
                    FromWorker
                }
                ImageRequest::Prune { .. } => ToWorker,
                ImageRequest::Names { .. }
                | ImageRequest::HaveInImages { .. }
                | ImageRequest::Resolution { .. }
                | ImageRequest::Copy { .. }
                | ImageRequest::Remove { .. }
                | ImageRequest::Loaded { .. }
                | ImageRequest::Credentials { .. } => Never,
            },
            PeerRequest::Backup(request) => match request {
                BackupRequest::Step { step: Step::Look | Step::Files(_), .. } => ToWorker,
                BackupRequest::Step {
                    step:
                        Step::Save
                        | Step::CheckRoom { .. }
                        | Step::Discard { .. }
                        | Step::Restore { .. }
                        | Step::Fill(_)
                        | Step::Measure,
                    ..
                }
                | BackupRequest::Move { .. }
                | BackupRequest::Receive { .. }
                | BackupRequest::Store
                | BackupRequest::Secrets { .. }
                | BackupRequest::Home { .. }
                | BackupRequest::Holders { .. } => Never,
            },
            PeerRequest::Monitoring(request) => match request {
                MonitoringRequest::Metrics { .. }
                | MonitoringRequest::Figures
                | MonitoringRequest::Load(_)
                | MonitoringRequest::Traffic { .. }
                | MonitoringRequest::AccessLog { .. } => ToWorker,
                MonitoringRequest::TakeAlerts(_) => Never,
            },
        }
    }
}
