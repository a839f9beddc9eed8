//! The mirror processes and their connections. They outlive the agent, but not the machine.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use agent_core::mirrors::Process;
use mirror_core::{
    Action, Disk as _, DiskError, End, FlushId, LinkId, Primary, Rejection, Request, Response, Secondary,
};
use model::{
    ids::NodeId,
    mirror::{MirrorId, Pair, Position},
};

use super::{
    disk::{BLOCK_BYTES, Image, Row},
    host::Host,
};
use crate::{
    runtime::{random_in, spawn_in},
    whole::{
        rules::Rule,
        world::{World, now_ms},
    },
};

/// A copy on a machine.
type CopyId = (NodeId, MirrorId);

#[derive(Default)]
pub(super) struct Processes {
    pub(super) primaries: BTreeMap<CopyId, Serving>,
    pub(super) secondaries: BTreeMap<CopyId, Receiving>,
    links: BTreeMap<LinkId, Link>,
    /// The machines whose processes get time.
    running: BTreeSet<NodeId>,
}

pub(super) struct Serving {
    pub(super) core: Primary<Image>,
    image: Image,
    /// The secondary's node, and the number of its process.
    pub(super) endpoint: Option<(NodeId, u64)>,
    /// The position of the last write, as the simulation counts it.
    position: Position,
    /// The commit that waits for its flush.
    commit: Option<Row>,
    needs_sync: bool,
}

pub(super) struct Receiving {
    core: Secondary<Image>,
    /// No other process has this number.
    pub(super) number: u64,
    /// The connection that was welcomed last, and when it was last used.
    link: Option<(LinkId, u64)>,
}

/// Like TCP, a connection delivers in order, and waits while the network is cut.
struct Link {
    from: NodeId,
    to: NodeId,
    secondary: u64,
    requests: VecDeque<Request>,
    responses: VecDeque<Response>,
    is_closed: bool,
}

/// A secondary closes a connection that is silent for this long.
const IDLE_TIMEOUT_MS: u64 = 4_000;

impl Processes {
    pub(super) fn lose_power(&mut self, id: NodeId) {
        self.running.remove(&id);
        self.primaries.retain(|(node, _), _| *node != id);
        self.secondaries.retain(|(node, _), _| *node != id);
    }

    pub(super) fn status(&self, copy: CopyId) -> Option<Process> {
        let secondary = self.secondaries.get(&copy).map(|it| Process::Secondary {
            is_connected: it.link.is_some(),
            awaits_primary: it.link.is_none() || !it.core.is_following(),
            has_old_address: false,
        });
        secondary.or(self.primaries.get(&copy).map(|_| Process::Primary))
    }

    /// The state that a running process has in memory.
    pub(super) fn stored(&self, copy: CopyId) -> Option<mirror_core::Stored> {
        let of_secondary = self.secondaries.get(&copy).map(|it| it.core.stored());
        of_secondary.or(self.primaries.get(&copy).map(|it| it.core.stored()))
    }
}

impl World {
    /// Gives the processes of a machine time until it loses power.
    pub(super) fn start_mirror_clock(&mut self, id: NodeId) {
        if !self.storage.processes.running.insert(id) {
            return;
        }
        let host = Host::new(self, id);
        spawn_in(self.machines[&id].power.unwrap(), async move {
            loop {
                host.pause(random_in(10..70)).await;
                host.with(|w| w.run_processes(id));
            }
        });
    }

    fn run_processes(&mut self, id: NodeId) {
        let is_read_only = self.has_read_only_disk(id);
        for (mirror, copy) in self.disk(id).copies.clone() {
            copy.image.iter().for_each(|image| image.medium().is_read_only = is_read_only);
            self.run_primary((id, mirror));
            self.run_secondary((id, mirror));
        }
    }

    pub(super) fn start_primary(&mut self, copy: CopyId, pair: Pair) -> Result<(), DiskError> {
        let mut image = self.open_image(copy)?;
        image.sync()?;
        let stored = image.medium().stored;
        let core =
            Primary::start(image.clone(), stored, pair).map_err(|error| DiskError(error.to_string()))?;
        let position = Position { epoch: pair.epoch, writes: 0 };
        let serving = Serving { core, image, endpoint: None, position, commit: None, needs_sync: false };
        self.storage.processes.primaries.insert(copy, serving);
        Ok(())
    }

    pub(super) fn start_secondary(&mut self, copy: CopyId) -> Result<(), DiskError> {
        let mut image = self.open_image(copy)?;
        image.sync()?;
        let stored = image.medium().stored;
        let receiving =
            Receiving { core: Secondary::new(image, stored), number: self.next_number(), link: None };
        self.storage.processes.secondaries.insert(copy, receiving);
        Ok(())
    }

    fn open_image(&mut self, (id, mirror): CopyId) -> Result<Image, DiskError> {
        let copy = self.working_disk(id)?.copies.get_mut(&mirror);
        let copy = copy.ok_or_else(|| DiskError("there is no copy".into()))?;
        copy.disk_error = None;
        copy.image.clone().ok_or_else(|| DiskError("there is no disk image".into()))
    }

    /// Ends a copy's process at once, if it has one.
    pub(super) fn kill_process(&mut self, copy: CopyId) {
        let processes = &mut self.storage.processes;
        processes.secondaries.remove(&copy);
        let link = processes.primaries.remove(&copy).and_then(|serving| serving.core.link());
        link.and_then(|link| processes.links.get_mut(&link))
            .into_iter()
            .for_each(|link| link.is_closed = true);
    }

    /// Kills a random mirror process of a machine. Returns false if it has none.
    pub(in crate::whole) fn kill_any_process(&mut self, id: NodeId) -> bool {
        let mirrors: Vec<MirrorId> = self.disk(id).copies.keys().copied().collect();
        let running: Vec<_> = mirrors
            .into_iter()
            .filter(|mirror| self.storage.processes.status((id, *mirror)).is_some())
            .collect();
        if running.is_empty() {
            return false;
        }
        self.kill_process((id, running[random_in(0..running.len() as u64) as usize]));
        true
    }

    /// Calls a primary, if it runs, and carries out its actions.
    pub(super) fn drive<T>(
        &mut self,
        copy: CopyId,
        call: impl FnOnce(&mut Primary<Image>) -> T,
    ) -> Option<T> {
        let Processes { primaries, links, .. } = &mut self.storage.processes;
        let serving = primaries.get_mut(&copy)?;
        let result = call(&mut serving.core);
        while let Some(action) = serving.core.next_action() {
            match action {
                Action::Send(link, request) => links.get_mut(&link).unwrap().requests.push_back(request),
                Action::Close(link) => links.get_mut(&link).unwrap().is_closed = true,
                Action::Sync => serving.needs_sync = true,
                Action::FlushDone(_) => {
                    let row = serving.commit.take().unwrap();
                    self.checks.acknowledges_mirrored(copy.1, row, serving.position);
                }
                Action::FlushFailed(_) => serving.commit = None,
            }
        }
        if let Some(end) = serving.core.end().cloned() {
            self.log(|_| format!("n{} the primary of {} ends: {end}", copy.0.0, copy.1));
            self.kill_process(copy);
            if let End::Disk(error) = end {
                self.record_disk_error(copy, error.0);
            }
        }
        Some(result)
    }

    fn record_disk_error(&mut self, (id, mirror): CopyId, error: String) {
        if let Ok(disk) = self.working_disk(id) {
            disk.copies.get_mut(&mirror).unwrap().disk_error = Some(error);
        }
    }

    /// Writes a row and flushes it, unless the last commit has not finished.
    pub(super) fn commit_mirrored(&mut self, copy: CopyId, row: Row) {
        let Some(serving) = self.storage.processes.primaries.get_mut(&copy) else { return };
        let free = serving.image.medium().cached.blocks.iter().position(|row| *row == 0);
        let Some(block) = free.filter(|_| serving.commit.is_none() && serving.core.has_room()) else {
            return;
        };
        serving.commit = Some(row);
        serving.position.writes += 1;
        self.drive(copy, |core| {
            if core.write((block * BLOCK_BYTES) as u64, &row.to_le_bytes()).is_ok() {
                core.flush(FlushId(row));
            }
        });
    }

    fn run_primary(&mut self, copy: CopyId) {
        let Some(serving) = self.storage.processes.primaries.get_mut(&copy) else { return };
        if std::mem::take(&mut serving.needs_sync) {
            let result = serving.image.sync();
            self.drive(copy, |core| core.synced(result));
        }
        match self.drive(copy, |core| core.link()).flatten() {
            Some(link) => self.receive_responses(copy, link),
            None => self.connect(copy),
        }
        self.drive(copy, |core| core.tick(now_ms()));
    }

    fn connect(&mut self, copy: CopyId) {
        let link = LinkId(self.next_number());
        let processes = &mut self.storage.processes;
        let Some((to, number)) = processes.primaries.get(&copy).and_then(|it| it.endpoint) else { return };
        let listens = processes.secondaries.get(&(to, copy.1)).is_some_and(|it| it.number == number);
        if listens && !self.net.is_cut(copy.0, to) {
            let requests = VecDeque::new();
            let responses = VecDeque::new();
            processes.links.insert(
                link,
                Link { from: copy.0, to, secondary: number, requests, responses, is_closed: false },
            );
            self.drive(copy, |core| core.connected(link, to));
        }
    }

    fn receive_responses(&mut self, copy: CopyId, id: LinkId) {
        let Processes { links, secondaries, running, .. } = &mut self.storage.processes;
        let link = links.get_mut(&id).unwrap();
        if self.net.is_cut(link.from, link.to) {
            return;
        }
        let listens = secondaries.get(&(link.to, copy.1)).is_some_and(|it| it.number == link.secondary);
        // A machine that is off does not even reset the connection.
        let is_reset = link.is_closed || !listens && running.contains(&link.to);
        for mut response in std::mem::take(&mut link.responses) {
            if let Response::Welcome(greeting) = &mut response
                && self.disabled_rule == Some(Rule::SecondaryPosition)
            {
                greeting.progress = None;
            }
            self.drive(copy, |core| core.receive(id, response));
        }
        if is_reset {
            self.drive(copy, |core| core.disconnected(id));
        }
    }

    fn run_secondary(&mut self, copy: CopyId) {
        let Processes { links, secondaries, .. } = &mut self.storage.processes;
        let Some(receiving) = secondaries.get_mut(&copy) else { return };
        let number = receiving.number;
        let mut disk_error = None;
        for (id, link) in links.iter_mut().filter(|(_, link)| link.secondary == number) {
            if self.net.is_cut(link.from, link.to) {
                continue;
            }
            while let Some(request) = link.requests.pop_front() {
                let result = receiving.core.receive(*id, request);
                match result {
                    Ok(response) => {
                        link.responses.extend(response);
                        receiving.link = Some((*id, now_ms()));
                    }
                    Err(rejection) => {
                        link.responses.extend(rejection.response());
                        link.requests.clear();
                        link.is_closed = true;
                        if let Rejection::Disk(error) = rejection {
                            disk_error = Some(error.0);
                        }
                    }
                }
            }
            receiving.link.take_if(|(current, _)| current == id && link.is_closed);
        }
        if let Some((id, _)) = receiving.link.take_if(|(_, used_ms)| now_ms() >= *used_ms + IDLE_TIMEOUT_MS) {
            links.get_mut(&id).unwrap().is_closed = true;
        }
        if let Some(error) = disk_error {
            self.kill_process(copy);
            self.record_disk_error(copy, error);
        }
    }
}
