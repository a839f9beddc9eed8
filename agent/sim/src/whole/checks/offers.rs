//! No index has two open offers (PROTOCOL open-offers).

use std::collections::BTreeSet;

use placement::view::View;

use super::CheckResult;

pub(super) fn check_one_offer_per_task(view: &View) -> CheckResult {
    let mut open = BTreeSet::new();
    match view.nodes.values().flat_map(|node| node.offers.keys()).find(|key| !open.insert(**key)) {
        Some(key) => Err(format!("{key} has two open offers").into()),
        None => Ok(()),
    }
}
