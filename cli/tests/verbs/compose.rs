//! How commands find a Compose project, and what they ask the cell to do with its services.

use std::fs;

use api::{Call, calls};
use model::error::ErrorCode;
use serde_json::{Value, json};

use super::fake_agent::{FakeAgent, Finished, end, item, refuse};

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

/// Runs covey in the folder of the agent's files. The line may begin with variables.
fn in_folder(fake: &FakeAgent, line: &str) -> Finished {
    let words: Vec<&str> = line.split(' ').collect();
    let variables: Vec<_> = words.iter().map_while(|word| word.split_once('=')).collect();
    let mut command = fake.command(&words[variables.len()..]);
    Finished::of(command.envs(variables).current_dir(fake.socket().parent().unwrap()).output().unwrap())
}

#[test]
fn the_settings_of_compose_choose_the_files() {
    let fake = FakeAgent::new(|_, _| vec![refuse(ErrorCode::Invalid, "unknown call", None)]);
    fake.file("compose.yaml", "{name: shop, services: {web: {image: base}}}");
    fake.file("compose.override.yaml", "services: {web: {image: debug}}");
    fake.file("prod.yaml", "services: {web: {image: prod}}");
    fake.file("prod.env", "COMPOSE_FILE=compose.yaml:prod.yaml");
    fs::create_dir(fake.socket().with_file_name("deploy")).unwrap();
    fake.file("deploy/.env", "A=near\nB=near");
    fake.file("deploy/c.yaml", "services: {web: {image: $A-$B}}");
    for (env, line, image) in [
        ("", "compose images", "debug"),
        ("", "compose -f compose.yaml images", "base"),
        ("", "up --only=images -f compose.yaml", "base"),
        ("", "compose --env-file prod.env images", "prod"),
        ("", "COMPOSE_ENV_FILES=prod.env compose images", "prod"),
        ("COMPOSE_FILE=compose.yaml", "up --only=images", "base"),
        ("COMPOSE_FILE=compose.yaml:prod.yaml", "up --only=images web", "prod"),
        ("COMPOSE_FILE=prod.yaml", "COMPOSE_FILE=compose.yaml compose images", "base"),
        ("COMPOSE_FILE=prod.yaml", "COMPOSE_DISABLE_ENV_FILE=true compose images", "debug"),
        ("COMPOSE_FILE=compose.yaml,prod.yaml\nCOMPOSE_PATH_SEPARATOR=,", "compose images", "prod"),
        ("COMPOSE_FILE=deploy/c.yaml\nA=here\nCOMPOSE_PROJECT_NAME=", "compose images", "here-near"),
    ] {
        fake.file(".env", env);
        let done = in_folder(&fake, line);
        assert_eq!(done.out.trim(), image, "{env}: {line}: {done:?}");
    }
}

/// A cell without jobs, which rejects every submission.
fn empty_cell() -> FakeAgent {
    FakeAgent::new(|_, call| match call.metadata().name {
        "RunAll" | "DiffJobs" => vec![refuse(ErrorCode::Denied, "submitted", None)],
        _ => vec![item(json!({"items": []})), end()],
    })
}

/// Runs a command, and returns the request with which it submits its jobs.
fn submission(fake: &FakeAgent, line: &str) -> String {
    let done = in_folder(fake, line);
    assert!(done.err.contains("submitted"), "{line}: {done:?}");
    json!(fake.calls().iter().rfind(|call| call.metadata().name == "RunAll")).to_string()
}

#[test]
fn a_named_service_needs_nothing_of_the_services_that_are_left_out() {
    let fake = empty_cell();
    let file = "name: shop
services:
  web: { image: a, depends_on: { db: {}, step: { condition: service_completed_successfully } } }
  db: { image: a, env_file: absent.env }
  step: { image: a, secrets: [key] }
  tool: { image: a }
  side: { image: a, network_mode: 'service:tool' }
secrets: { key: { file: absent.key } }";
    fake.file("compose.yaml", file);
    submission(&fake, "compose up -d tool");
    submission(&fake, "compose run tool true");
    let request = submission(&fake, "compose up -d --no-deps web");
    assert!(request.contains(r#""depends_on":{}"#) && request.contains(r#""after":[]"#), "{request}");
    assert!(in_folder(&fake, "up --no-deps side").err.contains("shop-tool, which is not running"));
    for line in ["up", "up web", "compose config -q"] {
        assert!(in_folder(&fake, line).err.contains("cannot read absent.env"), "{line}");
    }
}

#[test]
fn a_one_off_task_gets_variables_from_the_client_the_project_and_files() {
    let fake = empty_cell();
    fake.file("compose.yaml", "{name: shop, services: {web: {image: a}}}");
    fake.file(".env", "A=project\nB=project");
    fake.file("more.env", "A=file\nC=\"$B\"");
    let request =
        submission(&fake, "A=client compose run -d -e A -e B -e UNSET --env-from-file more.env web true");
    assert!(request.contains(r#""env":{"A":"client","B":"project","C":"project"}"#), "{request}");
    assert!(in_folder(&fake, "compose run --pull=never web true").err.contains("--pull is never"));
}
