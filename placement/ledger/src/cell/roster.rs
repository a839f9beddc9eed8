//! The roster: the members of the cell and their labels.

use std::collections::BTreeMap;

use model::{error::Refusal, ids::NodeId, job::name};
use serde::{Deserialize, Serialize};

use crate::{
    Answer, Ledger, MemberNetwork, UnknownFields, Worker,
    answer::{CHANGED, UNCHANGED, store},
    context::Context,
    wording::excerpt,
};

/// Limits for the labels of a node: their number, and the length of a key or value in bytes.
const MAX_LABELS: usize = 64;
const MAX_LABEL_BYTES: usize = 253;
const MAX_DRAIN_MS: u64 = 366 * 24 * 3_600_000;
/// Hex digits of a signature on P-256, which has at most 72 bytes.
const MAX_PROOF_BYTES: usize = 144;

/// A node in the roster.
#[serde_with::apply(bool => #[serde(default, skip_serializing_if = "std::ops::Not::not")])]
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Member {
    pub name: String,
    /// The index of the entry that admitted the node, which determines its initial promise
    /// (PROTOCOL agent-promise).
    pub admitted: u64,
    /// The hash of the token with which the node joined.
    pub token: Option<String>,
    /// The SHA-256 of the node's public key, in hex. A node id has only 64 bits, so a brute-force search
    /// could find another key with the same id.
    pub key_hash: Option<String>,
    /// Labels set by operators. They override the labels that the agent detects.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Last known address, `IP:PORT`.
    pub addr: Option<String>,
    /// Whether the node is draining: its tasks move to other nodes, and it gets no new ones.
    pub draining: bool,
    /// Tasks that have not moved by this time are stopped. Milliseconds since 1970.
    pub drain_deadline_ms: Option<u64>,
    /// Whether the node is about to leave the cell or become a worker, and so must not vote.
    pub leaving: bool,
    /// Set for a worker, and `None` for a full node.
    pub worker: Option<Worker>,
    #[serde(default, skip_serializing_if = "model::is_default")]
    pub network: MemberNetwork,
    /// Fields written by a later version of covey. Preserved.
    #[serde(flatten)]
    pub unknown_fields: UnknownFields,
}

impl Ledger {
    /// Returns a node's name, or its id if it is not in the roster.
    pub fn member_name(&self, node: NodeId) -> String {
        self.roster.get(&node).map_or_else(|| format!("{node}"), |member| member.name.clone())
    }

    /// Admits a node. A member that returns with another name is renamed, but keeps the `admitted` index on
    /// which its promise is based (PROTOCOL agent-promise). Returns that index, and whether anything changed.
    pub(crate) fn add_member(
        &mut self,
        at: &Context<'_>,
        node: NodeId,
        name: &str,
        addr: Option<&str>,
    ) -> Result<(u64, bool), Refusal> {
        if !name::is_node(name) {
            let name = excerpt(name);
            let message = format_args!("`{name}` cannot be the name of a node");
            let hint = "a letter, then letters, digits or `-`, at most 63: --name NAME";
            return Err(Refusal::invalid(message).with_hint(hint));
        }
        if let Some(addr) = addr {
            check_address(addr)?;
        }
        if self.removed.contains(&node) {
            let message = format_args!("the node {node} was removed from this cell");
            let hint = "give its agent an empty data directory: then it joins as a new node";
            return Err(Refusal::denied(message, hint));
        }
        // DNS names are case-insensitive, so `Web1` and `web1` are equal.
        let same = |member: &Member| member.name.eq_ignore_ascii_case(name);
        if let Some((other, member)) = self.roster.iter().find(|(id, member)| same(member) && **id != node) {
            let message = format_args!("the name `{}` belongs to the node {other}", member.name);
            let hint = "choose another name with --name, or remove the old node with `covey node rm`";
            return Err(Refusal::conflict(message, hint));
        }
        let old = self.roster.get(&node);
        let mut member = old.cloned().unwrap_or(Member { admitted: at.index, ..Member::default() });
        member.name = name.into();
        member.addr = addr.map(Into::into).or(member.addr);
        let admitted = member.admitted;
        let changed = old != Some(&member);
        self.roster.insert(node, member);
        Ok((admitted, changed))
    }

    pub(crate) fn address(
        &mut self,
        node: NodeId,
        addr: &str,
        key_hash: Option<&str>,
    ) -> Result<Answer, Refusal> {
        check_address(addr)?;
        let member = self.roster.get_mut(&node).ok_or_else(|| no_node(node))?;
        let key_hash = member.key_hash.as_deref().or(key_hash).map(Into::into);
        let seen = Member { addr: Some(addr.into()), key_hash, ..member.clone() };
        Ok(store(member, seen))
    }

    /// Removes a node for good. Its id, and so its key, is refused from now on. Its name becomes free.
    pub fn remove(&mut self, node: NodeId, proof: Option<&str>) -> Result<Answer, Refusal> {
        if self.removed.contains(&node) {
            return Ok(UNCHANGED);
        }
        if self.placer == Some(node) {
            let message = format_args!("the node {node} is the placer");
            return Err(Refusal::conflict(message, "stop its agent, and another node takes over"));
        }
        let member = self.roster.remove(&node).ok_or_else(|| no_node(node))?;
        if member.worker.is_some() {
            self.entrusted.insert(node, Default::default());
        } else {
            self.note_former_key_holder(&member.name);
        }
        self.removed.insert(node);
        self.forget_unused_volumes_on(node);
        if let Some(proof) = proof.filter(|proof| proof.len() <= MAX_PROOF_BYTES) {
            self.removals.insert(node, proof.into());
        }
        Ok(CHANGED)
    }

    /// Starts or ends a drain. With `leaves` the node also gives up its vote.
    pub(crate) fn drain(
        &mut self,
        at: &Context<'_>,
        node: NodeId,
        on: bool,
        leaves: bool,
        within_ms: Option<u64>,
    ) -> Result<Answer, Refusal> {
        if within_ms.is_some_and(|ms| ms > MAX_DRAIN_MS) {
            return Err(Refusal::invalid("the deadline is more than a year away").with_hint("leave it out"));
        }
        let member = self.roster.get_mut(&node).ok_or_else(|| no_node(node))?;
        if let Some(within_ms) = within_ms {
            member.draining = true;
            member.drain_deadline_ms = Some(at.ms.saturating_add(within_ms));
            return Ok(CHANGED);
        }
        let before = (member.draining, member.leaving);
        member.draining = on;
        member.leaving = on && leaves;
        member.drain_deadline_ms.take_if(|_| !on);
        Ok(Answer::done(before != (member.draining, member.leaving)))
    }

    /// Sets labels, and removes those without a value.
    pub fn label(
        &mut self,
        node: NodeId,
        labels: &BTreeMap<String, Option<String>>,
    ) -> Result<Answer, Refusal> {
        let member = self.roster.get_mut(&node).ok_or_else(|| no_node(node))?;
        let fits = |text: &str| text.len() <= MAX_LABEL_BYTES && !text.chars().any(char::is_control);
        for (key, value) in labels {
            let bad_key = key.is_empty() || key.contains(|c: char| c.is_whitespace() || c == '=');
            let is_role = key == model::job::eligibility::ROLE && member.worker.is_some();
            let bad_address = key == model::node::PUBLIC_ADDRESS_LABEL
                && value.as_deref().is_some_and(|text| text.parse::<std::net::Ipv4Addr>().is_err());
            if bad_address {
                return Err(Refusal::invalid("public.address must be an IPv4 address, such as 203.0.113.5"));
            }
            if bad_key || is_role || !fits(key) || !value.as_deref().is_none_or(fits) {
                let key = excerpt(key);
                return Err(Refusal::invalid(format_args!("`{key}` cannot be set as a label")));
            }
        }
        let mut new = member.labels.clone();
        for (key, value) in labels {
            match value {
                Some(value) => drop(new.insert(key.clone(), value.clone())),
                None => drop(new.remove(key)),
            }
        }
        if new.len() > MAX_LABELS {
            return Err(Refusal::invalid(format_args!("a node can have at most {MAX_LABELS} labels")));
        }
        Ok(store(&mut member.labels, new))
    }
}

fn check_address(addr: &str) -> Result<(), Refusal> {
    match addr.parse::<std::net::SocketAddr>() {
        Ok(_) => Ok(()),
        Err(_) => {
            let addr = excerpt(addr);
            Err(Refusal::invalid(format_args!("`{addr}` is not an address, IP:PORT")))
        }
    }
}

pub(crate) fn no_node(node: NodeId) -> Refusal {
    let hint = "`covey node ls` lists the nodes";
    Refusal::not_found(format_args!("there is no node {node} in the roster"), hint)
}
