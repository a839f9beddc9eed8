//! The ledger stays small, whatever clients send.

use ledger::{Answer, Command, Entry, Expect, Ledger};
use model::{
    error::{ErrorCode, Refusal},
    ids::{Principal, RequestId},
};
use serde_json::{Map, Value, json};

use crate::state::scripts::{Run, key};

#[test]
fn versions_and_requests_are_bounded() {
    let mut run = Run::new();
    run.line("found lab");
    for cores in 1..=30 {
        run.line(&format!("submit ann/web task.cpu={cores}"));
    }
    let versions: Vec<u64> =
        run.ledger.jobs[&key("ann/web")].versions.iter().map(|kept| kept.version.number).collect();
    assert_eq!(versions, (11..=30).collect::<Vec<u64>>());
    for id in 0..1100 {
        run.line(&format!("@ann#{id} stop ann/none"));
    }
    let requests = &run.ledger.requests[&Principal("ann".into())];
    assert_eq!((requests.len(), requests[0].id.0.as_str()), (1024, "76"));
    // The principal whose last request is oldest is dropped.
    for who in 0..300 {
        run.line(&format!("@p{who}#1 stop ann/none"));
        run.line("@ann#again stop ann/none");
    }
    assert_eq!(run.ledger.requests.len(), 256);
    assert!(!run.ledger.requests.contains_key(&Principal("p0".into())));
    assert!(run.ledger.requests.contains_key(&Principal("p299".into())));
}

#[test]
fn failures_and_restarts_beyond_the_count_are_forgotten() {
    let mut run = Run::new();
    for line in ["found lab", "submit ann/etl kind=batch count=4", "restart ann/etl/3"] {
        run.line(line);
    }
    run.line("complete ann/etl/1 ok ann/etl/2 fail");
    run.line("scale ann/etl 1");
    let record = &run.ledger.jobs[&key("ann/etl")];
    assert_eq!((Vec::from_iter(record.finished.keys()), record.restarts.len()), (vec![&1], 0));
}

#[test]
fn what_a_refusal_quotes_is_cut() {
    let mut run = Run::new();
    run.line("found lab");
    let document: Map<String, Value> = [("ü".repeat(50_000), json!(1))].into_iter().collect();
    let command = Command::submit(key("ann/web"), document.into(), [].into(), Expect::Any);
    let answer = run.ledger.apply(2, &Entry::new(None, 0, command));
    let Answer::Refused(refusal) = answer else { panic!("{answer:?}") };
    assert!(serde_json::to_string(&refusal).unwrap().len() < 1_400);
    assert!(refusal.to_string().len() < 700, "{}", refusal.to_string().len());
}

/// Earlier builds committed ids of any length.
#[test]
fn a_ledger_with_long_request_ids_shrinks_when_it_is_read() {
    let entry = |id: &str| {
        let command = json!({"stop": {"job": {"owner": "root", "name": "nosuch"}, "index": null}});
        json!({"request": {"principal": "root", "id": id}, "at_ms": 1, "command": command})
    };
    let long = |n: u32| format!("{n:08}{}", "a".repeat(100_000));
    let mut run = Run::new();
    run.line("found lab");
    // As written by a build without a limit.
    let mut poisoned = serde_json::to_value(&run.ledger).unwrap();
    let refused = json!({"refused": {"job": {"not_found": {"key": key("root/first")}}}});
    let remembered = |n| json!({"id": long(n), "index": 1, "answer": refused});
    poisoned["requests"] = json!({"root": (0..10).map(remembered).collect::<Vec<_>>()});
    let mut ledger: Ledger = serde_json::from_value(poisoned).unwrap();
    let text = serde_json::to_string(&ledger).unwrap();
    assert!(text.len() < 4_000, "{} bytes", text.len());
    assert_eq!(serde_json::from_str::<Ledger>(&text).unwrap(), ledger, "read again it stays as it is");

    // A repeated request is recognised on every voter, whether it has read the old or the new form.
    let again: Entry = serde_json::from_value(entry(&long(3))).unwrap();
    let Answer::Refused(refusal) = ledger.apply(2, &again) else { panic!("not refused") };
    assert!(refusal.to_string().contains("rejected this request earlier"), "{refusal}");
    let other: Entry = serde_json::from_value(entry(&long(11))).unwrap();
    let Answer::Refused(refusal) = ledger.apply(3, &other) else { panic!("not refused") };
    assert_eq!(refusal.to_string(), "there is no job root/nosuch");
    assert!(
        ledger
            .requests
            .values()
            .flat_map(|known| known.iter())
            .all(|known| known.id.0.len() <= RequestId::MAX_BYTES)
    );
    // Present ids are stored unchanged.
    let id = "a".repeat(RequestId::MAX_BYTES);
    let today: Entry = serde_json::from_value(entry(&id)).unwrap();
    assert_eq!(today.request.unwrap().id.0, id);
}

#[test]
fn a_retry_gets_the_code_of_a_rejection_and_only_the_first_caller_its_message() {
    let mut run = Run::new();
    run.line("found lab");
    let command = json!({"delete": {"job": key("ann/web")}});
    let entry = json!({"request": {"principal": "ann", "id": "1"}, "at_ms": 1, "command": command});
    let entry: Entry = serde_json::from_value(entry).unwrap();
    let Answer::Refused(first) = run.ledger.apply(2, &entry) else { panic!("not refused") };
    assert_eq!(first.refusal(), Refusal::no_job(&key("ann/web")));
    let Answer::Refused(retry) = run.ledger.apply(3, &entry) else { panic!("not refused") };
    assert_eq!(retry.refusal().code, ErrorCode::NotFound);
    assert!(!json!(run.ledger.requests).to_string().contains("web"));
}

#[test]
fn the_rejections_that_2_0_has_stored_keep_their_codes() {
    for (stored, code) in [
        (json!({"job": {"not_found": {"key": key("ann/web")}}}), ErrorCode::NotFound),
        (json!({"job": {"exists": {"key": key("ann/web"), "version": 1}}}), ErrorCode::Conflict),
        (json!({"submission": {"job": {"name": "web", "cause": {"port": "too_many"}}}}), ErrorCode::Invalid),
        (json!({"settings": {"logs": "no_secret"}}), ErrorCode::Invalid),
        (json!({"receiver": "too_many"}), ErrorCode::OverQuota),
        (json!({"access": "login_ended"}), ErrorCode::Denied),
        (json!({"level": {"too_low": {"needed": 2, "present": 1}}}), ErrorCode::Unsupported),
    ] {
        let rejection = ledger::Rejection::from(stored);
        assert_eq!(rejection.refusal().code, code);
        assert_eq!(ledger::Rejection::from(json!(rejection)), rejection);
    }
}
