//! The faults of the soak test.

use std::fmt;
use std::time::Duration;

use test_vms::Result;
use test_vms::random::Random;

use super::SURVIVOR;
use crate::scenarios::fixture::Cell;

/// The maximum duration of a fault. Faults range from too short to be detected to long enough for several
/// updates.
const MAX_SECONDS: u64 = 30;
/// A host of the lab boots at once; a fast machine needs this long.
const BOOT_SECONDS: u64 = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Cut,
    FullDisk,
    AgentKilled,
    PowerLoss,
}

/// A fault of one host.
pub(super) struct Fault {
    kind: Kind,
    pub(super) host: String,
    is_placer: bool,
    pub(super) lasts: Duration,
}

impl Fault {
    /// Chooses a random fault. One in five targets the placer, and the others hit any host.
    pub(super) fn random(random: &mut Random, hosts: &[String], placer: &str) -> Fault {
        let host = if random.below(5) == 0 { placer } else { random.pick(hosts).as_str() };
        let kinds = [Kind::Cut, Kind::FullDisk, Kind::AgentKilled, Kind::PowerLoss];
        let kind = *random.pick(if host == SURVIVOR { &kinds[..2] } else { &kinds });
        let seconds = 1 + random.below(MAX_SECONDS) + if kind == Kind::PowerLoss { BOOT_SECONDS } else { 0 };
        Fault { kind, host: host.to_owned(), is_placer: host == placer, lasts: Duration::from_secs(seconds) }
    }

    /// Whether a host cannot reach the others during this fault.
    pub(super) fn disconnects(&self, host: &str) -> bool {
        self.host == host && matches!(self.kind, Kind::Cut | Kind::PowerLoss)
    }

    pub(super) fn begin(&self, cell: &Cell) -> Result<()> {
        match self.kind {
            Kind::Cut => cell.isolate(&self.host, false),
            Kind::FullDisk => cell.fill_disk(&self.host),
            Kind::AgentKilled => cell.kill_agent(&self.host),
            Kind::PowerLoss => cell.crash(&self.host),
        }
    }

    pub(super) fn end(&self, cell: &Cell) -> Result<()> {
        match self.kind {
            Kind::Cut => cell.heal(),
            Kind::FullDisk => cell.free_disk(&self.host),
            Kind::AgentKilled => cell.start_agent(&self.host),
            Kind::PowerLoss => cell.boot(&self.host, None),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self.kind {
            Kind::Cut => "is cut off",
            Kind::FullDisk => "has a full disk",
            Kind::AgentKilled => "has no agent",
            Kind::PowerLoss => "has no power",
        };
        let role = if self.is_placer { " (the placer)" } else { "" };
        write!(f, "{}{role} {what} for {:?}", self.host, self.lasts)
    }
}
