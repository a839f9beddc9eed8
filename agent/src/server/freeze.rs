//! `covey freeze` and `covey thaw`, and the field `frozen` of other answers.

use placement::ledger::{Command, RequestStamp};
use serde_json::{Value, json};
use wire::documents::freeze::{FreezeChanged, Frozen};

use super::{Services, change::propose, forward::ForwardError};
use crate::{api, journal::of_cell};

/// Commits a `Command::Freeze` or `Command::Thaw`.
pub(super) async fn change(
    services: &Services,
    stamp: &RequestStamp,
    command: Command,
) -> Result<Value, ForwardError> {
    let (_, changed) = propose(services, stamp, command).await?;
    let (frozen, by) = (api::frozen(&services.cell.state()), &stamp.principal.0);
    if changed {
        let event = match frozen.as_deref() {
            None => of_cell("thawed", format!("{by} ended the freeze")),
            Some(Frozen { until: None, .. }) => of_cell("frozen", format!("{by} froze the cell")),
            Some(Frozen { until: Some(end), .. }) => {
                of_cell("frozen", format!("{by} froze the cell until {end}"))
            }
        };
        services.journal.by(&stamp.principal, event);
    }
    Ok(json!(FreezeChanged { frozen, changed }))
}

/// Says in an answer that the cell is frozen, if it is.
pub(super) fn noted(mut document: Value, frozen: Option<&Frozen>) -> Value {
    if let (Some(fields), Some(frozen)) = (document.as_object_mut(), frozen) {
        fields.insert("frozen".into(), json!(frozen));
    }
    document
}
