//! The key `host` of health checks.

use model::job::Job;
use serde_json::{Value, json};

fn document(key: &str, check: Value) -> Value {
    json!({"name": "web", "count": 1, "task": {"image": "hello:1", "ports": ["http"], key: check}})
}

fn http(host: &str) -> Value {
    json!({"http": "/", "port": "http", "host": host})
}

#[test]
fn only_an_http_check_has_a_host_and_that_is_a_name() {
    let error = |check| Job::from_submission(&document("health", check)).unwrap_err().to_string();
    for host in ["", "a\r\nb: c", "http://a/", "${A}", &"a".repeat(256)] {
        assert!(error(http(host)).contains("must be a host name"), "{host}");
    }
    assert!(error(json!({"tcp": "http", "host": "a"})).contains("is for checks with `http`"));
}

#[test]
fn each_kind_of_check_may_have_a_host() {
    for key in ["health", "ready"] {
        Job::from_submission(&document(key, http("a.example:80"))).unwrap();
    }
}
