//! Formats alerts for users and receivers.

use api::{
    documents::List,
    observe::monitoring::{AlertItem, AlertStatus, Alerts, ReceiverItem, RuleItem},
};
use ledger::{ActiveRule, Alert, Ledger, ROOT, Receiver, Role, Subject};
use model::ids::Principal;
use serde_json::{Value, json};

use super::needs_notification;
use crate::text::rfc3339;

/// Alertmanager resolves an alert unless it is sent again within this many milliseconds.
const VALID_FOR_MS: u64 = 15 * 60_000;

/// Returns the short name of a subject.
pub(super) fn subject(subject: &Subject) -> String {
    match subject {
        Subject::Job(job) => job.to_string(),
        Subject::Node(name) | Subject::Cell(name) => name.clone(),
        Subject::Others(owner) => format!("{owner}/*"),
    }
}

/// Builds the webhook payload for an alert. `cell` is the cell's name.
pub fn item(cell: &str, id: &str, alert: &Alert) -> AlertItem {
    let key = &alert.key;
    let episode = alert.episode.as_ref();
    let (status, word, cause) = match episode {
        Some(episode) if episode.ended_ms.is_some() => {
            (AlertStatus::Resolved, "resolved", episode.text.clone())
        }
        Some(episode) => (AlertStatus::Firing, "firing", episode.text.clone()),
        None => (AlertStatus::Pending, "pending", String::new()),
    };
    let subject = subject(&key.subject);
    let since_ms = episode.map(|it| it.since_ms).or(alert.pending.map(|it| it.since_ms));
    AlertItem {
        id: id.into(),
        status: status.into(),
        cell: cell.into(),
        rule: key.rule.clone(),
        owner: key.audience().into(),
        job: if let Subject::Job(job) = &key.subject { Some(job.name.clone()) } else { None },
        node: if let Subject::Node(node) = &key.subject { Some(node.clone()) } else { None },
        severity: episode.map(|episode| episode.severity.into()),
        text: format!("{word}: {} ({subject} in {cell}): {cause}", key.rule).trim_end_matches(": ").into(),
        subject,
        cause,
        since: rfc3339(since_ms.unwrap_or(0)),
        ended: episode.and_then(|episode| episode.ended_ms).map(rfc3339),
    }
}

/// Builds the Alertmanager payload for an alert. Alertmanager identifies alerts by their labels, so the
/// labels must not change while the alert fires. `now_ms` is Unix time.
pub fn for_alertmanager(item: &AlertItem, now_ms: u64) -> Value {
    let mut labels = json!({"alertname": item.rule, "id": item.id, "cell": item.cell, "owner": item.owner});
    let severity = item.severity.as_ref().map(ToString::to_string);
    for (name, value) in [("job_name", &item.job), ("node", &item.node), ("severity", &severity)] {
        if let Some(value) = value {
            labels[name] = json!(value);
        }
    }
    let ends = item.ended.clone().unwrap_or_else(|| rfc3339(now_ms + VALID_FOR_MS));
    let annotations = json!({"summary": format!("{}: {}", item.subject, item.cause)});
    json!({"labels": labels, "annotations": annotations, "startsAt": item.since, "endsAt": ends})
}

/// The name of a ledger's cell.
pub fn cell_name(ledger: &Ledger) -> &str {
    ledger.cell.as_ref().map_or("", |cell| &cell.name)
}

/// Builds the output of `covey cell alert ls`, limited to what `reader` may see. The items are added to the list
/// `empty`.
pub fn list(ledger: &Ledger, reader: &Principal, empty: List<AlertItem>) -> Alerts {
    let readable = |alert: &Alert| alert.key.is_public() || ledger.may_read(reader, alert.key.audience());
    let alerts = ledger.alerts.alerts.iter().filter(|(_, alert)| readable(alert));
    let mut items: Vec<AlertItem> = alerts.map(|(id, alert)| item(cell_name(ledger), id, alert)).collect();
    items.sort_by_cached_key(|it| (it.status.known().copied(), it.rule.clone(), it.subject.clone()));
    let is_shown = |rule: &ActiveRule| {
        rule.owner == ROOT && rule.rule.job.is_none() || ledger.may_read(reader, &rule.owner)
    };
    let rule = |ActiveRule { owner, rule, source }| RuleItem {
        error: ledger.check_rule(&owner, &rule).err().map(|refusal| refusal.message),
        condition: rule.to_string(),
        owner,
        name: rule.name,
        job: rule.job,
        source: source.into(),
    };
    let is_admin = ledger.role(reader) == Some(Role::Admin);
    let receiver = |(name, it): (&String, &Receiver)| ReceiverItem {
        origin: is_admin.then(|| it.origin.clone()),
        ..receiver(ledger, name, it)
    };
    Alerts {
        list: List { items, ..empty },
        rules: ledger.alert_rules().into_iter().filter(is_shown).map(rule).collect(),
        receivers: ledger.settings.alerts.receivers.iter().map(receiver).collect(),
    }
}

/// The state of a receiver, without its origin.
pub fn receiver(ledger: &Ledger, name: &str, receiver: &Receiver) -> ReceiverItem {
    let key = receiver.key(name);
    let failure = ledger.alerts.failures.get(&key);
    ReceiverItem {
        name: name.into(),
        kind: receiver.kind.into(),
        origin: None,
        owners: receiver.owners.clone(),
        waiting: ledger
            .alerts
            .alerts
            .values()
            .filter(|alert| needs_notification(alert, &key, receiver))
            .count() as u32,
        error: failure.map(|failure| failure.text.clone()),
        failing_since: failure.map(|failure| rfc3339(failure.since_ms)),
    }
}
