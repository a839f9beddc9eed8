//! `covey login` and `covey cell context`: which agent gets the requests, with which credentials.

use api::{Call, calls};
use serde_json::json;

use super::fake_agent::{FakeAgent, end, item};

#[test]
fn without_a_login_requests_go_to_the_local_agent() {
    let fake = FakeAgent::new(|_, _| vec![item(json!({"items": []})), end()]);
    let list = fake.covey(&["context", "--json"]).json();
    assert_eq!(list["items"], json!([{"name": "local", "current": true}]));
    assert_eq!(fake.covey(&["jobs"]).code, Some(0));

    let done = fake.covey(&["jobs", "--node", "n1:7411"]);
    assert_eq!(done.code, Some(1));
    let said = "covey: cannot list jobs: no credentials for n1:7411: log in first\n  hint: create a token";
    assert!(done.err.starts_with(said) && done.err.contains("covey login --node n1:7411"), "{done:?}");
    let done = fake.covey(&["context", "lab"]);
    assert_eq!(
        done.err,
        "covey: cannot select context lab: there is no context `lab`; `covey login` creates one\n"
    );
    assert_eq!(fake.covey(&["context", "local"]).code, Some(0));
    assert_eq!(fake.calls(), [Call::from(calls::ListJobs {})]);
}

/// `--node HOST:PORT` sends the request to a node. For `events`, `--node NAME` selects the events of a node.
#[test]
fn node_addresses_have_a_default_port() {
    let fake = FakeAgent::new(|_, _| vec![item(json!({"items": []})), end()]);
    assert_eq!(fake.covey(&["events", "--node", "n1"]).code, Some(0));
    let of_n1 = Call::from(calls::ListEvents {
        filter: api::EventsCall {
            job: None,
            node: Some("n1".into()),
            since_ms: None,
            follow: false,
            ..Default::default()
        },
    });
    assert_eq!(fake.calls(), [of_n1]);
    for args in [
        &["events", "--node", "n1:7411"][..],
        &["events", "--node", "n1", "--node", "n2:7411"],
        &["--node", "n2:1", "jobs"],
        &["jobs", "--node", "n1"],
    ] {
        let done = fake.covey(args);
        assert!(done.code == Some(1) && done.err.contains("no credentials for"), "{args:?}: {done:?}");
    }
    // The positional argument NODE is not confused with --node.
    assert_eq!(fake.covey(&["undrain", "n1"]).code, Some(0));
    for args in [&["jobs", "--node", "n1:"][..], &["jobs", "--node", ":7"], &["events", "--node", "n1:x"]] {
        let done = fake.covey(args);
        assert!(done.code == Some(2) && done.err.contains("HOST:PORT"), "{args:?}: {done:?}");
    }
}

#[test]
fn an_invalid_context_file_is_named() {
    let fake = FakeAgent::new(|_, _| panic!("asked"));
    let dir = fake.config().join("covey/contexts");
    std::fs::create_dir_all(&dir).unwrap();
    std::fs::write(dir.join("lab.json"), "{").unwrap();
    std::fs::write(fake.config().join("covey/current"), "lab\n").unwrap();
    let done = fake.covey(&["jobs"]);
    assert!(
        done.code == Some(1) && done.err.contains("contexts/lab.json is not a valid context"),
        "{done:?}"
    );
    let list = fake.covey(&["context", "--json"]).json();
    assert!(list["items"][1]["error"].as_str().unwrap().contains("is not a valid context"), "{list}");
    // The local agent can still be selected.
    assert_eq!(fake.covey(&["context", "local"]).code, Some(0));
}

#[test]
fn a_login_names_missing_arguments() {
    let fake = FakeAgent::new(|_, _| panic!("asked"));
    let token = format!("covey1.{}.{}", "ab".repeat(32), "07".repeat(16));
    let cases: [(&[&str], i32, &str); 6] = [
        (&["login", "--token", &token], 2, "--node HOST:PORT"),
        (&["login", "--node", "n1:7411"], 2, "COVEY_TOKEN"),
        (&["login", "--node", "n1:7411", "--token", "secret"], 1, "this is not a covey token"),
        (&["login", "--node", "n1:7411", "--token", &token[..40]], 1, "the token is damaged"),
        (
            &["login", "--node", "n1:7411", "--token", "@/nonexistent"],
            1,
            "cannot read the token in /nonexistent",
        ),
        (&["login", "--node", "n1:7411", "--token", &token, "--context", "local"], 2, "not `local`"),
    ];
    for (args, code, wanted) in cases {
        let done = fake.covey(args);
        assert!(done.code == Some(code) && done.err.contains(wanted), "{args:?}: {done:?}");
    }
}
