//! Speaks for many nodes to a real placer: `large_cell NODES TASKS`. Prints one figure a line: its name and its value.
//!
//! The placer is a process of its own, with the agent's `PlacerCore` and the ledger's state machine, but without Raft. The messages
//! of all sessions go through one pipe, as JSON. The nodes accept each offer, and then report that the task runs.
#![allow(clippy::unwrap_used, clippy::expect_used)]

#[path = "../../../placement/tests/generated/mod.rs"]
mod generated;
#[allow(dead_code)]
#[path = "../tests/place/models.rs"]
mod models;

use std::{
    io::{BufRead, BufReader, BufWriter, Read, Write},
    process::{ChildStdin, Stdio},
    sync::{
        Arc,
        mpsc::{Receiver, RecvTimeoutError, sync_channel},
    },
    time::{Duration, Instant},
};

use agent_core::place::{PlacerAction, PlacerCore, PlacerEvent};
use generated::Random;
use models::NodeModel;
use placement::{
    ids::{CellId, JobKey, NodeId},
    job::{Band, Job},
    ledger::{Answer, Command, Entry, Expect, Ledger, level::LEVEL},
    resources::{CPU, MEMORY, Resources},
    task::State,
    time::Now,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::json;
use wire::{AgentReport, FromAgent, PlacerCommand, SessionId, ToAgent};

/// As in the agent.
const MAX_MESSAGES_PER_PLAN: usize = 4096;
const JOB_TASKS: u32 = 1000;

#[derive(Serialize, Deserialize)]
enum ToPlacer {
    Entry(Box<Command>),
    Report(Box<FromAgent>),
    /// Answered with `None`, after the orders that earlier messages lead to.
    Sync,
}

fn main() {
    let numbers: Vec<u32> = std::env::args().skip(1).filter_map(|arg| arg.parse().ok()).collect();
    match numbers[..] {
        [nodes, tasks] => measure(nodes as usize, tasks),
        _ if std::env::args().any(|arg| arg == "--placer") => placer(),
        _ => eprintln!("usage: large_cell NODES TASKS"),
    }
}

fn measure(nodes: usize, tasks: u32) {
    let mut placer = std::process::Command::new(std::env::current_exe().unwrap());
    let mut placer = placer.arg("--placer").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let (to, orders) =
        (BufWriter::new(placer.stdin.take().unwrap()), messages(placer.stdout.take().unwrap(), 1 << 20));
    let mut cell = Nodes { models: Vec::new(), to, orders };
    let random = &mut Random(1);
    let (nodes, mut jobs) = (generated::nodes(nodes, random), generated::jobs(tasks, tasks / 12 + 1, random));
    generated::fill(&mut jobs, &nodes, 0.6);
    cell.entry(Command::CreateCell { cell: CellId("large".into()), name: "large".into(), generation: 1 });
    cell.entry(Command::RaiseLevel { level: LEVEL });
    for (id, node) in (0..).map(NodeId).zip(&nodes) {
        cell.entry(Command::Admit { node: id, name: node.name.clone() });
        cell.models.push((NodeModel { info: node.info(id), ..NodeModel::new(id, "", 0, 0) }, 0));
    }
    cell.entry(Command::Activate { node: NodeId(0) });
    (0..nodes.len()).for_each(|at| cell.report(at, cell.models[at].0.full()));
    for some in jobs.chunks(200) {
        some.iter().for_each(|(owner, job)| cell.submit(owner, job));
        cell.obey();
    }
    println!("running {}", cell.models.iter().map(|(model, _)| model.tasks.len()).sum::<usize>());
    let submit = |run| {
        let job = Job::new(format!("measured{run}"), Band::Batch, Resources::new(500, 1 << 30));
        let start = Instant::now();
        cell.submit("me", &Job { count: JOB_TASKS, ..job });
        let offers = cell.obey();
        assert_eq!(offers.len(), JOB_TASKS as usize);
        offers[offers.len() - 1] - start
    };
    println!("offered_ms {}", (0..5).map(submit).min().unwrap().as_secs_f64() * 1e3);
    let status = std::fs::read_to_string(format!("/proc/{}/status", placer.id())).unwrap();
    let peak_kib = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1).unwrap();
    println!("placer_mib {}", peak_kib.parse::<u64>().unwrap() >> 10);
    drop(cell);
    placer.wait().unwrap();
}

/// Reads messages in a thread, up to `bound` ahead.
fn messages<T: DeserializeOwned + Send + 'static>(
    from: impl Read + Send + 'static,
    bound: usize,
) -> Receiver<T> {
    let (tell, told) = sync_channel(bound);
    let mut lines = BufReader::new(from).lines().map_while(Result::ok);
    std::thread::spawn(move || lines.all(|line| tell.send(serde_json::from_str(&line).unwrap()).is_ok()));
    told
}

fn send(to: &mut impl Write, message: &impl Serialize) {
    writeln!(to, "{}", serde_json::to_string(message).unwrap()).unwrap();
}

struct Nodes {
    /// With the number of the next report. The position is the node's id, and its part of the session's.
    models: Vec<(NodeModel, u64)>,
    to: BufWriter<ChildStdin>,
    orders: Receiver<Option<Box<ToAgent>>>,
}

impl Nodes {
    fn entry(&mut self, command: Command) {
        send(&mut self.to, &ToPlacer::Entry(Box::new(command)));
    }

    fn submit(&mut self, owner: &str, job: &Job) {
        let (cpu, memory) = (format!("{}m", job.task.limit.get(CPU)), job.task.limit.get(MEMORY));
        let require: Vec<String> = job.require.iter().map(ToString::to_string).collect();
        let document = json!({"name": job.name, "band": job.band, "priority": job.priority, "count": job.count,
            "require": require, "task": {"image": "hello:1", "cpu": cpu, "memory": format!("{}MiB", memory >> 20)}});
        let images = [("hello:1".to_string(), format!("sha256:{}", "0".repeat(64)))].into();
        let job = JobKey { owner: owner.into(), name: job.name.clone() };
        self.entry(Command::Submit {
            job,
            document,
            images,
            expect: Expect::Any,
            again: false,
            force: false,
        });
    }

    fn report(&mut self, at: usize, report: AgentReport) {
        let (session, number) = (SessionId { placer: 1, agent: at as u64 }, self.models[at].1);
        self.models[at].1 += 1;
        send(
            &mut self.to,
            &ToPlacer::Report(Box::new(FromAgent { session, number, report, profiles: Vec::new() })),
        );
    }

    /// Carries out offers until there are no more. Returns when each one arrived.
    fn obey(&mut self) -> Vec<Instant> {
        let mut offers = Vec::new();
        loop {
            let before = offers.len();
            send(&mut self.to, &ToPlacer::Sync);
            self.to.flush().unwrap();
            while let Some(order) = self.orders.recv().unwrap() {
                let PlacerCommand::Offer(offer) = order.command else { continue };
                offers.push(Instant::now());
                let (at, key) = (order.session.agent as usize, offer.key);
                let model = &mut self.models[at].0;
                let changed: Vec<_> = offer.victims.iter().map(|victim| victim.key).chain([key]).collect();
                model.offers.insert(key, *offer);
                let accepted = model.accepted(key).unwrap();
                model.tasks.retain(|other, _| *other == key || !changed.contains(other));
                model.tasks.entry(key).and_modify(|task| (task.state, task.ready) = (State::Running, true));
                let runs = AgentReport::Delta(model.delta(&changed));
                [accepted, runs].into_iter().for_each(|report| self.report(at, report));
            }
            if offers.len() == before {
                return offers;
            }
        }
    }
}

/// The placer's process. It ends with its input.
fn placer() {
    let (inbox, mut out) =
        (messages(std::io::stdin(), MAX_MESSAGES_PER_PLAN), BufWriter::new(std::io::stdout()));
    let (mut core, mut ledger, start) = (PlacerCore::default(), Ledger::default(), Instant::now());
    let (mut batch, mut wake) = (Vec::new(), Duration::MAX);
    loop {
        let (mut events, mut syncs, applied) = (Vec::new(), 0, ledger.applied);
        if batch.is_empty() {
            match inbox.recv_timeout(wake.saturating_sub(start.elapsed())) {
                Ok(message) => batch.push(message),
                Err(RecvTimeoutError::Timeout) => {
                    (events, wake) = (vec![PlacerEvent::TimerFired], Duration::MAX)
                }
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
        let now_ms = start.elapsed().as_millis() as u64;
        for message in batch.drain(..).chain(inbox.try_iter().take(MAX_MESSAGES_PER_PLAN)) {
            match message {
                ToPlacer::Sync => syncs += 1,
                ToPlacer::Entry(command) => {
                    let answer = ledger.apply(ledger.applied + 1, &Entry::new(None, now_ms, *command));
                    assert!(!matches!(answer, Answer::Refused(_)), "{answer:?}");
                    if ledger.activation.index == ledger.applied {
                        events.push(PlacerEvent::Activated {
                            activation: ledger.activation,
                            ledger: Arc::new(ledger.clone()),
                        });
                    }
                }
                ToPlacer::Report(message) => {
                    let (node, session) = (NodeId(message.session.agent), message.session);
                    events.extend(
                        (message.number == 0).then_some(PlacerEvent::SessionOpened { node, session }),
                    );
                    events.push(PlacerEvent::Report { node, message });
                }
            }
        }
        events.extend((ledger.applied > applied).then(|| PlacerEvent::Ledger(Arc::new(ledger.clone()))));
        for action in core.handle_all(Now { mono_ms: now_ms, wall_ms: now_ms }, events) {
            match action {
                PlacerAction::Send { message, .. } => send(&mut out, &message),
                PlacerAction::Propose(command) => batch.push(ToPlacer::Entry(Box::new(command))),
                PlacerAction::SetTimer { mono_ms } => wake = Duration::from_millis(mono_ms),
                PlacerAction::CloseSession { node, .. } => panic!("the placer has given up node {node}"),
                PlacerAction::ViewChanged => {}
            }
        }
        (0..syncs).for_each(|_| send(&mut out, &None::<ToAgent>));
        out.flush().unwrap();
    }
}
