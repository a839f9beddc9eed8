//! Messages about a converted job use the words of the Compose file.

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

fn edits(job: &str, arguments: &str, table: Option<&str>) -> Vec<String> {
    let stack = stack(&[("compose.yaml", FILE)]);
    let found = stack.jobs.iter().find(|it| it.name == job).unwrap();
    let advice = found.advise(&format!("covey set ann/{job} {arguments}"), table).unwrap();
    assert_eq!(advice.command, "covey up");
    advice.edits
}

#[test]
fn a_fix_names_the_service_the_key_and_the_line() {
    assert_eq!(
        edits("shop-web", "task.args=x task.memory=16MiB --again", Some("task.memory")),
        ["set `mem_limit: 16m` in the service `web` (compose.yaml:4)"]
    );
    assert_eq!(
        edits("shop-db", "task.memory.max=1GiB", None),
        ["set `deploy.resources.limits.memory: 1g` in the service `db` (compose.yaml:9)"]
    );
    assert_eq!(
        edits("shop-web", r#"'task.ports=["p80=80","p8080=8080:80"]'"#, None),
        ["change the container's port from 8080 to 80 in `ports` of the service `web` (compose.yaml:6)"]
    );
    assert_eq!(
        edits("shop-web", "task.disk=1GiB", None),
        ["set `x-covey: { task: { disk: 1GiB } }` in the service `web` (compose.yaml:2)"]
    );
}

#[test]
fn job_keys_in_a_message_become_compose_keys() {
    let stack = stack(&[("compose.yaml", &one("mem_limit: 8m"))]);
    let reworded = stack.jobs[0].reword("raise `task.memory`, the count or `start`.");
    assert_eq!(reworded, "raise `mem_limit`, the count or `start_period`.");
}

#[test]
fn a_misspelled_key_gets_a_suggestion() {
    let rejected =
        with(&[("compose.yaml", &one("enviroment: [A=1]"))], &Facts::default(), |_| {}).unwrap_err();
    assert!(rejected.report.contains("did you mean `environment`?"), "{rejected:?}");
}

#[test]
fn a_quoted_command_becomes_a_change_of_the_file() {
    let stack = stack(&[("compose.yaml", FILE)]);
    let web = stack.jobs.iter().find(|it| it.name == "shop-web").unwrap();
    assert_eq!(
        web.reword("with `covey set ann/shop-web task.memory=16MiB`, it fits"),
        "with `covey up` after you set `mem_limit: 16m` in the service `web` (compose.yaml:4), it fits"
    );
    let of_other_job = "with `covey set ann/other task.memory=16MiB`, it fits";
    assert_eq!(web.reword(of_other_job), of_other_job);
    assert_eq!(web.reword("use `publish` to publish it"), "use `ports` to publish it");
}

#[test]
fn a_shortage_names_the_key_that_asks_for_the_resource() {
    let stack = stack(&[("compose.yaml", FILE)]);
    let web = stack.jobs.iter().find(|it| it.name == "shop-web").unwrap();
    assert_eq!(
        web.reword("memory: needs 8 MiB; cpu: needs 0.1 cores"),
        "`mem_limit` of the service `web` (compose.yaml:4) needs 8 MiB; cpu: needs 0.1 cores"
    );
}
