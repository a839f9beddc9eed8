//! The keys `metrics` and `alert`, and alerts in the ledger.

use ledger::{
    Alert, AlertKey, Answer, Command, DeliveryFailure, Entry, Episode, Ledger, Monitoring, PendingAlert,
    Receiver, Sealed, Subject,
};
use model::{
    ids::{CellId, Principal},
    job::{
        Job,
        monitoring::{AlertFile, AlertSeverity, ReceiverKind},
    },
};
use serde_json::{Value, json};

use crate::{
    formats::frozen,
    jobs::document::is_same_version,
    world::{World, job, three},
};

fn task() -> Value {
    json!({"image": "hello:1", "ports": ["http"], "metrics": {"http": "/m", "port": "http", "keep": ["up"]}})
}

fn cell() -> World {
    let mut world = three();
    world.submit("ann", "web", json!({"task": task()})).submit("ann", "plain", json!({}));
    world
}

/// Applies a command and returns `changed`, `same` or the error message.
fn apply(ledger: &mut Ledger, command: Monitoring) -> String {
    match ledger.apply(ledger.applied + 1, &Entry::new(None, 0, Command::Monitoring(command))) {
        Answer::Done { changed, .. } => if changed { "changed" } else { "same" }.into(),
        Answer::Refused(rejection) => rejection.to_string(),
    }
}

fn set(owner: &str, rules: Value) -> Monitoring {
    let rules = AlertFile::from_document(&json!({"alert": rules})).unwrap().rules;
    Monitoring::Set { owner: owner.into(), rules, receivers: Default::default() }
}

#[test]
fn mistakes_in_rules_and_receivers_are_named() {
    for (document, why) in [
        (json!({}), "the document has no [[alert]] and no [[receiver]]"),
        (json!({"alert": [{"name": "a"}]}), "`alert[0].metric` is missing"),
        (json!({"alert": [{"name": "a", "metric": "m", "above": 1}]}), "`alert[0].job` is missing"),
        (
            json!({"alert": [{"name": "a", "problem": "failng"}]}),
            "`alert[0].problem` is not a kind of problem: `failng`",
        ),
        (json!({"alert": [{"name": "a", "problem": "failing", "above": 1}]}), "`alert[0].problem` excludes"),
        (
            json!({"alert": [{"name": "a", "problem": "failed"}, {"name": "a", "problem": "failed"}]}),
            "`alert[1]` repeats",
        ),
        (json!({"receiver": [{"name": "a"}]}), "`receiver[0]` must have one of"),
        (
            json!({"receiver": [{"name": "a", "webhook": "file:///s3cret"}]}),
            "`receiver[0].webhook` must be a URL",
        ),
    ] {
        let message = AlertFile::from_document(&document).err().unwrap().message;
        assert!(message.starts_with(why) && !message.contains("s3cret"), "{message}");
    }
    let with_rule =
        |task| json!({"name": "web", "task": task, "alert": [{"name": "a", "metric": "m", "above": 1}]});
    let refused = |document| Job::from_submission(&document).unwrap_err().message;
    assert_eq!(
        refused(with_rule(json!({"image": "a"}))),
        "`alert` has the rule `a` about a metric, but no task has any"
    );
    assert!(
        refused(with_rule(json!({"image": "a", "metrics": task()["metrics"]}))).contains("not among `ports`")
    );
    assert!(is_same_version(&with_rule(task()), &json!({"name": "web", "task": task()})));
}

#[test]
fn rules_are_bounded_and_about_jobs_that_have_metrics() {
    let ledger = &mut cell().ledger;
    let rule = |name: &str, job: &str| json!({"name": name, "job": job, "metric": "m", "above": 1});
    assert!(!ledger.uses_alerts());
    assert!(
        apply(ledger, set("ann", json!([rule("a", "web"), rule("b", "wbe")])))
            .ends_with("which does not exist")
    );
    assert!(apply(ledger, set("ann", json!([rule("a", "plain")]))).ends_with("which has no metrics"));
    let many = (0..11).map(|n| rule(&format!("r{n}"), "web")).collect();
    assert!(apply(ledger, set("ann", many)).starts_with("at most 10 rules"));
    assert!(!ledger.uses_alerts());
    assert_eq!([1, 2].map(|_| apply(ledger, set("ann", json!([rule("a", "web")])))), ["changed", "same"]);
    assert_eq!((ledger.uses_alerts(), ledger.metric_rules(&job("ann", "web")).len()), (true, 1));

    let remove = |owner: &str, name: &str| Monitoring::RemoveRule { owner: owner.into(), name: name.into() };
    assert_eq!(apply(ledger, remove("ann", "node-gone")), "`ann` has set no rule `node-gone`");
    assert_eq!(
        [apply(ledger, remove("root", "node-gone")), apply(ledger, remove("ann", "a"))],
        ["changed"; 2]
    );
    assert!(!ledger.uses_alerts() && ledger.alert_rules().iter().all(|it| it.rule.name != "node-gone"));
}

#[test]
fn users_may_change_only_their_rules_and_the_entries_keep_their_format() {
    let ledger = &mut cell().ledger;
    let url = Sealed { authority: CellId("c".into()), text: "x".into() };
    let receiver = Receiver {
        kind: ReceiverKind::Webhook,
        url,
        origin: "https://a".into(),
        owners: vec!["ann".into()],
        index: 0,
    };
    let key =
        AlertKey { owner: "root".into(), rule: "slow".into(), subject: Subject::Job(job("ann", "web")) };
    let severity = AlertSeverity::Critical;
    let told = ["ops@9".to_owned()].into();
    let episode = Some(Episode { since_ms: 1, ended_ms: Some(2), severity, text: "slow".into(), told });
    let alert = Alert { key: key.clone(), pending: Some(PendingAlert { since_ms: 3, due_ms: 4 }), episode };
    let failure = DeliveryFailure { since_ms: 2, text: "refused".into() };
    let rules = json!([{"name": "a", "job": "web", "metric": "e", "of": "r", "above": "5%"}, {"name": "b", "problem": "failed"}]);
    let entries = [
        set("ann", rules),
        Monitoring::RemoveRule { owner: "root".into(), name: "node-gone".into() },
        Monitoring::Set {
            owner: "ann".into(),
            rules: Vec::new(),
            receivers: [("ops".into(), receiver)].into(),
        },
        Monitoring::Token { hash: "ab".repeat(32), ttl_ms: 1_000 },
        Monitoring::Step {
            alerts: [(key.id("c"), Some(alert))].into(),
            failures: [("ops@9".into(), failure)].into(),
        },
    ];
    entries.iter().for_each(|entry| assert_eq!(apply(ledger, entry.clone()), "changed"));
    let metrics = ledger.jobs[&job("ann", "web")].job().unwrap().task.container.metrics.clone();
    let settings = &ledger.settings;
    let stored =
        json!({"settings": settings, "alerts": ledger.alerts, "tokens": ledger.tokens, "metrics": metrics});
    frozen("monitoring", &json!({"entries": entries, "stored": stored}));
    assert_eq!([999, 1_000].map(|now| ledger.may_read_metrics(&"ab".repeat(32), now)), [true, false]);
    let ann = Principal("ann".into());
    let user = json!({"role": "user", "created_ms": 0});
    ledger.principals.insert(ann.clone(), serde_json::from_value(user).unwrap());
    let allowed = entries.map(|entry| ledger.authorize(&ann, &Command::Monitoring(entry)).is_ok());
    assert_eq!(allowed, [true, false, false, false, false]);
}
