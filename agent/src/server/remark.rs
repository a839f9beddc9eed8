//! What the event of a change says about its request.

use placement::ledger::RequestStamp;

use super::Services;

/// To be called before the change is proposed. A repeated request has an event too, since the placer may have failed before it
/// wrote the first.
pub(super) fn remark(services: &Services, stamp: &RequestStamp) -> String {
    if services.cell.state().previous_answer(stamp).is_some() {
        return " (a repeated request, without new effect)".into();
    }
    let node = stamp.node.filter(|_| stamp.id.0.starts_with(web::PAGE_ID_PREFIX));
    node.map(|node| format!(" (from the page, through {})", services.cell.name(node))).unwrap_or_default()
}
