//! A node never opens a session with a placer that is older than one it has already accepted
//! (PROTOCOL agent-promise).

use std::collections::BTreeMap;

use model::ids::{Activation, NodeId};

use super::CheckResult;

#[derive(Default)]
pub(in super::super) struct Promises {
    last_hello: BTreeMap<NodeId, Activation>,
    answered: BTreeMap<NodeId, Activation>,
}

impl Promises {
    pub(in super::super) fn hello(&mut self, id: NodeId, activation: Activation) {
        self.last_hello.insert(id, activation);
    }

    pub(super) fn forget(&mut self, id: NodeId) {
        self.answered.remove(&id);
    }

    /// The node opens a session for the last hello.
    pub(super) fn opens(&mut self, id: NodeId) -> CheckResult {
        let placer = self.last_hello[&id];
        match self.answered.insert(id, placer) {
            Some(before) if before > placer => {
                Err(format!("n{} answers {placer:?} after {before:?}", id.0).into())
            }
            _ => Ok(()),
        }
    }
}
