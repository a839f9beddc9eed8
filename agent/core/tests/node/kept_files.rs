//! Which runs get the files of the previous run, on a node whose writes, starts and removals succeed at once.

use std::collections::{BTreeMap, VecDeque};

use agent_core::{
    event::{Action, ContainerExit, Event, Filler, RunEvent, RunId, StoreChange},
    node::{NodeConfig, NodeCore},
    record::TaskRecord,
};
use model::{
    ids::{NodeId, Version},
    job::{Band, container::Shell},
    time::Now,
};
use wire::{Hello, Offer, PlacerCommand, SessionId, ToAgent, Welcome};

use crate::node::{script::config, spec::offered};

struct Node {
    core: NodeCore,
    now: Now,
    session: Option<SessionId>,
    record: Option<TaskRecord>,
    run: RunId,
    /// For each start, whether it has asked for the kept files.
    starts: Vec<bool>,
}

impl Node {
    fn running(stack: Option<&str>) -> Node {
        Node::running_in(offered(&[]).band, stack)
    }

    fn running_in(band: Band, stack: Option<&str>) -> Node {
        let mut node = Node {
            core: NodeCore::new(config()),
            now: Now { mono_ms: 0, wall_ms: 1_000_000 },
            session: None,
            record: None,
            run: "1.7.0-1.3.1-0".parse().unwrap(),
            starts: Vec::new(),
        };
        let hello = Hello {
            protocol: api::PROTOCOL.into(),
            placer: NodeId(1),
            activation: config().promise,
            nonce: 1,
        };
        node.handle(Event::Hello { hello, nonce: 2 });
        let mut spec = offered(&[]);
        spec.band = band;
        spec.container.stack = stack.map(str::to_owned);
        let offer = Offer::new(node.run.key, node.run.generation, Version { cell: 1, number: 1 }, spec);
        let command = PlacerCommand::Offer(Box::new(offer));
        node.handle(Event::Command(ToAgent::new(node.session.unwrap(), command)));
        node
    }

    fn handle(&mut self, event: Event) {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            for action in self.core.handle(event, self.now) {
                events.extend(self.respond_to(action));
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
                Some(Event::Stored { ticket, result: Ok(()) })
            }
            Action::Start(start) => {
                self.run = start.run;
                self.starts.push(start.keeps_files);
                Some(Event::Run { run: start.run, event: RunEvent::Started { pid: 42 } })
            }
            Action::Remove { run, .. } => Some(Event::Run { run, event: RunEvent::Removed }),
            Action::Welcome(Welcome::Open { session, .. }) => {
                self.session = Some(session);
                None
            }
            _ => None,
        }
    }

    fn exit(&mut self, code: i32) {
        let exit = ContainerExit { code: Some(code), at_ms: self.now.wall_ms, ..ContainerExit::default() };
        self.handle(Event::Run { run: self.run, event: RunEvent::Exited(exit) });
    }

    fn wait(&mut self, ms: u64) {
        self.now.mono_ms += ms;
        self.now.wall_ms += ms;
        self.handle(Event::TimerFired);
    }

    fn fill_disk(&mut self) {
        let filler = Filler { run: self.run, free_bytes: 0, room_bytes: 800, is_in_volumes: false };
        self.handle(Event::DiskFilled(filler));
        self.exit(137);
    }

    fn restart_after(&mut self, code: i32) {
        self.exit(code);
        self.now.mono_ms += 61_000;
        self.now.wall_ms += 61_000;
        self.handle(Event::TimerFired);
    }
}

#[test]
fn a_task_of_a_stack_keeps_its_files_until_it_has_failed_three_times_in_a_row() {
    let mut node = Node::running(Some("shop"));
    for code in [1, 1, 0, 1, 1, 1, 1] {
        node.restart_after(code);
    }
    assert_eq!(node.starts, [false, true, true, true, true, true, false, true]);
}

#[test]
fn a_task_that_fills_the_disk_loses_its_files_and_waits_for_room_and_a_growing_pause() {
    let mut node = Node::running_in(Band::Production, Some("shop"));
    node.fill_disk();
    assert!(node.record.as_ref().unwrap().disk_stop.is_some(), "the next agent keeps it stopped");
    node.handle(Event::DiskMeasured { free_bytes: 799, forecast: None });
    node.wait(600_000);
    assert_eq!(node.starts, [false]);
    assert_eq!(node.core.disk_fillers(), ["ann/web/0"]);

    node.handle(Event::DiskMeasured { free_bytes: 800, forecast: None });
    node.wait(2_000);
    assert_eq!(node.starts, [false, false]);
    assert!(node.core.disk_fillers().is_empty());

    node.fill_disk();
    node.wait(119_000);
    assert_eq!(node.starts.len(), 2);
    node.wait(1_000);
    assert_eq!(node.starts.len(), 3);
}

#[test]
fn other_tasks_get_fresh_files() {
    let mut node = Node::running(None);
    node.restart_after(1);
    assert_eq!(node.starts, [false, false]);
}

#[test]
fn kept_files_survive_a_restart_of_the_agent_but_no_reboot() {
    let mut node = Node::running(Some("shop"));
    node.exit(1);
    for after_boot in [false, true] {
        let records = vec![node.record.clone().unwrap()];
        let (core, _) =
            NodeCore::restore(NodeConfig { after_boot, ..config() }, records, BTreeMap::new(), node.now);
        assert_eq!(core.copies_with_kept_files().is_empty(), after_boot);
    }
}

#[test]
fn a_task_and_a_shell_on_its_volumes_take_turns() {
    let mut node = Node::running(None);
    let shell: RunId = "1.8.0-1.3.2-0".parse().unwrap();
    let mut spec = offered(&["batch", "job=shell"]);
    spec.container.shell = Some(Shell { job: "web".into(), index: 0, volume_index: 0 });
    let offer = Offer::new(shell.key, shell.generation, Version { cell: 1, number: 1 }, spec);
    node.handle(Event::Command(ToAgent::new(node.session.unwrap(), PlacerCommand::Offer(Box::new(offer)))));
    assert_eq!(node.starts.len(), 1, "the shell waits for the program");
    node.restart_after(1);
    assert_eq!(node.starts.len(), 2, "the task waits for the shell");
    assert_eq!(node.run, shell);
    node.exit(0);
    assert_eq!(node.starts.len(), 3);
    assert_ne!(node.run.key, shell.key);
}
