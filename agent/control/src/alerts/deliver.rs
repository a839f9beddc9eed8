//! Sends alerts to their receivers. There is no queue: each attempt sends those current alerts that the
//! receiver has not seen.

use std::{collections::BTreeMap, time::Duration};

use agent_core::monitoring::alerts::{Tracker, messages};
use agent_member::{identity::IdentityHandle, secrets};
use host::{clock, root_cause::root_cause};
use ledger::{Alert, Ledger, Receiver};
use model::{error::Refusal, job::monitoring::ReceiverKind};
use reqwest::{Client, Url, redirect::Policy};
use serde_json::{Value, json};
use tokio::{
    task::{JoinSet, spawn_blocking},
    time::Instant,
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The retry delay grows by this much with each further failure, up to `MAX_PAUSE`.
const RETRY_STEP: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(20);
/// How often firing alerts are resent to an Alertmanager, which forgets them when it restarts.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of alerts in one request to an Alertmanager.
const MAX_BATCH: usize = 100;
const ALERTMANAGER_PATH: &str = "/api/v2/alerts";

/// A receiver's key, the alerts that it accepted, and the error if it did not accept all of them.
type Outcome = (String, Vec<(String, Alert)>, Option<String>);

/// The delivery attempts in progress, at most one per receiver.
#[derive(Default)]
pub(super) struct Deliveries {
    running: JoinSet<Outcome>,
    /// The timers of each receiver, by its key.
    timers: BTreeMap<String, Timers>,
}

struct Timers {
    /// When the next attempt may start, or `None` while one is in progress.
    next_attempt: Option<Instant>,
    next_repeat: Instant,
    failures: u32,
}

impl Deliveries {
    /// Tells the tracker the results of the attempts that have ended.
    pub(super) fn collect(&mut self, tracker: &mut Tracker) {
        while let Some(ended) = self.running.try_join_next() {
            let Ok((key, accepted, failure)) = ended else {
                // We cannot tell which receiver's attempt panicked, so reset all timers.
                self.timers.clear();
                continue;
            };
            if let Some(timers) = self.timers.get_mut(&key) {
                timers.failures = if failure.is_some() { timers.failures.saturating_add(1) } else { 0 };
                let pause = (RETRY_STEP * timers.failures.saturating_sub(1)).min(MAX_PAUSE);
                timers.next_attempt = Some(Instant::now() + pause);
            }
            tracker.delivered(&key, &accepted, failure, clock::now().wall_ms);
        }
    }

    /// Starts an attempt for each receiver that has alerts pending.
    pub(super) fn start(&mut self, tracker: &Tracker, ledger: &Ledger, identity: &IdentityHandle) {
        let now = Instant::now();
        let mut before = std::mem::take(&mut self.timers);
        for (name, receiver) in &ledger.settings.alerts.receivers {
            let key = receiver.key(name);
            let new = Timers { next_attempt: Some(now), next_repeat: now, failures: 0 };
            let timers = self.timers.entry(key.clone()).or_insert(before.remove(&key).unwrap_or(new));
            if timers.next_attempt.is_none_or(|next| now < next) {
                continue;
            }
            let repeat = receiver.kind == ReceiverKind::Alertmanager
                && (now >= timers.next_repeat || timers.failures > 0);
            let due = tracker.due(name, receiver, repeat);
            if due.is_empty() {
                continue;
            }
            timers.next_attempt = None;
            if repeat {
                timers.next_repeat = now + REPEAT_INTERVAL;
            }
            let receiver = receiver.clone();
            let identity = identity.clone();
            let cell = messages::cell_name(ledger).to_owned();
            self.running.spawn(async move {
                let mut accepted = Vec::new();
                let failure = send(receiver, identity, &cell, &due, &mut accepted).await.err();
                (key, accepted, failure.map(|why| why.message))
            });
        }
    }
}

/// Sends alerts to one receiver. An alert that the receiver rejects does not hold up the others.
async fn send(
    receiver: Receiver,
    identity: IdentityHandle,
    cell: &str,
    alerts: &[(String, Alert)],
    accepted: &mut Vec<(String, Alert)>,
) -> Result<(), Refusal> {
    let kind = receiver.kind;
    let (client, url) =
        spawn_blocking(move || connect(&receiver, &identity)).await.map_err(Refusal::failed)??;
    let mut result = Ok(());
    for batch in alerts.chunks(if kind == ReceiverKind::Webhook { 1 } else { MAX_BATCH }) {
        let mut items = batch.iter().map(|(id, alert)| messages::item(cell, id, alert));
        let body: Value = match kind {
            ReceiverKind::Webhook => json!(items.next()),
            ReceiverKind::Alertmanager => {
                items.map(|it| messages::for_alertmanager(&it, clock::now().wall_ms)).collect()
            }
        };
        // Only the status matters, so the response body is not read.
        let status = client.post(url.clone()).json(&body).send().await.map_err(describe)?.status();
        if status.is_success() {
            accepted.extend_from_slice(batch);
            continue;
        }
        result = Err(Refusal::failed(format!("it answered {status}")));
        if !status.is_client_error() || status == reqwest::StatusCode::TOO_MANY_REQUESTS {
            break;
        }
    }
    result
}

/// Decrypts a receiver's URL, and builds an HTTP client for it. Blocks, because it reads files.
fn connect(receiver: &Receiver, identity: &IdentityHandle) -> Result<(Client, Url), Refusal> {
    if secrets::is_value_lost(identity, &receiver.url) {
        let message = "its URL was lost with the cell's earlier authority, and must be set again";
        return Err(Refusal::failed(message));
    }
    let text = secrets::open(identity, &receiver.url)?;
    let mut url = Url::parse(&String::from_utf8_lossy(&text))
        .map_err(|why| Refusal::invalid(format!("its URL is not valid: {why}")))?;
    if receiver.kind == ReceiverKind::Alertmanager && !url.path().ends_with(ALERTMANAGER_PATH) {
        let path = format!("{}{ALERTMANAGER_PATH}", url.path().trim_end_matches('/'));
        url.set_path(&path);
    }
    let client = Client::builder()
        // A receiver must not redirect the agent to the node's loopback or to a cloud's metadata service.
        .redirect(Policy::none())
        // With plain HTTP there is nothing to verify, and this machine needs no root certificates.
        .tls_danger_accept_invalid_certs(url.scheme() == "http")
        .timeout(REQUEST_TIMEOUT)
        .user_agent(concat!("covey/", env!("CARGO_PKG_VERSION")));
    Ok((client.build().map_err(describe)?, url))
}

/// Describes an error by its root cause, without revealing the URL.
fn describe(error: reqwest::Error) -> Refusal {
    if error.is_timeout() {
        return Refusal::failed(format!("no response within {} s", REQUEST_TIMEOUT.as_secs()));
    }
    let cause = root_cause(&error.without_url());
    // This TLS error lists host names, and only admins may see a receiver's host.
    if cause.contains("not valid for name") {
        return Refusal::failed("its certificate is for another host name");
    }
    Refusal::failed(cause.replace(char::is_control, " "))
}
