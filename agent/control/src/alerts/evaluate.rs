//! Evaluates alert rules.
//!
//! Normally the placer does this, and stores the alerts in the ledger. While there is no placer, the first
//! live voter stands in: it fires alerts but resolves none, and hands them over to the next placer.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use agent_core::{
    explain::summary::Survey,
    monitoring::alerts::{
        Observation, Tracker, messages,
        observe::{Affected, Figures, nodes_with, observe},
        proxy_rules::ProxyRules,
    },
    place::PlacerCore,
};
use agent_member::journal::{of_cell, of_job, of_node};
use api::EventRecord;
use host::{clock, sync::locked, ticks::tick};
use ledger::{ActiveRule, Alert, AlertState, Command, Ledger, RuleSource, Subject};
use model::{
    error::{ErrorCode, Refusal},
    ids::{Activation, JobKey, NodeId},
};
use tokio::time::{Instant, timeout};
use wire::peer_request::monitoring;

use super::{Alerts, deliver::Deliveries, proxy_limits::read_rules};
use crate::survey::{self, reports};

const ROUND_INTERVAL: Duration = Duration::from_secs(2);
/// Each node adds this much to the interval between evaluations, so a large cell is evaluated less often.
const INTERVAL_PER_NODE: Duration = Duration::from_millis(5);
/// A voter stands in once no placer has responded for this long.
const STAND_IN_AFTER: Duration = Duration::from_secs(6);
/// The timeout for another node's response, and for committing a ledger entry.
const TIMEOUT: Duration = Duration::from_millis(1_500);
/// The maximum number of alerts that other nodes can hand over between two rounds.
const MAX_HANDED_OVER: usize = 10_000;

/// The alerts that other nodes have handed over to this one. `None` unless this node evaluates the rules as
/// the placer.
#[derive(Default)]
pub(crate) struct HandOver(Mutex<Option<BTreeMap<String, Alert>>>);

impl HandOver {
    pub(super) fn take(&self, alerts: BTreeMap<String, Alert>) -> Result<(), Refusal> {
        let mut taken = locked(&self.0);
        let taken =
            taken.as_mut().ok_or_else(|| Refusal::new(ErrorCode::Conflict, "it is not the placer", None))?;
        let room = MAX_HANDED_OVER.saturating_sub(taken.len());
        taken.extend(alerts.into_iter().take(room));
        Ok(())
    }
}

/// The state of the cell that the rules are evaluated against.
struct Assessment {
    problems: Vec<Affected>,
    /// The nodes to query for metrics, each with its jobs.
    nodes: BTreeMap<NodeId, BTreeSet<JobKey>>,
    /// Whether every node has either reported or is gone.
    is_complete: bool,
}

struct Evaluator<'a> {
    alerts: &'a Alerts,
    /// The alert state, or `None` while another node evaluates the rules.
    tracker: Option<Tracker>,
    /// The placer activation that the tracker's state belongs to.
    activation: Option<Activation>,
    placer_seen: Instant,
    next_assessment: Instant,
    deliveries: Deliveries,
    proxy_rules: ProxyRules,
}

/// Evaluates the rules for the lifetime of the agent. No timer runs while the cell has no rules and no
/// receivers.
pub(crate) async fn run(alerts: Arc<Alerts>) {
    let cell = &alerts.cell;
    loop {
        cell.wait_until(|| cell.state().uses_alerts()).await;
        let mut evaluator = Evaluator {
            alerts: &alerts,
            tracker: None,
            activation: None,
            placer_seen: Instant::now(),
            next_assessment: Instant::now(),
            deliveries: Deliveries::default(),
            proxy_rules: ProxyRules::default(),
        };
        while cell.state().uses_alerts() {
            evaluator.round().await;
            tick(ROUND_INTERVAL).await;
        }
        *locked(&alerts.hand_over.0) = None;
    }
}

impl Evaluator<'_> {
    async fn round(&mut self) {
        let alerts = self.alerts;
        let cell = &self.alerts.cell;
        let activation = match cell.has_quorum() {
            true => alerts.placer.read(|core| core.activation()).await.flatten(),
            false => None,
        };
        let handed =
            std::mem::replace(&mut *locked(&alerts.hand_over.0), activation.map(|_| BTreeMap::new()));
        let from_ledger = || Tracker::new(AlertState::clone(&cell.state().alerts));
        if activation.is_some() && activation != self.activation {
            let own = self.tracker.take().map(|tracker| tracker.firing()).unwrap_or_default();
            self.tracker.insert(from_ledger()).adopt(own);
            self.activation = activation;
        }
        if let Some(tracker) = &mut self.tracker {
            tracker.adopt(handed.unwrap_or_default());
            self.deliveries.collect(tracker);
        }
        if activation.is_some() {
            self.placer_seen = Instant::now();
        } else if !self.stands_in().await {
            return;
        }
        let ledger = cell.state();
        let tracker = self.tracker.get_or_insert_with(from_ledger);
        if Instant::now() >= self.next_assessment
            && let Some((seen, is_complete)) =
                evaluate(alerts, &ledger, &mut self.proxy_rules, activation.is_some()).await
        {
            self.next_assessment = Instant::now() + INTERVAL_PER_NODE * ledger.roster.len() as u32;
            let id = ledger.cell.as_ref().map_or("", |cell| &cell.id.0);
            for alert in tracker.update(id, seen, is_complete, clock::now().wall_ms) {
                alerts.journal.add(event(&ledger, &alert.key.id(id), &alert));
            }
        }
        tracker.prune(&ledger.settings.alerts.receivers);
        // Commit the alerts before sending them, so that the next placer can resolve them.
        if let Some(step) = activation.and_then(|_| tracker.step(&ledger.alerts)) {
            // Alerts must be sent even without a quorum. The next round retries the commit.
            let _ = timeout(TIMEOUT + cell.commit_allowance(), cell.propose(Command::Monitoring(step))).await;
        }
        self.deliveries.start(tracker, &ledger, &alerts.identity);
    }

    /// Whether this node must evaluate the rules although it is not the placer. If there is a placer, hands
    /// this node's alerts over to it.
    async fn stands_in(&mut self) -> bool {
        let cell = &self.alerts.cell;
        let identity = &self.alerts.identity;
        let me = cell.me();
        let voters = cell.ledger.voters();
        let first = voters.iter().copied().find(|voter| cell.peers.is_alive(*voter));
        // Only holders of the authority's key can decrypt the URLs. With a single voter, a second node holds
        // the key too, and it may not know any voter.
        let has_key = voters.contains(&me) || identity.authority_key().is_ok_and(|key| key.is_some());
        let is_concerned = has_key || self.tracker.is_some();
        let mut has_placer = !is_concerned;
        if let Some(placer) = cell.placer().filter(|placer| is_concerned && *placer != me) {
            let alerts = self.tracker.as_ref().map(Tracker::firing).unwrap_or_default();
            let request = monitoring::ask::TakeAlerts(alerts);
            has_placer = cell.peers.ask_within(placer, &request, TIMEOUT).await.is_ok();
        }
        if has_placer {
            self.tracker = None;
            self.proxy_rules = ProxyRules::default();
            self.activation = None;
            self.placer_seen = Instant::now();
        }
        self.placer_seen.elapsed() >= STAND_IN_AFTER
            && has_key
            && first.is_none_or(|first| first == me)
            && identity.identity().removed.is_none()
    }
}

/// Evaluates the rules. Returns the observations and whether all nodes were covered, or `None` if this node
/// has just lost its role.
async fn evaluate(
    alerts: &Alerts,
    ledger: &Arc<Ledger>,
    proxy_rules: &mut ProxyRules,
    is_placer: bool,
) -> Option<(Vec<Observation>, bool)> {
    let mut rules = ledger.alert_rules();
    let has_receiver = !ledger.settings.alerts.receivers.is_empty();
    rules.retain(|rule| has_receiver || rule.source != RuleSource::Default);
    let jobs: BTreeSet<JobKey> =
        rules.iter().filter(|it| it.rule.is_about_metric()).filter_map(ActiveRule::job).collect();
    let assessment = match is_placer {
        true => as_placer(alerts, jobs).await?,
        false => without_placer(alerts, ledger, jobs).await?,
    };
    let figures = figures(alerts, assessment.nodes).await;
    let mut seen = observe(ledger, &rules, &assessment.problems, &figures);
    let is_running = |job: JobKey| ledger.jobs.get(&job).is_some_and(|record| !record.is_ended());
    proxy_rules.set_rules(rules.iter().filter(|rule| rule.job().is_some_and(is_running)));
    read_rules(alerts, proxy_rules).await;
    seen.extend(proxy_rules.observations());
    if !is_placer {
        let name = alerts.cell.own_name();
        seen.iter_mut().for_each(|one| one.text += &format!(" (as {name} sees it)"));
    }
    Some((seen, assessment.is_complete))
}

async fn as_placer(alerts: &Alerts, jobs: BTreeSet<JobKey>) -> Option<Assessment> {
    let survey = survey::fresh(&alerts.surveyor).await?;
    let read =
        move |core: &PlacerCore| core.view().map(|(_, view)| (nodes_with(view, &jobs), view.all_reported()));
    let (nodes, is_complete) = alerts.placer.read(read).await??;
    Some(Assessment { problems: survey.affected(), nodes, is_complete })
}

async fn without_placer(alerts: &Alerts, ledger: &Arc<Ledger>, jobs: BTreeSet<JobKey>) -> Option<Assessment> {
    let parts = reports::collect_reports(&alerts.surveyor, TIMEOUT).await.ok()?;
    let seen = reports::cell_view(&alerts.cell, ledger.clone(), true);
    let core = PlacerCore::from_node_reports(ledger.clone(), parts, seen.now);
    let problems = Survey::new(&core, seen)?.affected();
    let nodes = nodes_with(core.view()?.1, &jobs);
    Some(Assessment { problems, nodes, is_complete: false })
}

async fn figures(alerts: &Alerts, mut nodes: BTreeMap<NodeId, BTreeSet<JobKey>>) -> Figures {
    let cell = &alerts.cell;
    let mut all = Figures::default();
    let others = nodes.keys().copied().filter(|node| *node != cell.me());
    let mut asked = cell.peers.ask_each(others, &monitoring::ask::Figures, TIMEOUT);
    if nodes.contains_key(&cell.me()) {
        all.add(alerts.scraper.figures());
    }
    while let Some((node, answer)) = asked.next().await {
        match answer {
            Ok(figures) => all.add(figures),
            Err(_) => all.add_silent(&cell.name(node), nodes.remove(&node).unwrap_or_default()),
        }
    }
    all
}

/// The event of an alert that has fired, or was resolved.
fn event(ledger: &Ledger, id: &str, alert: &Alert) -> EventRecord {
    let kind = if alert.is_firing() { "alert_fired" } else { "alert_resolved" };
    let text = messages::item(messages::cell_name(ledger), id, alert).text;
    let mut event = match &alert.key.subject {
        Subject::Job(job) => of_job(kind, job, text),
        Subject::Node(node) => of_node(kind, node, text),
        Subject::Cell(_) | Subject::Others(_) => of_cell(kind, text),
    };
    event.owner = (!alert.key.is_public()).then(|| alert.key.audience().into());
    event.with_detail(vec![("id", id.into()), ("rule", alert.key.rule.as_str().into())])
}
