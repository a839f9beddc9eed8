//! Simulated user requests. Each is sent to a random node, and retried through other nodes until it gets a
//! response.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ledger::{Answer, Command, Entry, Expect, RequestStamp, Submission, UpdateVerb};
use model::ids::{JobKey, NodeId, Principal, RequestId};
use serde_json::{Value, json};

use super::{
    features::singletons::sometimes_strict,
    machine::NEWER,
    world::{NETWORK, SharedWorld, World},
};
use crate::{
    cell::propose,
    runtime::{chance, random_in, sleep, spawn_in},
};

const NAMES: [(&str, &str); 5] =
    [("api", "service"), ("web", "service"), (WITH_VOLUMES, "service"), ("etl", "batch"), ("sum", "batch")];
const WITH_VOLUMES: &str = "db";
/// A client gives up after this many attempts.
const MAX_TRIES: u64 = 12;

/// A random command.
fn random_command(submits: bool, nodes: &[NodeId]) -> Command {
    let (name, kind) = NAMES[random_in(0..NAMES.len() as u64) as usize];
    let job = JobKey { owner: "me".into(), name: name.into() };
    let index = chance(600).then(|| random_in(0..3) as u32);
    let count = random_in(0..4) as u32;
    match random_in(0..15) {
        _ if submits => submit(job, kind, count.max(1), false),
        14 => submit_several(chance(500)),
        0..5 => submit(job, kind, count, chance(300)),
        10..12 => submit(job, kind, 3, chance(300)),
        12..14 => Command::ControlUpdate { job, verb: random_verb() },
        5..7 => Command::Scale { job, count, expect: Expect::Any },
        7 => Command::Restart { job, index },
        8 if chance(500) => {
            let node = nodes[random_in(0..nodes.len() as u64) as usize];
            Command::drain(node, chance(500))
        }
        _ => Command::Stop { job, index },
    }
}

fn random_verb() -> UpdateVerb {
    match random_in(0..10) {
        0..2 => UpdateVerb::Pause,
        2..5 => UpdateVerb::Resume,
        5..7 => UpdateVerb::Promote,
        7 => UpdateVerb::Abort,
        8 => UpdateVerb::Rollback { to: None },
        _ => UpdateVerb::Rollback { to: Some(random_in(1..6)) },
    }
}

/// Returns random update settings. The watch period and the deadline are short, so that updates finish within
/// a run.
fn update_settings() -> Value {
    let stages = [
        json!([1]),
        json!([1]),
        json!([2]),
        json!([]),
        json!([1, "1s", "100%"]),
        json!([1, "approve"]),
        json!(["1 of rack=r1", "rack=r1"]),
    ];
    let mut settings = json!({
        "watch": (["400ms", "1s", "2s"][random_in(0..3) as usize]),
        "deadline": (["5s", "8s"][random_in(0..2) as usize]),
        "retries": random_in(0..3),
        "stages": stages[random_in(0..stages.len() as u64) as usize],
        "rollback": chance(850),
    });
    if chance(600) {
        settings["start_first"] = json!(chance(600));
    }
    settings
}

fn submit(job: JobKey, kind: &str, count: u32, defective: bool) -> Command {
    let Submission { job, document, images, expect, .. } = submission(job, kind, count, defective);
    Command::Submit(ledger::Submissions {
        again: chance(300),
        ..ledger::Submissions::one(job, document, images, expect)
    })
}

/// Builds a random submission. If `defective` is set, a service's program fails on every machine.
fn submission(job: JobKey, kind: &str, count: u32, defective: bool) -> Submission {
    let cpu = [200, 300, 400][random_in(0..3) as usize];
    let band = if chance(300) { "production" } else { "batch" };
    let volumes: &[_] =
        if job.name == WITH_VOLUMES { &[json!({"name": "data", "path": "/data"})] } else { &[] };
    let ports: &[&str] = if kind == "service" { &["http"] } else { &[] };
    let mut document = json!({
        "name": job.name, "kind": kind, "count": count, "band": band,
        "task": {
            "image": "hello:1", "cpu": format!("{cpu}m"), "grace": "400ms", "settle": "300ms", "volumes": volumes,
            "memory": "128MiB", "ports": ports,
            // A changed limit is applied in place, whereas a changed variable needs a new container.
            "env": {"LEVEL": if chance(300) { "debug" } else { "info" }},
        },
    });
    if kind == "service" {
        document["update"] = update_settings();
        if chance(400) {
            document["max_unavailable"] = json!(random_in(1..3));
        }
        document["task"]["env"]["RELEASE"] = json!(random_in(0..3).to_string());
        if defective && chance(500) {
            document["task"]["env"]["DEFECT"] = json!("crashes");
        } else if defective || chance(200) {
            document["task"]["ready"] = json!({"tcp": "http", "failures": 1, "start": "0s"});
            if defective {
                document["task"]["env"]["DEFECT"] = json!("never_ready");
            }
        }
    }
    let images = BTreeMap::from([("hello:1".to_string(), "sha256:00".to_string())]);
    let expect = if chance(200) { Expect::Absent } else { Expect::Any };
    Submission { job, document, images, expect, origin: None }
}

/// Gives some jobs large tasks and another priority, so that they preempt or are preempted.
fn contending(mut command: Command) -> Command {
    if let Command::Submit(new) = &mut command
        && let [Submission { document, .. }] = &mut new.jobs[..]
        && document["band"] == "batch"
        && chance(300)
    {
        document["priority"] = json!([100, 151, 199][random_in(0..3) as usize]);
        document["task"]["cpu"] = json!(format!("{}m", 300 * random_in(2..5)));
    }
    command
}

/// Submits two services, one of which starts after the other.
fn submit_several(defective: bool) -> Command {
    let first = usize::from(chance(500));
    let jobs = [first, 1 - first].map(|at| {
        let (name, kind) = NAMES[at];
        let job = JobKey { owner: "me".into(), name: name.into() };
        let count = random_in(1..4) as u32;
        submission(job, kind, count, defective && chance(500))
    });
    let [mut one, other] = jobs;
    one.document["after"] = json!([other.job.name]);
    Command::Submit(ledger::Submissions { jobs: vec![one, other], again: chance(300), ..Default::default() })
}

/// Picks a node to receive the request. Returns that node and the leader that it would forward the request
/// to.
fn choose_route(world: &World, nodes: &[NodeId]) -> Option<(NodeId, NodeId)> {
    let at = nodes[random_in(0..nodes.len() as u64) as usize];
    let agent = world.agents.get(&at)?;
    let leader = agent.placer.leader().or(agent.known_placer)?;
    Some((at, leader))
}

fn choose_command(world: &mut World, submits: bool, nodes: &[NodeId]) -> Command {
    let mut command = match world.history.submitted_again() {
        Some(again) if !submits && chance(100) => again,
        // A disabled rule rarely causes a failure, and even less often while tasks wait for capacity, so
        // avoid contention.
        _ if world.disabled_rule.is_some() => random_command(submits, nodes),
        _ => sometimes_strict(contending(random_command(submits, nodes))),
    };
    if let Command::Submit(new) = &mut command
        && let [Submission { job, document, .. }] = &mut new.jobs[..]
        && world.history.has_passed(job)
        && chance(50)
    {
        document["task"]["env"]["DEFECT"] = json!("takes_machine_down");
        world.awaits_losses = true;
    } else if let Command::Submit(new) = &mut command
        && let [Submission { job, document, .. }] = &mut new.jobs[..]
        && world.history.has_passed(job)
        && chance(60)
        && let Some(changed) = world.history.with_too_little_memory(job)
    {
        *document = changed;
    }
    command
}

/// Sends a random request, and retries it until it gets a response or runs out of attempts.
pub(super) fn spawn_request(shared: &SharedWorld, submits: bool) {
    let (command, nodes, number) = {
        let mut world = shared.lock().unwrap();
        let number = world.next_number();
        let nodes = world.ids();
        let command = choose_command(&mut world, submits, &nodes);
        (command, nodes, number)
    };
    if let Command::Drain { on: true, .. } = command {
        shared.lock().unwrap().count_event("drain");
    }
    if let Command::ControlUpdate { job, verb: UpdateVerb::Promote } = &command {
        shared.lock().unwrap().checks.first_task.promoted(job);
    }
    let stamp = RequestStamp {
        principal: Principal(format!("p{}", number % 3)),
        id: RequestId(number.to_string()),
        node: None,
    };
    let mut entry = Entry::new(Some(stamp.clone()), number, command);
    if chance(200) {
        // Pretend that older versions do not know this kind of entry.
        entry.level = NEWER;
    }
    shared.lock().unwrap().log(|_| format!("request {number}: {:?}", entry.command));
    shared.lock().unwrap().pending_requests += 1;
    let shared = Arc::downgrade(shared);
    spawn_in(NETWORK, async move {
        for _ in 0..MAX_TRIES {
            let Some(world) = shared.upgrade() else { return };
            let (way, net) = {
                let world = world.lock().unwrap();
                (choose_route(&world, &nodes), world.net.clone())
            };
            if let Some((at, leader)) = way
                && (at == leader || net.transmit(at, leader).await)
            {
                let placer = world
                    .lock()
                    .unwrap()
                    .agents
                    .get(&leader)
                    .map(|agent| (agent.placer.raft.clone(), agent.placer.view.ledger()));
                if placer.as_ref().is_some_and(|(_, ledger)| ledger.supports(&entry).is_err()) {
                    world.lock().unwrap().count_event("unsupported");
                    break;
                }
                let raft = placer.map(|(raft, _)| raft);
                // The timestamp comes from the clock of the proposing node.
                entry.at_ms = world.lock().unwrap().machines[&leader].now().wall_ms;
                if let Some(raft) = raft
                    && let Some(answer) = propose(&raft, &entry).await
                    && (at == leader || net.transmit(leader, at).await)
                    && world.lock().unwrap().record_answer(&stamp, at, answer)
                {
                    if entry.level == NEWER {
                        world.lock().unwrap().count_event("new_kind");
                    }
                    break;
                }
            }
            sleep(Duration::from_millis(random_in(1..400))).await;
        }
        if let Some(world) = shared.upgrade() {
            world.lock().unwrap().pending_requests -= 1;
        }
    });
}

impl World {
    /// Records an acknowledged request. Returns false if the node `at` is no longer running and so cannot
    /// deliver the response.
    fn record_answer(&mut self, stamp: &RequestStamp, at: NodeId, answer: Answer) -> bool {
        if !self.agents.contains_key(&at) {
            return false;
        }
        self.log(|_| format!("request {} through n{}: {answer:?}", stamp.id.0, at.0));
        self.count_event("answer");
        self.checks.acked.acknowledged(stamp.clone(), answer);
        true
    }
}
