#![allow(clippy::unwrap_used)]

use ledger::{Command, Entry, Ledger, Sealed};
use model::{
    ids::{CellId, JobKey},
    job::monitoring::ReceiverKind,
    problem::{Problem, ProblemKind},
};

use super::{
    observe::{Affected, Figures, observe},
    *,
};

fn job(owner: &str, name: &str) -> JobKey {
    JobKey { owner: owner.into(), name: name.into() }
}

fn seen(job: JobKey, sign: Sign) -> Observation {
    let key = AlertKey { owner: "root".into(), rule: "slow".into(), subject: Subject::Job(job) };
    Observation { key, sign, for_ms: 60_000, severity: AlertSeverity::Warning, text: "it is slow".into() }
}

fn receivers(owners: &[&str]) -> BTreeMap<String, Receiver> {
    let url = Sealed { authority: CellId("c".into()), text: String::new() };
    let owners = owners.iter();
    let kind = ReceiverKind::Webhook;
    let owners = owners.map(ToString::to_string).collect();
    [("ops".to_owned(), Receiver { kind, url, origin: String::new(), owners, index: 1 })].into()
}

/// A placer with its ledger and one webhook.
struct World {
    tracker: Tracker,
    ledger: Ledger,
    receivers: BTreeMap<String, Receiver>,
    is_down: bool,
    is_complete: bool,
}

impl World {
    fn new() -> World {
        let mut ledger = Ledger::at_newest_level();
        let cell = Command::CreateCell { cell: CellId("c".into()), name: "home".into(), generation: 1 };
        ledger.apply(1, &Entry::new(None, 0, cell));
        World {
            tracker: Tracker::default(),
            ledger,
            receivers: receivers(&[]),
            is_down: false,
            is_complete: true,
        }
    }

    /// Runs one round. Returns the status and id of each alert that the webhook receives.
    fn round(&mut self, seconds: u64, seen: Vec<Observation>) -> Vec<(String, String)> {
        self.tracker.update("c", seen, self.is_complete, seconds * 1000);
        let mut due = self.tracker.due("ops", &self.receivers["ops"], false);
        due.retain(|_| !self.is_down);
        self.tracker.delivered("ops@1", &due, self.is_down.then(|| "refused".into()), seconds * 1000);
        self.tracker.prune(&self.receivers);
        while let Some(step) = self.tracker.step(&self.ledger.alerts) {
            self.ledger.apply(self.ledger.applied + 1, &Entry::new(None, 0, Command::Monitoring(step)));
        }
        due.iter()
            .map(|(id, alert)| (messages::item("home", id, alert).status.to_string(), id.clone()))
            .collect()
    }

    /// Runs one round with at most one sign about one job, and returns the alert's status.
    fn sees(&mut self, seconds: u64, sign: Option<Sign>) -> String {
        let all = sign.map(|sign| seen(job("ann", "web"), sign));
        let id = seen(job("ann", "web"), Sign::Problem).key.id("c");
        let sent = self.round(seconds, all.into_iter().collect());
        sent.into_iter().inspect(|(_, sent)| assert_eq!(*sent, id)).map(|(status, _)| status).collect()
    }

    fn fail_over(&mut self) {
        self.tracker = Tracker::new(AlertState::clone(&self.ledger.alerts));
    }
}

#[test]
fn an_alert_fires_once_and_is_resolved_although_each_round_has_another_placer() {
    let mut world = World::new();
    for (seconds, sent) in [(0, ""), (59, ""), (60, "firing"), (62, "")] {
        assert_eq!(world.sees(seconds, Some(Sign::Problem)), sent, "{seconds}");
        world.fail_over();
    }
    let applied = world.ledger.applied;
    assert_eq!(
        [world.sees(64, None), world.sees(66, Some(Sign::Problem)), world.sees(75, None)],
        ["", "", ""]
    );
    assert_eq!(world.ledger.applied, applied, "an alert that stays costs no entries");
    assert_eq!([world.sees(85, None), world.sees(87, None)], ["resolved", ""]);
    assert_eq!(*world.ledger.alerts, AlertState::default());
}

#[test]
fn missing_figures_are_no_sign_of_health() {
    let mut world = World::new();
    let silent = Some(Sign::NoFigure { is_fault: false });
    assert_eq!([world.sees(0, silent), world.sees(500, silent)], ["", ""]);
    assert_eq!(world.sees(1_000, Some(Sign::Above { held_ms: 20_000 })), "");
    world.fail_over();
    assert_eq!([world.sees(1_039, silent), world.sees(1_040, silent)], ["", "firing"]);
    assert_eq!([world.sees(1_050, silent), world.sees(2_000, silent)], ["", ""]);
    assert_eq!(
        [world.sees(2_010, Some(Sign::Within)), world.sees(2_020, Some(Sign::Within))],
        ["", "resolved"]
    );

    let none = Some(Sign::NoFigure { is_fault: true });
    assert_eq!([world.sees(3_000, none), world.sees(3_002, Some(Sign::Within))], ["", ""]);
    assert_eq!(
        [world.sees(3_004, none), world.sees(3_123, none), world.sees(3_124, none)],
        ["", "", "firing"]
    );
}

#[test]
fn without_a_placer_alerts_fire_and_the_next_placer_resolves_them() {
    let mut alone = World { is_complete: false, ..World::new() };
    let mut placer = World::new();
    assert_eq!(alone.sees(100, Some(Sign::Above { held_ms: 60_000 })), "firing");
    assert_eq!([alone.sees(110, None), alone.sees(900, None)], ["", ""]);
    placer.tracker.adopt(alone.tracker.firing());
    assert_eq!([placer.sees(902, None), placer.sees(912, None)], ["", "resolved"]);
}

#[test]
fn a_receiver_that_is_down_for_a_day_costs_bounded_memory_and_then_gets_the_latest() {
    let mut world = World { is_down: true, ..World::new() };
    // Different jobs have problems each minute.
    for minute in 0..70 {
        let jobs = (0..20).map(|n| job(&format!("o{n}"), &format!("j{minute}")));
        let now: Vec<_> = jobs.map(|job| seen(job, Sign::Above { held_ms: 60_000 })).collect();
        world.round(minute * 1_235 + 100, now.clone());
        world.round(minute * 1_235 + 110, now);
    }
    assert_eq!(world.ledger.alerts.alerts.len(), MAX_RESOLVED + 20);
    assert_eq!(world.ledger.alerts.failures["ops@1"].since_ms, 100_000);
    world.is_down = false;
    let sent = world.round(86_500, Vec::new());
    assert_eq!(
        (sent.len(), sent[0].0.as_str(), sent[20].0.as_str()),
        (MAX_RESOLVED + 20, "firing", "resolved")
    );
    assert!(world.ledger.alerts.failures.is_empty() && world.ledger.alerts.alerts.len() == 20);
}

#[test]
fn the_many_problems_of_one_owner_do_not_silence_another() {
    let mut world = World { receivers: receivers(&["ann"]), ..World::new() };
    let jobs = (0..500).map(|n| job("eve", &format!("j{n}"))).chain([job("ann", "web")]);
    let all: Vec<_> = jobs.map(|job| seen(job, Sign::Problem)).collect();
    world.round(0, all.clone());
    assert_eq!(world.round(60, all.clone()), [("firing".to_owned(), all[500].key.id("c"))]);
    assert_eq!(world.tracker.firing().len(), MAX_SUBJECTS + 2);
}

#[test]
fn problems_that_covey_why_joins_have_an_alert_for_each_job_and_node() {
    let problem = |kind: ProblemKind, jobs: &[JobKey], nodes: &[&str]| Affected {
        problem: Problem { kind, ..Problem::default() },
        jobs: jobs.iter().cloned().collect(),
        nodes: nodes.iter().map(ToString::to_string).collect(),
        is_of_jobs: nodes.is_empty(),
    };
    let problems = [
        problem(ProblemKind::NodesGone, &[job("ann", "db")], &["h1", "h2"]),
        problem(ProblemKind::NoMajority, &[], &["h1", "h2"]),
        problem(ProblemKind::Pending, &[job("ann", "web"), job("eve", "web")], &[]),
    ];
    let ledger = World::new().ledger;
    let named = |it: Observation| (it.key.rule, messages::subject(&it.key.subject));
    let mut rules = ledger.alert_rules();
    let subjects = |rules: &[_]| -> Vec<String> {
        let all = observe(&ledger, rules, &problems, &Figures::default()).into_iter().map(named);
        all.map(|(rule, subject)| format!("{rule} {subject}")).collect()
    };
    let of_root =
        ["no-placer cell", "node-gone h1", "node-gone h2", "job-pending ann/web", "job-pending eve/web"];
    assert_eq!(subjects(&rules), of_root);
    rules.iter_mut().for_each(|rule| rule.owner = "ann".into());
    assert_eq!(subjects(&rules), of_root[..4]);
    rules.iter_mut().for_each(|rule| rule.rule.job = Some("db".into()));
    assert_eq!(subjects(&rules), ["node-gone ann/db"]);
}

#[test]
fn rules_may_name_exactly_the_kinds_of_problems() {
    for name in ProblemKind::category_names() {
        let kind: ProblemKind = serde_json::from_value(name.into()).unwrap();
        assert_eq!(kind.category().to_string(), name);
    }
    assert!(!ProblemKind::category_names().contains(&"disk"));
    assert_eq!(ProblemKind::Disk.category(), ProblemKind::Finding);
}

#[test]
fn the_time_above_the_limit_outlasts_a_restart_of_the_agent_that_reads_it() {
    let mut world = World::new();
    let above = |held_ms| Some(Sign::Above { held_ms });
    let sent = [world.sees(140, above(40_000)), world.sees(150, above(0)), world.sees(160, above(10_000))];
    assert_eq!(sent, ["", "", "firing"]);
}

#[test]
fn a_rule_that_does_not_hold_does_not_silence_another_of_its_name() {
    let both = || [Sign::Within, Sign::Problem].map(|sign| seen(job("ann", "web"), sign)).to_vec();
    let mut world = World::new();
    assert_eq!([0, 30, 60].map(|seconds| world.round(seconds, both()).len()), [0, 0, 1]);
}
