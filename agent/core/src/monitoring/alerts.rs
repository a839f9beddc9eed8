//! Decides when alerts fire and resolve, and which notifications each receiver is still owed
//! (docs/monitoring.md). [`observe`] evaluates the rules against the cell, and [`messages`] formats alerts for
//! users and receivers.

pub mod messages;
pub mod observe;
pub mod proxy_rules;

use std::collections::{BTreeMap, BTreeSet};

use ledger::{
    Alert, AlertKey, AlertState, DeliveryFailure, Episode, Monitoring, PendingAlert, Receiver, Subject,
};
use model::{job::monitoring::AlertSeverity, util::text::truncate};

/// An alert resolves once its condition has been false for this many milliseconds. The delay keeps it firing
/// while a task moves.
const RESOLVE_AFTER_MS: u64 = 10_000;
/// A metric rule on a service fires if none of its tasks has reported a value for this many milliseconds.
const NO_FIGURE_MS: u64 = 120_000;
/// The maximum number of subjects per rule, counted separately for each owner's jobs and for nodes. Any
/// further subjects share one alert.
const MAX_SUBJECTS: usize = 20;
/// The maximum number of resolved alerts that await delivery. Beyond that, the oldest are dropped.
const MAX_RESOLVED: usize = 1_000;
/// The maximum number of alerts in one ledger entry.
const MAX_STEP: usize = 200;
const MAX_TEXT_BYTES: usize = 700;

/// The result of evaluating one rule for one subject.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Observation {
    pub key: AlertKey,
    pub sign: Sign,
    /// The rule's `for`, in milliseconds.
    pub for_ms: u64,
    pub severity: AlertSeverity,
    pub text: String,
}

/// Whether the condition of a rule holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sign {
    /// The problem exists.
    Problem,
    /// A task's metric has been above the threshold for `held_ms`, as measured by its node.
    Above { held_ms: u64 },
    /// All values are within the threshold.
    Within,
    /// The metric has no data. This does not count as healthy: an existing alert stays open, and the time
    /// above the threshold keeps counting. `is_fault` is set if data is expected but no task reports any.
    NoFigure { is_fault: bool },
}

/// The alert state on the node that evaluates the rules. It is copied to the ledger asynchronously, so
/// notifications do not wait for a commit.
#[derive(Debug, Default)]
pub struct Tracker {
    state: AlertState,
    /// The time since which each alert's condition has been false, by alert id.
    absent_since: BTreeMap<String, u64>,
}

impl Tracker {
    /// Resumes from the state stored in the ledger.
    pub fn new(state: AlertState) -> Tracker {
        Tracker { state, absent_since: BTreeMap::new() }
    }

    /// Returns the firing alerts, by id.
    pub fn firing(&self) -> BTreeMap<String, Alert> {
        let firing = self.state.alerts.iter().filter(|(_, alert)| alert.is_firing());
        firing.map(|(id, alert)| (id.clone(), alert.clone())).collect()
    }

    /// Takes over alerts that another node has fired while there was no placer, so that they are resolved in time.
    pub fn adopt(&mut self, alerts: BTreeMap<String, Alert>) {
        for (id, alert) in alerts {
            if alert.is_firing() && !self.state.alerts.get(&id).is_some_and(Alert::is_firing) {
                self.state.alerts.insert(id, alert);
            }
        }
    }

    /// Applies one round of observations, and returns the alerts that fired or resolved as a result.
    ///
    /// `cell` is the cell's id, and `now_ms` is Unix time. Alerts resolve only if `is_complete` is set, which
    /// means that all nodes were observed.
    pub fn update(
        &mut self,
        cell: &str,
        mut seen: Vec<Observation>,
        is_complete: bool,
        now_ms: u64,
    ) -> Vec<Alert> {
        let mut changed = Vec::new();
        let mut present = BTreeSet::new();
        let mut subjects: BTreeMap<AlertKey, usize> = BTreeMap::new();
        for alert in self.state.alerts.values().filter(|alert| is_open(alert)) {
            *subjects.entry(overflow_key(&alert.key)).or_default() += 1;
        }
        // A job's rule and its owner's rule share an alert if they have the same name. The rule whose
        // condition holds takes precedence.
        seen.sort_by_key(|one| matches!(one.sign, Sign::Within | Sign::NoFigure { .. }));
        for mut one in seen {
            let mut id = one.key.id(cell);
            let known = self.state.alerts.get_mut(&id).filter(|alert| is_open(alert));
            match (one.sign, known) {
                (Sign::Within, Some(_)) if present.contains(&id) => continue,
                (Sign::Within, Some(alert)) => {
                    alert.pending = None;
                    continue;
                }
                (Sign::Within | Sign::NoFigure { is_fault: false }, None) => continue,
                (Sign::NoFigure { .. }, None) if !is_complete => continue,
                (_, Some(_)) => {}
                (sign, None) => {
                    let count = subjects.entry(overflow_key(&one.key)).or_default();
                    *count += 1;
                    if *count > MAX_SUBJECTS && sign == Sign::Problem {
                        let example = messages::subject(&one.key.subject);
                        one.text =
                            format!("the rule also fires for more subjects, such as {example}: {}", one.text);
                        one.key = overflow_key(&one.key);
                        id = one.key.id(cell);
                    }
                }
            }
            if present.insert(id.clone()) {
                let new = || Alert { key: one.key.clone(), pending: None, episode: None };
                let alert = self.state.alerts.entry(id).or_insert_with(new);
                changed.extend(advance(alert, one, now_ms).then(|| alert.clone()));
            }
        }
        let before = std::mem::take(&mut self.absent_since);
        for (id, alert) in &mut self.state.alerts {
            if !is_complete || !is_open(alert) || present.contains(id) {
                continue;
            }
            let since_ms = before.get(id).map_or(now_ms, |since| now_ms.min(*since));
            if now_ms - since_ms < RESOLVE_AFTER_MS {
                self.absent_since.insert(id.clone(), since_ms);
                continue;
            }
            alert.pending = None;
            if let Some(episode) = alert.episode.as_mut().filter(|episode| episode.ended_ms.is_none()) {
                episode.ended_ms = Some(since_ms.max(episode.since_ms));
                episode.told = BTreeSet::new();
                changed.push(alert.clone());
            }
        }
        changed
    }

    /// Returns the alerts whose current state has not been sent to the receiver, firing ones first. `repeat`
    /// also includes firing alerts that were already sent.
    pub fn due(&self, name: &str, receiver: &Receiver, repeat: bool) -> Vec<(String, Alert)> {
        let key = receiver.key(name);
        let is_due = |alert: &Alert| {
            needs_notification(alert, &key, receiver)
                || repeat && alert.is_firing() && receiver.wants(&alert.key)
        };
        let due = self.state.alerts.iter().filter(|(_, alert)| is_due(alert));
        let mut due: Vec<_> = due.map(|(id, alert)| (id.clone(), alert.clone())).collect();
        due.sort_by_key(|(_, alert)| !alert.is_firing());
        due
    }

    /// Records which alerts the receiver with this key accepted, and the error that stopped the delivery, if
    /// any.
    pub fn delivered(
        &mut self,
        key: &str,
        accepted: &[(String, Alert)],
        failure: Option<String>,
        now_ms: u64,
    ) {
        let times = |episode: &Episode| (episode.since_ms, episode.ended_ms);
        for (id, sent) in accepted {
            let present = self.state.alerts.get_mut(id).and_then(|alert| alert.episode.as_mut());
            // The alert may have resolved while the request was in flight.
            if let Some(episode) = present.filter(|now| Some(times(now)) == sent.episode.as_ref().map(times))
            {
                episode.told.insert(key.into());
            }
        }
        let since_ms = self.state.failures.remove(key).map_or(now_ms, |before| before.since_ms);
        let failure = failure.map(|text| DeliveryFailure { since_ms, text: truncate(text, MAX_TEXT_BYTES) });
        self.state.failures.extend(failure.map(|failure| (key.to_owned(), failure)));
    }

    /// Drops the state of removed receivers, and resolved alerts that have been delivered to all receivers.
    pub fn prune(&mut self, receivers: &BTreeMap<String, Receiver>) {
        let keys: BTreeMap<String, &Receiver> =
            receivers.iter().map(|(name, it)| (it.key(name), it)).collect();
        self.state.failures.retain(|key, _| keys.contains_key(key));
        let mut resolved = Vec::new();
        for alert in self.state.alerts.values_mut() {
            alert.episode.iter_mut().for_each(|episode| episode.told.retain(|key| keys.contains_key(key)));
            let is_awaited = keys.iter().any(|(key, receiver)| needs_notification(alert, key, receiver));
            match alert.episode.as_ref().and_then(|episode| episode.ended_ms) {
                Some(ended_ms) if is_awaited => resolved.push((ended_ms, alert)),
                Some(_) => alert.episode = None,
                None => {}
            }
        }
        resolved.sort_by_key(|(ended_ms, _)| std::cmp::Reverse(*ended_ms));
        resolved.into_iter().skip(MAX_RESOLVED).for_each(|(_, alert)| alert.episode = None);
        self.state.alerts.retain(|_, alert| alert.pending.is_some() || alert.episode.is_some());
    }

    /// Returns the next ledger entry that brings `stored` closer to the current state, or `None` if only
    /// metric values differ.
    pub fn step(&self, stored: &AlertState) -> Option<Monitoring> {
        let essence = |alert: &Alert| {
            let episode = alert.episode.as_ref().map(|it| (it.since_ms, it.ended_ms, it.told.clone()));
            (alert.pending.is_some(), episode)
        };
        let own = &self.state.alerts;
        let changed =
            own.iter().filter(|(id, alert)| stored.alerts.get(*id).map(essence) != Some(essence(alert)));
        let changed = changed.map(|(id, alert)| (id.clone(), Some(alert.clone())));
        let gone = stored.alerts.keys().filter(|id| !own.contains_key(*id)).map(|id| (id.clone(), None));
        let alerts: BTreeMap<_, _> = gone.chain(changed).take(MAX_STEP).collect();
        let failures = &self.state.failures;
        (!alerts.is_empty() || *failures != stored.failures)
            .then(|| Monitoring::Step { alerts, failures: failures.clone() })
    }
}

fn is_open(alert: &Alert) -> bool {
    alert.pending.is_some() || alert.is_firing()
}

/// Returns whether the receiver still needs to be notified of the alert's state.
fn needs_notification(alert: &Alert, key: &str, receiver: &Receiver) -> bool {
    alert.episode.as_ref().is_some_and(|episode| !episode.told.contains(key)) && receiver.wants(&alert.key)
}

/// Returns the key of the overflow alert that replaces `key` when its rule has too many subjects.
fn overflow_key(key: &AlertKey) -> AlertKey {
    AlertKey { subject: Subject::Others(key.audience().into()), ..key.clone() }
}

/// Applies an observation to an alert. Returns true if the alert starts firing.
fn advance(alert: &mut Alert, seen: Observation, now_ms: u64) -> bool {
    let text = truncate(seen.text, MAX_TEXT_BYTES);
    if let Some(episode) = alert.episode.as_mut().filter(|episode| episode.ended_ms.is_none()) {
        // Keep the original cause, which is more useful than a note about a brief gap in the data.
        if !matches!(seen.sign, Sign::NoFigure { .. }) {
            episode.text = text;
        }
        return false;
    }
    let from = |since_ms: u64, wait_ms| PendingAlert { since_ms, due_ms: since_ms.saturating_add(wait_ms) };
    let pending = match (seen.sign, alert.pending) {
        // Keep the earlier start time, because `held_ms` resets when the node's agent restarts.
        (Sign::Above { held_ms }, Some(pending))
            if pending == from(pending.since_ms, seen.for_ms)
                && pending.since_ms <= now_ms.saturating_sub(held_ms) =>
        {
            pending
        }
        (Sign::Above { held_ms }, _) => from(now_ms.saturating_sub(held_ms), seen.for_ms),
        // Keep waiting, unless the clock was set back, in which case the wait restarts.
        (_, Some(pending)) if pending.since_ms <= now_ms => pending,
        (Sign::NoFigure { .. }, _) => from(now_ms, NO_FIGURE_MS),
        (Sign::Problem | Sign::Within, _) => from(now_ms, seen.for_ms),
    };
    let fires = now_ms >= pending.due_ms;
    alert.pending = (!fires).then_some(pending);
    if fires {
        let since_ms = pending.since_ms;
        let severity = seen.severity;
        alert.episode = Some(Episode { since_ms, ended_ms: None, severity, text, told: BTreeSet::new() });
    }
    fires
}

#[cfg(test)]
mod tests;
