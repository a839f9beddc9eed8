//! Redirects the late connections of a task that is stopping to another task of its job
//! (PROTOCOL redirect-before-stop). They come from nodes that have not heard of the stop yet.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::SocketAddrV4,
};

use model::ids::JobKey;
use wire::service::Service;

use super::{ALL_PORTS, Listener, LocalServices, OwnTask, Peers, Phase};

/// How long a redirect outlasts its task, unless a new task is ready at the address. This is far longer than other
/// nodes need to hear of a stop.
const REDIRECT_MS: u64 = 60_000;
/// The maximum number of ended tasks with a redirect. The oldest lose theirs first. A limit is needed because each
/// stop of a task can change all redirects of its job.
const MAX_ENDED: usize = 256;

/// Where late connections go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Redirect {
    pub to: SocketAddrV4,
    /// Whether to redirect only the connections to the service address and to published ports. A client that asks
    /// for member 0 of a database must not get member 1.
    pub only_balanced: bool,
}

/// Remembers the tasks of this node that have recently stopped serving.
#[derive(Debug, Default)]
pub struct Redirects {
    local: LocalServices,
    /// Oldest first.
    ended: VecDeque<Ended>,
}

#[derive(Debug)]
struct Ended {
    job: JobKey,
    task: OwnTask,
    /// In monotonic milliseconds.
    until_ms: u64,
}

impl Redirects {
    /// Returns all redirects, by the address and port from which they take connections.
    pub fn update(
        &mut self,
        local: &LocalServices,
        peers: &Peers,
        now_ms: u64,
    ) -> BTreeMap<SocketAddrV4, Redirect> {
        self.remember_ended(local, now_ms);

        let occupied: BTreeSet<_> = local
            .all_tasks()
            .filter(|task| task.phase == Phase::Unready)
            .filter_map(|task| task.address)
            .collect();
        let own = local.tasks.iter().flat_map(|(job, tasks)| tasks.iter().map(move |task| (job, task)));
        let leaving = own.filter(|(_, task)| task.serves && task.phase == Phase::Leaving);
        let mut siblings = BTreeMap::new();
        let mut all = BTreeMap::new();
        for (job, task) in self.ended.iter().map(|ended| (&ended.job, &ended.task)).chain(leaving) {
            let (Some(service), Some(from)) = (local.list.get(job), local.listener(task)) else { continue };
            let siblings = siblings.entry(job).or_insert_with(|| local.ready(service, peers));
            // Health checks and peers must reach the successor at its own address.
            let has_successor = task.address.is_some_and(|address| occupied.contains(&address));
            let redirect = |to| Redirect { to, only_balanced: task.is_distinct || has_successor };
            all.extend(targets(service, from, siblings).into_iter().map(|(from, to)| (from, redirect(to))));
        }
        all
    }

    /// Adds the tasks that have stopped serving to `ended`, and removes those that no longer need a redirect.
    fn remember_ended(&mut self, local: &LocalServices, now_ms: u64) {
        let sockets =
            |task: &OwnTask| Vec::from_iter(local.listener(task).into_iter().flat_map(Listener::sockets));
        let mut occupants = BTreeMap::new();
        for (job, tasks) in &local.tasks {
            for task in tasks {
                occupants.extend(sockets(task).into_iter().map(|socket| (socket, (job, task))));
            }
        }
        // A successor that is not ready would refuse the late connections, so the redirect stays. That is impossible
        // on the host network, where `only_balanced` would apply to the ports of all tasks.
        let is_taken_over = |job: &JobKey, task: &OwnTask| {
            sockets(task).iter().filter_map(|socket| occupants.get(socket)).any(|(other_job, occupant)| {
                *other_job != job || occupant.phase != Phase::Unready || occupant.address.is_none()
            })
        };
        self.ended.retain(|ended| ended.until_ms > now_ms && !is_taken_over(&ended.job, &ended.task));
        for (job, tasks) in std::mem::replace(&mut self.local, local.clone()).tasks {
            for task in tasks.into_iter().filter(|task| task.serves && !is_taken_over(&job, task)) {
                let is_present = sockets(&task).iter().any(|socket| occupants.contains_key(socket));
                let is_still_unready = is_present && task.phase == Phase::Unready;
                if !is_still_unready {
                    self.ended.push_back(Ended { job: job.clone(), task, until_ms: now_ms + REDIRECT_MS });
                }
            }
        }
        self.ended.drain(..self.ended.len().saturating_sub(MAX_ENDED));
    }

    /// When `update` must be called again without a change.
    pub fn next_ms(&self) -> Option<u64> {
        self.ended.front().map(|ended| ended.until_ms)
    }
}

/// Maps the address of a task, and those of its ports that need it, to the first sibling that can take over.
fn targets(
    service: &Service,
    from: Listener<'_>,
    siblings: &[Listener<'_>],
) -> BTreeMap<SocketAddrV4, SocketAddrV4> {
    let mut all = BTreeMap::new();
    let whole = siblings.iter().find(|sibling| sibling.has_own_address && from.has_own_address);
    let same_port = |port| whole.map(|sibling| SocketAddrV4::new(sibling.address, port));
    all.extend(same_port(ALL_PORTS).map(|to| (SocketAddrV4::new(from.address, ALL_PORTS), to)));
    for (name, &port) in from.ports {
        // The new version may serve this port's clients under another name or number.
        let number = service.ports.get(name).copied().flatten();
        let moved = service.moved_ports.iter().find(|(_, old)| Some(*old) == number).map(|(new, _)| *new);
        let take_over = |sibling: &Listener<'_>| {
            let by_name = || Some(SocketAddrV4::new(sibling.address, *sibling.ports.get(name)?));
            moved.or(number).and_then(|number| sibling.socket_for(service, number)).or_else(by_name)
        };
        let to = siblings.iter().find_map(take_over).filter(|to| Some(*to) != same_port(port));
        all.extend(to.map(|to| (SocketAddrV4::new(from.address, port), to)));
    }
    all
}

#[cfg(test)]
mod tests;
