//! The ceilings of tenants. The ledger stores them, and the nodes enforce them.

use model::{
    ceilings::{Ceilings, NodeCeilings},
    ids::Principal,
};

use crate::{Ledger, Role};

impl Ledger {
    /// Returns an owner's ceilings, or `None` unless the owner is a tenant. Teams and removed users are tenants.
    pub fn ceilings_of(&self, owner: &str) -> Option<Ceilings> {
        let is_tenant = self.role(&Principal(owner.into())) != Some(Role::Admin);
        is_tenant.then(|| self.ceilings.get(owner).copied().unwrap_or_default())
    }

    /// Returns what an owner's tasks may use on each node, or `None` unless the owner is a tenant.
    pub fn node_ceilings(&self, owner: &str) -> Option<NodeCeilings> {
        self.ceilings_of(owner).map(|ceilings| ceilings.node)
    }
}
