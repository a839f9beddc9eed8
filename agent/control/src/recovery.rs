//! `covey cell recover`: this node continues the ledger as the only voter of a new cell generation
//! (docs/recovery.md).
//!
//! - `survey` queries the other nodes.
//! - `give_way` makes those nodes follow the recovered cell.
//! - `strangers` detects a recovered cell that consists of unknown nodes.
//! - `reports` is the placer's work after a recovery.
//! - `authority` replaces the cell's certificate authority.
//! - `lost_changes` saves the changes that the recovered cell lacks.

mod authority;
pub(crate) mod give_way;
pub(crate) mod lost_changes;
mod reports;
mod strangers;
mod survey;

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use agent_core::cell::recovery::{
    Survey, check_needed, names, needs_authority, newest_copy, next_number, recovered_by,
};
use agent_member::{
    cell::Cell,
    handles::{Handles, node_handle::NodeHandle, placer_handle::PlacerHandle},
    identity::IdentityHandle,
    journal::{Journal, of_cell},
};
use api::{documents::cell::recovery::Recovered, recovery::RecoverCall};
use gossip::tls::Key;
use host::clock;
use ledger::{CellGeneration, Ledger};
use model::{
    error::{ErrorCode, Refusal},
    ids::NodeId,
};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};
use wire::peer_request::recovery::RecoveryRequest;

use crate::{domains, roster};

pub use self::authority::{trust, trust_command};
pub use self::survey::answer;

/// How long the command waits for this node to become the placer and for the responding nodes to follow it.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(3);

/// This node's part in the recovery of a cell that has lost its quorum.
pub struct Recovery {
    cell: Cell,
    journal: Journal,
    identity: IdentityHandle,
    node: NodeHandle,
    placer: PlacerHandle,
    /// This node's address in the cell.
    addr: SocketAddr,
    claim: Mutex<Option<Claim>>,
    /// A node that has shown a newer cell generation.
    newer: watch::Sender<Option<NodeId>>,
    /// The last node outside of the roster that has opened a stream.
    stranger: watch::Sender<Option<NodeId>>,
}

/// The latest claim on a generation number that this node has granted.
#[derive(Clone, Copy)]
struct Claim {
    number: u64,
    by: NodeId,
    at: Instant,
}

impl Recovery {
    pub(crate) fn new(handles: &Handles, addr: SocketAddr) -> Self {
        Recovery {
            cell: handles.cell.clone(),
            journal: handles.journal.clone(),
            identity: handles.identity.clone(),
            node: handles.node.clone(),
            placer: handles.placer.clone(),
            claim: Default::default(),
            newer: Default::default(),
            stranger: Default::default(),
            addr,
        }
    }

    /// Records the generation that another node sent in a request.
    pub fn saw(&self, cell: &Cell, node: NodeId, generation: CellGeneration) {
        if generation.number > cell.ledger.generation().number {
            self.newer.send_replace(Some(node));
        }
    }

    /// Records a node that has a certificate but is not in the roster. It may have joined after a recovery.
    pub fn met_stranger(&self, node: NodeId) {
        self.stranger.send_replace(Some(node));
    }
}

/// Recovers the cell. The recorded event names `by` as the initiator.
///
/// # Errors
/// Fails if the cell needs no recovery, another node is already recovering it, or this node is unable to. The
/// ledger is then left unchanged.
pub async fn recover(recovery: &Recovery, call: &RecoverCall, by: &str) -> Result<Recovered, Refusal> {
    let cell = &recovery.cell;
    let me = recovery.cell.me();
    cell.ledger.check_complete()?;
    let survey = survey::survey(recovery).await?;
    check_needed(me, &survey, &cell.state())?;
    let source = newest_copy(me, &survey);
    follow_first(recovery, source, &survey).await?;
    let own = cell.state();
    let new_authority = needs_authority(me, &survey, &own, call.new_authority)?;
    let copy = if source == me { own } else { survey::fetch(cell, source).await? };
    let off = nodes_off(&copy, &survey, &call.off)?;
    authority::check_not_replaced(cell, |node| survey.contains_key(node) || off.contains(node))?;
    let Some((number, owner)) = next_number(&survey, &copy).filter(|_| copy.roster.contains_key(&me)) else {
        let message = "no reachable node has a copy of the ledger that lists this node as a member";
        return Err(Refusal::conflict(message, "run `covey cell recover` on an older node"));
    };
    let unheard =
        copy.roster.keys().copied().filter(|node| !survey.contains_key(node) && !off.contains(node));
    let mut document = Recovered {
        cell: recovery.identity.identity().cell_name,
        copy_of: copy.member_name(source),
        applied: copy.applied,
        last_change: clock::rfc3339(copy.clock_ms),
        heard: names(&copy, survey.keys().copied()),
        unheard: names(&copy, unheard),
        off: names(&copy, off.iter().copied()),
        new_authority,
        lost_secrets: if new_authority { secrets_of_users(&copy) } else { Vec::new() },
        ..Recovered::default()
    };
    if call.dry_run {
        return Ok(document);
    }
    survey::ask(recovery, owner, RecoveryRequest::Claim { number }).await?;
    let halted = cell.ledger.halt().await.map_err(failed)?;
    let reached = halted.newest.cell_generation();
    if reached.number > copy.cell_generation().number {
        return Err(recovered_by(&names(&copy, reached.by).concat()));
    }
    let age = |ledger: &Ledger| (ledger.cell_generation().number, ledger.applied);
    let (newest, committed) =
        if age(&copy) > age(&halted.newest) { (&copy, &copy) } else { (&halted.newest, &halted.committed) };
    document.applied = newest.applied;
    document.last_change = clock::rfc3339(newest.clock_ms);
    let mut ledger = newest.recovered(committed, number, me, &off, clock::now().wall_ms);
    let key = Key::from_pem(&recovery.identity.identity().key).map_err(failed)?;
    let proof = key.prove_recovery(&ledger, number).map_err(failed)?;
    Arc::make_mut(&mut ledger.recoveries).proofs.push(proof);
    if new_authority {
        ledger.rotation = None;
        document.command = Some(authority::replace(recovery)?);
    }
    halted.lead(Arc::new(ledger)).await.map_err(failed)?;
    let Recovered { copy_of, last_change, .. } = &document;
    let text = format!("{by} recovered the cell from the ledger of {copy_of} as of {last_change}");
    tracing::warn!("{text}");
    recovery.journal.add(of_cell("recovered", text));
    // With a new authority, the other nodes cannot connect until they trust it, so do not wait for them.
    let followers = survey.into_keys().filter(|_| !new_authority).collect();
    let ledger = await_followers(&recovery.cell, followers).await;
    Ok(Recovered { generation: Some(number), unheard: names(&ledger, ledger.unheard()), ..document })
}

/// Returns the names of all secrets, except those that covey manages itself.
fn secrets_of_users(ledger: &Ledger) -> Vec<String> {
    let of_users = ledger.secrets.iter().filter(|(key, _)| !domains::is_own_secret(key));
    of_users.map(|(key, _)| key.to_string()).collect()
}

/// Gives way to `source` first if it has a newer generation. Otherwise the changes that only this node has
/// would be lost.
async fn follow_first(recovery: &Recovery, source: NodeId, survey: &Survey) -> Result<(), Refusal> {
    let cell = &recovery.cell;
    let generation = survey.get(&source).map(|node| node.generation).unwrap_or_default();
    recovery.saw(cell, source, generation);
    let follows = cell.wait_until(|| cell.state().cell_generation().number >= generation.number);
    timeout(FOLLOW_TIMEOUT + cell.peers.allowance(source) + cell.commit_allowance(), follows).await.map_err(
        |_| {
            let message =
                format_args!("this node is still fetching the newer ledger of {}", cell.name(source));
            Refusal::conflict(message, "repeat the command")
        },
    )
}

/// Resolves the nodes that the operator declared off. Fails if any of them responded to the survey.
fn nodes_off(ledger: &Ledger, survey: &Survey, off: &[String]) -> Result<BTreeSet<NodeId>, Refusal> {
    let node = |name: &String| match roster::find_node(ledger, name)? {
        node if survey.contains_key(&node) => Err(not_off(name)),
        node => Ok(node),
    };
    off.iter().map(node).collect()
}

/// The error for a node that was declared off, but responds.
pub fn not_off(name: &str) -> Refusal {
    Refusal::new(
        ErrorCode::Invalid,
        format_args!("{name} is not off: it answers"),
        Some("leave it out of --off"),
    )
}

/// Waits, up to a timeout, until this node is the placer and `nodes` have returned. Returns the ledger at
/// that point.
async fn await_followers(cell: &Cell, nodes: BTreeSet<NodeId>) -> Arc<Ledger> {
    let is_whole = |ledger: Arc<Ledger>| ledger.placer.is_some() && ledger.unheard().is_disjoint(&nodes);
    // A timeout is not an error: the caller reports the nodes that are still unheard.
    let _ =
        timeout(FOLLOW_TIMEOUT + cell.commit_allowance(), cell.wait_until(|| is_whole(cell.state()))).await;
    cell.state()
}

fn failed(error: impl std::fmt::Display) -> Refusal {
    Refusal::new(ErrorCode::Failed, error, Some("fix the cause and run the command again"))
}
