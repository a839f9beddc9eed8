//! Files that run although covey cannot take them literally, and the options that make them run.

use compose::{ALL_SERVICES, Facts, job_name};
use serde_json::json;

use super::{assert_converted, job, notes, one, stack, with};

#[test]
fn a_refusal_names_the_option_that_leaves_the_key_out() {
    for (keys, key) in [
        ("volumes: ['/var/run/docker.sock:/s']", "docker.sock"),
        ("networks: {default: {ipv4_address: 10.0.0.2}}", "ipv4_address"),
        ("runtime: kata", "runtime"),
        ("network_mode: other", "network_mode"),
    ] {
        let text = one(keys);
        let files = [("c.yaml", text.as_str())];
        let error = with(&files, &Facts::default(), |_| {}).unwrap_err().report;
        assert!(error.contains(&format!("--ignore {key}`, but then")), "{error}");
        let ignored = [key.to_owned(), "unused".to_owned()];
        let lenient = with(&files, &Facts::default(), |input| input.ignored = ignored.into()).unwrap();
        assert_eq!(job(&lenient, "shop-a"), job(&stack(&[("c.yaml", &one(""))]), "shop-a"));
        assert_eq!(Vec::from_iter(&lenient.ignored), [key]);
        assert!(notes(&lenient).contains("is left out"), "{key}");
    }
}

#[test]
fn only_names_that_are_too_long_are_shortened() {
    let fitting = "a".repeat(58);
    assert_eq!(job_name("shop", &fitting), format!("shop-{fitting}"));
    let names = ["b", "c"].map(|end| job_name("shop", &format!("{fitting}{end}")));
    assert_ne!(names[0], names[1]);
    assert!(names.iter().all(|name| name.len() <= 63 && name.starts_with("shop-a")));
}

#[test]
fn paths_that_docker_accepts_are_converted() {
    assert_converted(&[
        ("working_dir: /app/../srv", "/task/workdir", json!("/srv")),
        ("working_dir: /app/./", "/task/workdir", json!("/app/./")),
        ("volumes: ['/srv/a/../b:/c/../../d']", "/task/volumes/0/host", json!("/srv/b")),
        ("volumes: ['/srv/a/../b:/c/../../d']", "/task/volumes/0/path", json!("/d")),
    ]);
    let missing = stack(&[("c.yaml", &one("volumes: ['./a.conf:/a.conf']"))]);
    assert!(notes(&missing).contains(":3: the file a.conf does not exist"));
}

#[test]
fn a_pull_policy_chooses_between_the_image_and_the_build() {
    for (policy, builds) in [("always", false), ("missing", false), ("build", true), ("never", true)] {
        let text = one(&format!("build: ., pull_policy: {policy}"));
        let stack = stack(&[("c.yaml", &text), ("./Dockerfile", "")]);
        assert_eq!(stack.jobs[0].build.is_some(), builds, "{policy}");
    }
}

#[test]
fn a_pull_policy_with_an_interval_follows_the_tag() {
    for (policy, every) in
        [("daily", "24h"), ("weekly", "168h"), ("every_1d12h", "36h"), ("every_1m5s", "65s")]
    {
        let stack = stack(&[("c.yaml", &one(&format!("pull_policy: {policy}")))]);
        assert_eq!(job(&stack, "shop-a")["pull_every"], every);
    }
}

#[test]
fn the_latest_recreation_of_a_service_is_part_of_its_job() {
    let recreated = [(ALL_SERVICES.to_owned(), 3), ("a".to_owned(), 5), ("b".to_owned(), 7)];
    let stack =
        with(&[("c.yaml", &one(""))], &Facts::default(), |input| input.recreated = recreated.into()).unwrap();
    assert_eq!(job(&stack, "shop-a")["task"]["env"]["COMPOSE_RECREATED"], "5");
}
