//! The cell, its users and its tokens.

use std::collections::{BTreeMap, BTreeSet};

use placement::{
    ids::CellId,
    job::Band,
    ledger::{Role, Share},
    resources::Resources,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{OpenEnum, tolerance::Tolerance};

/// `covey cell`, and `covey cell set`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Cell {
    /// None: the node has no copy of the ledger yet.
    pub id: Option<CellId>,
    pub name: Option<String>,
    /// The cell generation. It is 1 at first, and each recovery increases it.
    pub generation: Option<u64>,
    /// The placer's name.
    pub placer: Option<String>,
    /// Names of the nodes that vote.
    pub voters: Vec<String>,
    pub nodes: usize,
    /// How many nodes the cell can lose. Absent on a worker, and in the response to `cell set`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tolerance: Option<Tolerance>,
    pub settings: CellSettings,
    /// Of `cell set` only.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub changed: Option<bool>,
}

#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct CellSettings {
    /// For how long a node may be silent before its tasks are placed elsewhere.
    pub lost_after_ms: Option<u64>,
    /// Who may use the network of nodes.
    pub host_network: Option<placement::ledger::HostNetwork>,
    #[serde(flatten)]
    pub node_loss: placement::ledger::NodeLossSettings,
    /// Those that are not the default. Of `acme_ca` only its size.
    #[serde(flatten)]
    pub domains: placement::ledger::DomainSettings,
    /// Settings that only newer versions know: shown as they are.
    #[serde(flatten)]
    pub later: BTreeMap<String, Value>,
}

/// An item of `covey grant`: somebody who has logged in.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct User {
    pub name: String,
    #[serde(flatten)]
    pub rights: Option<Rights>,
    /// Of `covey grant USER` only.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub changed: Option<bool>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Rights {
    pub role: OpenEnum<Role>,
    /// Rights beyond those of the role.
    pub grants: BTreeSet<String>,
    /// The first login, RFC 3339.
    pub created: String,
    /// The ids of the logins, one for each machine.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub logins: Vec<String>,
}

/// `covey token`. The client adds the token itself: only its hash was sent.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Token {
    pub cell: Option<CellId>,
    pub cell_name: Option<String>,
    pub role: OpenEnum<Role>,
    /// Of the user that it is for.
    pub name: Option<String>,
    /// How often it can be used.
    pub uses: u32,
    /// RFC 3339.
    pub expires: String,
    /// The name is that of a team, and of no user yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_team: bool,
}

/// The `role` in the documents of a token that may only read metrics.
pub const METRICS_ROLE: &str = "metrics";

/// `covey quota ls` and `covey quota capacity`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Quotas {
    /// When the list was made, RFC 3339.
    pub as_of: String,
    pub items: Vec<Quota>,
    /// Of all nodes that are not gone.
    pub capacity: Resources,
    /// What the quotas of production and monitoring promise together.
    pub promised: Resources,
    /// Of each owner who has jobs, or bounds of his own.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub bounds: Vec<Bounds>,
}

/// An item of `covey quota bounds`: how much of the ledger an owner may have, and has.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Bounds {
    pub owner: String,
    pub limits: Share,
    pub used: Share,
}

/// What the tasks of an owner in a band may ask for together.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Quota {
    pub owner: String,
    pub band: OpenEnum<Band>,
    pub limits: Resources,
    /// The limits of the tasks that should run.
    pub used: Resources,
    /// RFC 3339. From then on nothing more is admitted.
    pub until: Option<String>,
    /// It was set although the cell has less than it promises.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub forced: bool,
}

/// `covey quota set` and `covey quota rm`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct QuotaChange {
    pub owner: String,
    pub band: OpenEnum<Band>,
    pub changed: bool,
}

/// An item of `covey token ls`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct KnownToken {
    /// The beginning of its hash. The token itself is not stored.
    pub id: String,
    pub role: OpenEnum<Role>,
    pub name: Option<String>,
    pub uses: u32,
    pub used: usize,
    /// RFC 3339. Empty: it has ended, and is listed for its nodes.
    pub expires: String,
    /// Who created it.
    pub by: Option<String>,
    /// The members that joined with it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<String>,
}

/// `covey user rm` and `covey token rm`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Removed {
    pub name: String,
    pub changed: bool,
    /// The members that joined with the token. The node that was asked is the last.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<String>,
}

/// A new token with its secret, which only its maker knows.
#[derive(Serialize, JsonSchema)]
pub struct NewToken {
    token: String,
    role: OpenEnum<Role>,
    name: Option<String>,
    /// RFC 3339.
    expires: String,
    uses: u32,
    /// The name of the cell.
    cell: Option<String>,
}

impl NewToken {
    /// `token`: its text.
    pub fn new(token: String, Token { role, name, expires, uses, cell_name, .. }: Token) -> NewToken {
        NewToken { token, role, name, expires, uses, cell: cell_name }
    }
}
