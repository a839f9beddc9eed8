//! The proxy's access log.

use ledger::JobRoute;
use serde_json::Value;

/// Adds the logs to the finished configuration.
pub(super) fn configure(_configuration: &mut Value) {}

/// Returns the handlers that run first for each request of a route.
pub(super) fn handlers(_route: &JobRoute) -> Vec<Value> {
    Vec::new()
}
