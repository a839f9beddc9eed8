//! Whether the cell has what its quotas promise.

use placement::{
    obstacle::{format_amount, resource_name},
    resources::Resources,
};

use super::{CellFacts, Finding, finding};

/// Production within its quota can expect to run, as long as the cell has what the quotas promise.
pub(super) fn promised(facts: &CellFacts, found: &mut Vec<Finding>) {
    let mut capacity = Resources::default();
    facts.examined.values().for_each(|node| capacity.add(&node.capacity));
    found.extend(unmet_promise(&facts.promised, &capacity));
}

pub(crate) fn unmet_promise(promised: &Resources, capacity: &Resources) -> Option<Finding> {
    let (name, promised, has) = capacity.first_shortage(promised)?;
    let text = format!(
        "{}: the quotas of production promise {}, and the nodes that answer have {}",
        resource_name(name),
        format_amount(name, promised),
        format_amount(name, has)
    );
    let means = "jobs within their quota may have to wait";
    let hint = "bring lost nodes back, add one, or lower quotas: covey quota ls";
    Some(finding("promised", Vec::new(), text, means, hint))
}
