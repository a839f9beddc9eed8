//! No node exceeds its capacity (PROTOCOL held-until-gone). Prod tasks and the others are counted separately,
//! by their limits: prod may displace the others, and there is no measured usage here.

use model::{ids::NodeId, resources::Resources};

use super::{super::machine::Machine, CheckResult};

pub(super) fn check_capacity(id: NodeId, machine: &Machine) -> CheckResult {
    for prod in [true, false] {
        let mut used = Resources::default();
        let side = machine.living().filter(|(_, run)| run.band.is_prod() == prod);
        side.for_each(|(_, run)| used.add(&run.limit));
        if let Some(short) = machine.info.capacity.first_shortage(&used) {
            return Err(format!("n{} is over its capacity (prod: {prod}): {short:?}", id.0).into());
        }
    }
    Ok(())
}
