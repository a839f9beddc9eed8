//! Sign-in links, browsers, and the rights of the caller.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::node::{Node, NodeState};

/// Who has made a request.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct CallerRights {
    pub user: String,
    pub is_admin: bool,
    /// Whether the user may only look.
    pub read_only: bool,
}

/// What the cell knows about a new link. The client adds the code, because it only sent the hash.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LinkCreated {
    /// Where the cell serves the page, as `https://HOST[:PORT]`.
    pub origin: Option<String>,
    /// When the link expires (RFC 3339).
    pub expires: String,
}

/// A link that signs one browser in.
#[derive(Serialize, JsonSchema)]
pub struct NewLink {
    /// The secret part of the link, which follows `/#signin=`.
    pub code: String,
    /// The whole link, or null if the cell knows no address of the page.
    pub link: Option<String>,
    /// When the link expires (RFC 3339).
    pub expires: String,
}

impl NewLink {
    /// Combines the code with the cell's response.
    pub fn new(code: String, created: LinkCreated) -> NewLink {
        let link = created.origin.map(|origin| format!("{origin}/#signin={code}"));
        NewLink { code, link, expires: created.expires }
    }
}

/// A browser that is signed in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Browser {
    pub id: String,
    pub user: String,
    /// How the browser has described itself, such as "Firefox on Linux".
    pub label: String,
    /// When it signed in (RFC 3339).
    pub signed_in: String,
    /// When it will be signed out (RFC 3339).
    pub expires: String,
}

/// Returns an address at which a user can log in or a machine can join, or a placeholder if no node has one.
pub fn contact_address(nodes: Vec<Node>) -> String {
    let mut usable = nodes.into_iter().filter(|node| node.state.is(NodeState::Alive) && !node.worker);
    usable.find_map(|node| node.addr).unwrap_or_else(|| "HOST:7411".to_owned())
}
