//! Automatic requests and limits in the node's core.

use agent_core::event::ContainerExit;
use model::{
    sizing::{Automatic, QuotaShare, Shortfall, Size, Sizing},
    task::{Cause, Report},
};

use super::*;

const CAPACITY_MIB: u64 = 1064;

impl Node {
    fn with_automatic_task() -> Node {
        let mut node = Node::new(None, 0);
        let request = Resources::new(100, 128 * MIB);
        let sizing = Sizing::new(Automatic::all());
        node.offer_spec(
            0,
            TaskSpec { band: Band::Production, request, sizing, ..spec("app", Kind::Service) },
        );
        node
    }

    fn first(&self) -> Report {
        self.core.report(self.runs[0].key).unwrap()
    }

    /// Lets the first task use this much memory for a while, and returns its request in MiB.
    fn request_after(&mut self, for_ms: u64, mib: u64) -> u64 {
        self.run(for_ms, |at, _| Resources::new(1, if at == 0 { mib * MIB } else { MIB }));
        self.first().request.get(MEMORY) / MIB
    }
}

#[test]
fn a_request_rises_at_once_and_keeps_its_peak_while_the_limit_stays() {
    let mut node = Node::with_automatic_task();
    let limit: Resources = [(MEMORY, CAPACITY_MIB / 2 * MIB)].into_iter().collect();
    assert_eq!(node.first().limit(), limit);
    assert_eq!(node.request_after(16_000, 20), 128);
    assert_eq!(node.request_after(8_000, 20), 23);
    assert_eq!(node.first().request.get(CPU), 10);
    assert_eq!(node.request_after(1, 200), 230);
    assert_eq!(node.books.bands[&Band::Production].request.get(MEMORY), 230 * MIB);
    assert_eq!(node.request_after(2 * HOUR, 20), 230);
    node.now.wall_ms += 8 * 24 * HOUR;
    assert_eq!(node.request_after(1, 20), 23);
    assert_eq!(node.first().limit(), limit);
}

#[test]
fn a_request_takes_the_room_of_batch_but_not_that_of_production() {
    for (band, granted, shortfall) in
        [(Band::Batch, 460, None), (Band::Production, 200, Some(Shortfall::NodeFull))]
    {
        let mut node = Node::with_automatic_task();
        (0..4).for_each(|index| node.offer("other", index, band, true));
        assert_eq!(node.runs.len(), 5);
        assert_eq!(node.request_after(MINUTE, 400), granted);
        assert_eq!(node.first().sizing.shortfall, shortfall);
    }
}

#[test]
fn a_request_grows_only_as_far_as_its_share_of_the_quota() {
    let mut node = Node::with_automatic_task();
    let RunId { key, generation, .. } = node.runs[0];
    for (allowed, granted, shortfall) in [(200, 200, Some(Shortfall::Quota)), (500, 460, None)] {
        let request = Size { cpu_milli: 0, memory_bytes: allowed * MIB };
        let share = Some(QuotaShare { request, memory_limit_bytes: 1000 * MIB });
        node.tell(Event::Command(ToAgent::new(
            node.session,
            PlacerCommand::SetQuotaShare { key, generation, share },
        )));
        assert_eq!(node.request_after(MINUTE, 400), granted);
        assert_eq!(node.first().sizing.shortfall, shortfall);
    }
}

#[test]
fn a_leak_that_ends_at_its_limit_gives_its_room_back() {
    let mut node = Node::with_automatic_task();
    assert_eq!(node.request_after(MINUTE, 520), CAPACITY_MIB / 2);
    let exit = ContainerExit { signal: Some(9), oom: Some(Cause::OomLimit), ..ContainerExit::default() };
    node.tell(Event::Run { run: node.runs[0], event: RunEvent::Exited(exit) });
    assert_eq!(node.first().request.get(MEMORY), 128 * MIB);
    assert_eq!(node.first().sizing.recommended.unwrap().peak.bytes, 0);
}

#[test]
fn a_task_that_restarts_after_a_crash_gets_the_limit_of_the_present_quota() {
    let mut node = Node::with_automatic_task();
    let run = node.runs[0];
    let share = Some(QuotaShare { memory_limit_bytes: 300 * MIB, ..QuotaShare::default() });
    let command = PlacerCommand::SetQuotaShare { key: run.key, generation: run.generation, share };
    node.tell(Event::Command(ToAgent::new(node.session, command)));
    assert_eq!(node.first().limit().get(MEMORY), CAPACITY_MIB / 2 * MIB);
    node.tell(Event::Run {
        run,
        event: RunEvent::Exited(ContainerExit { code: Some(1), ..ContainerExit::default() }),
    });
    node.tell(Event::Run { run, event: RunEvent::Removed });
    node.now.mono_ms += MINUTE;
    node.tell(Event::TimerFired);
    assert_eq!(node.runs.len(), 2);
    assert_eq!(node.first().limit().get(MEMORY), 300 * MIB);
}

#[test]
fn the_room_of_a_service_that_has_left_is_kept_for_a_moment_only() {
    let mut node = Node::with_automatic_task();
    (0..4).for_each(|index| node.offer("other", index, Band::Production, true));
    assert_eq!(node.request_after(MINUTE, 400), 200);
    let run = node.runs[1];
    let stop = PlacerCommand::Stop {
        key: run.key,
        generation: run.generation,
        reason: "replaced".into(),
        if_down: false,
    };
    node.tell(Event::Command(ToAgent::new(node.session, stop)));
    node.tell(Event::Run { run, event: RunEvent::Exited(ContainerExit::default()) });
    node.tell(Event::Run { run, event: RunEvent::Removed });
    assert_eq!(node.request_after(2_000, 400), 200);
    assert_eq!(node.request_after(2_000, 400), 400);
}
