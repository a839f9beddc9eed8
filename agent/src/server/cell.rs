//! Requests about the whole cell: its description, its settings, its users, and tokens for new nodes and
//! users.

use std::collections::BTreeSet;

use agent_member::journal::of_cell;
use api::documents::cell::{Cell, CellSettings, Rights, Token, User};
use host::clock;
use ledger::{Command, DomainSettings, Ledger, PrincipalRecord, Role, RotationStage};
use model::ids::{NodeId, Principal};
use serde_json::json;

use super::{Context, Decided, quota};

/// `covey cell`.
pub(super) fn cell(ledger: &Ledger, voters: &BTreeSet<NodeId>) -> Cell {
    let name = |id| ledger.member_name(id);
    let voters: Vec<String> = voters.iter().copied().map(name).collect();
    let cell = ledger.cell.as_ref();
    Cell {
        id: cell.map(|cell| cell.id.clone()),
        name: cell.map(|cell| cell.name.clone()),
        generation: cell.map(|cell| cell.generation),
        placer: ledger.placer.map(name),
        voters,
        nodes: ledger.roster.len(),
        tolerance: None,
        settings: settings(ledger),
        changed: None,
    }
}

/// The principals that have logged in, with their rights.
pub(super) fn principals(ledger: &Ledger) -> Vec<User> {
    let user = |(name, record): (&Principal, &PrincipalRecord)| User {
        name: name.0.clone(),
        rights: Some(rights(record)),
        changed: None,
    };
    ledger.principals.iter().map(user).collect()
}

fn rights(record: &PrincipalRecord) -> Rights {
    let created = clock::rfc3339(record.created_ms);
    let logins = record.logins.iter().map(|login| quota::short_hash(&login.key)).collect();
    Rights { role: record.role.into(), grants: record.grants.clone(), created, logins }
}

/// `covey grant NAME RIGHT…`.
pub(super) async fn grant(
    cx: &Context<'_>,
    whom: &Principal,
    give: &BTreeSet<String>,
    take: &BTreeSet<String>,
) -> Decided<User> {
    let command = Command::Grant { principal: whom.clone(), give: give.clone(), take: take.clone() };
    let given = give.iter().map(|right| format!("+{right}"));
    let signed: Vec<String> = given.chain(take.iter().map(|right| format!("-{right}"))).collect();
    let text = format!("{} changed the rights of {}: {}", cx.by(), whom.0, signed.join(" "));
    let changed = cx.commit(command, of_cell("granted", text)).await?;
    let ledger = cx.ledger();
    let rights = ledger.principals.get(whom).map(rights);
    Ok(User { name: whom.0.clone(), rights, changed: Some(changed) })
}

fn settings(ledger: &Ledger) -> CellSettings {
    let domains = &ledger.settings.domains;
    let acme_ca = domains.acme_ca.as_ref().map(|pem| format!("{} bytes", pem.len()));
    CellSettings {
        lost_after_ms: Some(ledger.settings.lost_after_ms),
        host_network: Some(ledger.settings.host_network),
        node_loss: ledger.settings.node_loss.with_defaults(),
        domains: DomainSettings { acme_ca, ..domains.clone() },
        later: Default::default(),
    }
}

/// `covey cell set lost-after=1s`.
pub(super) async fn set(cx: &Context<'_>, command: Command) -> Decided<Cell> {
    let by = cx.by();
    let (_, changed) = cx.propose(command).await?;
    if changed {
        let now = json!(settings(&cx.ledger()));
        cx.record(of_cell("cell_set", format!("{by} changed the cell's settings to {now}")));
    }
    let cell = cell(&cx.ledger(), &cx.cell.ledger.voters());
    Ok(Cell { changed: Some(changed), ..cell })
}

/// Returns the expiry time of a newly created token. This node's ledger copy may not contain the token yet.
pub(super) fn token_expiry(ledger: &Ledger, hash: &str, ttl_ms: u64) -> String {
    let expires_ms = ledger.tokens.get(hash).map(|token| token.expires_ms);
    clock::rfc3339(expires_ms.unwrap_or(clock::now().wall_ms.saturating_add(ttl_ms)))
}

/// `covey token`.
pub(super) async fn token(
    cx: &Context<'_>,
    hash: &str,
    role: Role,
    name: Option<String>,
    uses: u32,
    ttl_ms: u64,
) -> Decided<Token> {
    if let Some(name) = &name {
        quota::check_volumes(cx.services, name).await?;
    }
    let by = cx.by();
    let command = Command::Token { hash: hash.into(), role, name: name.clone(), uses, ttl_ms };
    let (_, changed) = cx.propose(command).await?;
    let ledger = cx.ledger();
    let expires = token_expiry(&ledger, hash, ttl_ms);
    if changed {
        let whom = name.as_deref().map(|name| format!(" for {name}")).unwrap_or_default();
        let times = if uses == 1 { "for one use".to_owned() } else { format!("for {uses} uses") };
        let text = format!("{by} made a token of role {role}{whom}, {times} until {expires}");
        cx.record(of_cell("token_made", text));
    }
    let cell = ledger.cell.as_ref();
    // Prefer the ledger's new authority, because this node may switch to it a moment later.
    let switched = ledger.running_rotation().filter(|rotation| rotation.stage == RotationStage::Switch);
    let switched = switched.and_then(|rotation| rotation.new_fingerprint().cloned());
    Ok(Token {
        // After a rotation, or a recovery with a new authority, this is not the cell's id any more.
        cell: switched.or_else(|| Some(cx.services.identity.identity().cell)),
        cell_name: cell.map(|cell| cell.name.clone()),
        role: role.into(),
        is_team: name.as_deref().is_some_and(|name| quota::is_team(&ledger, name)),
        name,
        uses,
        expires,
    })
}
