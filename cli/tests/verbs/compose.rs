//! How commands find a Compose project, and what they ask the cell to do with its services.

use api::{Call, calls};
use model::error::ErrorCode;
use serde_json::{Value, json};

use super::fake_agent::{FakeAgent, end, item, refuse};

fn job(name: &str, state: &str) -> Value {
    json!({"owner": "root", "name": name, "state": state, "labels": {"stack": "shop"}})
}

#[test]
fn the_tasks_of_a_stack_are_those_of_its_jobs() {
    let fake = FakeAgent::new(|_, call| {
        let items = if *call == Call::from(calls::ListJobs {}) {
            json!([job("shop-web", "running")])
        } else if *call == Call::from(calls::ListTasks { job: None }) {
            json!([{"owner": "root", "job": "shop-web"}, {"owner": "root", "job": "other"}])
        } else {
            return vec![refuse(ErrorCode::NotFound, "there is no such job", None)];
        };
        vec![item(json!({"items": items})), end()]
    });
    let listed = fake.covey(&["task", "ls", "root/shop", "--json"]).json();
    assert_eq!(listed["items"], json!([{"owner": "root", "job": "shop-web"}]));
    assert!(fake.covey(&["task", "ls", "absent"]).err.contains("no such job"));
}
