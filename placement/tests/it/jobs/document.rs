//! Parsing of job documents: valid ones, error messages, and that no input causes a panic.

use ledger::CurrentDocument;
use model::{
    ids::JobKey,
    job::{
        Band, Job, Kind, PathSegment,
        document::{reject_removed_keys, set_count, with_job_settings},
        keys::JOB,
    },
    resources::{CPU, DISK, MEMORY},
};
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::{golden, world};

fn read(document: &Value) -> Job {
    Job::from_document(document).unwrap_or_else(|e| panic!("{e} in {document}"))
}

fn is_equivalent(a: &Value, b: &Value) -> bool {
    CurrentDocument::from(a.clone()).is_equivalent(&b.clone().into())
}

pub(crate) fn is_same_version(a: &Value, b: &Value) -> bool {
    CurrentDocument::from(a.clone()).is_same_version(&b.clone().into())
}

#[test]
fn a_parsed_job_has_the_settings_that_the_table_of_keys_declares() {
    let old = json!({"name": "web", "stack": "shop", "task": {"image": "old"}});
    let now = json!({"name": "web", "stack": "shop", "task": {"image": "new"}, "require": ["a=b"], "cell": "east",
        "count": {"min": 3, "max": 5}, "parallelism": 2, "labels": {"a": "b"}, "max_unavailable": 2, "update": {"watch": "1s"},
        "alert": [{"name": "high", "metric": "m", "above": 1}], "after": ["db"], "rebalance": false, "domain": "a.org",
        "allow": ["bob"], "backup": {"keep": 2}, "before_backup": ["sync"], "aliases": ["w"], "publish": ["80:80"],
        "pull_every": "1h"});
    for key in JOB.known.iter().filter(|key| key.is_job_setting) {
        assert!(now.get(key.name).is_some(), "add `{}` to this test", key.name);
    }
    assert_eq!(read(&old).with_settings_of(&read(&now)), read(&with_job_settings(&old, &now)));
}

#[test]
fn bad_documents() {
    golden::check("tests/golden/bad_jobs.txt", |line| {
        let document: Value = serde_json::from_str(line).unwrap();
        let error = match Job::from_submission(&document) {
            Err(error) => error,
            Ok(_) => return "  is fine\n".to_string(),
        };
        let mut at = Some(&document);
        let mut path = String::new();
        for step in &error.path {
            at = match step {
                PathSegment::Key(key) => at.and_then(|v| v.get(key)),
                PathSegment::Index(index) => at.and_then(|v| v.get(index)),
            };
            path += &match step {
                PathSegment::Key(key) => format!(" {key}"),
                PathSegment::Index(index) => format!(" {index}"),
            };
        }
        assert!(at.is_some(), "the path of an error leads to a value: {line}");
        let hint = error.hint.map(|hint| format!("  hint: {hint}\n")).unwrap_or_default();
        format!("  at:{path}\n  {}\n{hint}", error.message)
    });
}

#[test]
fn only_a_stored_gate_or_signal_may_have_its_own_endpoint() {
    let own = json!({"http": "/metrics", "port": "http", "metric": "m", "above": 1});
    let task = json!({"image": "a", "ports": ["http"]});
    for (document, key) in [
        (json!({"name": "web", "task": task, "update": {"gate": own}}), "update.gate.http"),
        (
            json!({"name": "web", "task": {"image": "a", "ports": ["http"], "signal": own}}),
            "task.signal.http",
        ),
        (
            json!({"name": "web", "task": task, "override": [{"index": [0], "signal": own}]}),
            "override[0].signal.http",
        ),
    ] {
        let error = reject_removed_keys(&document).unwrap_err();
        assert_eq!(error.message, format!("`{key}` belongs in `task.metrics`"));
        Job::from_submission(&document).unwrap();
    }
    reject_removed_keys(&json!({"name": "web", "task": task})).unwrap();
}

#[test]
fn a_variable_may_have_any_name() {
    let env = json!({"discovery.type": "single-node", "a-b": "1", "1 ü": "2"});
    let task = json!({"image": "hello:1", "env": env, "command": ["/hello", "${discovery.type}"]});
    let job =
        read(&json!({"name": "web", "task": task, "override": [{"index": [1], "env": {"node.name": "n1"}}]}));
    assert_eq!(job.task.env["discovery.type"], "single-node");
    assert_eq!(job.template(1).env["node.name"], "n1");
}

#[test]
fn what_linux_does_not_pass_to_a_program_is_refused_at_submission() {
    let of = |length: usize, text: &str| text.repeat(length / text.len());
    for (task, at) in [
        (json!({"env": {"BIG": of(131_067, "x")}}), None),
        (json!({"env": {"BIG": of(131_068, "x")}}), Some("`task.env.BIG` is too long: 131072 bytes,")),
        (json!({"env": {"BIG": of(200_000, "$$")}}), None),
        (
            json!({"command": ["sh", "-c", of(131_072, "x")]}),
            Some("`task.command[2]` is too long: 131072 bytes,"),
        ),
        (
            json!({"health": {"command": [of(131_072, "x")]}}),
            Some("`task.health.command[0]` is too long: 131072"),
        ),
    ] {
        let mut document = json!({"name": "web", "task": task});
        document["task"]["image"] = json!("hello:1");
        let message = Job::from_submission(&document).err().map(|error| error.message);
        assert_eq!(message.is_some(), at.is_some(), "{message:?}");
        assert!(message.unwrap_or_default().starts_with(at.unwrap_or_default()), "{at:?}");
        // Jobs that are in the ledger already stay readable.
        read(&document);
    }
}

#[test]
fn small_documents_with_a_large_cost_are_not_accepted() {
    let overrides: Vec<_> = (0..100).map(|n| json!({"index": [n], "ports": [format!("port{n}")]})).collect();
    let resources: serde_json::Map<_, _> = (0..20).map(|n| (format!("r{n}"), json!(1))).collect();
    let gate = json!({"http": "/", "port": "http", "above": 1, "metric": r#"m{a=~"(?i)\pL"}"#});
    for (keys, wanted) in [
        (json!({"override": overrides, "task.command": vec!["x"; 1000]}), "for each `override`"),
        (json!({"override": overrides}), "names of `ports`"),
        (json!({"task.resources": resources}), "resources for a task"),
        (json!({"require": vec!["rack=r1"; 1000]}), "bytes in `require`"),
        (json!({"update": {"gate": gate}}), "`(?i)`"),
    ] {
        let document = world::document("web", keys);
        let message = Job::from_submission(&document).unwrap_err().message;
        assert!(message.contains(wanted), "{message}");
        read(&document);
    }
}

#[test]
fn the_whole_document_of_the_manual() {
    let job = read(&json!({
        "name": "web", "kind": "service", "band": "batch", "priority": 150, "count": 3,
        "require": ["arch=x86_64"], "prefer": ["disk=ssd"], "spread": ["rack"],
        "task": {
            "image": "hello:1", "command": ["/hello", "--listen", ":${PORT_http}"], "env": {"GREETING": "hi", "A": "1"},
            "cpu": "250m", "memory": "64MiB", "ports": ["http"], "grace": "10s",
            "health": {"http": "/healthz", "port": "http", "interval": "2s", "timeout": "1s", "failures": 3, "start": "30s"},
        },
        "override": [{"index": [2], "env": {"GREETING": "hello"}, "cpu": 2, "image": "hello:2"}],
    }));
    assert_eq!((job.kind, job.band, job.priority, job.count), (Kind::Service, Band::Batch, 150, 3));
    assert_eq!(job.task.env["GREETING"], "hi");
    assert_eq!(job.template(2).env["GREETING"], "hello");
    assert_eq!(job.template(2).env["A"], "1");
    assert_eq!(job.template(2).request.get(CPU), 2000);
    assert_eq!(job.template(1).request.get(CPU), 250);
    assert_eq!(job.template(2).request.get(MEMORY), 64 << 20);
    assert_eq!(job.images().into_iter().collect::<Vec<_>>(), ["hello:1", "hello:2"]);

    let key = JobKey { owner: "ann".into(), name: "web".into() };
    let images = [("hello:1".to_string(), "sha256:01".to_string())].into();
    let spec = job.task_spec(0, &key, &images, 7).unwrap();
    assert_eq!((spec.digest.as_str(), spec.restart_at, spec.retries), ("sha256:01", 7, 0));
    let error = job.task_spec(2, &key, &images, 7).unwrap_err();
    assert_eq!(error.to_string(), "the image `hello:2` has no digest; submit the job again to resolve it");
}

#[test]
fn all_that_a_container_can_be() {
    let job = read(&json!({"name": "db", "task": {
        "image": "pg:1", "disk": "1GiB", "resources": {"gpu": 1}, "ports": ["sql=5432"], "network": "private",
        "io": {"iops": 500, "bandwidth": "10MiB"}, "pids": 100, "logs": "8MiB", "user": 999, "workdir": "/var/lib",
        "ready": {"tcp": "sql"}, "health": {"command": ["/bin/sh", "-c", "test -e /up"]},
        "volumes": [{"name": "data", "path": "/data"}, {"tmpfs": "64MiB", "path": "/tmp"}, {"host": "/etc/ssl", "path": "/ssl"}],
        "process": [{"name": "prepare", "kind": "init", "command": ["/prepare", "${COVEY_INDEX}"]}],
        "estimate": false, "settle": "0s",
        "privileges": {"capabilities": ["CAP_NET_ADMIN"], "devices": ["/dev/kvm"], "host_users": true},
    }, "override": [{"index": [1], "network": "host", "ports": ["sql"]}]}));
    let container = &job.task.container;
    assert_eq!((job.task.request.get(DISK), job.task.request.get("gpu")), (1 << 30, 1));
    assert_eq!(
        (job.task.ports.len(), container.container_ports["sql"], container.pids),
        (1, 5432, Some(100))
    );
    assert_eq!((container.io.iops, container.io.bandwidth), (Some(500), Some(10 << 20)));
    assert_eq!((container.user.as_deref(), container.workdir.as_deref()), (Some("999"), Some("/var/lib")));
    assert_eq!(container.privileges.capabilities, ["NET_ADMIN"]);
    assert_eq!(job.task.ready.as_ref().unwrap().port(), Some("sql"));
    assert!(job.template(1).container.container_ports.is_empty());

    // A default container is not serialized. Others are preserved.
    let key = JobKey { owner: "ann".into(), name: "db".into() };
    let images = [("pg:1".to_string(), "sha256:01".to_string())].into();
    let spec = job.task_spec(0, &key, &images, 0).unwrap();
    let stored = serde_json::to_value(&spec).unwrap();
    assert_eq!(stored["container"]["volumes"][0], json!({"path": "/data", "name": "data"}));
    assert_eq!(stored["health"]["command"][2], "test -e /up");
    assert_eq!(serde_json::from_value::<model::task::TaskSpec>(stored).unwrap(), spec);
    let plain =
        read(&json!({"name": "a", "task": {"image": "pg:1"}})).task_spec(0, &key, &images, 0).unwrap();
    let plain = serde_json::to_value(&plain).unwrap();
    assert_eq!((plain.get("container"), plain.get("estimate"), plain.get("settle_ms")), (None, None, None));
    assert_eq!((job.task.estimate, spec.estimate, spec.settle_ms), (false, false, 0));
    assert_eq!(serde_json::from_value::<model::task::TaskSpec>(plain).unwrap().settle_ms, 3_000);
}

#[test]
fn defaults() {
    let job = read(&json!({"name": "web", "task": {"image": "hello:1"}}));
    assert_eq!((job.kind, job.band, job.priority, job.count), (Kind::Service, Band::Production, 250, 1));
    assert_eq!((job.task.request.get(CPU), job.task.request.get(MEMORY)), (100, 128 << 20));
    assert_eq!((job.task.grace_ms, job.task.command, job.spread.len()), (10_000, None, 0));
    for (band, middle) in [("free", 50), ("production", 250), ("monitoring", 350)] {
        assert_eq!(read(&json!({"name": "a", "band": band, "task": {"image": "b"}})).priority, middle);
    }
}

#[test]
fn without_a_band_the_priority_or_else_the_kind_selects_it() {
    for (priority, band) in
        [(0, Band::Free), (199, Band::Batch), (200, Band::Production), (399, Band::Monitoring)]
    {
        assert_eq!(read(&json!({"name": "a", "priority": priority, "task": {"image": "b"}})).band, band);
    }
    for (kind, band) in [("batch", Band::Batch), ("system", Band::Production)] {
        assert_eq!(read(&json!({"name": "a", "kind": kind, "task": {"image": "b"}})).band, band);
    }
}

#[test]
fn a_max_above_every_node_gets_a_note() {
    let job =
        read(&json!({"name": "a", "task": {"image": "b", "cpu": {"max": 2}, "memory": {"max": "4GiB"}}}));
    let notes = job.notes_on_limits_above(model::sizing::Size { cpu_milli: 2000, memory_bytes: 1 << 30 });
    assert_eq!(notes.len(), 1, "{notes:?}");
    assert!(notes[0].ends_with("the limit will be the node's memory"), "{notes:?}");
}

#[test]
fn amounts_in_every_form() {
    for (cpu, milli) in
        [(json!("250m"), 250), (json!(2), 2000), (json!("2"), 2000), (json!("0.5"), 500), (json!(0.1), 100)]
    {
        let job = read(&json!({"name": "a", "task": {"image": "b", "cpu": cpu}}));
        assert_eq!(job.task.request.get(CPU), milli, "{cpu}");
    }
    for (memory, bytes) in
        [(json!("64MiB"), 64 << 20), (json!(1 << 20), 1 << 20), (json!("2GB"), 2_000_000_000)]
    {
        let job = read(&json!({"name": "a", "task": {"image": "b", "memory": memory}}));
        assert_eq!(job.task.request.get(MEMORY), bytes, "{memory}");
    }
}

#[test]
fn meaning_does_not_depend_on_the_writing() {
    let short = json!({"name": "web", "task": {"image": "hello:1", "cpu": 0.5, "memory": "1GiB"}});
    let long = json!({"name": "web", "kind": "service", "count": 1, "priority": 250, "spread": [],
        "task": {"image": "hello:1", "cpu": "500m", "memory": "1024MiB", "grace": "10s", "env": {}}});
    assert!(is_equivalent(&short, &long));
    let mut more = long.clone();
    set_count(&mut more, 2);
    assert!(!is_equivalent(&short, &more));
    assert_eq!(read(&more).count, 2);
    // Unreadable documents are equal only if they are identical.
    let later = json!({"name": "web", "frobnicate": 1, "task": {"image": "hello:1"}});
    assert!(is_equivalent(&later, &later.clone()));
    assert!(!is_equivalent(&later, &short));
}

#[test]
fn a_huge_document_is_refused() {
    let error = Job::from_document(
        &json!({"name": "web", "task": {"image": "a", "env": {"A": "x".repeat(300 << 10)}}}),
    );
    assert_eq!(error.unwrap_err().message, "the document holds more than 256 KiB of text");
}

/// Arbitrary JSON, with many keys and texts of job documents.
fn value() -> impl Strategy<Value = Value> {
    let text = prop_oneof![
        any::<String>(),
        "[a-z$ {}=()<>!]{0,8}",
        proptest::sample::select(vec![
            "web",
            "batch",
            "free",
            "250m",
            "64MiB",
            "10s",
            "${A}",
            "$$",
            "http",
            "/h",
            "a=b",
            "zone in (a,b)",
        ])
        .prop_map(String::from),
    ];
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        (0..4u64).prop_map(Value::from),
        any::<f64>().prop_map(Value::from),
        text.prop_map(Value::from),
    ];
    let key = proptest::sample::select(vec![
        "name", "kind", "band", "priority", "count", "require", "prefer", "spread", "task", "override",
        "index", "image", "command", "env", "cpu", "memory", "ports", "grace", "health", "http", "port",
        "interval", "A",
    ]);
    leaf.prop_recursive(4, 48, 6, move |inner| {
        prop_oneof![
            proptest::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
            proptest::collection::btree_map(key.clone().prop_map(String::from), inner, 0..6)
                .prop_map(|map| Value::Object(map.into_iter().collect())),
        ]
    })
}

/// A valid document with one value replaced.
fn damaged() -> impl Strategy<Value = Value> {
    let paths = [
        "/name",
        "/count",
        "/band",
        "/require",
        "/require/0",
        "/task",
        "/task/env",
        "/task/env/A",
        "/task/command/1",
        "/task/cpu",
        "/task/memory",
        "/task/ports",
        "/task/health",
        "/task/health/port",
        "/override",
        "/override/0",
        "/override/0/index",
        "/override/0/index/0",
        "/override/0/ports",
    ];
    (proptest::sample::select(paths.to_vec()), value()).prop_map(|(path, value)| {
        let mut document = json!({
            "name": "web", "count": 3, "band": "free", "require": ["a=b"],
            "task": {"image": "hello:1", "command": ["/hello", ":${PORT_http}"], "env": {"A": "b"}, "cpu": 1,
                "memory": "64MiB", "ports": ["http"], "health": {"http": "/", "port": "http"}},
            "override": [{"index": [1], "ports": ["http"]}],
        });
        *document.pointer_mut(path).unwrap() = value;
        document
    })
}

/// A valid document with a random subset of all keys.
fn valid() -> impl Strategy<Value = Value> {
    let job = (
        "[a-z]([a-z0-9-]{0,20}[a-z0-9])?",
        proptest::option::of(proptest::sample::select(vec!["free", "batch", "production", "monitoring"])),
        proptest::option::of(0..=100_000u32),
        proptest::collection::vec("[a-z]{1,5} ?(=|!=) ?[a-z0-9_.]{1,6}", 0..3),
    );
    let task = (
        proptest::option::of(1..9_000_000u64),
        proptest::option::of(1u64 << 20..1 << 40),
        proptest::collection::btree_set("[a-z][a-z0-9_]{0,6}", 0..5),
        proptest::collection::btree_map("[A-B][A-Z0-9_]{0,6}", "[a-z ]{0,3}([$]{2}|[$][{][A-C][}])?", 0..4),
        proptest::option::of(0..80_000_000u64),
    );
    (job, task).prop_map(|((name, band, count, require), (cpu, memory, ports, env, grace))| {
        let mut task = json!({"image": "hello:1", "ports": ports, "env": env});
        if let Some(cpu) = cpu {
            task["cpu"] = model::job::quantity::format_cpu(cpu).into();
        }
        if let Some(memory) = memory {
            task["memory"] = model::job::quantity::format_bytes(memory).into();
        }
        if let Some(grace) = grace {
            task["grace"] = model::job::quantity::format_duration(grace).into();
        }
        if let Some(port) = ports.first() {
            task["health"] = json!({"http": "/", "port": port});
        }
        let mut document = json!({"name": name, "require": require, "task": task});
        if let Some(band) = band {
            document["band"] = band.into();
        }
        if let Some(count) = count {
            document["count"] = count.into();
        }
        document
    })
}

proptest! {
    #[test]
    fn no_value_makes_the_reader_panic(value in value(), damaged in damaged()) {
        for document in [value, damaged] {
            let first = Job::from_document(&document);
            prop_assert_eq!(first, Job::from_document(&document));
        }
    }

    #[test]
    fn a_valid_document_means_the_same_after_the_journey(document in valid()) {
        let job = read(&document);
        let text = serde_json::to_string(&document).unwrap();
        let back: Value = serde_json::from_str(&text).unwrap();
        prop_assert_eq!(&read(&back), &job);
        prop_assert!(is_equivalent(&document, &back));
        prop_assert_eq!(&job.name, document["name"].as_str().unwrap());
        if let Some(cpu) = document["task"]["cpu"].as_str() {
            prop_assert_eq!(model::job::quantity::format_cpu(job.task.request.get(CPU)), cpu);
        }
    }
}

#[test]
fn only_weaker_confinement_needs_a_right() {
    let rights = |task: Value| -> Vec<String> {
        let job = read(&json!({"name": "a", "task": task}));
        ledger::access::grants::required_rights(&job).into_iter().collect()
    };
    let harmless = json!({"image": "b", "ulimits": {"nofile": -1}, "privileges": {"new_privileges": true}});
    assert!(rights(harmless).is_empty());
    assert_eq!(rights(json!({"image": "b", "ulimits": {"rtprio": "0:9"}})), ["kernel.cap.sys_resource"]);
    assert_eq!(rights(json!({"image": "b", "privileges": {"no_seccomp": true}})), ["kernel.no_seccomp"]);
    let needed = |privileges: Value| rights(json!({"image": "b", "privileges": privileges})).join(" ");
    assert_eq!(needed(json!({"capabilities": ["ALL"]})), "kernel.cap.*");
    assert_eq!(needed(json!({"privileged": true})), "privileged");
    assert_eq!(needed(json!({"host_namespaces": ["uts"]})), "kernel.host_namespaces");
    assert_eq!(needed(json!({"host_namespaces": ["pid"]})), "kernel.host_namespaces kernel.host_users");
    assert_eq!(needed(json!({"devices": ["/dev/pci-0:1:/dev/b:r"]})), "kernel.device:/dev/pci-0:1");
}

#[test]
fn invalid_confinement_is_refused() {
    for task in [
        json!({"image": "b", "ulimits": {"nofile": "2:1"}}),
        json!({"image": "b", "privileges": {"host_namespaces": ["mount"]}}),
        json!({"image": "b", "privileges": {"devices": ["/dev/..:/dev/a"]}}),
        json!({"image": "b", "privileges": {"devices": ["/dev/a:/proc/a"]}}),
        json!({"image": "b", "ulimits": {"coffee": 1}}),
        json!({"image": "b", "drop_capabilities": ["COFFEE"]}),
        json!({"image": "b", "dns_servers": ["example.org"]}),
        json!({"image": "b", "dns_options": ["rotate\nnameserver"]}),
        json!({"image": "b", "dns_search": ["a\nnameserver"]}),
    ] {
        assert!(Job::from_document(&json!({"name": "a", "task": task})).is_err(), "{task}");
    }
}

#[test]
fn an_http_check_needs_no_port_if_the_task_has_only_one() {
    let parse = |ports: &[&str]| {
        let task = json!({"image": "hello:1", "ports": ports, "health": {"http": "/"}});
        Job::from_submission(&json!({"name": "web", "task": task}))
    };
    assert_eq!(parse(&["web=3000"]).unwrap().task.health.unwrap().port(), Some("web"));
    assert!(parse(&["web", "admin"]).unwrap_err().to_string().contains("`task.health.port` is missing"));
}

#[test]
fn a_check_without_a_start_period_waits_as_long_as_the_other_check() {
    let seconds = |health: Option<&str>, ready: Option<&str>| {
        let check = |start: Option<&str>| match start {
            Some(start) => json!({"tcp": "db", "start": start}),
            None => json!({"tcp": "db"}),
        };
        let task = json!({"image": "db:1", "ports": ["db"], "health": check(health), "ready": check(ready)});
        let task = read(&json!({"name": "db", "task": task})).task;
        [task.health, task.ready].map(|check| check.unwrap().start_ms / 1000)
    };
    assert_eq!(seconds(Some("5m"), None), [300, 300]);
    assert_eq!(seconds(None, Some("5m")), [300, 300]);
    assert_eq!(seconds(Some("5m"), Some("1m")), [300, 60]);
    assert_eq!(seconds(None, Some("0s")), [30, 0]);
}

#[test]
fn the_default_deadline_of_an_update_outlasts_the_start_period() {
    let minutes = |start: &str, update: Value, overrides: Value| {
        let task = json!({"image": "db:1", "ports": ["db"], "health": {"tcp": "db", "start": start}});
        let job = read(&json!({"name": "db", "task": task, "update": update, "override": overrides}));
        job.update.deadline_ms / 60_000
    };
    assert_eq!(minutes("1m", json!({}), json!([])), 10);
    assert_eq!(minutes("20m", json!({"watch": "10m"}), json!([])), 35);
    assert_eq!(minutes("1m", json!({}), json!([{"index": [0], "ready": {"tcp": "db", "start": "1h"}}])), 65);
    assert_eq!(minutes("20m", json!({"deadline": "3m"}), json!([])), 3);
}
