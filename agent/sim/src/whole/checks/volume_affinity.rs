//! No task starts with an empty volume while another machine has its data, whatever has happened to that machine.

use std::collections::BTreeMap;

use agent_core::event::RunId;
use model::ids::{JobKey, NodeId};

use super::super::machine::Machine;
use crate::seeds::Violation;

/// Checks that no other machine has the data of a starting run. Returns whether the data is already on its
/// node.
pub(super) fn starts(
    id: NodeId,
    job: &JobKey,
    run: RunId,
    machines: &BTreeMap<NodeId, Machine>,
) -> Result<bool, Violation> {
    let job = job.to_string();
    let index = run.key.index;
    let has_data =
        |machine: &Machine| machine.info.volumes.get(&job).is_some_and(|all| all.contains_key(&index));
    match machines.iter().find(|(other, machine)| **other != id && has_data(machine)) {
        Some((other, _)) => Err(format!(
            "{job}/{index} of {} starts on n{}, and its data is on n{}",
            run.generation, id.0, other.0
        )
        .into()),
        None => Ok(has_data(&machines[&id])),
    }
}
