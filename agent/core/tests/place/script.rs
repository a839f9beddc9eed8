//! Runs the `*.txt` scripts in `scripts/TOPIC`, which README.md describes. `UPDATE=1` rewrites the expected
//! output.

mod show;

use std::{
    collections::{BTreeMap, VecDeque},
    fmt::Write as _,
    fs,
    sync::Arc,
};

use agent_core::{
    network::services::ServiceList,
    place::{PlacerAction, PlacerConfig, PlacerCore, PlacerEvent, RolloutStatus},
};
use ledger::{Answer, Command, Entry, Expect, Ledger};
use model::{
    ids::{Activation, CellId, Generation, JobKey, NodeId, TaskKey, Uid},
    resources::DISK,
    time::Now,
};
use placement::why::why;
use serde_json::{Value, json};
use wire::{AgentReport, Delta, FromAgent, OfferRefusal, SessionId};

use crate::place::models::NodeModel;

/// Number of scripts, so that none can vanish unnoticed.
const SCRIPTS: usize = 43;

#[test]
fn scripts() {
    let folder = format!("{}/tests/place/scripts", env!("CARGO_MANIFEST_DIR"));
    let mut names: Vec<String> = fs::read_dir(&folder)
        .unwrap()
        .flat_map(|topic| fs::read_dir(topic.unwrap().path()).unwrap())
        .map(|entry| entry.unwrap().path().display().to_string())
        .filter(|name| name.ends_with(".txt"))
        .collect();
    names.sort();
    assert_eq!(names.len(), SCRIPTS, "a script is missing, or is new: then change SCRIPTS");
    let failed: Vec<String> =
        names.iter().filter_map(|name| check(name).err()).map(|why| why.to_string()).collect();
    assert!(failed.is_empty(), "{}\nUPDATE=1 rewrites them", failed.join("\n"));
}

fn check(path: &str) -> Result<(), Box<dyn std::error::Error>> {
    let before = fs::read_to_string(path).unwrap();
    let mut script = Script::new();
    let mut after = String::new();
    for line in before.lines().filter(|line| !line.starts_with(' ')) {
        writeln!(after, "{line}").unwrap();
        if !line.is_empty() && !line.starts_with('#') {
            if script.line(line).is_none() {
                script.answers.push("(there is no such thing)".to_string());
            }
            for answer in script.answers.drain(..) {
                writeln!(after, "  {answer}").unwrap();
            }
        }
    }
    if before == after {
        return Ok(());
    }
    if std::env::var_os("UPDATE").is_some() {
        fs::write(path, after).unwrap();
        return Ok(());
    }
    let at = before.lines().zip(after.lines()).take_while(|(a, b)| a == b).count();
    let line = |text: &str| text.lines().nth(at).unwrap_or("(the end)").to_string();
    Err(format!("{path}:{}\n  expected: {}\n  got:      {}", at + 1, line(&before), line(&after)).into())
}

struct Script {
    core: PlacerCore,
    ledger: Ledger,
    now: u64,
    nodes: BTreeMap<String, NodeModel>,
    sessions: BTreeMap<String, (SessionId, u64)>,
    nonce: u64,
    last: BTreeMap<String, FromAgent>,
    proposed: VecDeque<Command>,
    /// Names of all jobs, also of deleted ones.
    names: BTreeMap<Uid, JobKey>,
    /// The service list that each node has received.
    services: BTreeMap<NodeId, ServiceList>,
    wake: Option<u64>,
    answers: Vec<String>,
}

impl Script {
    fn new() -> Script {
        Script {
            core: PlacerCore::new(PlacerConfig { checks_plans: true, ..PlacerConfig::default() }),
            ledger: Ledger::at_newest_level(),
            now: 1_000,
            nodes: BTreeMap::new(),
            sessions: BTreeMap::new(),
            nonce: 0,
            last: BTreeMap::new(),
            proposed: VecDeque::new(),
            names: BTreeMap::new(),
            services: BTreeMap::new(),
            wake: None,
            answers: Vec::new(),
        }
    }

    /// Runs one line of a script. Returns `None` if it names something that does not exist.
    fn line(&mut self, line: &str) -> Option<()> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let name = words.get(1).copied().unwrap_or_default().to_string();
        match words[0] {
            "cell" => {
                let cell = CellId("c".into());
                self.entry(Command::CreateCell { cell, name: "c".into(), generation: 1 });
                words[1..].iter().for_each(|node| self.admit(node));
                self.activate();
            }
            "admit" => self.admit(words[1]),
            "activate" => {
                self.core = PlacerCore::new(PlacerConfig { checks_plans: true, ..PlacerConfig::default() });
                self.sessions.clear();
                self.nodes.values_mut().for_each(|n| n.offers.clear());
                self.wake = None;
                self.activate();
            }
            "deposed" => self.event(PlacerEvent::Deposed),
            "job" => self.submit(&job(words[1]), &words[2..]),
            "stop" | "restart" => {
                let (job, index) = target(words[1]);
                self.entry(match words[0] {
                    "stop" => Command::Stop { job, index },
                    _ => Command::Restart { job, index },
                });
            }
            "scale" => {
                let count = words[2].parse().unwrap();
                self.entry(Command::Scale { job: job(words[1]), count, expect: Expect::Any });
            }
            "drain" | "undrain" => {
                let node = self.id(&name);
                let on = words[0] == "drain";
                self.entry(Command::drain(node, on));
            }
            "deadline" => {
                self.entry(Command::Drain {
                    node: self.id(&name),
                    on: true,
                    leaves: false,
                    within_ms: Some(words[2].parse().unwrap()),
                });
            }
            "set" => self.set(words[1]),
            "lost-after" => self.entry(Command::Set {
                images: Default::default(),
                domains: Default::default(),
                lost_after_ms: Some(words[1].parse().unwrap()),
                range: None,
                node_loss: Default::default(),
                logs: Default::default(),
            }),
            "commit" => {
                while let Some(command) = self.proposed.pop_front() {
                    self.entry(command);
                }
            }
            "at" => {
                self.now = words[1].parse().unwrap();
                if self.wake.is_some_and(|at| at <= self.now) {
                    self.wake = None;
                    self.event(PlacerEvent::TimerFired);
                }
            }
            "tasks" => self.tasks(),
            "jobs" => self.jobs(),
            "nodes" => self.node_rows(),
            "settled" => {
                let text = match self.core.rollout_status(&job(words[1])) {
                    None => "no such job".to_string(),
                    Some(RolloutStatus::Complete) => "yes".to_string(),
                    Some(RolloutStatus::InProgress(why)) => format!("not yet: {why}"),
                    Some(RolloutStatus::Failed(why)) => format!("never: {why}"),
                };
                self.answers.push(text);
            }
            "why" => {
                let (job, index) = target(words[1]);
                let why = why(&self.core.forecast()?, &job, index, "me");
                self.answers.extend(why.obstacles.iter().map(|o| o.text()));
                self.answers.extend(why.fixes.iter().map(|f| format!("{}: {}", f.command, f.text)));
            }
            _ => self.session_line(&words, name)?,
        }
        Some(())
    }

    /// A line about the session or the membership of the node `name`.
    fn session_line(&mut self, words: &[&str], name: String) -> Option<()> {
        match words[0] {
            "open" => {
                self.nonce += 1;
                let session = SessionId { placer: self.nonce, agent: self.nonce };
                self.sessions.insert(name.clone(), (session, 0));
                self.nodes.get_mut(&name).unwrap().offers.clear();
                self.event(PlacerEvent::SessionOpened { node: self.id(&name), session });
            }
            "close" => {
                let (session, _) = self.sessions.remove(&name)?;
                self.event(PlacerEvent::SessionClosed { node: self.id(&name), session });
            }
            "full" => self.say(&name, self.nodes[&name].full())?,
            "again" => {
                let from = Box::new(self.last[&name].clone());
                self.event(PlacerEvent::Report { node: self.id(&name), message: from });
            }
            "skip" => self.sessions.get_mut(&name)?.1 += 1,
            "stray" => {
                let session = SessionId { placer: 77, agent: 77 };
                let from = Box::new(FromAgent {
                    session,
                    number: 0,
                    report: self.nodes[&name].full(),
                    profiles: Vec::new(),
                });
                self.event(PlacerEvent::Report { node: self.id(&name), message: from });
            }
            "dead" => self.event(PlacerEvent::MemberDead(self.id(&name))),
            "silent" => self.event(PlacerEvent::MachineSilent(self.id(&name))),
            "alive" => self.event(PlacerEvent::MemberAlive(self.id(&name))),
            _ => self.report_line(words, name)?,
        }
        Some(())
    }

    /// A line in which the node `name` answers or reports.
    fn report_line(&mut self, words: &[&str], name: String) -> Option<()> {
        match words[0] {
            "accept" => {
                let key = self.key(&name, words[2])?;
                let news = self.nodes.get_mut(&name).unwrap().accepted(key)?;
                self.say(&name, news)?;
            }
            "take" => {
                let key = self.key(&name, words[2])?;
                self.nodes.get_mut(&name).unwrap().take(key)?;
            }
            "refuse" => {
                let key = self.key(&name, words[2])?;
                let number = |at: usize| words[at].parse().unwrap();
                let refused = match words[3] {
                    "short" => {
                        let resource = words[4].to_string();
                        OfferRefusal::Short { resource, wanted: number(5), free: number(6) }
                    }
                    "noport" => OfferRefusal::NoPort { free: number(4) },
                    "busy" => OfferRefusal::Busy { generation: Generation::default() },
                    "store" => OfferRefusal::Store { why: words[4..].join(" ") },
                    other => panic!("no such refusal: {other}"),
                };
                let news = self.nodes.get_mut(&name).unwrap().refused(key, refused);
                self.say(&name, news?)?;
            }
            "changed" | "rigid" | "cannot" => {
                let key = self.key(&name, words[2])?;
                let news = self.nodes.get_mut(&name).unwrap().changed(key, words[0])?;
                self.say(&name, news)?;
            }
            "ready" => {
                let key = self.key(&name, words[2])?;
                let node = self.nodes.get_mut(&name).unwrap();
                node.becomes(key, &["running", "healthy"]);
                let delta = node.delta(&[key]);
                self.say(&name, AgentReport::StillReady { key, delta })?;
            }
            "task" => {
                let key = self.key(&name, words[2])?;
                let node = self.nodes.get_mut(&name).unwrap();
                node.becomes(key, &words[3..]);
                let news = AgentReport::Delta(node.delta(&[key]));
                self.say(&name, news)?;
            }
            "ask" => {
                let news = self.nodes[&name].asks_for_lease(self.key(&name, words[2])?, self.now)?;
                self.say(&name, news)?;
            }
            "bad" => {
                let key = self.key(&name, words[2])?;
                let node = self.nodes.get_mut(&name).unwrap();
                node.fails(key);
                let delta = Delta { node: Some(node.info.clone()), ..node.delta(&[key]) };
                self.say(&name, AgentReport::Delta(delta))?;
            }
            "forgets" => {
                let node = self.nodes.get_mut(&name).unwrap();
                node.info.failures.clear();
                let delta = Delta { node: Some(node.info.clone()), ..node.delta(&[]) };
                self.say(&name, AgentReport::Delta(delta))?;
            }
            "shutdown" | "booted" => {
                let node = self.nodes.get_mut(&name).unwrap();
                node.info.shutting_down = words[0] == "shutdown";
                let delta = Delta { node: Some(node.info.clone()), ..node.delta(&[]) };
                self.say(&name, AgentReport::Delta(delta))?;
            }
            "short" => {
                let node = self.nodes.get_mut(&name).unwrap();
                let mib: u64 = words[2].parse().unwrap();
                node.short = (mib > 0).then_some((DISK, mib << 20)).into_iter().collect();
                let news = AgentReport::Delta(node.delta(&[]));
                self.say(&name, news)?;
            }
            other => panic!("no such line: {other}"),
        }
        Some(())
    }

    fn id(&self, name: &str) -> NodeId {
        self.nodes.get(name).unwrap_or_else(|| panic!("no node {name}")).info.id
    }

    fn name(&self, id: NodeId) -> String {
        self.nodes.values().find(|n| n.info.id == id).map_or(id.to_string(), |n| n.info.name.clone())
    }

    fn key(&self, node: &str, task: &str) -> Option<TaskKey> {
        let (job, index) = target(task);
        self.nodes[node].key(&job, index.unwrap())
    }

    fn admit(&mut self, text: &str) {
        let [name, cores, gib] = text.split(':').collect::<Vec<_>>()[..] else {
            panic!("not name:cores:GiB")
        };
        let id = NodeId(self.nodes.len() as u64 + 1);
        let model = NodeModel::new(id, name, cores.parse().unwrap(), gib.parse().unwrap());
        self.nodes.insert(name.to_string(), model);
        self.entry(Command::Admit { node: id, name: name.to_string() });
    }

    fn activate(&mut self) {
        self.entry(Command::Activate { node: NodeId(1) });
        let Activation { cell, index } = self.ledger.activation;
        self.event(PlacerEvent::Activated {
            activation: Activation { cell, index },
            ledger: Arc::new(self.ledger.clone()),
        });
    }

    fn submit(&mut self, job: &JobKey, keys: &[&str]) {
        // A script asks for an automatic resource with `task.memory={}`.
        let task = json!({"image": "hello:1", "cpu": 0.1, "memory": "128MiB"});
        let mut document = json!({"name": job.name, "band": "batch", "task": task});
        for pair in keys {
            let (key, value) = pair.split_once('=').expect("key=value");
            let value: Value = serde_json::from_str(value).unwrap_or_else(|_| value.into());
            match key.split_once('.') {
                Some((table, key)) => document[table][key] = value,
                None => document[key] = value,
            }
        }
        let images = BTreeMap::from([("hello:1".to_string(), "sha256:00".to_string())]);
        self.entry(Command::submit(job.clone(), document, images, Expect::Any));
    }

    fn set(&mut self, json: &str) {
        let node_loss = serde_json::from_str(json).unwrap();
        self.entry(Command::Set {
            images: Default::default(),
            domains: Default::default(),
            lost_after_ms: None,
            range: None,
            node_loss,
            logs: Default::default(),
        });
    }

    fn entry(&mut self, command: Command) {
        let index = self.ledger.applied + 1;
        let answer = self.ledger.apply(index, &Entry::new(None, self.now, command));
        if let Answer::Refused(refusal) = answer {
            self.answers.push(format!("refused: {refusal}"));
        }
        self.names.extend(self.ledger.jobs.iter().map(|(name, record)| (record.uid, name.clone())));
        self.event(PlacerEvent::Ledger(Arc::new(self.ledger.clone())));
    }

    fn say(&mut self, name: &str, news: AgentReport) -> Option<()> {
        let (session, number) = self.sessions.get_mut(name)?;
        let from = FromAgent { session: *session, number: *number, report: news, profiles: Vec::new() };
        *number += 1;
        self.last.insert(name.to_string(), from.clone());
        self.event(PlacerEvent::Report { node: self.id(name), message: Box::new(from) });
        Some(())
    }

    fn event(&mut self, event: PlacerEvent) {
        let now = Now { mono_ms: self.now, wall_ms: self.now };
        for action in self.core.handle(now, event) {
            let text = match action {
                PlacerAction::ViewChanged => continue,
                PlacerAction::Send { node, mut message } => {
                    if !message.services.is_empty() {
                        message.services = self.shown_changes(node, message.services);
                        if message.services.is_empty() {
                            continue;
                        }
                    }
                    self.order(node, message)
                }
                PlacerAction::CloseSession { node, session } => {
                    let name = self.name(node);
                    self.sessions.retain(|_, (mine, _)| *mine != session);
                    format!("{name}: close session {}", session.placer)
                }
                PlacerAction::Propose(Command::Rebalancing(open)) => {
                    self.proposed.push_back(Command::Rebalancing(open));
                    format!("propose: rebalancing {open}")
                }
                PlacerAction::Propose(Command::Leases(changes)) => {
                    let text = show::lease_changes(&changes);
                    self.proposed.push_back(Command::Leases(changes));
                    text
                }
                PlacerAction::Propose(command @ Command::StepUpdate { .. }) => {
                    self.proposed.push_back(command);
                    "propose: a step of an update".to_string()
                }
                PlacerAction::Propose(command) => {
                    let Command::Complete { done } = &command else { panic!("{command:?}") };
                    let ends = done.iter().map(|d| {
                        let key = TaskKey { uid: d.uid, index: d.index };
                        format!("{} {}", self.task(key), if d.success { "succeeded" } else { "failed" })
                    });
                    let text = format!("propose: {}", ends.collect::<Vec<_>>().join(", "));
                    self.proposed.push_back(command);
                    text
                }
                PlacerAction::SetTimer { mono_ms } => {
                    self.wake = Some(mono_ms);
                    continue;
                }
            };
            self.answers.push(text);
        }
    }

    fn task(&self, key: TaskKey) -> String {
        match self.names.get(&key.uid) {
            Some(name) => format!("{name}/{}", key.index),
            None => key.to_string(),
        }
    }
}

fn job(text: &str) -> JobKey {
    let (owner, name) = text.split_once('/').expect("owner/name");
    JobKey { owner: owner.into(), name: name.into() }
}

fn target(text: &str) -> (JobKey, Option<u32>) {
    let parts: Vec<&str> = text.split('/').collect();
    let job = JobKey { owner: parts[0].into(), name: parts[1].into() };
    (job, parts.get(2).map(|i| i.parse().unwrap()))
}
