//! Scale to zero, on a node whose writes, starts and removals succeed at once.

use std::collections::{BTreeMap, VecDeque};

use agent_core::{
    event::{
        Action, ContainerExit, Event, Fault, FoundRun, RunEvent, RunId, SleeperEvent, StoreChange,
        WaitingClients,
    },
    network::services::Phase,
    node::{NodeConfig, NodeCore},
    record::TaskRecord,
};
use model::{
    ids::{Generation, NodeId, Version},
    job::Check,
    resources::Resources,
    task::{Report, Sleep, State},
    time::Now,
};
use wire::{Hello, Offer, PlacerCommand, SessionId, ToAgent, Welcome, service::Service};

use crate::node::{script::config, spec::offered};

const IDLE_MS: u64 = 10_000;

fn service(idle_ms: Option<u64>) -> Service {
    Service { job: offered(&[]).job, count: 1, idle_ms, ..Service::default() }
}

fn sleepy_config() -> NodeConfig {
    NodeConfig { services: [service(Some(IDLE_MS))].into_iter().collect(), ..config() }
}

struct Node {
    core: NodeCore,
    now: Now,
    session: Option<SessionId>,
    record: Option<TaskRecord>,
    /// The latest run that was started.
    run: RunId,
    is_signalled: bool,
    trap: Option<u64>,
    is_disk_full: bool,
}

impl Node {
    fn ready() -> Node {
        let mut node = Node {
            core: NodeCore::new(sleepy_config()),
            now: Now { mono_ms: 0, wall_ms: 1_000_000 },
            session: None,
            record: None,
            run: "1.7.0-1.3.1-0".parse().unwrap(),
            is_signalled: false,
            trap: None,
            is_disk_full: false,
        };
        let hello = Hello {
            protocol: api::PROTOCOL.into(),
            placer: NodeId(1),
            activation: config().promise,
            nonce: 1,
        };
        node.handle(Event::Hello { hello, nonce: 2 });
        let spec = offered(&["private", "port=http:80", "health"]);
        let offer = Offer::new(node.run.key, node.run.generation, Version { cell: 1, number: 1 }, spec);
        node.command(PlacerCommand::Offer(Box::new(offer)));
        node.pass_check();
        node
    }

    fn stopping() -> Node {
        let mut node = Node::ready();
        node.idle();
        node.observe(SleeperEvent::Trapped { trap: node.trap.unwrap(), is_active: false });
        assert!(node.is_signalled);
        node
    }

    fn asleep() -> Node {
        let mut node = Node::stopping();
        node.exit();
        node
    }

    fn handle(&mut self, event: Event) {
        let actions = self.core.handle(event, self.now);
        self.carry_out(actions);
    }

    fn carry_out(&mut self, actions: Vec<Action>) {
        let mut actions = VecDeque::from(actions);
        while let Some(action) = actions.pop_front() {
            if let Some(event) = self.respond_to(action) {
                actions.extend(self.core.handle(event, self.now));
            }
        }
    }

    fn respond_to(&mut self, action: Action) -> Option<Event> {
        match action {
            Action::Store { ticket, changes } => {
                for change in changes {
                    if let StoreChange::PutTask(record) = change {
                        self.record = Some(*record);
                    }
                }
                return Some(Event::Stored { ticket, result: Ok(()) });
            }
            Action::Start(start) if self.is_disk_full => {
                let event = RunEvent::StartFailed {
                    reason: "the disk is full".into(),
                    fault: Fault::External,
                    symptom: None,
                };
                return Some(Event::Run { run: start.run, event });
            }
            Action::Start(start) => {
                self.run = start.run;
                return Some(Event::Run { run: start.run, event: RunEvent::Started { pid: 42 } });
            }
            Action::Remove { run, .. } => return Some(Event::Run { run, event: RunEvent::Removed }),
            Action::Welcome(Welcome::Open { session, .. }) => self.session = Some(session),
            Action::Signal { .. } => self.is_signalled = true,
            Action::SetSleepers(sleepers) => self.trap = sleepers.values().find_map(|sleeper| sleeper.trap),
            _ => {}
        }
        None
    }

    fn command(&mut self, command: PlacerCommand) {
        self.handle(Event::Command(ToAgent::new(self.session.unwrap(), command)));
    }

    fn observe(&mut self, event: SleeperEvent) {
        self.handle(Event::Sleeper { copy: self.run.copy(), event });
    }

    fn idle(&mut self) {
        self.observe(SleeperEvent::Observed { is_active: false });
        self.now.mono_ms += IDLE_MS;
        self.observe(SleeperEvent::Observed { is_active: false });
    }

    fn pass_check(&mut self) {
        let event = RunEvent::Health { check: Check::Live, ok: true, text: "200".into(), symptom: None };
        self.handle(Event::Run { run: self.run, event });
    }

    fn exit(&mut self) {
        let exit = ContainerExit { code: Some(1), at_ms: self.now.wall_ms, ..ContainerExit::default() };
        self.handle(Event::Run { run: self.run, event: RunEvent::Exited(exit) });
    }

    fn restart_agent(&mut self, is_running: bool) {
        let running =
            FoundRun::Running { pid: 42, started_at_ms: self.now.wall_ms, ran_ms: 0, hooks_succeeded: false };
        let found = BTreeMap::from_iter(is_running.then_some((self.run, running)));
        let config = NodeConfig { after_boot: !is_running, ..sleepy_config() };
        let (core, actions) = NodeCore::restore(config, Vec::from_iter(self.record.clone()), found, self.now);
        self.core = core;
        self.trap = None;
        self.is_signalled = false;
        self.carry_out(actions);
    }

    fn report(&self) -> Report {
        self.core.report(self.run.key).unwrap()
    }

    #[track_caller]
    fn assert_endpoint(&self, sleep: Option<Sleep>) {
        let report = self.report();
        assert_eq!(report.sleep, sleep);
        assert_eq!(report.state, State::Running);
        assert_eq!(report.healthy, sleep.is_none().then_some(true));
        assert_eq!(report.restarts, 0);
        assert!(report.ready);
        assert_eq!(self.trap.is_some(), sleep.is_some());
        assert_eq!(self.core.local_services().tasks_of(&report.job)[0].phase, Phase::Ready);
    }
}

#[test]
fn a_sleeping_task_wakes_at_its_address_without_a_placer_or_a_write() {
    let mut node = Node::asleep();
    node.assert_endpoint(Some(Sleep::Asleep));
    node.handle(Event::SessionClosed(node.session.unwrap()));
    let event = Event::Sleeper { copy: node.run.copy(), event: SleeperEvent::ClientWaiting };
    let actions = node.core.handle(event, node.now);
    assert!(actions.iter().any(|action| matches!(action, Action::Start(_))));
    node.carry_out(actions);
    node.assert_endpoint(Some(Sleep::Waking));
    node.pass_check();
    node.assert_endpoint(None);
    assert_eq!(node.report().address, Node::ready().report().address);
}

#[test]
fn a_client_that_races_with_the_trap_keeps_the_task_awake() {
    for event in [SleeperEvent::ClientWaiting, SleeperEvent::Trapped { trap: 1, is_active: true }] {
        let mut node = Node::ready();
        node.idle();
        assert_eq!(node.trap, Some(1));
        node.observe(event);
        node.assert_endpoint(None);
        node.idle();
        node.observe(SleeperEvent::Trapped { trap: 1, is_active: false });
        assert!(!node.is_signalled);
    }
}

#[test]
fn work_in_the_background_restarts_the_idle_time() {
    let mut node = Node::ready();
    node.observe(SleeperEvent::Observed { is_active: false });
    node.now.mono_ms += IDLE_MS;
    node.handle(Event::UsageMeasured([(node.run, Resources::new(500, 1))].into()));
    node.observe(SleeperEvent::Observed { is_active: false });
    node.assert_endpoint(None);
}

#[test]
fn a_client_that_comes_during_the_stop_waits_for_the_next_run() {
    let mut node = Node::stopping();
    node.assert_endpoint(Some(Sleep::Asleep));
    node.observe(SleeperEvent::ClientWaiting);
    node.assert_endpoint(Some(Sleep::Waking));
    node.exit();
    assert_eq!(node.run.run, 1);
    node.pass_check();
    node.assert_endpoint(None);
}

#[test]
fn a_failed_wake_refuses_its_clients_and_keeps_the_backoff() {
    let mut node = Node::asleep();
    node.observe(SleeperEvent::ClientWaiting);
    node.exit();
    node.observe(SleeperEvent::ClientWaiting);
    assert_eq!(node.trap, None);
    assert_eq!(node.run.run, 1);
    assert_eq!(node.report().state, State::Starting);
    assert!(!node.report().ready);
    assert_eq!(node.core.waiting_clients_of(node.run.copy()), WaitingClients::Refuse);
}

#[test]
fn clients_retry_if_the_node_is_to_blame_for_a_failed_wake() {
    let mut node = Node::asleep();
    node.is_disk_full = true;
    node.observe(SleeperEvent::ClientWaiting);
    assert_eq!(node.trap, None);
    assert_eq!(node.core.waiting_clients_of(node.run.copy()), WaitingClients::LetRetry);
}

#[test]
fn a_new_agent_continues_the_stop_the_sleep_and_the_wake() {
    let mut node = Node::stopping();
    node.restart_agent(true);
    assert!(node.is_signalled);
    node.exit();
    node.restart_agent(false);
    node.assert_endpoint(Some(Sleep::Asleep));
    node.observe(SleeperEvent::ClientWaiting);
    node.restart_agent(true);
    node.assert_endpoint(Some(Sleep::Waking));
    node.pass_check();
    node.assert_endpoint(None);
}

#[test]
fn a_task_wakes_and_stays_awake_once_its_job_may_not_sleep() {
    let mut node = Node::asleep();
    let mut message = ToAgent::new(node.session.unwrap(), PlacerCommand::Heartbeat);
    message.services.changed.push(service(None));
    node.handle(Event::Command(message));
    node.pass_check();
    node.idle();
    node.assert_endpoint(None);
}

#[test]
fn a_restart_starts_a_sleeping_task_and_a_stop_does_not() {
    let mut node = Node::asleep();
    let RunId { key, generation, .. } = node.run;
    node.command(PlacerCommand::Restart { key, generation, at: 9, if_down: false });
    assert!(!node.report().ready);
    node.pass_check();
    node.assert_endpoint(None);

    let mut node = Node::asleep();
    node.command(PlacerCommand::Stop { key, generation, reason: "drained".into(), if_down: false });
    assert!(node.core.reports().is_empty());
    assert_eq!(node.run.run, 0);
    assert_eq!(node.trap, None);
}

#[test]
fn a_successor_can_start_beside_a_sleeping_task() {
    let mut node = Node::asleep();
    let RunId { key, generation, .. } = node.run;
    let next = Generation { seq: 2, ..generation };
    let spec = offered(&["private", "port=http:80", "health"]);
    let offer = Offer::new(key, next, Version { cell: 1, number: 2 }, spec);
    node.command(PlacerCommand::Offer(Box::new(Offer { beside: Some(generation), ..offer })));
    node.pass_check();
    node.assert_endpoint(None);
    assert_eq!(node.report().generation, next);
}
