//! Which ports of a node refuse clients outside the cell (PROTOCOL 221).

use std::collections::BTreeSet;

use super::LocalServices;

impl LocalServices {
    /// Returns the ports that must be closed, given the currently `closed` ones. `is_in_use` tells whether a
    /// port that belongs to no task may still route to one.
    ///
    /// The port of a task that is not running yet is not added, because another program on the node, such as
    /// sshd, may turn out to use it. That port is closed when the task starts.
    pub fn closed_ports(&self, closed: &BTreeSet<u16>, is_in_use: impl Fn(u16) -> bool) -> BTreeSet<u16> {
        let stays = |port: &u16| self.ports.get(port).copied().unwrap_or_else(|| is_in_use(*port));
        let running = self.ports.keys().filter(|port| !self.assigned.contains(port));
        closed.iter().chain(running).copied().filter(stays).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_closed_from_its_start_until_nothing_is_behind_it() {
        // The columns are: the job is closed (`None` if there is no task), the task is starting, the port was
        // closed, the port is redirected, and the expected result.
        for case @ (job, starts, was_closed, is_redirected, is_closed) in [
            (Some(true), true, false, false, false),
            (Some(true), true, true, false, true),
            (Some(true), false, false, false, true),
            (Some(false), false, true, true, false),
            (None, false, true, true, true),
            (None, false, false, true, false),
            (None, false, true, false, false),
        ] {
            let port = |is_member: bool| BTreeSet::from_iter(is_member.then_some(20_000));
            let ports = job.map(|is_closed| (20_000, is_closed)).into_iter().collect();
            let services = LocalServices { ports, assigned: port(starts), ..LocalServices::default() };
            assert_eq!(
                services.closed_ports(&port(was_closed), |_| is_redirected),
                port(is_closed),
                "{case:?}"
            );
        }
    }
}
