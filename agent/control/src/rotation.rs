//! Rotation of the cell's certificate authority (`docs/recovery.md`). This file contains what every node
//! does, and `lead` what the placer does. The decisions are made in `agent_core::cell::rotation`.

pub mod lead;

use std::time::Duration;

use agent_core::cell::rotation::{Move, has_keys, next_move};
use agent_member::{
    cell::Cell,
    identity::IdentityHandle,
    join::{
        MISSED_HINT,
        certificates::{self, CertificateError},
    },
    journal::Journal,
    retry::Retry,
};
use ledger::Ledger;
use model::ids::NodeId;
use raft::Role;
use tokio::time::sleep;
use wire::{peer_request::ask, rotation::Authorities};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How long to wait for a node's response before retrying.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node must be alone before it investigates why. It then checks again every `CHECK_INTERVAL`.
const FIRST_CHECK_DELAY: Duration = Duration::from_secs(3);
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of members queried in each check.
const MAX_CHECKED_NODES: usize = 8;

/// Follows the rotations in this node's ledger until the ledger is shut down.
pub async fn follow(cell: Cell, who: IdentityHandle, journal: Journal) {
    let mut applied = cell.ledger.applied_index();
    let mut role = cell.ledger.role();
    let mut retry = Retry::new(
        &journal,
        "this node cannot follow the rotation of the cell's authority yet",
        RETRY_INTERVAL,
    );
    loop {
        applied.mark_unchanged();
        role.mark_unchanged();
        let ledger = cell.state();
        let is_open = ledger.rotation.as_ref().is_some_and(|it| it.is_running() || !it.missed.is_empty());
        let mut pause = RETRY_INTERVAL;
        let must_repeat = match make_move(&cell, &who, &journal, &ledger).await {
            Ok(true) => continue,
            Ok(false) => {
                retry.reset();
                is_open && !supply_leader(&cell, &who, &ledger).await
            }
            Err(error) => {
                // A node that pauses for long could miss the rotation's grace period.
                pause = retry.failed(error).min(ANSWER_TIMEOUT);
                true
            }
        };
        drop(ledger);
        tokio::select! {
            changed = applied.changed(), if !must_repeat => if changed.is_err() { return },
            Ok(()) = role.changed(), if is_open => {}
            () = sleep(pause), if must_repeat => {}
        }
    }
}

/// Performs this node's next move in the rotation. Returns whether there was one.
#[expect(clippy::result_large_err, reason = "this runs too rarely for the size to matter")]
async fn make_move(
    cell: &Cell,
    who: &IdentityHandle,
    journal: &Journal,
    ledger: &Ledger,
) -> Result<bool, CertificateError> {
    let Some(rotation) = ledger.rotation.as_deref() else { return Ok(false) };
    let (Some(next), Some(new)) = (next_move(rotation, &who.authorities()), &rotation.new) else {
        return Ok(false);
    };
    let credentials = match next {
        Move::Prepare => who.prepare(new, certificates::issued_by(cell, who, &new.fingerprint).await?)?,
        Move::Swap => who.swap()?,
        Move::Retire => who.retire(&rotation.old)?,
    };
    let members = ledger.roster.keys().copied().filter(|node| !rotation.missed.contains(node));
    cell.peers.transport().trust(&credentials, members.collect())?;
    if next == Move::Retire {
        journal.node("new_authority", format!("trusts only the authority {} now", credentials.cell.0));
    }
    Ok(true)
}

/// Sends the authority keys to the leader if it lacks them, because a voter that was down may be elected
/// before it has received them. Returns false if this must be retried.
async fn supply_leader(cell: &Cell, who: &IdentityHandle, ledger: &Ledger) -> bool {
    let role = *cell.ledger.role().borrow();
    let (Role::Follower { leader: Some(leader) }, Some(rotation)) = (role, ledger.rotation.as_deref()) else {
        return true;
    };
    let may_lack = rotation.behind.contains(&leader) || rotation.missed.contains(&leader);
    let may_have = ledger.roster.contains_key(&leader) && cell.ledger.voters().contains(&leader);
    if !may_lack || !may_have || !has_keys(rotation, &who.authorities()) {
        return true;
    }
    match authorities_of(cell, leader).await {
        Some(has) => {
            has_keys(rotation, &has) || certificates::hand_authority(cell, who, leader).await.is_ok()
        }
        None => false,
    }
}

/// Queries which authorities a node has. Returns `None` if it does not respond.
async fn authorities_of(cell: &Cell, node: NodeId) -> Option<Authorities> {
    cell.peers.ask_within(node, &ask::Authorities, ANSWER_TIMEOUT).await.ok()
}

/// While this node sees no other member, checks whether they use a different authority, and logs what to do
/// about it. Runs until the ledger is shut down.
pub async fn warn_if_missed(cell: Cell) {
    let mut members = cell.peers.watch();
    let mut applied = cell.ledger.applied_index();
    let mut pause = FIRST_CHECK_DELAY;
    let mut is_told = false;
    loop {
        applied.mark_unchanged();
        let is_alone = members.borrow_and_update().is_empty();
        if !is_alone || cell.state().roster.len() < 2 {
            pause = FIRST_CHECK_DELAY;
            is_told = false;
            tokio::select! {
                Ok(()) = members.changed() => {}
                changed = applied.changed(), if is_alone => if changed.is_err() { return },
                else => return,
            }
            continue;
        }
        sleep(std::mem::replace(&mut pause, CHECK_INTERVAL)).await;
        let ledger = cell.state();
        for node in ledger.roster.keys().filter(|node| **node != cell.me()).take(MAX_CHECKED_NODES) {
            if is_told || !members.borrow().is_empty() {
                break;
            }
            authorities_of(&cell, *node).await;
            is_told = cell.is_ahead_in_authority(*node);
            if is_told {
                tracing::error!(
                    "{} uses a different certificate authority than this node; {MISSED_HINT}",
                    cell.name(*node)
                );
            }
        }
    }
}
