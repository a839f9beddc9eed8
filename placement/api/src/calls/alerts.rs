//! Calls about alerts, their rules and their receivers.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    declaration::calls,
    route::{Change, Read},
};
use crate::{
    JobName,
    access::{Audited, Need, Verb},
    bounds::{Bounded, Checked, MAX_NAME, job_document},
    observe::monitoring::{Alerts, AlertsChanged},
};

const RECEIVER_SET: Verb = Verb::new("alert set (receivers)", Need::Admin, Audited::AtEnd);

calls! {
    /// Calls about alerts, their rules and their receivers.
    pub enum AlertsCall;

    /// Lists the alerts, rules and receivers that the caller may see.
    pub struct ListAlerts {} -> Alerts {
        route: Read,
        verb: Verb::new("alert ls", Need::Login, Audited::IfDenied),
    }

    /// Creates or replaces the rules and receivers of a file.
    pub struct SetAlerts {
        /// Defaults to the caller.
        owner: Option<String> [MAX_NAME],
        document: AlertDocument,
    } -> AlertsChanged {
        route: Change,
        verb: Verb::new("alert set", Need::Change, Audited::AtEnd).not_for_tasks(),
        other_verbs: [RECEIVER_SET],
        action: |call, action| {
            // The agent sends requests to a receiver as root, so only admins may name one.
            let has_receiver = call.document.0.get("receiver").is_some();
            let action = if has_receiver { action.using(RECEIVER_SET) } else { action };
            let action = action.on_each(&call.owner, call.document.names("alert"));
            action.each("--receiver ", call.document.names("receiver"))
        },
        events: ["alerts_set"],
        uses_sealed_values: true,
    }

    /// Deletes a rule.
    pub struct RemoveRule {
        rule: JobName,
    } -> AlertsChanged {
        route: Change,
        verb: Verb::new("alert rm", Need::Change, Audited::AtEnd).not_for_tasks(),
        action: |call, action| action.on_owned(&call.rule),
        events: ["alerts_removed"],
    }

    /// Deletes a receiver.
    pub struct RemoveReceiver {
        name: String [MAX_NAME],
    } -> AlertsChanged {
        route: Change,
        verb: Verb::new("alert rm --receiver", Need::Admin, Audited::AtEnd),
        action: |call, action| action.with(&call.name),
        events: ["alerts_removed"],
    }
}

/// A file of rules and receivers, as JSON that has not been validated yet.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AlertDocument(pub Value);

impl AlertDocument {
    fn names(&self, table: &str) -> impl Iterator<Item = &str> {
        self.0[table].as_array().into_iter().flatten().filter_map(|item| item["name"].as_str())
    }
}

impl From<Value> for AlertDocument {
    fn from(json: Value) -> Self {
        AlertDocument(json)
    }
}

impl Bounded for AlertDocument {
    fn check(&self, _: &str, (): ()) -> Checked {
        job_document(&self.0)
    }
}
