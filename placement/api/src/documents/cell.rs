//! The cell, its users and its tokens.

pub mod freeze;
pub mod propagation;
pub mod recovery;
pub mod rotation;
pub mod tolerance;
pub mod upgrades;

use std::collections::{BTreeMap, BTreeSet};

use ledger::{Role, Share};
use model::{
    ceilings::Ceilings,
    ids::CellId,
    job::{Band, quantity::format_duration},
    network::Ipv4Net,
    resources::Resources,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use self::tolerance::Tolerance;
use super::OpenEnum;

/// The output of `covey cell show` and `covey cell set`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Cell {
    /// The cell's id. Null if the node has no copy of the ledger yet.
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
    /// The ranges from which tasks get their addresses.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ranges: Vec<Ipv4Net>,
    /// Ranges that `covey cell set range=…` has replaced, and in which tasks may still have addresses.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub retired_ranges: Vec<Ipv4Net>,
    /// The root certificate of the cell's authority for internal domains, in PEM. Absent while no domain uses it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub site_authority: Option<String>,
    /// The URL at which the proxy serves the web page. Absent until `covey ui --domain` sets it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub page: Option<String>,
    pub settings: CellSettings,
    /// Whether any setting changed. Only present for `cell set`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub changed: Option<bool>,
}

/// The cell-wide settings, which `covey cell set` changes.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct CellSettings {
    /// How long a node may be silent before its tasks are placed elsewhere.
    pub lost_after_ms: Option<u64>,
    /// The key with which the binaries of an upgrade must be signed. `covey cell upgrade --release-key` sets it.
    pub release_key: Option<String>,
    #[serde(flatten)]
    pub node_loss: ledger::NodeLossSettings,
    /// The domain settings that differ from their defaults. For `acme_ca`, only the size is shown.
    #[serde(flatten)]
    pub domains: ledger::DomainSettings,
    #[serde(flatten)]
    pub images: ledger::ImageSettings,
    #[serde(flatten)]
    pub logs: ledger::LogSettings,
    /// Settings from newer versions of covey, passed through unchanged.
    #[serde(flatten)]
    pub later: BTreeMap<String, Value>,
}

impl CellSettings {
    /// The names and values as `covey cell set` spells them, including the settings of newer versions.
    pub fn as_text(&self) -> Vec<(String, String)> {
        let mut settings = Vec::new();
        for (key, value) in json!(self).as_object().into_iter().flatten() {
            let (name, text) = match (key.strip_suffix("_ms"), value.as_u64()) {
                (Some(name), Some(ms)) => (name, format_duration(ms)),
                _ => (key.as_str(), value.as_str().map_or_else(|| value.to_string(), String::from)),
            };
            settings.push((name.replace('_', "-"), text));
        }
        settings
    }
}

/// A user who has logged in, as listed by `covey user ls`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct User {
    pub name: String,
    #[serde(flatten)]
    pub rights: Option<Rights>,
    /// Whether the user's rights changed. Only present for `covey user grant USER`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub changed: Option<bool>,
}

/// A user's role, grants and logins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Rights {
    pub role: OpenEnum<Role>,
    /// Rights beyond those of the role.
    pub grants: BTreeSet<String>,
    /// Whether the user may change nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub read_only: bool,
    /// When the user was added (RFC 3339).
    pub created: String,
    /// The ids of the logins, one for each machine or browser.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub logins: Vec<String>,
}

/// The response to `covey cell token`. The client adds the token itself, because it only sent the hash.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Token {
    pub cell: Option<CellId>,
    pub cell_name: Option<String>,
    pub role: OpenEnum<Role>,
    /// The name of the user that the token is for.
    pub name: Option<String>,
    /// How many times the token can be used.
    pub uses: u32,
    /// When the token expires (RFC 3339).
    pub expires: String,
    /// Whether the name belongs to a team, and not yet to a user.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_team: bool,
}

/// The `role` in the documents of a token that may only read metrics.
pub const METRICS_ROLE: &str = "metrics";
/// The `role` in the documents of an API token.
pub const API_ROLE: &str = "api";
/// The `role` in the documents of a sign-in link.
pub const LINK_ROLE: &str = "link";

/// The output of `covey user quota ls`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Quotas {
    /// When the list was made, RFC 3339.
    pub as_of: String,
    pub items: Vec<Quota>,
    /// The total capacity of all nodes that are not gone.
    pub capacity: Resources,
    /// The sum of all production and monitoring quotas.
    pub promised: Resources,
    /// The bounds of every owner who has jobs or custom bounds.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub bounds: Vec<Bounds>,
}

/// How much of the ledger an owner may use and currently uses, as listed by `covey user quota ls`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Bounds {
    pub owner: String,
    pub limits: Share,
    pub used: Share,
    /// The ceilings that an admin has set. Absent for an admin, unless their API tokens have a custom limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ceilings: Option<Ceilings>,
}

/// One limit of a tenant, on the node where they use the largest part of it, as listed by `covey user quota ls`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeLimit {
    /// `disk_bytes`, `image_bytes`, `log_bytes` or `processes`. An admin has only `token_image_bytes`.
    pub resource: String,
    pub node: String,
    pub used: u64,
    pub limit: u64,
    /// Whether the limit is the node's default, rather than set by an admin.
    pub is_default: bool,
}

/// The total resources that an owner's tasks may request in a band.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Quota {
    pub owner: String,
    pub band: OpenEnum<Band>,
    pub limits: Resources,
    /// The requests of the tasks that should run.
    pub used: Resources,
    /// When the quota expires (RFC 3339). Nothing more is admitted after that.
    pub until: Option<String>,
    /// Whether the quota was set even though it promises more than the cell has.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub forced: bool,
}

/// The output of `covey user quota set` and `covey user quota rm`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct QuotaChange {
    pub owner: String,
    pub band: OpenEnum<Band>,
    pub changed: bool,
}

/// An item of `covey cell token ls`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct KnownToken {
    /// A prefix of the token's hash. The token itself is not stored.
    pub id: String,
    pub role: OpenEnum<Role>,
    pub name: Option<String>,
    pub uses: u32,
    pub used: usize,
    /// When the token expires (RFC 3339). Empty if it is no longer valid and is only listed because nodes
    /// joined with it.
    pub expires: String,
    /// Who created the token.
    pub by: Option<String>,
    /// The limits of an API token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub api: Option<ledger::ApiToken>,
    /// The members that joined with the token.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<String>,
}

/// The output of `covey user rm` and `covey cell token rm`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Removed {
    pub name: String,
    pub changed: bool,
    /// The members that joined with the token. The node that received the request comes last.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<String>,
}

/// A new token including its secret, which only its creator knows.
#[derive(Serialize, JsonSchema)]
pub struct NewToken {
    /// The token's text.
    pub token: String,
    /// The command with which a machine joins or a user logs in. Only `POST /v1/tokens` has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    role: OpenEnum<Role>,
    name: Option<String>,
    /// When the token expires (RFC 3339).
    expires: String,
    uses: u32,
    /// The name of the cell.
    cell: Option<String>,
}

impl NewToken {
    /// Combines the token's text with the cell's response.
    pub fn new(token: String, Token { role, name, expires, uses, cell_name, .. }: Token) -> NewToken {
        NewToken { token, command: None, role, name, expires, uses, cell: cell_name }
    }
}
