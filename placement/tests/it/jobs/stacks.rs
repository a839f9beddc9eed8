//! The keys of stacks: published ports, rights, and volumes that keep tasks on a node.

use std::collections::BTreeSet;

use ledger::{Answer, Command, Entry, Expect, Ledger, Submission, access::grants::required_rights};
use model::{ids::NodeId, job::Job, node::IndexVolumes, task::State};
use placement::view::NodeStatus;
use serde_json::{Value, json};

use crate::{
    jobs::document::is_same_version,
    state::scripts::{Run, key},
    world::{World, pending, three},
};

fn document(name: &str, publish: &[&str]) -> Value {
    json!({"name": name, "stack": "shop", "publish": publish, "task": {"image": "hello:1", "ports": ["http"]}})
}

/// Applies a command. Returns the error message, or an empty string if it is accepted.
fn apply(ledger: &mut Ledger, command: Command) -> String {
    match ledger.apply(ledger.applied + 1, &Entry::new(None, 1_000, command)) {
        Answer::Refused(rejection) => rejection.to_string(),
        Answer::Done { .. } => String::new(),
    }
}

fn submit(ledger: &mut Ledger, jobs: &[(&str, &str)]) -> String {
    let new = |(job, port): &(&str, &str)| Submission {
        job: key(job),
        document: document(&key(job).name, &[port]),
        images: [("hello:1".into(), "sha256:1".into())].into(),
        expect: Expect::Any,
        origin: None,
    };
    apply(ledger, Command::submit_all(jobs.iter().map(new).collect()))
}

#[test]
fn a_published_port_belongs_to_one_job_until_that_ends() {
    let mut run = Run::new();
    run.line("found lab");
    let ledger = &mut run.ledger;
    assert_eq!(submit(ledger, &[("ann/a", "80:80")]), "");
    let taken = "job bob/b cannot publish the port 127.0.0.1:80: job ann/a has it";
    assert_eq!(submit(ledger, &[("bob/c", "81:80"), ("bob/b", "127.0.0.1:80:80")]), taken);
    assert!(!ledger.jobs.contains_key(&key("bob/c")));
    assert_eq!(submit(ledger, &[("bob/b", "80:80/udp")]), "");
    assert_eq!(submit(ledger, &[("ann/new", "80:80"), ("ann/a", "81:80")]), "", "a port may change its job");
    apply(ledger, Command::Stop { job: key("ann/a"), index: None });
    assert_eq!(submit(ledger, &[("bob/c", "81:80")]), "");
    assert!(is_same_version(&document("a", &["1:80"]), &document("a", &["2:80"])), "no task is restarted");
}

#[test]
fn nobody_publishes_the_host_port_of_another_owner() {
    let mut run = Run::new();
    run.line("found lab");
    let ledger = &mut run.ledger;
    assert_eq!(submit(ledger, &[("bob/first", "6379:80")]), "");
    let task = json!({"image": "hello:1", "network": "host", "ports": ["pg=5432", "redis=6379"]});
    let on_host = Command::submit(
        key("ann/db"),
        json!({"name": "db", "task": task}),
        [("hello:1".into(), "sha256:1".into())].into(),
        Expect::Any,
    );
    assert_eq!(apply(ledger, on_host), "");
    assert!(submit(ledger, &[("eve/grab", "5432:80")]).ends_with("job ann/db has it"));
    assert_eq!(submit(ledger, &[("bob/first", "6379:81")]), "");
    assert_eq!(submit(ledger, &[("ann/proxy", "5432:80")]), "");
}

fn published_port(ledger: &Ledger, job: &str) -> u16 {
    let record = &ledger.jobs[&key(job)];
    record.published(&record.job().unwrap())[0].port
}

#[test]
fn a_chosen_port_stays_with_its_job_while_no_other_job_has_taken_it() {
    let mut run = Run::new();
    run.line("found lab");
    let ledger = &mut run.ledger;
    assert_eq!(submit(ledger, &[("ann/a", "80")]), "");
    let first = published_port(ledger, "ann/a");
    let same_port = format!("{first}:80");
    assert!(first >= 61_000);
    assert!(submit(ledger, &[("bob/b", &same_port)]).ends_with("job ann/a has it"));

    apply(ledger, Command::Stop { job: key("ann/a"), index: None });
    assert_eq!(submit(ledger, &[("ann/a", "80"), ("ann/b", &same_port)]), "");
    let second = published_port(ledger, "ann/a");
    assert_ne!(second, first);

    apply(ledger, Command::Stop { job: key("ann/b"), index: None });
    let before = ledger.jobs[&key("ann/a")].clone();
    assert_eq!(submit(ledger, &[("ann/a", "80")]), "");
    assert_eq!(ledger.jobs[&key("ann/a")], before);
    apply(ledger, Command::Stop { job: key("ann/a"), index: None });
    assert_eq!(submit(ledger, &[("ann/a", "80")]), "");
    assert_eq!(published_port(ledger, "ann/a"), second);
}

#[test]
fn chosen_ports_differ_and_count_against_the_owners_limit() {
    let mut run = Run::new();
    run.line("found lab");
    let names: Vec<_> = (0..250).map(|n| format!("ann/a{n}")).collect();
    let jobs: Vec<_> = names.iter().map(|job| (job.as_str(), "80")).collect();
    assert_eq!(submit(&mut run.ledger, &jobs), "");
    let ports: BTreeSet<u16> = names.iter().map(|job| published_port(&run.ledger, job)).collect();
    assert_eq!(ports.len(), 250);
    assert!(submit(&mut run.ledger, &[("ann/more", "80")]).ends_with("an owner 250"));
}

#[test]
fn one_owner_cannot_take_all_published_ports() {
    let mut run = Run::new();
    run.line("found lab");
    let names: Vec<_> = (0..251).map(|n| (format!("ann/a{n}"), format!("{}:80", 2000 + n))).collect();
    let jobs: Vec<_> = names.iter().map(|(job, port)| (job.as_str(), port.as_str())).collect();
    assert_eq!(submit(&mut run.ledger, &jobs[1..]), "");
    assert!(submit(&mut run.ledger, &jobs[..1]).ends_with("an owner 250"));
    assert_eq!(submit(&mut run.ledger, &[("bob/b", "2000:80")]), "");
}

#[test]
fn what_reaches_into_the_node_needs_a_right() {
    let mut job = document("a", &["443:80"]);
    job["task"]["volumes"] =
        json!([{"host": "/srv", "path": "/a", "write": true}, {"host": "/etc", "path": "/b"}]);
    (job["task"]["sysctls"], job["task"]["network"]) = (json!({"net.core.somaxconn": 9}), json!("private"));
    let needed = Vec::from_iter(required_rights(&Job::from_submission(&job).unwrap()));
    assert_eq!(needed, ["host.path:/etc", "host.write:/srv", "kernel.cap.net_admin"]);
    for (key, value) in [
        ("network", json!("host")),
        ("sysctls", json!({"kernel.core_pattern": "|/x"})),
        ("sysctls", json!({"net.../kernel/core_pattern": "|/x"})),
        ("hosts", json!({"a\nb": "self"})),
        ("volumes", json!([{"image": "site:1", "path": "/a"}])),
    ] {
        let mut bad = job.clone();
        bad["task"][key] = value;
        assert!(Job::from_submission(&bad).is_err(), "{bad}");
    }
}

/// Node 2 has this volume of `me/db/0`.
fn hold(world: &mut World, name: &str) {
    let held = IndexVolumes {
        generation: world.generation(5),
        names: [name.to_string()].into(),
        ..IndexVolumes::default()
    };
    world.node(2).info.as_mut().unwrap().volumes.entry("me/db".into()).or_default().insert(0, held);
}

fn offers(world: &World) -> Vec<(String, u64)> {
    world
        .plan()
        .offers
        .iter()
        .map(|offer| (format!("{}/{}", offer.spec.job.name, offer.key.index), offer.node.0))
        .collect()
}

#[test]
fn tasks_that_share_volumes_follow_the_first_one() {
    let mut world = three();
    for (job, volume) in [("db", "data"), ("backup", "more")] {
        let volumes = json!([{"name": volume, "path": "/data"}]);
        world.submit(
            "me",
            job,
            json!({"count": 2, "task.cpu": "100m", "task.volumes": volumes, "task.volumes_of": "db"}),
        );
    }
    assert_eq!(offers(&world).iter().map(|(task, _)| task).collect::<Vec<_>>(), ["db/0"]);
    hold(&mut world, "data");
    assert_eq!(offers(&world).iter().map(|(_, node)| *node).collect::<Vec<_>>(), [2; 4]);
}

#[test]
fn a_task_that_stays_waits_for_its_node_while_that_is_gone() {
    let mut world = three();
    world.submit("me", "db", json!({"task.volumes": [{"host": "/srv", "path": "/data", "stay": true}]}));
    hold(&mut world, "host-paths");
    assert_eq!(offers(&world), [("db/0".into(), 2)]);
    world.node(2).status = NodeStatus::Gone;
    assert_eq!(offers(&world), []);
}

#[test]
fn a_sidecar_follows_its_main_task_from_node_to_node() {
    let mut world = three();
    world.submit("me", "app", json!({"task.cpu": "100m", "task.sidecar_of": "vpn"}));
    let app = world.key("me", "app", 0);
    assert_eq!(pending(&world.plan(), app), ["it is a sidecar of vpn/0, which is stopped or does not exist"]);
    world.submit("me", "vpn", json!({"task.cpu": "100m"}));
    world.run(2, "me", "vpn", 0);
    assert_eq!(offers(&world), [("app/0".into(), 2)]);

    world.run(2, "me", "app", 0);
    let vpn = world.key("me", "vpn", 0);
    world.end(NodeId(2), vpn);
    world.run(3, "me", "vpn", 0);
    world.node(2).tasks.get_mut(&app).unwrap().state = State::Starting;
    assert_eq!(world.plan().stops.iter().map(|stop| stop.key).collect::<Vec<_>>(), [app]);
    world.end(NodeId(2), app);
    assert_eq!(offers(&world), [("app/0".into(), 3)]);
}

#[test]
fn an_override_cannot_keep_ports_while_it_gives_up_its_address() {
    let sharing = |namespace: &str| {
        let mut job = document("spy", &[]);
        job["override"] = json!([{"index": [0], "sidecar_of": "main", "share": [namespace]}]);
        Job::from_document(&job)
    };
    let error = sharing("network").unwrap_err();
    assert!(error.message.contains("because the task has `ports`"), "{}", error.message);
    sharing("pid").unwrap();
}
