//! Calls about the whole cell: its settings, freezes, rotations, recoveries and upgrades.

use ledger::{Binary, DomainSettings, ImageSettings, LogSettings, NodeLossSettings, Release};
use model::{image::Architecture, job::files::MAX_SECRET_NAME, network::Ipv4Net};

use super::{
    declaration::calls,
    jobs::ListJobs,
    route::{Change, Direct, Read, Upload},
};
use crate::{
    JobName, Secret,
    access::{Audited, Need, Verb},
    bounds::{
        Bounded, Checked, MAX_AUTHORITIES, MAX_DIGEST, MAX_HASH, MAX_IMAGE, MAX_NAME, MAX_NETWORK_LIST,
        MAX_REGISTRY, MAX_URL, NODE_NAMES, Texts, fixed_size,
    },
    documents::{
        Single,
        cell::{
            Cell,
            freeze::FreezeChanged,
            propagation::Propagation,
            recovery::{Recovered, Resolved, Trusted},
            rotation::Rotation,
            upgrades::{Upgrade, Uploaded},
        },
    },
    observe::summary::CellSummary,
    recovery::{RecoverCall, Resolution},
    rotation::RotateCall,
    upgrades::{MAX_SIGNATURE_BYTES, UpgradeCall},
};

calls! {
    /// Calls about the whole cell: its settings, freezes, rotations, recoveries and upgrades.
    pub enum CellCall;

    /// Describes the cell and its settings.
    pub struct ShowCell {} -> Single<Cell> {
        route: Read,
        verb: Verb::new("cell", Need::Login, Audited::IfDenied),
    }

    /// Summarizes the cell for the web page.
    pub struct SummarizeCell {} -> CellSummary {
        route: Read,
        verb: ListJobs::VERB,
    }

    /// Changes settings of the cell. Absent settings keep their values.
    pub struct SetCell {
        lost_after_ms: Option<u64>,
        range: Option<Ipv4Net>,
        #[serde(default, skip_serializing_if = "model::is_default")]
        node_loss: NodeLossSettings,
        #[serde(default, skip_serializing_if = "model::is_default")]
        domains: DomainSettings,
        #[serde(default, skip_serializing_if = "model::is_default")]
        images: ImageSettings,
        #[serde(default, skip_serializing_if = "model::is_default")]
        logs: LogSettings,
    } -> Cell {
        route: Change,
        verb: Verb::new("cell set", Need::Admin, Audited::AtEnd),
        action: |call, action| action.fields(call),
        events: ["cell_set"],
    }

    /// Serves the web page and the HTTP API at a domain, through the proxy. A change signs all browsers out.
    pub struct SetPageDomain {
        /// Without a domain, the proxy stops serving the page.
        domain: Option<String> [MAX_URL],
    } -> Cell {
        route: Change,
        verb: Verb::new("ui --domain", Need::Admin, Audited::AtEnd),
        action: |call, action| action.with(call.domain.as_deref().unwrap_or("off")),
        events: ["cell_set"],
    }

    /// Asks all nodes whether they have applied the committed changes.
    pub struct ShowPropagation {
        /// The last ledger entry that counts. The default is the placer's newest.
        index: Option<u64>,
        /// Also checks that running tasks have the current value of this secret.
        secret: Option<JobName> [MAX_SECRET_NAME],
        /// Also checks that no node still has to rename volumes of this job.
        renamed: Option<JobName>,
    } -> Propagation {
        route: Direct,
        verb: ShowCell::VERB,
    }

    /// Starts or finishes a rotation of the cell's authority.
    pub struct Rotate {
        step: RotateCall,
    } -> Rotation {
        route: Change,
        verb: Verb::new("cell rotate", Need::Admin, Audited::AtEnd),
        action: |call, action| match call.step {
            RotateCall::Start { grace_ms } => action.each("grace_ms=", [grace_ms]),
            RotateCall::Finish => action.with("--finish"),
            RotateCall::Dismiss => action.with("--dismiss"),
        },
        events: ["rotation_started"],
    }

    /// Shows the newest rotation.
    pub struct ShowRotation {
        /// Reports progress until the rotation with this id is done.
        wait_for: Option<u64>,
    } -> Rotation {
        route: Direct,
        verb: ShowCell::VERB,
    }

    /// Stops everything that the placer does on its own.
    pub struct Freeze {
        /// How long the freeze lasts. Without a limit, it lasts until the cell is thawed.
        for_ms: Option<u64>,
    } -> FreezeChanged {
        route: Change,
        verb: Verb::new("freeze", Need::Admin, Audited::AtEnd),
        action: |call, action| action.each("for_ms=", call.for_ms),
        events: ["frozen"],
    }

    /// Ends the freeze.
    pub struct Thaw {} -> FreezeChanged {
        route: Change,
        verb: Verb::new("thaw", Need::Admin, Audited::AtEnd),
        events: ["thawed"],
    }

    /// Makes the receiving node the only voter of a cell that has lost its quorum.
    pub struct Recover {
        #[serde(flatten)]
        options: RecoverCall,
    } -> Recovered {
        route: Direct,
        verb: Verb::new("recover", Need::Admin, Audited::AtEnd),
        action: |call, action| action.fields(&call.options),
    }

    /// Makes the receiving node trust the new authority of its cell.
    pub struct Trust {
        address: String [MAX_REGISTRY],
        fingerprint: String [MAX_HASH],
        /// The secret of a token, for a node that has missed a rotation.
        secret: Option<Secret> [MAX_HASH],
    } -> Trusted {
        route: Direct,
        verb: Recover::VERB,
        action: |call, action| action.with("trust").with(&call.address).with(&call.fingerprint),
        on_worker: |_| true,
    }

    /// Declares nodes off after a recovery.
    pub struct Resolve {
        verb: Resolution,
        names: Vec<String> [NODE_NAMES],
    } -> Resolved {
        route: Change,
        verb: Recover::VERB,
        action: |call, action| action.with("--off").each("", &call.names),
        events: ["declared_off"],
    }

    /// Plans, starts, aborts or finishes an upgrade of the agents.
    pub struct ControlUpgrade {
        step: UpgradeCall,
    } -> Upgrade {
        route: Change,
        verb: Verb::new("upgrade", Need::Admin, Audited::AtEnd),
        action: |call, action| match &call.step {
            UpgradeCall::Plan(release) => action.with(&release.version).with("--dry-run"),
            UpgradeCall::Start { release, .. } => {
                action.with(&release.version).each("", release.binaries.iter().map(|binary| &binary.digest))
            }
            UpgradeCall::Abort => action.with("--abort"),
            UpgradeCall::Finish => action.with("--finish"),
            UpgradeCall::SetKey { key } => action.with("--release-key").with(key.as_deref().unwrap_or("none")),
        },
        events: ["ledger_level", "release_key_set", "upgrade_aborted", "upgrade_started"],
    }

    /// Stores a covey binary on the receiving node.
    pub struct UploadBinary {
        digest: String [MAX_DIGEST],
        bytes: u64,
    } -> Uploaded {
        route: Upload,
        verb: ControlUpgrade::VERB,
        action: |call, action| action.with("upload").with(&call.digest),
    }

    /// Shows the newest upgrade of the agents.
    pub struct ShowUpgrade {} -> Upgrade {
        route: Direct,
        verb: Verb::new("upgrade --status", Need::Login, Audited::IfDenied),
    }
}

impl Bounded for ImageSettings {
    fn check(&self, _: &str, (): ()) -> Checked {
        let ImageSettings { build_image, git_image } = self;
        build_image.check("build_image", MAX_IMAGE)?;
        git_image.check("git_image", MAX_IMAGE)
    }
}

impl Bounded for DomainSettings {
    fn check(&self, _: &str, (): ()) -> Checked {
        let DomainSettings { acme, acme_ca, proxy_image, trusted_proxies } = self;
        acme.check("acme", MAX_URL)?;
        acme_ca.check("acme_ca", MAX_AUTHORITIES)?;
        trusted_proxies.check("trusted_proxies", MAX_NETWORK_LIST)?;
        proxy_image.check("proxy_image", MAX_IMAGE)
    }
}

impl Bounded for LogSettings {
    fn check(&self, _: &str, (): ()) -> Checked {
        let LogSettings { logs, logs_headers } = self;
        logs.check("logs", MAX_URL)?;
        logs_headers.check("logs_headers", MAX_NAME + 1 + MAX_SECRET_NAME)
    }
}

impl Bounded for RecoverCall {
    fn check(&self, _: &str, (): ()) -> Checked {
        let RecoverCall { off, dry_run: _, new_authority: _ } = self;
        off.check("off", NODE_NAMES)
    }
}

impl Bounded for UpgradeCall {
    fn check(&self, _: &str, (): ()) -> Checked {
        let Release { version, level: _, binaries, signatures } = match self {
            UpgradeCall::Plan(release) | UpgradeCall::Start { release, source: _ } => release,
            UpgradeCall::Abort | UpgradeCall::Finish => return Ok(()),
            UpgradeCall::SetKey { key } => return key.check("key", MAX_NAME),
        };
        signatures
            .check("signatures", Texts { count: Architecture::ALL.len(), bytes: MAX_SIGNATURE_BYTES })?;
        version.check("version", MAX_NAME)?;
        binaries.check("binaries", Architecture::ALL.len())
    }
}

impl Bounded for Binary {
    fn check(&self, _: &str, (): ()) -> Checked {
        let Binary { arch, digest, bytes: _ } = self;
        arch.check("arch", MAX_NAME)?;
        digest.check("digest", MAX_DIGEST)
    }
}

fixed_size!(Ipv4Net, NodeLossSettings, Resolution, RotateCall);
