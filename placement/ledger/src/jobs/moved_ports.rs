//! Routing to ports whose number changes between two versions of a job (PROTOCOL published-ports).
//!
//! `publish` and `domain` belong to the job, whereas ports belong to a version. During an update and after a
//! rollback, they can therefore target a port that the old tasks do not have.

use std::collections::BTreeSet;

use model::job::{Job, domain::Route};

use crate::{JobRecord, VersionRecord};

impl JobRecord {
    /// Pairs each moved target of a published port or domain with the port that the old version uses instead.
    /// `job` is the current document.
    pub fn moved_ports(&self, job: &Job) -> Vec<(u16, u16)> {
        if self.versions.len() < 2 || job.publish.is_empty() && job.domain.is_empty() {
            return Vec::new();
        }
        let old = self.rollback_target().or_else(|| self.version_record(self.version));
        let Some(old) = old.and_then(VersionRecord::job) else { return Vec::new() };
        let published = job.publish.iter().map(|new| {
            let same = old.publish.iter().find(|old| (old.key(), old.address) == (new.key(), new.address));
            // A chosen port belongs to its target, so it never moves.
            let same = same.filter(|_| !new.wants_free_port());
            (new.target, same.map(|old| old.target))
        });
        let routed = job.domain.iter().filter_map(|new| Some((new.port_of(&job.task)?, port_in(&old, new))));
        let all: BTreeSet<_> = published.chain(routed).filter(|(new, _)| !old.has_port(*new)).collect();
        // All routes to the new port must have targeted the same old port. Otherwise clients could reach a
        // port that was closed to them.
        let unique = all.iter().filter(|(new, _)| all.iter().filter(|(other, _)| other == new).count() == 1);
        let moved = unique.filter_map(|&(new, old)| Some((new, old?)));
        // An undeclared target is the same port in every version.
        let is_declared = |port: u16| job.has_port(port) || self.newest_version_has_port(port);
        moved.filter(|&(new, earlier)| is_declared(new) && old.has_port(earlier)).collect()
    }

    /// Whether the version that was submitted last declares this port, even if it was rolled back.
    pub fn newest_version_has_port(&self, port: u16) -> bool {
        self.versions.last().and_then(VersionRecord::job).is_some_and(|job| job.has_port(port))
    }

    /// Returns a route's target port. After a rollback, this may be the port with which the old version was
    /// submitted.
    pub(crate) fn port_of_route(&self, job: &Job, route: &Route) -> Option<u16> {
        route.port_of(&job.task).or_else(|| port_in(&*self.version_record(self.version)?.job()?, route))
    }
}

fn port_in(job: &Job, route: &Route) -> Option<u16> {
    route.port_of(&job.task).or_else(|| job.domain.iter().find(|own| own.is_same(route))?.port_of(&job.task))
}
