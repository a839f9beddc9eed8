//! Which copy `covey volume promote` may make the primary, and what that loses.

use std::cmp::Reverse;

use ledger::{Mirror, Volumes};
use model::{
    error::Refusal,
    ids::NodeId,
    mirror::{CopyReport, CopyState},
    volume::VolumeKey,
};
use placement::{
    mirrors::{live_copy, node_name, went_back},
    view::{NodeStatus, View},
};

use crate::explain::doctor::approximate_duration;

/// A user's request to promote a copy.
#[derive(Debug, Clone)]
pub struct Request {
    pub key: VolumeKey,
    pub on: Option<NodeId>,
    pub accept_loss: bool,
    /// The current time, in Unix milliseconds.
    pub now_ms: u64,
    /// Whether the ledger's level lets nodes set newer copies aside (PROTOCOL mirror-divergence).
    pub keeps_newer_copies: bool,
}

/// A promotion that has passed all checks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Promotion {
    pub node: NodeId,
    /// The record that was checked. The promotion is only valid for its revision.
    pub mirror: Mirror,
    /// A description of the data that is lost.
    pub loss: String,
}

/// Chooses the copy to promote.
///
/// # Errors
/// The primary is usable, there is not exactly one copy to promote, or the user has not accepted the loss.
pub fn check(request: &Request, volumes: &Volumes, view: &View) -> Result<Promotion, Refusal> {
    let key = &request.key;
    let mirror = super::find(volumes, key)?;
    let copies = Copies { request, volumes, mirror, view };
    copies.check_primary_is_lost()?;
    let node = request.on.map_or_else(|| copies.choose(), Ok)?;
    copies.check_usable(node)?;
    let loss = copies.loss(node);
    if !request.accept_loss {
        let hint = format!(
            "to continue anyway: covey volume promote {key} --on {} --accept-loss",
            node_name(view, node)
        );
        return Err(Refusal::conflict(loss, &hint));
    }
    Ok(Promotion { node, mirror: mirror.clone(), loss })
}

struct Copies<'a> {
    request: &'a Request,
    volumes: &'a Volumes,
    mirror: &'a Mirror,
    view: &'a View,
}

impl Copies<'_> {
    fn report(&self, node: NodeId) -> Option<&CopyReport> {
        live_copy(self.view, node, self.mirror.id)
    }

    fn check_primary_is_lost(&self) -> Result<(), Refusal> {
        let pair = &self.mirror.pair;
        // After a recovery, even a usable primary may be the older copy.
        let Some(primary) = self.view.nodes.get(&pair.primary).filter(|_| !pair.in_doubt) else {
            return Ok(());
        };
        let name = &primary.name;
        match primary.status {
            NodeStatus::Gone => Ok(()),
            NodeStatus::Live if self.went_back(pair.primary) || self.check_usable(pair.primary).is_err() => {
                Ok(())
            }
            NodeStatus::Live => Err(Refusal::conflict(
                format_args!("the primary on {name} is healthy, and has the newest data"),
                &format!(
                    "to change the primary without losing data: covey volume move {} NODE",
                    self.request.key
                ),
            )),
            _ => Err(Refusal::conflict(
                format_args!("it is not known yet whether the primary's node {name} has failed"),
                "try again when `covey node ls` shows that it is gone",
            )),
        }
    }

    fn check_usable(&self, node: NodeId) -> Result<(), Refusal> {
        let name = node_name(self.view, node);
        let message = match self.report(node) {
            None => format!("{name} does not respond, or has no copy of the volumes"),
            Some(copy) if self.volumes.is_discarded(node, copy.id) => {
                format!("the copy on {name} is being deleted")
            }
            Some(copy) if copy.state == CopyState::Failed && !self.went_back(node) => {
                format!("the copy on {name} has failed")
            }
            Some(copy) if !copy.consistent => {
                format!("the copy on {name} is inconsistent, because its resync has not finished")
            }
            Some(_) => return Ok(()),
        };
        Err(self.no_copy(&message))
    }

    fn no_copy(&self, message: &str) -> Refusal {
        let primary =
            self.view.nodes.get(&self.mirror.pair.primary).filter(|it| it.status == NodeStatus::Live);
        let replace = primary.map(|it| format!(" --replace  # discards the copy on {}", it.name));
        let replace = replace.unwrap_or_default();
        let hint = format!(
            "bring back a node with a complete copy, or restore a backup: covey volume restore {}{replace}",
            self.request.key
        );
        Refusal::conflict(message, &hint)
    }

    /// Without a usable copy, this returns the secondary, so that the error says what is wrong with it.
    fn choose(&self) -> Result<NodeId, Refusal> {
        let holders = self.view.nodes.keys().copied().filter(|node| self.report(*node).is_some());
        let mut usable: Vec<NodeId> = holders.filter(|node| self.check_usable(*node).is_ok()).collect();
        match usable[..] {
            [] => self.mirror.pair.secondary.ok_or_else(|| self.no_copy("the volumes have no second copy")),
            [only] => Ok(only),
            _ => {
                usable.sort_by_key(|node| Reverse(self.report(*node).and_then(|copy| copy.reached)));
                let ages: Vec<String> = usable.iter().map(|node| self.age(*node)).collect();
                let hint = match self.mirror.pair.in_doubt {
                    true => {
                        "choose the node on which the task ran last with --on NODE; a higher epoch is more recent"
                    }
                    false => "choose one with --on NODE; the first has the newest data",
                };
                Err(Refusal::conflict(format_args!("several copies are usable: {}", ages.join("; ")), hint))
            }
        }
    }

    fn went_back(&self, node: NodeId) -> bool {
        went_back(self.mirror, self.view, node)
    }

    fn is_in_sync(&self, node: NodeId) -> bool {
        let pair = &self.mirror.pair;
        let is_identical = self.mirror.differing_bytes().is_none();
        pair.in_sync && is_identical && pair.secondary == Some(node) && !self.went_back(node)
    }

    fn age(&self, node: NodeId) -> String {
        let mirror = self.mirror;
        let as_secondary = mirror.out_of_sync_since_ms.filter(|_| mirror.pair.secondary == Some(node));
        let state = match mirror.former.get(&node).copied().or(as_secondary) {
            _ if mirror.pair.in_doubt => {
                let epoch = self.report(node).map(|copy| copy.epoch).unwrap_or_default();
                format!("(epoch {epoch}) may be out of sync, because the cell was recovered")
            }
            _ if self.went_back(node) => "was reverted to a snapshot".to_owned(),
            _ if self.is_in_sync(node) => "is in sync".to_owned(),
            Some(since_ms) => {
                format!(
                    "has been out of sync for {}",
                    approximate_duration(self.request.now_ms.saturating_sub(since_ms))
                )
            }
            None => "has been out of sync for an unknown time".to_owned(),
        };
        format!("the copy on {} {state}", node_name(self.view, node))
    }

    fn loss(&self, node: NodeId) -> String {
        if self.mirror.differing_bytes().is_some() {
            let name = node_name(self.view, node);
            return format!(
                "the copy on {name} differs from the other one, and may be damaged; promoting it overwrites the other copy"
            );
        }
        let age = self.age(node);
        if self.is_in_sync(node) {
            return format!("{age}, so a failover loses no acknowledged write and normally needs no command");
        }
        let fate = if self.request.keeps_newer_copies { "set aside" } else { "overwritten" };
        if self.mirror.pair.in_doubt {
            return format!("{age}; any newer data in the other copies will be {fate}");
        }
        if self.went_back(self.mirror.pair.primary) {
            return format!("{age}; promoting it loses all later writes, and any newer copy will be {fate}");
        }
        if !self.view.nodes.contains_key(&self.mirror.pair.primary) {
            return format!(
                "{age}; promoting it loses all writes since then, which only the removed node has"
            );
        }
        let primary = node_name(self.view, self.mirror.pair.primary);
        format!(
            "{age}; promoting it loses all writes since then, and the newer data on {primary} will be {fate}"
        )
    }
}
