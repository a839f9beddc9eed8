//! Which jobs have closed ports (PROTOCOL 220).

use ledger::{Answer, Command, Entry, Expect, Ledger, Submission};
use serde_json::json;

use crate::state::scripts::{Run, key};

/// Submits a job and returns whether its ports are closed, and its version. Returns `None` if it is rejected.
fn submit(ledger: &mut Ledger, name: &str, public: Option<bool>) -> Option<(bool, u64)> {
    let job = key(&format!("ann/{name}"));
    let mut document = json!({"name": name, "task": {"image": "hello:1", "ports": ["http"]}});
    if let Some(public) = public {
        document["public"] = json!(public);
    }
    let images = [("hello:1".into(), "sha256:1".into())].into();
    let jobs = vec![Submission { job: job.clone(), document, images, expect: Expect::Any, origin: None }];
    let entry = Entry::new(None, 1_000, Command::SubmitAll { jobs, again: false, force: false });
    let Answer::Done { .. } = ledger.apply(ledger.applied + 1, &entry) else { return None };
    ledger.jobs.get(&job).map(|record| (record.is_closed(), record.version.number))
}

#[test]
fn a_job_is_closed_unless_it_is_public_and_the_key_makes_no_new_version() {
    let mut run = Run::default();
    run.line("found lab");
    for (name, public, is_closed) in
        [("new", None, true), ("new", Some(true), false), ("new", None, true), ("new", Some(false), true)]
    {
        assert_eq!(submit(&mut run.ledger, name, public), Some((is_closed, 1)), "{name} {public:?}");
    }
}
