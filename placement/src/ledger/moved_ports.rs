//! Ports whose number changes between two versions of a job (PROTOCOL 181).
//!
//! `publish` and `domain` belong to the job, and its ports to a version. So they may lead to a port that the old tasks do not
//! have: during an update, and after it went back.

use alloc::{collections::BTreeSet, vec::Vec};

use super::{JobRecord, VersionRecord};
use crate::job::{Job, domain::Route};

impl JobRecord {
    /// Pairs of a port to which `job` leads a published port or a domain, and the port that the old version has instead.
    /// `job`: the present document.
    pub(crate) fn moved_ports(&self, job: &Job) -> Vec<(u16, u16)> {
        if self.versions.len() < 2 || job.publish.is_empty() && job.domain.is_empty() {
            return Vec::new();
        }
        let old = self.settled_record().or_else(|| self.version_record(self.version));
        let Some(old) = old.and_then(VersionRecord::job) else { return Vec::new() };
        let published = job.publish.iter().map(|new| {
            let same = old.publish.iter().find(|old| (old.key(), old.address) == (new.key(), new.address));
            (new.target, same.map(|old| old.target))
        });
        let routed = job.domain.iter().filter_map(|new| Some((new.port_of(&job.task)?, port_in(&old, new))));
        let all: BTreeSet<_> = published.chain(routed).filter(|(new, _)| !old.has_port(*new)).collect();
        // All that lead to the new port must have led to the same old one. Otherwise clients would reach what was closed to them.
        let unique = all.iter().filter(|(new, _)| all.iter().filter(|(other, _)| other == new).count() == 1);
        unique.filter_map(|&(new, old)| Some((new, old?))).collect()
    }

    /// The port of a route. After an update went back, it may be the one that the old version was submitted with.
    pub(super) fn port_of_route(&self, job: &Job, route: &Route) -> Option<u16> {
        route.port_of(&job.task).or_else(|| port_in(&self.version_record(self.version)?.job()?, route))
    }
}

fn port_in(job: &Job, route: &Route) -> Option<u16> {
    route.port_of(&job.task).or_else(|| job.domain.iter().find(|own| own.is_same(route))?.port_of(&job.task))
}
