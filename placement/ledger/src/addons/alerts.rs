//! Alert rules, receivers, and the alerts that are firing. The placer stores the firing alerts so that the
//! next placer can continue and resolve them.

pub(crate) mod rules;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use model::{
    error::Refusal,
    ids::JobKey,
    job::monitoring::{AlertSeverity, ReceiverKind, Rule},
    util::text::hex,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::{
    Answer, Ledger, ROOT, Role, Sealed,
    access::principals::NewToken,
    answer::{CHANGED, store},
    context::Context,
    wording::excerpt,
};

pub use self::rules::{ActiveRule, RuleSource};

const MAX_RECEIVERS: usize = 32;

/// The entries about alerts and metrics.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Monitoring {
    /// Atomically creates or replaces receivers and an owner's rules.
    Set {
        owner: String,
        rules: Vec<Rule>,
        receivers: BTreeMap<String, Receiver>,
    },
    /// Deletes a rule, or disables a built-in rule.
    RemoveRule {
        owner: String,
        name: String,
    },
    RemoveReceiver {
        name: String,
    },
    /// Creates a token that may only read metrics. `hash` is the SHA-256 of its secret.
    Token {
        hash: String,
        ttl_ms: u64,
    },
    /// Sent by the placer to replace or delete alerts by id, and to record which receivers are failing.
    Step {
        alerts: BTreeMap<String, Option<Alert>>,
        failures: BTreeMap<String, DeliveryFailure>,
    },
}

impl Monitoring {
    /// Returns the owner if the entry changes only that owner's rules. All other entries require an admin.
    pub fn owner(&self) -> Option<&String> {
        match self {
            Monitoring::Set { owner, receivers, .. } if receivers.is_empty() => Some(owner),
            Monitoring::RemoveRule { owner, .. } => Some(owner),
            _ => None,
        }
    }
}

/// What `covey cell alert set` has stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct AlertSettings {
    /// Rules by owner and name. `None` disables a built-in rule.
    pub rules: BTreeMap<String, BTreeMap<String, Option<Rule>>>,
    pub receivers: BTreeMap<String, Receiver>,
}

/// Where alerts are sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Receiver {
    pub kind: ReceiverKind,
    /// Sealed, because a URL can contain a password or token.
    pub url: Sealed,
    /// The URL's scheme, host and port.
    pub origin: String,
    /// Restricts the receiver to alerts whose `AlertKey::audience` is listed here. If empty, it gets all
    /// alerts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub owners: Vec<String>,
    /// The index of the entry that set the URL.
    #[serde(default)]
    pub index: u64,
}

impl Receiver {
    /// Returns a key that distinguishes this receiver from earlier ones with the same name, so that a new URL
    /// is sent the alerts that are already firing.
    pub fn key(&self, name: &str) -> String {
        format!("{name}@{}", self.index)
    }

    /// Whether this receiver should get the alert.
    pub fn wants(&self, alert: &AlertKey) -> bool {
        self.owners.is_empty() || self.owners.iter().any(|owner| owner == alert.audience())
    }
}

/// The alerts of a cell.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AlertState {
    /// The alerts, keyed by `AlertKey::id`.
    pub alerts: BTreeMap<String, Alert>,
    /// The receivers whose last delivery failed, keyed by `Receiver::key`.
    pub failures: BTreeMap<String, DeliveryFailure>,
}

/// The state of one rule for one subject.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Alert {
    pub key: AlertKey,
    /// Set while the condition holds but has not yet held for long enough.
    pub pending: Option<PendingAlert>,
    /// Set while the alert is firing, and afterwards until every receiver knows that it was resolved.
    pub episode: Option<Episode>,
}

impl Alert {
    /// Whether the alert has fired and is not yet resolved.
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
    /// The node with this name.
    Node(String),
    /// The cell, or a part of it such as `quotas`.
    Cell(String),
    /// This owner's remaining jobs, or the remaining nodes, once a rule has reached its limit of individual
    /// alerts.
    Others(String),
}

impl AlertKey {
    /// Returns a stable id of 16 hex digits that is the same on every node. `cell` is the cell's id.
    pub fn id(&self, cell: &str) -> String {
        hex(&Sha256::digest(serde_json::to_vec(&(cell, self)).unwrap_or_default())[..8])
    }

    /// Returns the owner whom the alert concerns: the job's owner if there is one, otherwise the rule's
    /// owner.
    pub fn audience(&self) -> &str {
        match &self.subject {
            Subject::Job(JobKey { owner, .. }) | Subject::Others(owner) => owner,
            Subject::Node(_) | Subject::Cell(_) => &self.owner,
        }
    }

    /// Whether all users may see the alert. This is true for root's rules about nodes or the cell.
    pub fn is_public(&self) -> bool {
        self.owner == ROOT && matches!(self.subject, Subject::Node(_) | Subject::Cell(_))
    }
}

/// When a condition started to hold and when its alert will fire, in milliseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PendingAlert {
    pub since_ms: u64,
    pub due_ms: u64,
}

/// An alert from when it fires until it is resolved. Times are milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Episode {
    /// When the condition started to hold.
    pub since_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_ms: Option<u64>,
    pub severity: AlertSeverity,
    /// A description of the problem. A change to this field alone is not written to the ledger.
    pub text: String,
    /// The `Receiver::key` of each receiver that has been notified of the current state.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub told: BTreeSet<String>,
}

/// Why alerts cannot be delivered to a receiver.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeliveryFailure {
    /// When deliveries started to fail, in milliseconds since 1970.
    pub since_ms: u64,
    /// The error message, which omits the URL.
    pub text: String,
}

impl Ledger {
    pub(crate) fn apply_monitoring(
        &mut self,
        at: &Context<'_>,
        command: &Monitoring,
    ) -> Result<Answer, Refusal> {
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
                    let message = format_args!("a cell can have at most {MAX_RECEIVERS} receivers");
                    return Err(Refusal::over_quota(message, "covey cell alert rm --receiver NAME"));
                }
            }
            Monitoring::RemoveRule { owner, name } => rules::remove(&mut new, owner, name)?,
            Monitoring::RemoveReceiver { name } => {
                let message = format!("there is no receiver `{}`", excerpt(name));
                new.receivers
                    .remove(name)
                    .ok_or_else(|| Refusal::not_found(message, "`covey cell alert ls` lists them"))?;
            }
        }
        Ok(store(&mut self.settings.alerts, Arc::new(new)))
    }

    /// Creates a metrics token. It is stored as a token with zero uses, so `covey cell token ls` and `rm` see it
    /// but nobody can join or log in with it.
    fn metrics_token(&mut self, at: &Context<'_>, hash: &str, ttl_ms: u64) -> Result<Answer, Refusal> {
        let answer = self.token(at, &NewToken { hash, role: Role::Node, name: None, uses: 1, ttl_ms })?;
        if let Some(token) = self.tokens.get_mut(hash) {
            token.uses = 0;
            token.is_for_metrics = true;
        }
        Ok(answer)
    }

    /// Whether the token with this hash may read metrics at `now_ms`, in milliseconds since 1970.
    pub fn may_read_metrics(&self, hash: &str, now_ms: u64) -> bool {
        self.tokens.get(hash).is_some_and(|token| token.is_for_metrics && now_ms < token.expires_ms)
    }
}
