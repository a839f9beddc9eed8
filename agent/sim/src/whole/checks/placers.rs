//! Only the newest placer sends commands (PROTOCOL generations, placer-lease).

use model::ids::{Activation, NodeId};

use super::CheckResult;

#[derive(Default)]
pub(in super::super) struct Placers {
    newest: Option<(Activation, NodeId)>,
}

impl Placers {
    pub(super) fn begins(&mut self, id: NodeId, activation: Activation) -> CheckResult {
        match self.newest.replace((activation, id)) {
            Some((before, other)) if before >= activation => {
                Err(format!("n{} begins with {activation:?} after n{} did with {before:?}", id.0, other.0)
                    .into())
            }
            _ => Ok(()),
        }
    }

    pub(super) fn sends(&self, id: NodeId, acts: Option<Activation>) -> CheckResult {
        match self.newest {
            Some(newest) if acts.map(|acts| (acts, id)) == Some(newest) => Ok(()),
            newest => {
                Err(format!("n{} sends a command as placer {acts:?}; the newest is {newest:?}", id.0).into())
            }
        }
    }
}
