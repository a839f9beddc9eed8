//! Messages about a converted job use the words of the Compose file.

use serde_json::{Value, json};

use super::{Facts, one, stack, with};

const FILE: &str = "services:
  web:
    image: app
    mem_limit: 8m
    ports:
      - 8091:8080
  db:
    image: db
    deploy: { resources: { limits: { memory: 8m } } }
";

fn edits(job: &str, values: Value, table: Option<&str>) -> Vec<String> {
    let stack = stack(&[("compose.yaml", FILE)]);
    let found = stack.jobs.iter().find(|it| it.name == job).unwrap();
    let edit = |(key, value): (&String, &Value)| {
        found.describe_edit(key, value, value.as_str().unwrap_or_default().into(), table)
    };
    values.as_object().unwrap().iter().filter_map(edit).collect()
}

#[test]
fn a_fix_names_the_service_the_key_and_the_line() {
    assert_eq!(
        edits("shop-web", json!({"task.args": ["x"], "task.memory": "16MiB"}), Some("task.memory")),
        ["set `mem_limit: 16m` in the service `web` (compose.yaml:4)"]
    );
    assert_eq!(
        edits("shop-db", json!({"task.memory.max": "1GiB"}), None),
        ["set `deploy.resources.limits.memory: 1g` in the service `db` (compose.yaml:9)"]
    );
    assert_eq!(
        edits("shop-web", json!({"task.ports": ["p80=80","p8080=8080:80"]}), None),
        ["change the container's port from 8080 to 80 in `ports` of the service `web` (compose.yaml:6)"]
    );
    assert_eq!(
        edits("shop-web", json!({"task.disk": "1GiB"}), None),
        ["set `x-covey: { task: { disk: 1GiB } }` in the service `web` (compose.yaml:2)"]
    );
}

#[test]
fn job_keys_in_a_message_become_compose_keys() {
    let stack = stack(&[("compose.yaml", &one("mem_limit: 8m"))]);
    let reworded = stack.jobs[0].reword("raise `task.memory`, the count or `publish`.");
    assert_eq!(reworded, "raise `mem_limit`, the count or `ports`.");
}

#[test]
fn a_misspelled_key_gets_a_suggestion() {
    let rejected =
        with(&[("compose.yaml", &one("enviroment: [A=1]"))], &Facts::default(), |_| {}).unwrap_err();
    assert!(rejected.report.contains("did you mean `environment`?"), "{rejected:?}");
}

#[test]
fn an_obstacle_gets_the_place_of_its_key_only_if_the_file_sets_it() {
    let stack = stack(&[("compose.yaml", FILE)]);
    let web = stack.jobs.iter().find(|it| it.name == "shop-web").unwrap();
    assert_eq!(
        web.locate_written("task.memory").unwrap(),
        "`mem_limit` of the service `web` (compose.yaml:4)"
    );
    assert_eq!(web.locate_written("task.cpu"), None);
}
