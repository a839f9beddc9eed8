//! Speaks for many nodes to a real placer: `large_cell NODES TASKS`. Prints one figure a line: its name and its value.
//!
//! With `--read SECONDS` one rack dies, and one reader asks for the cell's summary while the nodes report their usage. With
//! `--summary FILE` the summary of that cell is written to a file.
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
    time::{Duration, Instant, UNIX_EPOCH},
};

use agent_core::{
    api::Seen,
    place::{PlacerAction, PlacerConfig, PlacerCore, PlacerEvent},
    summary::Survey,
};
use generated::Random;
use models::NodeModel;
use placement::{
    ids::{CellId, JobKey, NodeId},
    job::{Band, Job},
    ledger::{Answer, Command, Entry, Expect, Ledger},
    resources::{CPU, DISK, MEMORY, Resources},
    task::State,
    time::Now,
    view::NodeStatus,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::json;
use wire::{AgentReport, Delta, FromAgent, PlacerCommand, SessionId, ToAgent};

/// As in the agent.
const MAX_MESSAGES_PER_PLAN: usize = 4096;
const JOB_TASKS: u32 = 1000;
/// The nodes of the rack `r7`.
const DEAD_RACK: std::ops::Range<usize> = 280..320;
/// Each node reports the usage of all its tasks once in so many steps of 100 ms.
const REPORT_STEPS: usize = 100;

#[derive(Serialize, Deserialize)]
enum ToPlacer {
    Entry(Box<Command>),
    Report(Box<FromAgent>),
    /// The node has died.
    Dead(NodeId),
    /// The reader asks, if it has waited as long as the last summary says.
    Read,
    /// Writes the reader's figures to stderr, and the last summary to the file.
    EndReading(Option<String>),
    /// Answered with `None`, after the orders that earlier messages lead to.
    Sync,
}

fn main() {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let number = |text: &str| text.parse::<u32>().expect("a number");
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["--placer"] => placer(),
        [nodes, tasks] => with_cell(number(nodes), number(tasks), measure_offers),
        [nodes, tasks, "--read", seconds] => {
            with_cell(number(nodes), number(tasks), |cell, _| cell.read(number(seconds), None))
        }
        [nodes, tasks, "--summary", file] => {
            with_cell(number(nodes), number(tasks), |cell, _| cell.read(0, Some(file.into())))
        }
        _ => eprintln!("usage: large_cell NODES TASKS [--read SECONDS | --summary FILE]"),
    }
}

/// Starts a placer and fills its cell. `measure` gets the nodes and the placer's process id.
fn with_cell(nodes: u32, tasks: u32, measure: impl FnOnce(&mut Nodes, u32)) {
    let mut placer = std::process::Command::new(std::env::current_exe().unwrap());
    // Its stdout carries the messages, so it writes its figures to stderr.
    let mut placer = placer
        .arg("--placer")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(std::io::stdout())
        .spawn()
        .unwrap();
    let (to, orders) =
        (BufWriter::new(placer.stdin.take().unwrap()), messages(placer.stdout.take().unwrap(), 1 << 20));
    let mut cell = Nodes { models: Vec::new(), to, orders };
    let random = &mut Random(1);
    let (nodes, mut jobs) =
        (generated::nodes(nodes as usize, random), generated::jobs(tasks, tasks / 12 + 1, random));
    generated::fill(&mut jobs, &nodes, 0.6);
    cell.entry(Command::CreateCell { cell: CellId("large".into()), name: "large".into(), generation: 1 });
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
    measure(&mut cell, placer.id());
    // Only its input: the placer may still send orders.
    drop(cell.to);
    assert!(placer.wait().unwrap().success());
}

fn measure_offers(cell: &mut Nodes, placer: u32) {
    let submit = |run| {
        let job = Job::new(format!("measured{run}"), Band::Batch, Resources::new(500, 1 << 30));
        let start = Instant::now();
        cell.submit("me", &Job { count: JOB_TASKS, ..job });
        let offers = cell.obey();
        assert_eq!(offers.len(), JOB_TASKS as usize);
        offers[offers.len() - 1] - start
    };
    println!("offered_ms {}", (0..5).map(submit).min().unwrap().as_secs_f64() * 1e3);
    let status = std::fs::read_to_string(format!("/proc/{placer}/status")).unwrap();
    let peak_kib = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1).unwrap();
    println!("placer_mib {}", peak_kib.parse::<u64>().unwrap() >> 10);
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

    /// Lets a rack die. Then the other nodes report for so many seconds, while the reader reads.
    fn read(&mut self, seconds: u32, file: Option<String>) {
        DEAD_RACK.for_each(|at| send(&mut self.to, &ToPlacer::Dead(NodeId(at as u64))));
        self.obey();
        std::thread::sleep(Duration::from_millis(Ledger::default().settings.lost_after_ms + 100));
        self.obey();
        let alive: Vec<usize> = (0..self.models.len()).filter(|at| !DEAD_RACK.contains(at)).collect();
        let (random, mut reports) = (&mut Random(2), 0);
        alive.iter().for_each(|at| self.report_usage(*at, random));
        self.obey();
        let start = Instant::now();
        for some in alive.chunks(alive.len().div_ceil(REPORT_STEPS)).cycle() {
            some.iter().for_each(|at| self.report_usage(*at, random));
            reports += some.len();
            send(&mut self.to, &ToPlacer::Read);
            self.obey();
            if start.elapsed().as_secs() >= seconds.into() {
                break;
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        println!("reports {reports}");
        send(&mut self.to, &ToPlacer::EndReading(file));
    }

    fn report_usage(&mut self, at: usize, random: &mut Random) {
        let (model, mut usage) = (&mut self.models[at].0, Resources::default());
        for task in model.tasks.values_mut() {
            let used =
                [CPU, MEMORY, DISK].map(|name| (name, task.limit.get(name) * (20 + random.below(80)) / 100));
            task.usage = used.into_iter().collect();
            usage.add(&task.usage);
        }
        let delta = Delta { usage, ..model.delta(&Vec::from_iter(model.tasks.keys().copied())) };
        self.report(at, AgentReport::Delta(delta));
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

/// One reader of the summary.
#[derive(Default)]
struct Reader {
    due_ms: u64,
    refresh_ms: u64,
    /// The CPU time of each read.
    took: Vec<Duration>,
    text: String,
}

impl Reader {
    /// Does what the agent does for a read: the survey, the answer, its frame, and the event of the HTTP stream.
    fn read(&mut self, core: &PlacerCore, ledger: &Ledger, now: Now) {
        // The agent has its ledger in an `Arc` already.
        let (ledger, start) = (Arc::new(ledger.clone()), thread_cpu());
        let nodes = core.view().unwrap().1.nodes.iter();
        let seen = || Seen {
            ledger: ledger.clone(),
            stale: false,
            placer: Some(NodeId(0)),
            voters: (0..5).map(|rack| NodeId(rack * 40)).collect(),
            alive: nodes
                .clone()
                .filter(|(_, node)| node.status == NodeStatus::Live)
                .map(|(id, _)| *id)
                .collect(),
            addresses: ledger
                .roster
                .keys()
                .map(|id| (*id, format!("10.0.{}.{}:7411", id.0 / 256, id.0 % 256)))
                .collect(),
            now,
        };
        let (first, begun) = (seen(), Instant::now());
        let mut survey = Survey::new(core, first).unwrap();
        survey.took(begun.elapsed());
        let summary = survey.summary(&|_| true);
        drop(survey);
        std::hint::black_box(seen());
        let frame = serde_json::to_vec(&json!(summary)).unwrap();
        self.text = serde_json::from_slice::<serde_json::Value>(&frame).unwrap().to_string();
        (self.refresh_ms, self.due_ms) = (summary.refresh_ms, now.mono_ms + summary.refresh_ms);
        drop(summary);
        self.took.push(thread_cpu() - start);
    }

    fn end(&self, file: Option<String>) {
        let read_ms = self.took.iter().sum::<Duration>().as_secs_f64() * 1e3 / self.took.len() as f64;
        eprintln!("read_ms {read_ms}\nrefresh_ms {}\nsummary_bytes {}", self.refresh_ms, self.text.len());
        file.into_iter().for_each(|file| std::fs::write(file, &self.text).unwrap());
    }
}

fn thread_cpu() -> Duration {
    // The kernel updates the figure when it switches threads.
    std::thread::sleep(Duration::from_micros(100));
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
    Duration::from_nanos(text.split(' ').next().unwrap().parse().unwrap())
}

/// The placer's process. It ends with its input.
fn placer() {
    let (inbox, mut out) =
        (messages(std::io::stdin(), MAX_MESSAGES_PER_PLAN), BufWriter::new(std::io::stdout()));
    let mut core = PlacerCore::new(PlacerConfig::default());
    let (mut ledger, start) = (Ledger::default(), Instant::now());
    let (mut batch, mut wake) = (Vec::new(), Duration::MAX);
    let (mut reader, start_ms) = (Reader::default(), UNIX_EPOCH.elapsed().unwrap().as_millis() as u64);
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
        let mono_ms = start.elapsed().as_millis() as u64;
        let now = Now { mono_ms, wall_ms: start_ms + mono_ms };
        for message in batch.drain(..).chain(inbox.try_iter().take(MAX_MESSAGES_PER_PLAN)) {
            match message {
                ToPlacer::Sync => syncs += 1,
                ToPlacer::Read if mono_ms >= reader.due_ms => reader.read(&core, &ledger, now),
                ToPlacer::Read => {}
                ToPlacer::EndReading(file) => reader.end(file),
                ToPlacer::Dead(node) => {
                    let session = SessionId { placer: 1, agent: node.0 };
                    events.extend([
                        PlacerEvent::SessionClosed { node, session },
                        PlacerEvent::MemberDead(node),
                    ]);
                }
                ToPlacer::Entry(command) => {
                    let answer = ledger.apply(ledger.applied + 1, &Entry::new(None, now.wall_ms, *command));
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
        for action in core.handle_all(now, events) {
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
