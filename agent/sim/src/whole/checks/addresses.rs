//! No two live containers have the same address. Each node has its own block, so nodes are checked one by one.

use std::collections::BTreeMap;

use model::ids::NodeId;

use super::{super::machine::Machine, CheckResult};

pub(super) fn check_distinct(id: NodeId, machine: &Machine) -> CheckResult {
    let mut holders = BTreeMap::new();
    for (run, container) in machine.living() {
        let Some(address) = container.address else { continue };
        if let Some(other) = holders.insert(address, run) {
            return Err(format!("{run} and {other} on n{} both have the address {address}", id.0).into());
        }
    }
    Ok(())
}
