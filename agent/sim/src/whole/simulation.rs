//! Drives the simulation: injects random faults and requests, and finally repairs everything.

use std::{collections::BTreeSet, time::Duration};

use agent_core::event::Event;
use ledger::{Command, Entry};
use model::ids::NodeId;
use placement::view::NodeStatus;

use super::{
    clients::spawn_request,
    faults::{clock::true_ms, disk::DiskFault},
    machine::{Machine, NEWER},
    rules::Rule,
    world::{SharedWorld, TraceMode, World},
};
use crate::{
    cell::{Cell, propose},
    runtime::{chance, kill, now, random_in, sleep},
    seeds::Violation,
};

/// A cell that commits nothing in this many attempts is stuck.
const MAX_PROPOSALS: u32 = 2_000;

/// A simulated cell. The ledgers live outside the `World`, because starting them is asynchronous.
pub(super) struct Simulation {
    pub(super) cell: Cell,
    pub(super) world: SharedWorld,
    /// The ledger level that new nodes know. Most cells have the next version's from the start. The others begin with this
    /// version's, and are upgraded.
    level: u32,
    /// The task group most recently assigned to a machine. These numbers are far above those of the agents'
    /// groups.
    last_machine_group: u64,
}

impl Simulation {
    /// A cell of `size` nodes that know each other. `late` more can join.
    pub(super) async fn begin(size: u64, late: u64, telling: TraceMode, remove: Option<Rule>) -> Simulation {
        Simulation::begin_at_level(size, late, telling, remove, None).await
    }

    /// Like `begin`, but with the given ledger level. `None` picks a random level.
    pub(super) async fn begin_at_level(
        size: u64,
        late: u64,
        telling: TraceMode,
        remove: Option<Rule>,
        level: Option<u32>,
    ) -> Simulation {
        let cell = Cell::with_voters(size + late, placement::voters::target_size(size as usize) as u64).await;
        let world = World::new(cell.net.clone(), telling, remove);
        // All simulated nodes share this process, so it must be able to read the entries of the newer ones.
        raft::assume_level(NEWER);
        let level = level.unwrap_or_else(|| if chance(750) { NEWER } else { ledger::level::LEVEL });
        let mut simulation = Simulation { cell, world, level, last_machine_group: 1 << 40 };
        let found = Command::CreateCell {
            cell: model::ids::CellId("ab".repeat(32)),
            name: "sim".into(),
            generation: 1,
        };
        simulation.propose_until_acknowledged(found).await;
        for id in simulation.cell.ids().into_iter().take(size as usize) {
            simulation.propose_until_acknowledged(admit(id)).await;
            simulation.add_machine(id);
        }
        if level > 1 {
            simulation.propose_until_acknowledged(Command::RaiseLevel { level }).await;
        }
        for id in simulation.ids() {
            simulation.start_agent(id);
        }
        simulation
    }

    pub(super) async fn propose_until_acknowledged(&mut self, command: Command) {
        let entry = Entry::new(None, true_ms(), command);
        for _ in 0..MAX_PROPOSALS {
            if let Some(raft) = self.cell.leader().and_then(|id| self.cell.raft(id))
                && propose(&raft, &entry).await.is_some()
            {
                return;
            }
            sleep(Duration::from_millis(20)).await;
            self.restart_stopped_cores().await;
        }
        panic!("the cell does not commit {entry:?}");
    }

    /// Proposes a command through the leader, if there is one.
    pub(super) async fn propose_once(&mut self, command: Command) {
        if let Some(raft) = self.cell.leader().and_then(|id| self.cell.raft(id)) {
            propose(&raft, &Entry::new(None, 0, command)).await;
        }
    }

    pub(super) fn any_node(&self) -> NodeId {
        let ids = self.ids();
        ids[random_in(0..ids.len() as u64) as usize]
    }

    /// The nodes that have joined.
    fn ids(&self) -> Vec<NodeId> {
        self.world.lock().unwrap().ids()
    }

    /// The next node joins, if a majority can commit it.
    pub(super) async fn join(&mut self) {
        let mut late =
            self.cell.ids().into_iter().filter(|id| !self.world.lock().unwrap().machines.contains_key(id));
        let Some(id) = late.next() else { return };
        let entry = Entry::new(None, 0, admit(id));
        if let Some(raft) = self.cell.leader().and_then(|leader| self.cell.raft(leader))
            && propose(&raft, &entry).await.is_some()
            && self.cell.leader().is_some_and(|leader| self.cell.ledger(leader).roster.contains_key(&id))
        {
            self.add_machine(id);
            self.start_agent(id);
            self.world.lock().unwrap().count_event("join");
        }
    }

    fn add_machine(&mut self, id: NodeId) {
        let ledgers = self.cell.ids().into_iter().map(|id| self.cell.ledger(id));
        let admitted =
            ledgers.filter_map(|ledger| ledger.roster.get(&id).map(|_| ledger.activation.index)).max();
        let mut machine = Machine::new(id, self.level);
        machine.admitted = admitted.unwrap();
        self.world.lock().unwrap().machines.insert(id, machine);
        self.power_on(id);
    }

    fn power_on(&mut self, id: NodeId) {
        self.last_machine_group += 1;
        self.world.lock().unwrap().machines.get_mut(&id).unwrap().switch_on(self.last_machine_group);
    }

    /// Starts the agent of a node whose ledger is running.
    fn start_agent(&mut self, id: NodeId) {
        if let (Some(group), Some(raft)) = (self.cell.group(id), self.cell.raft(id)) {
            self.world.lock().unwrap().start_agent(
                id,
                group,
                raft,
                self.cell.view(id),
                self.cell.responses(id),
            );
        }
    }

    /// Starts the node if it is off, and its disk allows that.
    pub(super) async fn start(&mut self, id: NodeId) {
        if self.cell.live().contains(&id) || self.disk_fault(id) == Some(DiskFault::ReadOnly) {
            return;
        }
        self.resume(id);
        if self.world.lock().unwrap().machines[&id].power.is_none() {
            self.power_on(id);
        }
        self.cell.start(id).await;
        self.start_agent(id);
    }

    pub(super) async fn start_all(&mut self) {
        for id in self.ids() {
            self.start(id).await;
        }
    }

    /// Kills the agent, and with `power` the whole machine.
    pub(super) fn crash(&mut self, id: NodeId, power: bool) {
        self.resume(id);
        self.cell.crash(id);
        let mut world = self.world.lock().unwrap();
        if !power && world.agents.contains_key(&id) {
            world.count_fault("agent crash");
        }
        world.agent_died(id);
        let machine = world.machines.get_mut(&id).unwrap();
        if power && let Some(group) = machine.power {
            machine.switch_off();
            kill(group);
            world.storage_loses_power(id);
            world.count_fault("power cut");
            world.log(|_| format!("n{} its power fails", id.0));
        } else {
            world.close_streams_of(id);
        }
        world.check_machine(id);
        drop(world);
        if power {
            self.end_read_only_disk(id);
        }
    }

    /// Performs one random action, then lets some time pass.
    pub(super) async fn random_action(&mut self) {
        let ids = self.ids();
        let anyone = self.any_node();
        let leader = self.cell.leader().unwrap_or(anyone);
        match random_in(0..100) {
            0..7 => self.crash(anyone, false),
            7..12 => self.crash(anyone, true),
            12..15 => self.crash(leader, chance(500)),
            15..27 => self.start(anyone).await,
            27..30 => self.start_all().await,
            30..34 => self.partition(&BTreeSet::from([leader]), true),
            34..39 => self.partition(&ids.iter().filter(|_| chance(400)).copied().collect(), true),
            39..42 => self.partition(&ids.iter().filter(|_| chance(300)).copied().collect(), false),
            42..52 => self.heal(),
            52..56 => self.set_loss(if chance(500) { random_in(10..250) } else { 0 }),
            56..59 => self.world.lock().unwrap().break_any_stream(),
            59 => self.join().await,
            60 => self.world.lock().unwrap().set_capacity(anyone, chance(500)),
            61..65 => self.world.lock().unwrap().evict(anyone),
            65..67 => self.world.lock().unwrap().make_job_fail(anyone),
            _ => spawn_request(&self.world, false),
        }
        // Most pauses are short. Some are long enough for an election, or for a dead node to be detected and
        // its tasks replaced.
        let awaits_losses = std::mem::take(&mut self.world.lock().unwrap().awaits_losses);
        let millis = match random_in(0..20) {
            _ if awaits_losses => 20_000,
            0 => 5_000,
            1..=4 => 1_500,
            _ => 250,
        };
        self.advance(random_in(1..millis)).await;
    }

    pub(super) async fn advance(&mut self, mut millis: u64) {
        {
            // These machines were due to crash while we awaited a join or a start. Their tasks may have
            // passed the watch period since then.
            let world = &mut *self.world.lock().unwrap();
            world.failed_machines.iter().for_each(|id| world.checks.failed_machines.forget(*id));
        }
        while millis > 0 {
            let step = millis.min(50);
            sleep(Duration::from_millis(step)).await;
            millis -= step;
            let failed = std::mem::take(&mut self.world.lock().unwrap().failed_machines);
            failed.into_iter().for_each(|id| self.crash(id, true));
        }
        self.cell.check();
        self.restart_stopped_cores().await;
    }

    /// If the Raft core stops, the real agent restarts only the core. Here the whole agent restarts.
    /// While the disk rejects writes, the agent continues without its Raft core.
    async fn restart_stopped_cores(&mut self) {
        for id in self.cell.stopped() {
            if self.ids().contains(&id) && self.disk_fault(id).is_none() {
                self.crash(id, false);
                self.start(id).await;
            }
        }
    }

    pub(super) fn partition(&mut self, one: &BTreeSet<NodeId>, both_ways: bool) {
        let what = if both_ways { "are cut off" } else { "are not heard any more" };
        self.world.lock().unwrap().log(|_| format!("{one:?} {what}"));
        self.world.lock().unwrap().count_fault("partition");
        self.cell.partition(one, both_ways);
    }

    pub(super) fn cut_between(&mut self, one: NodeId, other: NodeId) {
        self.world.lock().unwrap().log(|_| format!("n{} and n{} are cut apart", one.0, other.0));
        self.world.lock().unwrap().count_fault("partition");
        self.cell.net.cut(one, other);
        self.cell.net.cut(other, one);
    }

    /// Whether all nodes vote, see each other, and have reported to a placer.
    pub(super) fn is_whole(&self) -> bool {
        let ids = self.ids();
        let world = self.world.lock().unwrap();
        let placer = self.cell.leader().and_then(|id| world.agents.get(&id)?.placer.core.view());
        placer.is_some_and(|(_, view)| view.nodes.values().all(|node| node.status == NodeStatus::Live))
            && world.agents.values().all(|agent| agent.swim.alive().len() == ids.len())
            && self.cell.voter_sets_in_force().iter().all(|voters| voters.len() == ids.len())
    }

    /// Whether a new placer waits for the report of a node that its membership still considers alive.
    pub(super) fn awaits_failure_detection(&self) -> bool {
        let world = self.world.lock().unwrap();
        world.agents.values().any(|agent| {
            let mut nodes = agent.placer.core.view().into_iter().flat_map(|(_, view)| view.nodes.iter());
            nodes.any(|(id, node)| node.status == NodeStatus::NotReported && agent.swim.alive().contains(id))
        })
    }

    pub(super) fn heal(&mut self) {
        self.world.lock().unwrap().log(|_| "no cuts any more".into());
        self.cell.net.heal();
    }

    pub(super) fn set_loss(&mut self, per_mille: u64) {
        self.world.lock().unwrap().log(|_| format!("{per_mille} of 1000 messages are lost"));
        if per_mille > 0 {
            self.world.lock().unwrap().count_fault("message loss");
        }
        self.cell.net.set_loss(per_mille);
    }

    /// From now on nothing fails at random.
    pub(super) fn stop_faults(&mut self) {
        let mut world = self.world.lock().unwrap();
        world.log(|_| "no random faults any more".into());
        world.faults_stopped = true;
        // These machines were due to crash, but have not crashed yet.
        for id in std::mem::take(&mut world.failed_machines) {
            world.checks.failed_machines.forget(id);
        }
        for id in world.ids() {
            world.set_capacity(id, false);
            world.handle_node_event(id, Event::FreeMemory { bytes: 1 << 30 });
        }
    }

    /// Ends the drain of all nodes.
    pub(super) async fn undrain(&mut self) {
        for node in self.ids() {
            self.propose_until_acknowledged(Command::drain(node, false)).await;
        }
    }

    /// The first failed check, if any.
    pub(super) fn check_result(&self) -> Result<(), Violation> {
        match self.world.lock().unwrap().checks.failed() {
            Some(text) => Err(Violation(text.clone())),
            None => Ok(()),
        }
    }

    /// Returns the largest side of a partition that can make progress: all its nodes reach each other, and
    /// they form a majority of every voter set in force.
    ///
    /// The side must have no one-way cuts to other nodes, because such a node would keep calling elections,
    /// or remain leader without getting responses.
    pub(super) fn majority_side(&self) -> Option<BTreeSet<NodeId>> {
        let mut live = self.cell.live();
        live.retain(|id| self.disk_fault(*id).is_none());
        let net = &self.cell.net;
        let sides = live.iter().map(|one| -> BTreeSet<NodeId> {
            live.iter().filter(|other| !net.is_cut(*one, **other)).copied().collect()
        });
        let whole = |side: &BTreeSet<NodeId>| {
            let apart = |one: &NodeId, other: &NodeId| side.contains(other) && net.is_cut(*one, *other);
            side.iter()
                .all(|one| live.iter().all(|other| !apart(one, other) && !net.is_cut_one_way(*one, *other)))
        };
        let electorates = self.cell.voter_sets_in_force();
        let votes = |side: &BTreeSet<NodeId>| {
            let majority = |set: &BTreeSet<NodeId>| set.intersection(side).count() * 2 > set.len();
            electorates.iter().all(majority)
        };
        sides.filter(|side| whole(side) && votes(side)).max_by_key(BTreeSet::len)
    }

    /// Waits until the condition holds. Returns the time that it took, in milliseconds.
    pub(super) async fn wait_until(
        &mut self,
        at_most: u64,
        done: impl Fn(&Simulation) -> Result<(), Violation>,
    ) -> Result<u64, Violation> {
        let begun = now();
        loop {
            self.check_result()?;
            let missing = match done(self) {
                Ok(()) => return Ok((now() - begun) / 1_000_000),
                Err(missing) => missing,
            };
            if now() - begun > at_most * 1_000_000 {
                return Err(format!("after {at_most} ms {missing}").into());
            }
            self.advance(50).await;
        }
    }
}

fn admit(id: NodeId) -> Command {
    Command::Admit { node: id, name: format!("n{}", id.0) }
}
