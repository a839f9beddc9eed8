//! `covey freeze` and `covey thaw`, and the field `frozen` of other answers.

use placement::ledger::Command;
use serde_json::{Value, json};
use wire::documents::freeze::{FreezeChanged, Frozen};

use super::{Context, Decided};
use crate::{api, journal::of_cell};

/// Commits a `Command::Freeze` or `Command::Thaw`.
pub(super) async fn change(cx: &Context<'_>, command: Command) -> Decided {
    let (_, changed) = cx.propose(command).await?;
    let frozen = api::frozen(&cx.ledger());
    let by = cx.by();
    if changed {
        let event = match frozen.as_deref() {
            None => of_cell("thawed", format!("{by} ended the freeze")),
            Some(Frozen { until: None, .. }) => of_cell("frozen", format!("{by} froze the cell")),
            Some(Frozen { until: Some(end), .. }) => {
                of_cell("frozen", format!("{by} froze the cell until {end}"))
            }
        };
        cx.record(event);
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
