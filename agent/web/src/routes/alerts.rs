//! Alerts, and the metrics of tasks. No route answers with a receiver's URL.

use serde_json::{Map, Value};
use wire::{
    calls,
    monitoring::{Alerts, AlertsChanged, TaskMetrics},
};

use crate::route::{Route, route};

pub(super) fn routes() -> Vec<Route> {
    vec![
        route!(GET "/v1/alerts", "Lists alerts, their rules and their receivers", () -> Alerts, |_| calls::ListAlerts {}),
        route!(POST "/v1/alerts", "Creates or replaces rules and receivers", (
            /// The file of `covey alert set` as JSON.
            document: Map<String, Value>,
            /// Of the rules. Default: who asks.
            owner: Option<String>,
        ) -> AlertsChanged, |_| calls::SetAlerts { owner, document: Value::Object(document).into() }),
        route!(DELETE "/v1/alerts/rules/{owner}/{name}", "Deletes a rule", () -> AlertsChanged,
            |c| calls::RemoveRule { rule: c.job()? }),
        route!(DELETE "/v1/alerts/receivers/{name}", "Deletes a receiver", () -> AlertsChanged,
            |c| calls::RemoveReceiver { name: c.path("name")? }),
        route!(GET "/v1/jobs/{owner}/{name}/tasks/{index}/metrics", "Shows the kept series of a task", (
            /// A selector: answers with the present values of all series that match, kept or not.
            select: Option<String>,
        ) -> TaskMetrics, |c| calls::ShowMetrics { job: c.job()?, index: c.path("index")?, select }),
    ]
}
