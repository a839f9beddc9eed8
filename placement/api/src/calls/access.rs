//! Calls about users, tokens, quotas, HTTP keys and the audit log.

use std::collections::BTreeSet;

use ledger::{NewBounds, Role, access::grants::MAX_RIGHTS};
use model::{ids::Principal, job::Band, resources::Resources};

use super::{
    declaration::calls,
    route::{Change, Direct, Read, Stream},
};
use crate::{
    access::{Audited, Need, Verb},
    bounds::{Bounded, Checked, MAX_HASH, MAX_NAME, MAX_RIGHT, MAX_USER, Texts, fixed_size},
    documents::{
        List, Single,
        cell::{Bounds, KnownToken, NodeLimit, QuotaChange, Quotas, Removed, Token, User},
        sign_in::{Browser, CallerRights, LinkCreated},
    },
    http::{KeysEnded, Link, NewKey},
    observe::audit::{AuditEntry, AuditFilter},
};

calls! {
    /// Calls about users, tokens, quotas, HTTP keys and the audit log.
    pub enum AccessCall;

    /// Lists the users and admins.
    pub struct ListUsers {} -> List<User> {
        route: Read,
        verb: Verb::new("user ls", Need::Login, Audited::IfDenied),
    }

    /// Names the caller, and says what they may do.
    pub struct ShowCaller {} -> CallerRights {
        route: Direct,
        verb: ListUsers::VERB,
        on_removed_node: true,
    }

    /// Adds a user unless they exist, and creates a sign-in link for them.
    pub struct AddUser {
        name: String [MAX_NAME],
        admin: bool,
        /// The user sees every job and log, and can change nothing.
        read_only: bool,
        /// The `gossip::token::Token::hash` of the link's code.
        link_hash: String [MAX_HASH],
    } -> LinkCreated {
        route: Change,
        verb: Verb::new("user add", Need::Admin, Audited::AtEnd),
        action: |call, action| action.with(&call.name).flag("--admin", call.admin).flag("--read-only", call.read_only),
        events: ["token_made"],
    }

    /// Creates a sign-in link for the caller.
    pub struct CreateLink {
        /// The `gossip::token::Token::hash` of the link's code.
        link_hash: String [MAX_HASH],
    } -> LinkCreated {
        route: Change,
        verb: Verb::new("ui --link", Need::Login, Audited::AtEnd).not_for_tasks(),
        action: |call, action| action.with(format_args!("{:.12}", call.link_hash)),
        events: ["token_made"],
    }

    /// Uses up the caller's link, and signs a browser in. The HTTP server makes this call for the link's user.
    pub struct SignIn {
        link_hash: String [MAX_HASH],
        /// The `gossip::token::Token::hash` of the browser's new key.
        key_hash: String [MAX_HASH],
        label: String [MAX_USER],
    } -> CallerRights {
        route: Change,
        verb: Verb::new("sign-in", Need::Login, Audited::AtEnd).not_for_tasks(),
        action: |call, action| action.with(format_args!("{:.12} with the link {:.12}", call.key_hash, call.link_hash)),
    }

    /// Signs a browser out.
    pub struct SignOut {
        id: String [MAX_NAME],
    } -> Removed {
        route: Change,
        verb: Verb::new("sign-out", Need::Login, Audited::AtEnd).not_for_tasks(),
        action: |call, action| action.with(&call.id),
    }

    /// Lists the browsers that are signed in. A user sees only their own.
    pub struct ListBrowsers {
        /// Lists only the browsers of this user.
        user: Option<String> [MAX_NAME],
    } -> List<Browser> {
        route: Read,
        verb: ListUsers::VERB,
    }

    /// Grants and revokes rights of a user.
    pub struct Grant {
        principal: Principal [MAX_NAME],
        #[serde(default)]
        give: BTreeSet<String> [Texts { count: MAX_RIGHTS, bytes: MAX_RIGHT }],
        #[serde(default)]
        take: BTreeSet<String> [Texts { count: MAX_RIGHTS, bytes: MAX_RIGHT }],
    } -> User {
        route: Change,
        verb: Verb::new("grant", Need::Admin, Audited::AtEnd),
        action: |call, action| {
            action.with(&call.principal.0).each("", &call.give).each("--revoke ", &call.take)
        },
        events: ["granted"],
    }

    /// Ends a user's access.
    pub struct RemoveUser {
        principal: Principal [MAX_NAME],
        /// Ends only the login whose id has this prefix.
        login: Option<String> [MAX_NAME],
    } -> Removed {
        route: Change,
        verb: Verb::new("user rm", Need::Admin, Audited::AtEnd),
        action: |call, action| action.with(&call.principal.0).each("--login ", &call.login),
        events: ["user_removed"],
    }

    /// Lists the tokens, without their secrets. A user sees only their own API tokens.
    pub struct ListTokens {} -> List<KnownToken> {
        route: Read,
        verb: Verb::new("token ls", Need::Login, Audited::IfDenied).not_for_tasks(),
    }

    /// Creates a token for nodes, or for a user or an admin. The client generates the secret and sends only its hash, so a
    /// repeated request creates just one token.
    pub struct CreateToken {
        /// The `gossip::token::Token::hash` of the secret.
        hash: String [MAX_HASH],
        role: Role,
        name: Option<String> [MAX_NAME],
        uses: u32,
        ttl_ms: u64,
    } -> Token {
        route: Change,
        verb: Verb::new("token", Need::Admin, Audited::AtEnd),
        action: |call, action| {
            let CreateToken { hash, role, name, uses, .. } = call;
            action.with(format_args!("{hash:.12} --role {role} --uses {uses}")).each("--name ", name)
        },
        events: ["token_made"],
    }

    /// Creates a token that may only read metrics.
    pub struct CreateMetricsToken {
        /// The `gossip::token::Token::hash` of the secret.
        hash: String [MAX_HASH],
        ttl_ms: u64,
    } -> Token {
        route: Change,
        verb: CreateToken::VERB,
        action: |call, action| action.with(format_args!("{:.12} --metrics", call.hash)),
        events: ["token_made"],
    }

    /// Creates a reusable token with which a program acts for one owner.
    pub struct CreateApiToken {
        /// The `gossip::token::Token::hash` of the secret.
        hash: String [MAX_HASH],
        name: String [MAX_NAME],
        /// Defaults to the caller.
        owner: Option<String> [MAX_NAME],
        /// Limits the token to this stack of the owner.
        stack: Option<String> [MAX_NAME],
        /// The token may change nothing.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        read_only: bool,
        #[serde(default)]
        rights: BTreeSet<String> [Texts { count: MAX_RIGHTS, bytes: MAX_RIGHT }],
        ttl_ms: u64,
    } -> Token {
        route: Change,
        verb: Verb::new("token --role api", Need::Login, Audited::AtEnd).not_for_tasks(),
        action: |call, action| {
            action
                .with(format_args!("{:.12} --name {}", call.hash, call.name))
                .each("--owner ", &call.owner)
                .each("--stack ", &call.stack)
                .each("--grant ", &call.rights)
                .flag("--read-only", call.read_only)
        },
        events: ["token_made"],
    }

    /// Revokes a token.
    pub struct RemoveToken {
        /// A prefix of the token's hash.
        id: String [MAX_NAME],
    } -> Removed {
        route: Change,
        verb: Verb::new("token rm", Need::Login, Audited::AtEnd).not_for_tasks(),
        action: |call, action| action.with(&call.id),
        events: ["token_removed"],
    }

    /// Lists the quotas of all owners.
    pub struct ListQuotas {} -> Single<Quotas> {
        route: Read,
        verb: Verb::new("quota ls", Need::Login, Audited::IfDenied),
    }

    /// Measures a tenant's quotas on nodes, each for the node where it is fullest.
    pub struct ListLimits {
        /// Defaults to the caller.
        owner: Option<String> [MAX_NAME],
    } -> List<NodeLimit> {
        route: Direct,
        verb: ListQuotas::VERB,
    }

    /// Sets how much an owner's tasks may request in a band.
    pub struct SetQuota {
        owner: String [MAX_NAME],
        band: Band,
        limits: Resources [MAX_RIGHTS],
        until_ms: Option<u64>,
        /// Sets the quota even if it exceeds the cell's capacity.
        force: bool,
    } -> QuotaChange {
        route: Change,
        verb: Verb::new("quota set", Need::Admin, Audited::AtEnd),
        action: |call, action| {
            let action = action.with(&call.owner).with(call.band).fields(&call.limits);
            action.each("until_ms=", call.until_ms).flag("--force", call.force)
        },
        events: ["quota_set"],
    }

    /// Removes an owner's quota in a band.
    pub struct RemoveQuota {
        owner: String [MAX_NAME],
        band: Band,
    } -> QuotaChange {
        route: Change,
        verb: Verb::new("quota rm", Need::Admin, Audited::AtEnd),
        action: |call, action| action.with(&call.owner).with(call.band),
        events: ["quota_set"],
    }

    /// Changes an owner's quotas that apply in all bands together.
    pub struct SetBounds {
        owner: String [MAX_NAME],
        bounds: NewBounds,
    } -> Bounds {
        route: Change,
        verb: SetQuota::VERB,
        action: |call, action| action.with(&call.owner).fields(call.bounds),
    }

    /// Creates a key for the HTTPS port of the receiving node.
    pub struct CreateHttpKey {
        #[serde(flatten)]
        options: NewKey,
    } -> Link {
        route: Direct,
        verb: Verb::new("ui --on-node", Need::Login, Audited::AtEnd).not_for_tasks(),
        action: |call, action| action.fields(call.options),
    }

    /// Revokes the caller's keys on the receiving node.
    pub struct EndHttpKeys {} -> KeysEnded {
        route: Direct,
        verb: Verb::new("ui --end", Need::Login, Audited::AtEnd).not_for_tasks(),
        on_removed_node: true,
    }

    /// Reads the audit log, oldest entry first.
    pub struct ReadAudit {
        filter: AuditFilter,
        /// Streams each entry as an item instead.
        follow: bool,
    } -> List<AuditEntry> {
        route: Stream<AuditEntry>,
        verb: Verb::new("audit", Need::Admin, Audited::IfDenied),
        on_removed_node: true,
    }
}

impl Bounded for AuditFilter {
    fn check(&self, _: &str, (): ()) -> Checked {
        let AuditFilter { user, since_ms: _, until_ms: _, limit: _ } = self;
        user.check("user", MAX_NAME)
    }
}

fixed_size!(Band, NewBounds, NewKey, Role);
