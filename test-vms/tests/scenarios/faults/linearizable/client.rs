//! The clients: on each host one that changes jobs and one that only reads. They use the HTTP API on the agent's socket, and
//! record what they see.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{Scope, sleep};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use test_vms::lab::Lab;
use test_vms::random::Random;

use super::checker::Operation;
use super::model::{Answer, Job, Request};

/// There are few jobs, so that clients often change the same one.
pub(super) const JOBS: [&str; 2] = ["api", "web"];
/// The longest pause between two requests of a client. It also keeps a repeated request among the last 1,024, which the ledger
/// remembers.
const MAX_PAUSE_MS: u64 = 200;
/// How long a client waits for a response before it gives up on a node.
const ANSWER_TIMEOUT_S: u64 = 3;
/// How many times slower clients are on virtual machines.
const VM_FACTOR: u64 = 8;

pub(super) struct Clients<'a> {
    lab: &'a Lab,
    hosts: Vec<String>,
    slowness: u64,
    began: Instant,
    /// Hosts without power. Locked while a process starts, since a host cannot be powered off at that moment.
    off: Mutex<BTreeSet<String>>,
    stopped: AtomicBool,
    last_number: AtomicU64,
    history: Mutex<Vec<(&'static str, Operation)>>,
}

/// The response to a read.
pub(super) struct Read {
    pub(super) job: Job,
    pub(super) stale: bool,
    /// The token to send with a change, for compare-and-set.
    token: Value,
}

/// Stops the clients when it is dropped, so also if the test fails.
pub(super) struct Running<'a>(&'a AtomicBool);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl<'a> Clients<'a> {
    pub(super) fn new(lab: &'a Lab, vms: bool) -> Self {
        Clients {
            lab,
            hosts: lab.hosts().unwrap(),
            slowness: if vms { VM_FACTOR } else { 1 },
            began: Instant::now(),
            off: Mutex::default(),
            stopped: AtomicBool::default(),
            last_number: AtomicU64::default(),
            history: Mutex::default(),
        }
    }

    pub(super) fn start<'s>(&'s self, scope: &'s Scope<'s, '_>, seed: u64) -> Running<'s> {
        let mut seeds = Random(!seed);
        for (host, writes) in self.hosts.iter().flat_map(|host| [(host, true), (host, false)]) {
            let mut random = Random(seeds.below(u64::MAX));
            scope.spawn(move || {
                while !self.stopped.load(Ordering::Relaxed) {
                    sleep(Duration::from_millis(random.below(MAX_PAUSE_MS * self.slowness)));
                    let job = *random.pick(&JOBS);
                    let read = self.read(host, job);
                    if writes {
                        self.change(host, job, read, &mut random);
                    }
                }
            });
        }
        Running(&self.stopped)
    }

    pub(super) fn set_power(&self, host: &str, on: bool) {
        let mut off = self.off.lock().unwrap();
        let _ = if on { off.remove(host) } else { off.insert(host.to_owned()) };
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    /// How many changes were acknowledged.
    pub(super) fn changes(&self) -> usize {
        let changed = |answer| matches!(answer, Some((_, Answer::Done { changed: true, .. })));
        self.history.lock().unwrap().iter().filter(|(_, operation)| changed(operation.answer)).count()
    }

    pub(super) fn history(&self, job: &str) -> Vec<Operation> {
        let all = self.history.lock().unwrap();
        all.iter().filter(|(name, _)| *name == job).map(|(_, operation)| *operation).collect()
    }

    /// Reads a job. Responses marked as stale guarantee nothing and are not recorded. Neither are errors,
    /// which have no such mark.
    pub(super) fn read(&self, host: &str, name: &'static str) -> Option<Read> {
        let began = self.elapsed();
        let found = self.send(host, &format!("/-/{name}?show_env"), &[]).ok()??;
        let document = found.get("document")?;
        let token = found["read"].clone();
        let job = Job {
            mark: document["task"]["env"]["MARK"].as_str().unwrap().parse().unwrap(),
            count: document["count"].as_u64().unwrap(),
            version: found["version"].as_u64().unwrap(),
            revision: token["revision"].as_u64().unwrap(),
            stopped: found["state"] == "stopped",
        };
        let stale = found["stale"].as_bool().unwrap();
        if !stale {
            self.record(name, Request::Read, began, Some(Answer::Job(job)));
        }
        Some(Read { job, stale, token })
    }

    /// Sends a random change. It is retried through another node if no response arrives, and sometimes even
    /// if one does.
    fn change(&self, host: &str, name: &'static str, read: Option<Read>, random: &mut Random) {
        let mark = self.last_number.fetch_add(1, Ordering::Relaxed);
        let count = random.below(3);
        let (request, path, body) = match (random.below(10), read.filter(|read| !read.job.stopped)) {
            (0, _) => (Request::Stop, format!("/-/{name}/stop"), json!({})),
            (1..5, Some(Read { job, token, .. })) => {
                let body = json!({"count": count, "read": token});
                (Request::Scale { count, read: job }, format!("/-/{name}/scale"), body)
            }
            (_, read) => {
                let (read, token) = read.map(|read| (read.job, read.token)).unzip();
                let body =
                    json!({"document": document(name, mark, count), "create": read.is_none(), "read": token});
                (Request::Submit { mark, count, read }, String::new(), body)
            }
        };
        let key = format!("Idempotency-Key: {mark}");
        let body = body.to_string();
        let args = ["-H", &key, "-H", "Content-Type: application/json", "-d", &body];
        let began = self.elapsed();
        let Ok(first) = self.send(host, &path, &args) else { return };
        let first = first.as_ref().and_then(answer);
        if first.is_some() {
            self.record(name, request, began, first);
            if random.below(5) > 0 {
                return;
            }
        }
        let second = self.send(random.pick(&self.hosts).as_str(), &path, &args).ok().flatten();
        let second = second.as_ref().and_then(answer);
        match first {
            None => self.record(name, request, began, second),
            Some(_) => {
                assert!(second.is_none() || second == first, "{request:?}: {first:?}, then {second:?}")
            }
        }
    }

    fn record(&self, name: &'static str, request: Request, began: Duration, answer: Option<Answer>) {
        let answer = answer.map(|answer| (self.elapsed(), answer));
        self.history.lock().unwrap().push((name, Operation { request, began, answer }));
    }

    /// Returns the agent's response, if one arrives.
    fn send(&self, host: &str, path: &str, args: &[&str]) -> Result<Option<Value>, NotSent> {
        /// curl's exit code if it cannot connect.
        const NO_CONNECTION: i32 = 7;
        let curl = {
            let off = self.off.lock().unwrap();
            if off.contains(host) {
                return Err(NotSent);
            }
            let mut curl = self.lab.exec(host, "curl").unwrap();
            let timeout = (ANSWER_TIMEOUT_S * self.slowness).to_string();
            curl.args(["-s", "-m", &timeout, "--unix-socket", "/run/covey/agent.sock"]).args(args);
            curl.arg(format!("http://localhost/v1/jobs{path}"));
            curl.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap()
        };
        let output = curl.wait_with_output().unwrap();
        match output.status.code() {
            Some(NO_CONNECTION) => Err(NotSent),
            _ => Ok(serde_json::from_slice(&output.stdout).ok()),
        }
    }
}

/// The request has certainly not reached an agent.
struct NotSent;

/// Without rollbacks, only clients change the job.
fn document(name: &str, mark: u64, count: u64) -> Value {
    let task = json!({
        "image": "hello:1", "command": ["/hello", "--listen", ":${PORT_http}"], "ports": ["http"],
        "cpu": "50m", "memory": "16MiB", "grace": "1s", "settle": "0s", "env": {"MARK": mark.to_string()},
    });
    json!({"name": name, "count": count, "task": task, "update": {"rollback": false}})
}

/// Parses a response. Returns `None` if the agent does not know whether the change has taken effect.
fn answer(found: &Value) -> Option<Answer> {
    match found["error"]["code"].as_str() {
        None => Some(Answer::Done {
            version: found["version"].as_u64().unwrap(),
            changed: found["changed"] == true,
        }),
        Some("conflict") => Some(Answer::Conflict),
        Some("not_found") => Some(Answer::NotFound),
        Some("no_quorum") => None,
        Some(_) => panic!("an unexpected answer: {found}"),
    }
}
