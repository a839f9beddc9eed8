//! Chooses the tasks that the proxy of domains gets as SRV records.
//!
//! The proxy picks a random record for each request, and ignores the records' weights. A canary therefore gets its
//! share by the number of its records.

use std::net::SocketAddrV4;

use crate::zone::{JobEntry, ReadyTask};

/// The maximum number of records. With a canary, each stands for one percent of the requests.
const MAX_RECORDS: usize = 100;

/// A port of a ready task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Backend {
    pub(crate) socket: SocketAddrV4,
    pub(crate) version: u64,
}

impl Backend {
    /// Returns the labels that precede the job's name, such as `10-61-2-7-8080.v3`.
    pub(crate) fn labels(self) -> String {
        format!("{}.v{}", self.socket.to_string().replace(['.', ':'], "-"), self.version)
    }

    /// Reads a first label such as `10-61-2-7-8080`.
    pub(crate) fn parse(label: &str, version: u64) -> Option<Backend> {
        let (address, port) = label.rsplit_once('-')?;
        let socket = SocketAddrV4::new(address.replace('-', ".").parse().ok()?, port.parse().ok()?);
        Some(Backend { socket, version })
    }

    pub(crate) fn belongs_to(self, task: &ReadyTask) -> bool {
        task.address == *self.socket.ip()
            && task.version == self.version
            && task.ports.values().any(|port| *port == self.socket.port())
    }
}

/// Returns the backends for a port of the job's service address. `random` decides which tasks are left out or
/// repeated.
pub(crate) fn backends(job: &JobEntry, port: u16, random: usize) -> Vec<Backend> {
    let all = job.ready.iter().filter(|task| !task.is_far).filter_map(|task| {
        let socket = SocketAddrV4::new(task.address, *task.ports.get(&port)?);
        Some(Backend { socket, version: task.version })
    });
    let is_canary = |backend: &Backend| job.canary.is_some_and(|canary| canary.version == backend.version);
    let (new, old): (Vec<Backend>, Vec<Backend>) = all.partition(is_canary);
    let pick = |from: &[Backend], count: usize| -> Vec<Backend> {
        from.iter().copied().cycle().skip(random % from.len().max(1)).take(count).collect()
    };
    match job.canary {
        Some(canary) if !new.is_empty() && !old.is_empty() => {
            let share = usize::from(canary.percent).min(MAX_RECORDS);
            [pick(&new, share), pick(&old, MAX_RECORDS - share)].concat()
        }
        _ => {
            let only = if new.is_empty() { old } else { new };
            pick(&only, only.len().min(MAX_RECORDS))
        }
    }
}
