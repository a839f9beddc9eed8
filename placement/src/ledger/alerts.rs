//! Alerts: the rules and receivers that people have set, and which alerts fire. The placer stores the latter, so that the next one
//! continues with the same alerts, and resolves them.

pub(crate) mod rules;

use alloc::{
    collections::{BTreeMap, BTreeSet},
    format,
    string::String,
    sync::Arc,
    vec::Vec,
};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

pub use self::rules::{ActiveRule, RuleSource};
use super::{
    Answer, Ledger, ROOT, Refusal, Rejection, Role, Sealed,
    access::NewToken,
    apply::{CHANGED, Context, store},
    refusal::excerpt,
};
use crate::{
    ids::JobKey,
    job::monitoring::{AlertSeverity, ReceiverKind, Rule},
    text::hex,
};

const MAX_RECEIVERS: usize = 32;

/// The entries about alerts and metrics.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Monitoring {
    /// Creates or replaces rules of an owner, and receivers: all of them, or none.
    Set {
        owner: String,
        rules: Vec<Rule>,
        receivers: BTreeMap<String, Receiver>,
    },
    /// Deletes a rule, or turns off one that is there from the start.
    RemoveRule {
        owner: String,
        name: String,
    },
    RemoveReceiver {
        name: String,
    },
    /// Creates a token that may only read metrics. `hash`: the SHA-256 of its secret.
    Token {
        hash: String,
        ttl_ms: u64,
    },
    /// The placer replaces or deletes alerts by their ids, and says which receivers fail.
    Step {
        alerts: BTreeMap<String, Option<Alert>>,
        failures: BTreeMap<String, DeliveryFailure>,
    },
}

impl Monitoring {
    /// The owner whose rules it changes, if it changes nothing else. All other entries need an admin.
    pub fn owner(&self) -> Option<&String> {
        match self {
            Monitoring::Set { owner, receivers, .. } if receivers.is_empty() => Some(owner),
            Monitoring::RemoveRule { owner, .. } => Some(owner),
            _ => None,
        }
    }
}

/// What `covey alert set` has stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AlertSettings {
    /// By owner and name. None: a default rule is turned off.
    pub rules: BTreeMap<String, BTreeMap<String, Option<Rule>>>,
    pub receivers: BTreeMap<String, Receiver>,
}

/// Where alerts are sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receiver {
    pub kind: ReceiverKind,
    /// URLs contain passwords and tokens.
    pub url: Sealed,
    /// The URL's scheme, host and port.
    pub origin: String,
    /// It gets only the alerts whose [`AlertKey::audience`] is one of these. Empty: all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub owners: Vec<String>,
    /// The entry that has set the URL.
    #[serde(default)]
    pub index: u64,
}

impl Receiver {
    /// Tells it from an earlier receiver of this name, so that a new URL gets the alerts that fire already.
    pub fn key(&self, name: &str) -> String {
        format!("{name}@{}", self.index)
    }

    /// Whether it gets this alert.
    pub fn wants(&self, alert: &AlertKey) -> bool {
        self.owners.is_empty() || self.owners.iter().any(|owner| owner == alert.audience())
    }
}

/// The alerts of a cell.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AlertState {
    /// By [`AlertKey::id`].
    pub alerts: BTreeMap<String, Alert>,
    /// By [`Receiver::key`]: those whose last request has failed.
    pub failures: BTreeMap<String, DeliveryFailure>,
}

/// What one rule says about one subject.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Alert {
    pub key: AlertKey,
    /// The condition holds, but not for long enough.
    pub pending: Option<PendingAlert>,
    /// It fires; or it was resolved, and a receiver does not know that yet.
    pub episode: Option<Episode>,
}

impl Alert {
    /// Whether it has fired, and is not resolved.
    pub fn is_firing(&self) -> bool {
        self.episode.as_ref().is_some_and(|episode| episode.ended_ms.is_none())
    }
}

/// What an alert is about.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct AlertKey {
    /// The owner of the rule.
    pub owner: String,
    pub rule: String,
    pub subject: Subject,
}

/// The job or node of an alert.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Subject {
    Job(JobKey),
    /// By its name.
    Node(String),
    /// The cell, or a part of it such as `quotas`.
    Cell(String),
    /// The jobs of this owner, or the nodes, for which a rule has no more alerts of their own.
    Others(String),
}

impl AlertKey {
    /// 16 hex digits, the same on each node and at each time. `cell`: the cell's id.
    pub fn id(&self, cell: &str) -> String {
        hex(&Sha256::digest(serde_json::to_vec(&(cell, self)).unwrap_or_default())[..8])
    }

    /// The owner whom it concerns: that of its job, or else that of its rule.
    pub fn audience(&self) -> &str {
        match &self.subject {
            Subject::Job(JobKey { owner, .. }) | Subject::Others(owner) => owner,
            Subject::Node(_) | Subject::Cell(_) => &self.owner,
        }
    }

    /// Whether it is about nodes or the cell by a rule of root, so that all users may see it.
    pub fn is_public(&self) -> bool {
        self.owner == ROOT && matches!(self.subject, Subject::Node(_) | Subject::Cell(_))
    }
}

/// Since when a condition holds, and when the alert fires. In milliseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PendingAlert {
    pub since_ms: u64,
    pub due_ms: u64,
}

/// An alert from when it fires until it is resolved. Times are milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Episode {
    /// Since when its condition holds.
    pub since_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_ms: Option<u64>,
    pub severity: AlertSeverity,
    /// What is wrong. A change of only this is not stored.
    pub text: String,
    /// By [`Receiver::key`]: those that know its present state.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub told: BTreeSet<String>,
}

/// Why a receiver gets no alerts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryFailure {
    /// In milliseconds since 1970.
    pub since_ms: u64,
    /// Without the URL.
    pub text: String,
}

impl Ledger {
    pub(super) fn monitor(&mut self, at: &Context<'_>, command: &Monitoring) -> Result<Answer, Rejection> {
        let mut new = AlertSettings::clone(&self.settings.alerts);
        match command {
            Monitoring::Token { hash, ttl_ms } => return self.metrics_token(at, hash, *ttl_ms),
            Monitoring::Step { alerts, failures } => {
                let state = Arc::make_mut(&mut self.alerts);
                for (id, alert) in alerts {
                    match alert {
                        Some(alert) => state.alerts.insert(id.clone(), alert.clone()),
                        None => state.alerts.remove(id),
                    };
                }
                state.failures.clone_from(failures);
                return Ok(CHANGED);
            }
            Monitoring::Set { owner, rules, receivers } => {
                self.add_rules(&mut new, owner, rules)?;
                for (name, receiver) in receivers {
                    let old = new.receivers.get(name);
                    let old = old.filter(|old| old.url == receiver.url && old.kind == receiver.kind);
                    let index = old.map_or(at.index, |old| old.index);
                    new.receivers.insert(name.clone(), Receiver { index, ..receiver.clone() });
                }
                if new.receivers.len() > MAX_RECEIVERS {
                    return Err(ReceiverReason::TooMany.into());
                }
            }
            Monitoring::RemoveRule { owner, name } => rules::remove(&mut new, owner, name)?,
            Monitoring::RemoveReceiver { name } => {
                let missing = ReceiverReason::NotFound { name: excerpt(name) };
                new.receivers.remove(name).ok_or(missing)?;
            }
        }
        Ok(store(&mut self.settings.alerts, Arc::new(new)))
    }

    /// It is stored as a token without any use, so that `covey token ls` and `rm` know it, and nobody joins or logs in with it.
    fn metrics_token(&mut self, at: &Context<'_>, hash: &str, ttl_ms: u64) -> Result<Answer, Rejection> {
        let answer = self.token(at, &NewToken { hash, role: Role::Node, name: None, uses: 1, ttl_ms })?;
        if let Some(token) = self.tokens.get_mut(hash) {
            token.uses = 0;
            token.is_for_metrics = true;
        }
        Ok(answer)
    }

    /// Whether the token with this hash may read metrics. `now_ms`: milliseconds since 1970.
    pub fn may_read_metrics(&self, hash: &str, now_ms: u64) -> bool {
        self.tokens.get(hash).is_some_and(|token| token.is_for_metrics && now_ms < token.expires_ms)
    }
}

/// Why the ledger rejects a change of the receivers of alerts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ReceiverReason {
    TooMany,
    NotFound { name: String },
}

impl ReceiverReason {
    pub(crate) fn refusal(&self) -> Refusal {
        match self {
            Self::TooMany => {
                let message = format_args!("a cell has at most {MAX_RECEIVERS} receivers");
                Refusal::over_quota(message, "covey alert rm --receiver NAME")
            }
            Self::NotFound { name } => {
                let message = format_args!("there is no receiver `{name}`");
                Refusal::not_found(message, "`covey alert ls` lists them")
            }
        }
    }
}
