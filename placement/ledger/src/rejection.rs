//! Why the ledger has rejected an entry, and how it stores that.

use derive_more::Display;
use model::error::{ErrorCode, Refusal};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The message of a rejection whose words were not kept.
const NO_DETAILS: &str = "the cell rejected this request earlier, and has not kept the reason";

/// The reason why the ledger has rejected an entry.
///
/// All voters must compute the same state, so only the error code counts as state: rejections with the same code
/// are equal. A message can therefore be reworded without a new ledger level.
#[derive(Debug, Clone, Eq, Display, Serialize, Deserialize, JsonSchema)]
#[serde(from = "Value", into = "Value")]
pub struct Rejection(Box<Refusal>);

impl Rejection {
    /// Returns the error code, the message and the hint for the user.
    pub fn refusal(&self) -> Refusal {
        Refusal::clone(&self.0)
    }

    /// Returns what the ledger remembers for a retry of the request.
    pub(crate) fn without_details(&self) -> Rejection {
        Refusal::new(self.0.code.clone(), NO_DETAILS, None).into()
    }
}

impl PartialEq for Rejection {
    fn eq(&self, other: &Rejection) -> bool {
        self.0.code == other.0.code
    }
}

impl From<Refusal> for Rejection {
    fn from(refusal: Refusal) -> Rejection {
        Rejection(Box::new(refusal))
    }
}

impl From<Rejection> for Refusal {
    fn from(rejection: Rejection) -> Refusal {
        *rejection.0
    }
}

/// covey 2.0.0 stores a rejection as `{FEATURE: {REASON: FIELDS}}`, and cannot load a snapshot with any other form. So each
/// code is stored as one of its reasons, with the message in a further field that 2.0.0 ignores.
impl From<Rejection> for Value {
    fn from(rejection: Rejection) -> Value {
        let Refusal { code, message, .. } = rejection.into();
        let key = json!({"owner": "unknown", "name": "unknown"});
        let (feature, reason, mut fields) = match code {
            ErrorCode::Invalid => ("job", "bad_document", json!({"message": "the request is invalid"})),
            ErrorCode::NotFound => ("job", "not_found", json!({"key": key})),
            ErrorCode::Denied => ("access", "unknown_token", json!({"login": false})),
            ErrorCode::OverQuota => ("bounds", "ended_jobs", json!({"owner": "unknown"})),
            ErrorCode::Unsupported => ("level", "too_low", json!({"needed": 2, "present": 1})),
            _ => ("job", "changed_since_read", json!({"key": key})),
        };
        if message != NO_DETAILS {
            fields["details"] = json!(message);
        }
        json!({feature: {reason: fields}})
    }
}

// The codes of the reasons of covey 2.0.0, where the name of a reason does not imply its code.
const INVALID: &str = "access.node_token_with_name access.token_without_name access.too_many_users \
    alloc.no_set alloc.other_band alloc.too_many_jobs alloc.too_small \
    allow.unknown_owner api_token.other_owners bounds.mirror_above_ceiling \
    bounds.smaller_volume bounds.too_many_owners cell.not_created domain.chain_too_long \
    domain.newer_order grant.too_many_rights grant.unknown_right job.no_range \
    job.other_name job.scale_of_system_job job.unresolved_image lease.tokens_used_up \
    mirror.smaller port.too_many quota.ends_in_the_past quota.free_band \
    quota.too_many_owners quota.unknown_resource roster.deadline_too_far \
    roster.too_many_labels rule.no_domain rule.no_metrics submission.same_job_twice \
    submission.unknown_predecessor submission.waits_for_itself worker.too_many_resources";
const NOT_FOUND: &str = "cell.placer_not_in_roster grant.unknown_user job.no_index mirror.not_mirrored \
    removal.no_single_login removal.no_token removal.no_user rule.no_job";
const DENIED: &str = "access.login_ended access.login_token_for_node access.metrics_token \
    access.node_token_for_login access.token_expired access.token_used_up \
    access.unknown_token access.worker_token_for_full_node cell.placer_is_worker \
    roster.removed";
const OVER_QUOTA: &str = "bounds.ended_jobs bounds.jobs bounds.ledger_bytes bounds.tasks \
    bounds.volume_above_ceiling domain.too_many_routes quota.exceeded receiver.too_many \
    rule.too_many_about_job rule.too_many_in_cell rule.too_many_of_owner \
    schedule.too_many_fast secret.too_many";

impl From<Value> for Rejection {
    fn from(stored: Value) -> Rejection {
        let (feature, inner) = variant(&stored);
        let (reason, fields) = variant(inner);
        if let Some(cause) = fields.get("cause") {
            return cause.clone().into();
        }
        let name = format!("{feature}.{reason}");
        let is_in = |names: &str| names.split(' ').any(|listed| listed == name);
        let code = match feature {
            "level" => ErrorCode::Unsupported,
            "settings" => ErrorCode::Invalid,
            _ if reason.starts_with("bad_") || is_in(INVALID) => ErrorCode::Invalid,
            _ if reason == "not_found" || is_in(NOT_FOUND) => ErrorCode::NotFound,
            _ if is_in(DENIED) => ErrorCode::Denied,
            _ if is_in(OVER_QUOTA) => ErrorCode::OverQuota,
            _ => ErrorCode::Conflict,
        };
        Refusal::new(code, fields["details"].as_str().unwrap_or(NO_DETAILS), None).into()
    }
}

/// Returns the name and the content of a stored variant of an enum.
fn variant(stored: &Value) -> (&str, &Value) {
    match stored.as_object().and_then(|object| object.iter().next()) {
        Some((name, content)) => (name, content),
        None => (stored.as_str().unwrap_or_default(), &Value::Null),
    }
}
