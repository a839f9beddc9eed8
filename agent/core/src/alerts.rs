//! Decides when alerts fire and are resolved, and what each receiver still has to get (docs/alerts.md). [`observe`] compares the
//! rules with the cell, and [`messages`] makes what people and receivers read.

pub mod messages;
pub mod observe;

use std::collections::{BTreeMap, BTreeSet};

use placement::{
    job::monitoring::AlertSeverity,
    ledger::{
        Alert, AlertKey, AlertState, DeliveryFailure, Episode, Monitoring, PendingAlert, Receiver, Subject,
        truncate,
    },
};

/// An alert is resolved when its condition has not held for this time, in milliseconds. So a task that moves does not resolve it.
const RESOLVE_AFTER_MS: u64 = 10_000;
/// A rule about a service fires when none of its tasks has had a figure for this time, in milliseconds.
const NO_FIGURE_MS: u64 = 120_000;
/// Of one rule about the jobs of one owner, or about nodes. All further subjects share one alert.
const MAX_SUBJECTS: usize = 20;
/// Resolved alerts that wait for a receiver. The oldest are dropped.
const MAX_RESOLVED: usize = 1_000;
/// Alerts in one entry of the ledger.
const MAX_STEP: usize = 200;
const MAX_TEXT_BYTES: usize = 700;

/// What a rule says about a subject now.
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
    /// A task's figure has been above the limit for so many milliseconds, by the clock of its node.
    Above { held_ms: u64 },
    /// All figures are within the limit.
    Within,
    /// Figures are missing. That is no sign of health: an alert stays, and the time above the limit continues. `is_fault`: there
    /// should be figures, and there is none at all.
    NoFigure { is_fault: bool },
}

/// The alerts of the node that evaluates them. The ledger follows this state, and sending does not wait for it.
#[derive(Debug, Default)]
pub struct Tracker {
    state: AlertState,
    /// By id: since when the condition of an alert does not hold.
    absent_since: BTreeMap<String, u64>,
}

impl Tracker {
    /// Continues from what the ledger has.
    pub fn new(state: AlertState) -> Tracker {
        Tracker { state, absent_since: BTreeMap::new() }
    }

    /// The alerts that fire, by id.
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

    /// Takes all that the rules say at one time, and returns the alerts that have fired or were resolved by that. `cell`: its id.
    /// `is_complete`: all nodes were seen; else nothing is resolved. `now_ms`: milliseconds since 1970.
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
            *subjects.entry(others(&alert.key)).or_default() += 1;
        }
        // A job's rule and its owner's may have one name, and so one alert. The one that holds counts.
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
                    let count = subjects.entry(others(&one.key)).or_default();
                    *count += 1;
                    if *count > MAX_SUBJECTS && sign == Sign::Problem {
                        let example = messages::subject(&one.key.subject);
                        one.text =
                            format!("the rule holds for more subjects, such as {example}: {}", one.text);
                        one.key = others(&one.key);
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

    /// The alerts whose state a receiver does not know, those that fire first. With `repeat` also all others that fire.
    pub fn due(&self, name: &str, receiver: &Receiver, repeat: bool) -> Vec<(String, Alert)> {
        let key = receiver.key(name);
        let is_due = |alert: &Alert| {
            is_untold(alert, &key, receiver) || repeat && alert.is_firing() && receiver.wants(&alert.key)
        };
        let due = self.state.alerts.iter().filter(|(_, alert)| is_due(alert));
        let mut due: Vec<_> = due.map(|(id, alert)| (id.clone(), alert.clone())).collect();
        due.sort_by_key(|(_, alert)| !alert.is_firing());
        due
    }

    /// Records what the receiver with this key has accepted, and why it has not accepted more.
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
            // It may have been resolved while the request was under way.
            if let Some(episode) = present.filter(|now| Some(times(now)) == sent.episode.as_ref().map(times))
            {
                episode.told.insert(key.into());
            }
        }
        let since_ms = self.state.failures.remove(key).map_or(now_ms, |before| before.since_ms);
        let failure = failure.map(|text| DeliveryFailure { since_ms, text: truncate(text, MAX_TEXT_BYTES) });
        self.state.failures.extend(failure.map(|failure| (key.to_owned(), failure)));
    }

    /// Forgets receivers that are gone, and resolved alerts that all receivers know.
    pub fn prune(&mut self, receivers: &BTreeMap<String, Receiver>) {
        let keys: BTreeMap<String, &Receiver> =
            receivers.iter().map(|(name, it)| (it.key(name), it)).collect();
        self.state.failures.retain(|key, _| keys.contains_key(key));
        let mut resolved = Vec::new();
        for alert in self.state.alerts.values_mut() {
            alert.episode.iter_mut().for_each(|episode| episode.told.retain(|key| keys.contains_key(key)));
            let is_awaited = keys.iter().any(|(key, receiver)| is_untold(alert, key, receiver));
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

    /// The entry that brings the ledger's state nearer to this one. None: they differ at most in figures.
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

/// Whether a receiver should know the alert's state, and does not.
fn is_untold(alert: &Alert, key: &str, receiver: &Receiver) -> bool {
    alert.episode.as_ref().is_some_and(|episode| !episode.told.contains(key)) && receiver.wants(&alert.key)
}

/// The alert that stands for this one if its rule has too many.
fn others(key: &AlertKey) -> AlertKey {
    AlertKey { subject: Subject::Others(key.audience().into()), ..key.clone() }
}

/// Returns whether the alert fires by this observation.
fn advance(alert: &mut Alert, seen: Observation, now_ms: u64) -> bool {
    let text = truncate(seen.text, MAX_TEXT_BYTES);
    if let Some(episode) = alert.episode.as_mut().filter(|episode| episode.ended_ms.is_none()) {
        // The cause says more than a figure that is missing for a moment.
        if !matches!(seen.sign, Sign::NoFigure { .. }) {
            episode.text = text;
        }
        return false;
    }
    let from = |since_ms: u64, wait_ms| PendingAlert { since_ms, due_ms: since_ms.saturating_add(wait_ms) };
    let pending = match (seen.sign, alert.pending) {
        // A node counts from zero again when its agent restarts.
        (Sign::Above { held_ms }, Some(pending))
            if pending == from(pending.since_ms, seen.for_ms)
                && pending.since_ms <= now_ms.saturating_sub(held_ms) =>
        {
            pending
        }
        (Sign::Above { held_ms }, _) => from(now_ms.saturating_sub(held_ms), seen.for_ms),
        // After a clock was set back, the time begins again.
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
