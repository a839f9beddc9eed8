//! A program with the key and the certificate of the worker w1, in place of its agent.

use std::{collections::BTreeSet, fs, path::Path, process::Command};

use api::PROTOCOL;
use gossip::{
    peer::Peer,
    tls::{Credentials, Key},
    transport::{Event, Stream, StreamKind, Transport},
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::{Value, json};
use tokio::{runtime::Runtime, sync::mpsc::Receiver, time::timeout};
use wire::{
    FromAgent, Hello,
    peer_request::{ForwardedRequest, PeerRequest},
};

use super::{FOREIGN, document, ok, row};
use crate::{access::until, cell::Node, support::node::TIMEOUT};

/// A public key in the `age` format.
const RECIPIENT: &str = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p";

/// Each kind of request that a worker may not send. `TASK` and `JOB` are those of another node.
const FORBIDDEN: &str = r#"
{"pull_ledger": {"after": 0, "wait_ms": 0, "level": 8}}
{"pull_ledger": {"after": 99999, "wait_ms": 0, "level": 8, "changed_ms": 1}}
{"recovery": {"claim": {"number": 9}}}
{"recovery": {"report": {"generation": {"number": 1}, "part": {"succeeded": []}}}}
"snapshot"
"diagnose"
"latency"
"authorities"
{"readiness": {"applied": 0, "peers": []}}
{"renew_login": {"principal": "root", "public_key": KEY}}
{"join": {"public_key": KEY, "credentials": "returning"}}
{"store_authority": {"version": 1, "key": "", "certificate": ""}}
{"runs": {"task": TASK}}
{"last_line": {"task": TASK}}
{"volumes": {"of": {"job": JOB, "index": 0}, "remove": true}}
{"history": {}}
{"tenant_use": {"owner": "ann", "ceilings": {}}}
"end_orphans"
{"publish_reach": {"node": "00000000000000a1", "reach": {"is_closed": true}}}
{"confirm_applied": {"index": 0, "jobs": []}}
{"upgrade": {"switch": {"id": 1}}}
{"upgrade": "known_level"}
{"image": {"names": {}}}
{"image": {"copy": {"name": {"reference": "a:1", "digest": LAYER, "set_ms": 1}}}}
{"image": {"loaded": {"name": {"reference": "a:1", "digest": LAYER, "set_ms": 1}}}}
{"image": {"remove": {"reference": "hello:1"}}}
{"image": {"prune": {"unused_ms": 0}}}
{"image": {"credentials": {"registries": []}}}
{"image": {"blob": {"digest": LAYER, "from": 0}}}
{"backup": "store"}
{"backup": {"home": {"job": JOB}}}
{"backup": {"secrets": {"recipient": RECIPIENT, "by": "root"}}}
{"backup": {"holders": {"job": JOB, "index": 0}}}
{"backup": {"step": {"job": JOB, "index": 0, "step": "save"}}}
{"backup": {"step": {"job": JOB, "index": 0, "step": "look"}}}
{"mirror": {"change": {"key": {"job": JOB, "index": 0}, "id": 1, "change": {"remove": {"revision": 1}}}}}
{"mirror": {"endpoint": {"id": 1}}}
{"mirror": {"verify": {"id": 1, "start": true, "repair": true}}}
{"monitoring": {"metrics": {"task": TASK}}}
{"monitoring": "figures"}
{"monitoring": {"take_alerts": {}}}
{"store_audit": {"entries": []}}
{"audit": {"filter": AUDIT, "after": {}}}
{"read_page": {"scan": SCAN}}
{"read_history": {"query": "files", "others": []}}
"#;

struct Attacker {
    runtime: Runtime,
    transport: Transport,
    events: Receiver<Event>,
    placer: Peer,
}

impl Attacker {
    /// Sends one message on a new stream. Returns all responses.
    fn send(&self, kind: StreamKind, message: &Value) -> Vec<Value> {
        let talk = async {
            let mut stream = self.transport.open(self.placer, kind).await.ok()?;
            let mut answers = Vec::new();
            stream.write(message).await.ok()?;
            while let Ok(Some(answer)) = stream.read().await {
                answers.push(answer);
            }
            Some(answers)
        };
        self.runtime.block_on(async { timeout(TIMEOUT, talk).await }).unwrap().unwrap_or_default()
    }

    fn ask(&self, request: &Value) -> Value {
        // A request that cannot be read would be refused for the wrong reason.
        serde_json::from_value::<PeerRequest>(request.clone())
            .unwrap_or_else(|why| panic!("{request}: {why}"));
        self.send(StreamKind::PeerRequest, request).pop().unwrap_or_default()
    }

    /// Retries a request until there is a response, because the placer closes the connection when it finds
    /// the worker's agent dead.
    fn insist(&self, request: &Value) -> Value {
        let mut answer = Value::Null;
        until(&request.to_string(), || {
            answer = self.ask(request);
            !answer.is_null()
        });
        answer
    }

    /// Takes the placer's next session, and sends this full report.
    fn report(&mut self, full: &Value) -> Stream {
        let events = &mut self.events;
        let open = async {
            loop {
                let Event::Stream { kind: StreamKind::Session, mut stream, .. } =
                    events.recv().await.unwrap()
                else {
                    continue;
                };
                let Ok(Some(Hello { nonce, .. })) = stream.read().await else { continue };
                let session = json!({"placer": nonce, "agent": 1});
                let report = json!({"session": session, "number": 0, "report": {"full": full}});
                let report: FromAgent = serde_json::from_value(report).unwrap();
                let welcome = json!({"open": {"session": session, "epoch": 9}});
                if stream.write(&welcome).await.is_ok() && stream.write(&report).await.is_ok() {
                    return stream;
                }
            }
        };
        self.runtime.block_on(async { timeout(TIMEOUT, open).await }).unwrap()
    }
}

/// The key of index 0 of a job.
fn task_of(placer: &Node<'_>, job: &str) -> String {
    format!("{}.0", document(placer, &format!("job {job}"))["uid"].as_str().unwrap())
}

/// Kills the mesh processes that still hold the UDP port of a killed agent.
fn free_port(address: &str) {
    until("the worker's port is free", || {
        let sockets = Command::new("ss").args(["-Huanp", "src", address]).output().unwrap();
        let sockets = String::from_utf8(sockets.stdout).unwrap();
        for holder in sockets.split(',').filter_map(|field| field.strip_prefix("pid=")) {
            // The process may have ended already.
            let _ = kill(Pid::from_raw(holder.parse().unwrap()), Signal::SIGKILL);
        }
        sockets.is_empty()
    });
}

/// Runs the attacks, and finally removes w1. `layer` belongs to an image that no task on w1 uses.
pub(super) fn with_its_key(dir: &Path, n1: &Node<'_>, address: &str, layer: &str) {
    let identity: Value = serde_json::from_slice(&fs::read(dir.join("w1/identity.json")).unwrap()).unwrap();
    let [key, certificate, authority] =
        ["key", "certificate", "authority"].map(|name| identity[name].as_str().unwrap());
    let credentials = Credentials::new(key, certificate, authority).unwrap();
    let public_key = json!(Key::from_pem(key).unwrap().public());
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    free_port(address);
    let (transport, events) =
        runtime.block_on(async { Transport::bind(address.parse().unwrap(), &credentials) }).unwrap();
    let seen = row(n1, "n1");
    let placer = Peer::new(
        seen["id"].as_str().unwrap().parse().unwrap(),
        seen["addr"].as_str().unwrap().parse().unwrap(),
        0,
    );
    let mut attacker = Attacker { runtime, transport, events, placer };

    let before = document(n1, "task other/0");
    lies(&mut attacker, n1, &before);
    requests(&attacker, n1, &public_key, layer);
    streams(&attacker, &identity["node"]);
    let after = document(n1, "task other/0");
    assert_eq!(
        (&before["node"], &before["pid"], &after["state"]),
        (&after["node"], &after["pid"], &json!("running"))
    );
    until("the attack is an event", || ok(n1, "events --kind worker_refused").contains("w1"));
    assert_eq!(document(n1, "cell")["voters"], json!(["n1"]));

    let renew = json!({"renew": {"public_key": public_key}});
    let renewed = attacker.insist(&renew);
    assert!(
        Credentials::new(key, renewed["renewed"]["certificate"].as_str().unwrap(), authority)
            .unwrap()
            .is_of_worker()
    );
    ok(n1, "node rm w1 --force");
    assert!(attacker.ask(&renew)["renewed"].is_null());
    until("its certificate ends", || attacker.ask(&json!("ping")).is_null());
}

/// The attacker claims another name, labels, a large capacity, and a newer copy and the volumes of another
/// node's task.
fn lies(attacker: &mut Attacker, n1: &Node<'_>, other: &Value) {
    let newer = json!([1, 999_999, 0]);
    let copy = |name: &str, generation: &Value| {
        json!({
            "key": task_of(n1, name), "job": {"owner": "root", "name": name}, "kind": "service", "band": "batch", "priority": 150,
            "generation": generation, "version": {"cell": 1, "number": 1}, "state": "running", "image": "", "digest": "", "ports": {},
            "restarts": 0, "restart_at": 0, "ready": true, "since_ms": 0, "request": {}, "reservation": {}, "usage": {},
        })
    };
    let node = json!({
        "id": attacker.placer.id, "name": "n1", "addr": "", "version": "liar", "ledger_level": 1, "labels": {"node": "n1", "node.role": "full", "zone": "safe"},
        "capacity": {"cpu_milli": 64_000, "memory_bytes": 1u64 << 40, "gpu": 8},
        "volumes": {"root/other": {"0": {"generation": newer, "names": ["data"]}}},
    });
    let tasks = [copy("other", &newer), copy("mine", &document(n1, "task mine/0")["generation"])];
    let full = json!({"node": node, "allocations": {"bands": {}}, "usage": {}, "tasks": tasks});
    let secret = |job: &str, name: &str| json!({"secret": {"task": task_of(n1, job), "name": name, "recipient": RECIPIENT, "have": 0}});
    let own = secret("mine", "mine");
    let foreign = [secret("other", "other"), secret("mine", "other")];
    // The placer may end the session at any time: the attacker answers no probe and no offer.
    until("it gets its own secret, and is told to stop the other task", || {
        let mut session = attacker.report(&full);
        let stopped = async {
            while session.read::<Value>().await.ok()??["command"]["stop"]["generation"] != newer {}
            Some(())
        };
        let is_stopped =
            attacker.runtime.block_on(async { timeout(TIMEOUT, stopped).await }).unwrap().is_some();
        let answers = foreign.each_ref().map(|request| attacker.ask(request));
        assert!(answers.iter().all(|answer| answer["secret"].is_null()), "{answers:?}");
        let answer = attacker.ask(&own);
        is_stopped
            && answers.iter().all(|answer| answer["refused"].is_object())
            && answer["secret"]["sealed"].is_string()
    });
    let seen = row(n1, "w1");
    assert_eq!(seen["capacity"], json!({"cpu_milli": 2000, "memory_bytes": 1 << 30, "gpu": 0}));
    assert_eq!(seen["labels"].as_object().unwrap().keys().collect::<Vec<_>>(), ["arch", "node.role"]);
    assert!(seen["labels"]["node.role"] == "worker" && seen["volumes"] == json!([]), "{seen}");
    assert_eq!((&seen["tasks"], &seen["limits"]["memory_bytes"]), (&json!(1), &json!(32 << 20)));
    assert_eq!(document(n1, "task other/0")["generation"], other["generation"]);
}

fn requests(attacker: &Attacker, n1: &Node<'_>, public_key: &Value, layer: &str) {
    let values = [
        ("TASK", json!(task_of(n1, "other"))),
        ("JOB", json!({"owner": "root", "name": "other"})),
        ("KEY", public_key.clone()),
        ("LAYER", json!(layer)),
        ("RECIPIENT", json!(RECIPIENT)),
        ("AUDIT", json!(api::observe::audit::AuditFilter::default())),
        ("SCAN", json!(wire::observe::sql::Scan::default())),
    ];
    let text = values
        .iter()
        .fold(FORBIDDEN.trim().to_owned(), |text, (name, value)| text.replace(name, &value.to_string()));
    let forbidden: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    for request in &forbidden {
        assert_eq!(attacker.insist(request)["refused"]["code"], "worker", "{request}");
    }

    // The requests that a worker may send reveal nothing that belongs to others.
    let part = json!({"worker": {"pull_part": {"after": 0, "wait_ms": 0, "generation": {"number": 1}}}});
    for request in [&part, &json!({"recovery": "ledger"})] {
        let text = attacker.insist(request)["ledger_part"]["text"].as_str().unwrap().to_owned();
        assert!(text.contains("\"mine\""), "{text}");
        assert!(
            ["CANARY", "\"other\"", "\"ann\"", "tokens"].iter().all(|word| !text.contains(word)),
            "{text}"
        );
    }
    assert!(!attacker.insist(&json!({"worker": "credentials"})).to_string().contains(FOREIGN));
    assert_eq!(
        attacker.insist(&json!({"image": {"have": {"digests": [layer]}}}))["image"]["blobs"]["blobs"],
        json!([])
    );
    let hours = json!({"usage": 1.0, "reservation": 1.0, "limit": 1.0});
    let sum = json!({
        "file": {"node": "00000000000000aa", "number": 1}, "node": "gone", "time_s": 0, "owner": "ann", "band": "batch",
        "task_seconds": 1, "cpu_core_hours": hours, "memory_gib_hours": hours,
    });
    assert!(attacker.insist(&json!({"store_daily_sums": [sum]}))["refused"].is_object());
    // A worker forwards its own logs, but gets headers only for the receiver that the cell has configured.
    let headers = json!({"log_headers": {"url": "http://attacker.invalid", "recipient": RECIPIENT}});
    assert_eq!(attacker.insist(&headers)["refused"]["code"], "not_found");

    // The error of an unknown kind lists all kinds. A worker writes only to the copy of its own history, and its own standby report.
    let all = serde_json::from_value::<PeerRequest>(json!("none")).unwrap_err().to_string();
    let mut tried = BTreeSet::from([
        "none",
        "ping",
        "renew",
        "secret",
        "worker",
        "store_daily_sums",
        "store_history",
        "keep_report",
        "pull_services",
        "log_headers",
    ]);
    tried.extend(forbidden.iter().filter_map(|request| {
        request.as_str().or_else(|| Some(request.as_object()?.keys().next()?.as_str()))
    }));
    assert_eq!(all.split('`').skip(1).step_by(2).collect::<BTreeSet<_>>(), tried);
}

/// The attacker impersonates root, the placer, a voter and a new node.
fn streams(attacker: &Attacker, me: &Value) {
    let call = json!({"jobs": {"stop": {"job": {"name": "other"}}}});
    let as_root = json!({"to": "placer", "request": {"protocol": PROTOCOL, "principal": "root", "id": "1", "call": call}});
    serde_json::from_value::<ForwardedRequest>(as_root.clone()).unwrap();
    let hello = json!({"protocol": PROTOCOL, "placer": me, "activation": model::ids::Activation { cell: 1, index: 999_999 }, "nonce": 1});
    for kind in (0..=u8::MAX).filter_map(StreamKind::from_repr) {
        let message = match kind {
            StreamKind::Session => &hello,
            // An accepted Raft stream would stay open, and so run into the timeout.
            StreamKind::Request | StreamKind::Raft | StreamKind::Join => &as_root,
            // See `requests`, and the tests of the membership.
            StreamKind::PeerRequest | StreamKind::StateSync => continue,
        };
        assert_eq!(attacker.send(kind, message), Vec::<Value>::new(), "{kind:?}");
    }
}
