//! Which tasks may connect to which jobs (docs/networking.md).
//!
//! A task reaches a job if the two share a network, or if the job allows the task's owner or stack.

use std::{collections::BTreeSet, net::Ipv4Addr, str::FromStr};

use derive_more::Display;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{container::Container, name};
use crate::ids::JobKey;

/// The network of a job that lists none.
pub const DEFAULT_NETWORK: &str = "default";
/// Marks a network in `networks` as the owner's, even if the job is part of a stack.
pub const OWNER_PREFIX: char = '/';

/// A network of one owner. Networks of different owners are never the same.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct NetworkName {
    /// The stack to which the network belongs, or `None` if it belongs to the owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stack: Option<String>,
    pub name: String,
}

/// A policy group: everything that decides where a task may connect to.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Group {
    pub owner: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stack: Option<String>,
    pub networks: BTreeSet<NetworkName>,
    /// Whether the tasks are cut off from everything outside the cell.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub internal: bool,
    /// If the tasks belong to a copy of a stack, all that they may reach besides its jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confined_to: Option<BTreeSet<Destination>>,
}

impl Group {
    /// Returns the group of a task of `owner`.
    pub fn of(owner: &str, container: &Container) -> Group {
        if container.builder {
            // Without a network, a build has no peers.
            let confined_to = Some([Destination::Outside].into());
            return Group {
                owner: owner.into(),
                stack: container.stack.clone(),
                confined_to,
                ..Group::default()
            };
        }
        let default = container.networks.is_empty().then_some(DEFAULT_NETWORK);
        let written = container.networks.iter().map(String::as_str).chain(default);
        let networks = written.map(|name| match name.strip_prefix(OWNER_PREFIX) {
            Some(name) => NetworkName { stack: None, name: name.into() },
            None => NetworkName { stack: container.stack.clone(), name: name.into() },
        });
        let confined_to = container.copy_of.is_some().then(|| container.copy_allow.clone());
        let is_cut_off = confined_to.as_ref().is_some_and(|allowed| !allowed.contains(&Destination::Outside));
        Group {
            owner: owner.into(),
            stack: container.stack.clone(),
            networks: networks.collect(),
            internal: container.internal || is_cut_off,
            confined_to,
        }
    }

    /// Whether the two groups have a network in common.
    pub fn shares_network(&self, other: &Group) -> bool {
        self.owner == other.owner && !self.networks.is_disjoint(&other.networks)
    }

    /// Whether both groups belong to one stack.
    pub fn shares_stack(&self, other: &Group) -> bool {
        self.owner == other.owner && self.stack.is_some() && self.stack == other.stack
    }

    /// Whether a job with this group is on a network that every job of `owner` may join.
    pub fn is_open_to(&self, owner: &str) -> bool {
        self.owner == owner && self.networks.iter().any(|network| network.stack.is_none())
    }

    /// Returns the narrowest entry of `allow` that admits this group.
    pub fn as_allowed(&self) -> Allowed {
        let owner = self.owner.clone();
        match self.stack.clone() {
            Some(stack) => Allowed::Stack { owner, stack },
            None => Allowed::Owner(owner),
        }
    }
}

/// Maximum number of destinations that a copy of a stack may be allowed.
pub const MAX_DESTINATIONS: usize = 32;

/// Something that a copy of a stack may reach besides its own jobs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema, Display)]
#[serde(rename_all = "snake_case")]
pub enum Destination {
    /// `outside`: everything outside the cell, including its names.
    #[display("outside")]
    Outside,
    /// `192.0.2.7`: one address outside the cell.
    Address(#[schemars(with = "String")] Ipv4Addr),
    /// `mail`: a job or a stack of the copy's owner.
    Own(String),
    /// `bob/mail`: a job or a stack of this owner.
    #[display("{owner}/{name}")]
    Of { owner: String, name: String },
}

impl Destination {
    /// Whether this is the job or its `stack`, for a copy that belongs to `copy_owner`.
    pub fn names(&self, copy_owner: &str, job: &JobKey, stack: Option<&str>) -> bool {
        let is_named =
            |owner: &str, name: &str| job.owner == owner && (job.name == name || stack == Some(name));
        match self {
            Destination::Outside | Destination::Address(_) => false,
            Destination::Own(name) => is_named(copy_owner, name),
            Destination::Of { owner, name } => is_named(owner, name),
        }
    }
}

/// A destination that has none of the valid forms. The text completes a sentence that begins with the key.
#[derive(Debug, thiserror::Error)]
#[error("must be a job or stack as NAME or OWNER/NAME, an IPv4 address, or `outside`, not `{0}`")]
pub struct BadDestination(String);

impl FromStr for Destination {
    type Err = BadDestination;

    fn from_str(text: &str) -> Result<Destination, BadDestination> {
        match text.split_once('/') {
            None if text == "outside" => Ok(Destination::Outside),
            None if name::is_label(text) => Ok(Destination::Own(text.to_string())),
            Some((owner, job)) if name::is_label(owner) && name::is_label(job) => {
                Ok(Destination::Of { owner: owner.to_string(), name: job.to_string() })
            }
            _ => text.parse().map(Destination::Address).map_err(|_| BadDestination(text.into())),
        }
    }
}

/// An entry of a job's `allow`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema, Display)]
#[serde(rename_all = "snake_case")]
pub enum Allowed {
    /// `*`: every task of the cell.
    #[display("*")]
    Everyone,
    /// `bob`: every task of an owner, including those in their stacks.
    Owner(String),
    /// `ann/shop`: the tasks of one stack.
    #[display("{owner}/{stack}")]
    Stack { owner: String, stack: String },
}

impl Allowed {
    /// Whether this entry lets the tasks of `group` connect.
    pub fn admits(&self, group: &Group) -> bool {
        match self {
            Allowed::Everyone => true,
            Allowed::Owner(owner) => *owner == group.owner,
            Allowed::Stack { owner, stack } => *owner == group.owner && Some(stack) == group.stack.as_ref(),
        }
    }

    /// The owner that this entry names, if any.
    pub fn owner(&self) -> Option<&str> {
        match self {
            Allowed::Everyone => None,
            Allowed::Owner(owner) | Allowed::Stack { owner, .. } => Some(owner),
        }
    }
}

/// An entry of `allow` that has none of the valid forms. The text completes a sentence that begins with the key.
#[derive(Debug, thiserror::Error)]
#[error("must be OWNER, OWNER/STACK or \"*\", not `{0}`")]
pub struct BadAllowed(String);

impl FromStr for Allowed {
    type Err = BadAllowed;

    fn from_str(text: &str) -> Result<Allowed, BadAllowed> {
        match text.split_once('/') {
            None if text == "*" => Ok(Allowed::Everyone),
            None if name::is_label(text) => Ok(Allowed::Owner(text.to_string())),
            Some((owner, stack)) if name::is_label(owner) && name::is_label(stack) => {
                Ok(Allowed::Stack { owner: owner.to_string(), stack: stack.to_string() })
            }
            _ => Err(BadAllowed(text.into())),
        }
    }
}
