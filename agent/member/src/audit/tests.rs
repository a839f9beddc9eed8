#![allow(clippy::unwrap_used)]

use std::os::unix::net::UnixDatagram;

use api::observe::audit::{MAX_ENTRIES, Outcome};
use host::sync::locked;
use model::time::Now;

use super::{
    recorder::{MAX_DAILY_CHANGES, MAX_DIFFERENT_REFUSALS},
    *,
};

const NOW: Now = Now { mono_ms: 5, wall_ms: 1_800_000_000_000 };

fn stop(user: &str, job: &str, outcome: Outcome) -> Report {
    Report {
        user: user.into(),
        login: None,
        verb: "stop",
        arguments: job.into(),
        outcome,
        detail: String::new(),
    }
}

fn all() -> AuditFilter {
    AuditFilter { limit: MAX_ENTRIES, ..AuditFilter::default() }
}

fn entries(jobs: &[&str]) -> Vec<AuditEntry> {
    let mut recorder = Recorder::new(NodeId(1), "n1");
    jobs.iter().for_each(|job| recorder.record(stop("ann", job, Outcome::Done), NOW));
    recorder.unwritten
}

#[tokio::test]
async fn denials_are_counted_and_push_nothing_out() {
    let temp = tempfile::tempdir().unwrap();
    let open = || Audit::new(temp.path().join("audit.redb"), NodeId(1), "n1", None);
    let audit = open();
    audit.record(stop("ann", "ann/web", Outcome::Done));
    for number in 0..12_345 {
        audit.record(stop("ann", "root/db", Outcome::Denied));
        audit.record(stop("ann", &format!("root/j{number}"), Outcome::Denied));
    }
    assert!(locked(&audit.0.recorder).unwritten.len() < MAX_DIFFERENT_REFUSALS + 20);
    let (found, _) = audit.read(all(), Positions::new()).await.unwrap();
    assert_eq!((found[0].arguments.as_str(), found.len()), ("ann/web", MAX_DIFFERENT_REFUSALS + 2));
    assert_eq!(found.iter().find(|entry| entry.arguments == "root/db").unwrap().count, 12_345);
    assert_eq!(found.iter().map(|entry| entry.count).sum::<u64>(), 1 + 2 * 12_345);
    drop(audit);
    assert_eq!(open().read(all(), Positions::new()).await.unwrap().0, found);
}

#[tokio::test]
async fn only_the_copy_of_an_accepted_submission_waits() {
    let temp = tempfile::tempdir().unwrap();
    let audit = Audit::new(temp.path().join("audit.redb"), NodeId(1), "n1", None);
    for (verb, outcome, waits) in
        [("node rm", Outcome::Done, false), ("run", Outcome::Done, true), ("run", Outcome::Denied, false)]
    {
        audit.record(Report { verb: "run", ..stop("ann", "db", Outcome::Done) });
        audit.record(Report { verb, ..stop("ann", "web", outcome) });
        audit.flush().await.unwrap();
        assert_eq!(timeout(Duration::ZERO, audit.0.urgent.notified()).await.is_err(), waits, "{verb}");
    }
}

#[test]
fn who_has_used_up_his_share_makes_no_more_changes_that_day() {
    let mut recorder = Recorder::new(NodeId(1), "n1");
    for user in ["ann", "root"].repeat(MAX_DAILY_CHANGES as usize) {
        recorder.admits(user, NOW).unwrap();
        recorder.record(stop(user, "web", Outcome::Done), NOW);
        recorder.unwritten.clear();
    }
    assert_eq!(["ann", "bob", "root"].map(|user| recorder.admits(user, NOW).is_ok()), [false, true, true]);
    recorder.admits("ann", Now { mono_ms: 25 * 3_600_000, ..NOW }).unwrap();
}

#[test]
fn the_tasks_of_an_owner_have_one_share_apart_from_his_own() {
    let mut recorder = Recorder::new(NodeId(1), "n1");
    for index in 0..MAX_DAILY_CHANGES {
        recorder.record(stop(&format!("ann/ctl/{index}"), &format!("root/j{index}"), Outcome::Denied), NOW);
    }
    assert!(recorder.unwritten.len() < MAX_DIFFERENT_REFUSALS + 20);
    for index in 0..MAX_DAILY_CHANGES {
        recorder.record(stop(&format!("ann/ctl/{index}"), "ann/web", Outcome::Done), NOW);
        recorder.unwritten.clear();
    }
    let admitted = ["ann/other/0", "ann", "bob/ctl/0"].map(|who| recorder.admits(who, NOW).is_ok());
    assert_eq!(admitted, [false, true, true]);
}

#[test]
fn copies_replace_nothing_and_are_deleted_after_ninety_days() {
    let temp = tempfile::tempdir().unwrap();
    let [own, copy] = ["own", "copy"].map(|name| AuditFile::open(&temp.path().join(name)).unwrap());
    let mut written = entries(&["a", "b", "c"]);
    own.append(&mut written).unwrap();
    let send = || copy.insert(&own.following(&copy.positions().unwrap(), 0, 2).unwrap()).unwrap();
    let kept = || copy.search(&all(), &Positions::new()).unwrap();
    send();
    copy.insert(&[AuditEntry { user: "bob".into(), ..written[1].clone() }]).unwrap();
    copy.age(RETENTION_MINUTES - 1).unwrap();
    send();
    copy.age(1).unwrap();
    assert_eq!(kept(), written);
    copy.age(1).unwrap();
    send();
    assert_eq!(kept(), written[2..]);
}

#[test]
fn syslog_gets_the_entry_as_it_is_stored() {
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("log");
    let socket = UnixDatagram::bind(&path).unwrap();
    sink::syslog(&path, &entries(&["a\nb"])[0]).unwrap();
    let mut line = [0; 1024];
    let length = socket.recv(&mut line).unwrap();
    let sent: serde_json::Value =
        serde_json::from_slice(line[..length].strip_prefix(b"<85>covey: ").unwrap()).unwrap();
    let stored = serde_json::json!({
        "time": "2027-01-15T08:00:00.000Z", "user": "ann", "node": "n1", "node_id": "0000000000000001", "verb": "stop",
        "arguments": "a b", "outcome": "done", "count": 1, "id": 1_800_000_000_000_000_u64, "seq": 0,
    });
    assert_eq!(sent, stored);
}
