//! `covey cell token`: tokens for new nodes, new users, programs and metrics.

use std::collections::BTreeSet;

use agent_control::errors::invalid;
use agent_member::{cell::Cell, handles::placer_handle::PlacerHandle, journal::of_admins};
use api::{
    calls,
    documents::{
        OpenEnum,
        cell::{self, KnownToken, Removed, Token},
    },
};
use host::clock;
use ledger::{ApiToken, Command, Ledger, Monitoring, Role, RotationStage};
use model::{error::Refusal, ids::Principal};

use super::quota;
use crate::request::{
    audit::short_hash,
    change::ChangeHandler,
    connection::Decided,
    context::{Context, owner_of},
};

/// Returns the expiry time of a newly created token. This node's ledger copy may not contain the token yet.
pub(crate) fn token_expiry(ledger: &Ledger, hash: &str, ttl_ms: u64) -> String {
    let expires_ms = ledger.tokens.get(hash).map(|token| token.expires_ms);
    clock::rfc3339(expires_ms.unwrap_or(clock::now().wall_ms.saturating_add(ttl_ms)))
}

impl ChangeHandler for calls::CreateToken {
    type State = ();

    /// `covey cell token`.
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let calls::CreateToken { hash, role, name, uses, ttl_ms } = self.clone();
        if let Some(name) = &name {
            check_volumes(cx.cell, cx.placer, name).await?;
        }
        let by = cx.by();
        let command = Command::Token { hash: hash.clone(), role, name: name.clone(), uses, ttl_ms };
        let (_, changed) = cx.propose(command).await?;
        let ledger = cx.ledger();
        let expires = token_expiry(&ledger, &hash, ttl_ms);
        if changed {
            let whom = name.as_deref().map(|name| format!(" for {name}")).unwrap_or_default();
            let times = if uses == 1 { "for one use".to_owned() } else { format!("for {uses} uses") };
            let text = format!("{by} made a token of role {role}{whom}, {times} until {expires}");
            cx.record(of_admins("token_made", text));
        }
        let cell = ledger.cell.as_ref();
        // Prefer the ledger's new authority, because this node may switch to it a moment later.
        let switched = ledger.running_rotation().filter(|rotation| rotation.stage == RotationStage::Switch);
        let switched = switched.and_then(|rotation| rotation.new_fingerprint().cloned());
        Ok(Token {
            // After a rotation, or a recovery with a new authority, this is not the cell's id any more.
            cell: switched.or_else(|| Some(cx.identity.identity().cell)),
            cell_name: cell.map(|cell| cell.name.clone()),
            role: role.into(),
            is_team: name.as_deref().is_some_and(|name| quota::is_team(&ledger, name)),
            name,
            uses,
            expires,
        })
    }
}

impl ChangeHandler for calls::CreateMetricsToken {
    type State = ();

    /// `covey cell token --metrics`.
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let command = Command::Monitoring(Monitoring::Token { hash: self.hash.clone(), ttl_ms: self.ttl_ms });
        let (_, changed) = cx.propose(command).await?;
        let expires = token_expiry(&cx.ledger(), &self.hash, self.ttl_ms);
        if changed {
            let text = format!("{} made a token for metrics, until {expires}", cx.by());
            cx.record(of_admins("token_made", text));
        }
        Ok(Token {
            cell: Some(cx.identity.identity().cell),
            cell_name: cx.ledger().cell.as_ref().map(|cell| cell.name.clone()),
            role: OpenEnum::Unknown(cell::METRICS_ROLE.into()),
            expires,
            ..Token::default()
        })
    }
}

impl ChangeHandler for calls::CreateApiToken {
    type State = ();

    /// `covey cell token --role api`.
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let owner = owner_of(&cx.stamp, self.owner.as_ref())?;
        quota::check_owner(&cx.ledger(), &owner)?;
        let text = format!("{} made the API token {}@{owner}", cx.by(), self.name);
        let token = ApiToken {
            name: self.name.clone(),
            owner,
            stack: self.stack.clone(),
            read_only: self.read_only,
            rights: self.rights.clone(),
        };
        let command = Command::ApiToken { hash: self.hash.clone(), token, ttl_ms: self.ttl_ms };
        cx.commit(command, of_admins("token_made", text)).await?;
        let ledger = cx.ledger();
        Ok(Token {
            cell: Some(cx.identity.identity().cell),
            cell_name: ledger.cell.as_ref().map(|cell| cell.name.clone()),
            role: OpenEnum::Unknown(cell::API_ROLE.into()),
            name: Some(self.name.clone()),
            expires: token_expiry(&ledger, &self.hash, self.ttl_ms),
            ..Token::default()
        })
    }
}

/// Rejects the name of a former owner whose volumes still exist, since volumes outlive their jobs. The ledger
/// does the other checks.
pub(crate) async fn check_volumes(cell: &Cell, placer: &PlacerHandle, name: &str) -> Result<(), Refusal> {
    if !cell.state().is_former_owner(name) {
        return Ok(());
    }
    let nodes = placer.read(|core| core.nodes()).await.unwrap_or_default();
    let mut jobs = nodes.iter().filter_map(|node| node.info.as_ref()).flat_map(|info| info.volumes.keys());
    let Some(job) = jobs.find(|job| job.split('/').next() == Some(name)) else { return Ok(()) };
    let message = format!("the former owner `{name}` still has volumes: the name is taken");
    let hint = format!("choose another name, or first: covey volume rm {job}/INDEX");
    Err(Refusal::conflict(message, &hint))
}

/// Returns the hashes of the stored tokens and of the tokens that members joined with, as far as `reader` may see them.
fn token_hashes<'a>(ledger: &'a Ledger, reader: &Principal) -> BTreeSet<&'a String> {
    let of_members = ledger.roster.values().filter_map(|member| member.token.as_ref());
    ledger.tokens.keys().chain(of_members).filter(|hash| ledger.may_manage_token(reader, hash)).collect()
}

/// Lists usable tokens, used tokens that have not expired yet, and tokens that current members joined with.
pub(crate) fn tokens(ledger: &Ledger, reader: &Principal) -> Vec<KnownToken> {
    let known = |hash: &String| {
        let members = ledger.nodes_of_token(hash).into_iter().filter_map(|node| ledger.roster.get(&node));
        let id = short_hash(hash);
        let mut nodes = members.map(|member| member.name.clone()).collect::<Vec<_>>();
        nodes.sort();
        let Some(token) = ledger.tokens.get(hash) else {
            let role = Role::Node.into();
            let used = nodes.len();
            return KnownToken { id, role, used, nodes, ..KnownToken::default() };
        };
        KnownToken {
            id,
            role: match token.is_for_metrics {
                true => OpenEnum::Unknown(cell::METRICS_ROLE.into()),
                false if token.api.is_some() => OpenEnum::Unknown(cell::API_ROLE.into()),
                false if token.is_link => OpenEnum::Unknown(cell::LINK_ROLE.into()),
                false => token.role.into(),
            },
            name: token.api.as_ref().map(|api| api.name.clone()).or_else(|| token.name.clone()),
            api: token.api.as_deref().cloned(),
            uses: token.uses,
            used: token.used_by.len(),
            expires: clock::rfc3339(token.expires_ms),
            by: token.by.as_ref().map(|by| by.0.clone()),
            nodes,
        }
    };
    token_hashes(ledger, reader).into_iter().map(known).collect()
}

impl ChangeHandler for calls::RemoveToken {
    type State = ();

    /// Revokes the token whose hash starts with `id`.
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let id = self.id.as_str();
        let ledger = cx.ledger();
        let mut named = token_hashes(&ledger, &cx.stamp.principal)
            .into_iter()
            .filter(|hash| !id.is_empty() && hash.starts_with(id));
        let hash = match (named.next(), named.next()) {
            (Some(_), Some(_)) => return Err(invalid(format!("several tokens begin with {id}")).into()),
            (Some(hash), None) => hash.clone(),
            (None, _) if !ledger.may_manage_token(&cx.stamp.principal, id) => {
                let hint = "give the token's ID from `covey cell token ls`, not its name";
                return Err(Refusal::not_found("you have no such token", hint).into());
            }
            // Let the ledger report that no such token exists.
            (None, _) => id.to_string(),
        };
        let (_, changed) = cx.propose(Command::RemoveToken { hash: hash.clone() }).await?;
        let name = short_hash(&hash);
        cx.record(of_admins("token_removed", format!("{} removed the token {name}", cx.by())));
        // Also consult the ledger from before the removal. It knows the nodes that joined before member records
        // included their token.
        let nodes: BTreeSet<_> = [ledger.nodes_of_token(&hash), cx.ledger().nodes_of_token(&hash)]
            .into_iter()
            .flatten()
            .map(|node| (Some(node) == cx.stamp.node, cx.cell.name(node)))
            .collect();
        Ok(Removed { name, changed, nodes: nodes.into_iter().map(|(_, name)| name).collect() })
    }
}
