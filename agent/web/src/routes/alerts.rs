//! Alerts, metrics and access logs. No route reveals a receiver's URL.

use api::{calls, observe::monitoring::AlertsChanged};
use serde_json::{Map, Value};

use crate::route::{Route, route};

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get::<calls::ListAlerts>("/v1/alerts"),
        route!(POST "/v1/alerts", "Creates or replaces rules and receivers", (
            /// The file that `covey cell alert set` takes, as JSON.
            document: Map<String, Value>,
            /// The owner of the rules. Defaults to the caller.
            owner: Option<String>,
        ) -> AlertsChanged, |_| calls::SetAlerts { owner, document: Value::Object(document).into() }),
        Route::delete::<calls::RemoveRule>("/v1/alerts/rules/{owner}/{name}"),
        Route::delete::<calls::RemoveReceiver>("/v1/alerts/receivers/{name}"),
        Route::get::<calls::ShowMetrics>("/v1/jobs/{owner}/{name}/tasks/{index}/metrics"),
        Route::get::<calls::ShowTraffic>("/v1/jobs/{owner}/{name}/traffic"),
        Route::get::<calls::ReadAccessLog>("/v1/jobs/{owner}/{name}/requests"),
    ]
}
