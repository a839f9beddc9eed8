//! Detaches runs that have ended.
//!
//! A server that has written its last response and exited may leave most of it in the kernel, if the client reads slowly. The
//! closed socket keeps the network namespace alive and goes on sending, but only as long as the link to the node exists.

use std::{
    net::SocketAddrV4,
    time::{Duration, Instant},
};

use crate::{Networks, connections, conntrack, error::Error, host_socket, links, nftables::elements::Change};

/// The longest time for which a link outlives its run. At 1 Mbit/s it is about enough for the 4 MiB of a full send buffer.
const MAX_LINGER: Duration = Duration::from_secs(30);

/// A run whose link is kept because it has unsent data.
pub(crate) struct Lingering {
    endpoints: Vec<SocketAddrV4>,
    until: Instant,
}

impl Networks {
    /// Detach a run whose processes have ended. Its ports are free at once. If it has unsent responses, its link and address stay
    /// until [`Networks::detach_lingering`] removes them. After the last run, everything on the host is removed, unless services
    /// need it. A run that is not attached is no error.
    pub fn detach(&self, run: &str) -> Result<(), Error> {
        let endpoints = {
            let state = &mut *self.state.lock();
            let attachment = state.attached.get_mut(run).filter(|_| !state.lingering.contains_key(run));
            let Some(attachment) = attachment else { return Ok(()) };
            let endpoints = attachment.take_ports();
            if !endpoints.is_empty() {
                self.write(state, Change::default())?;
            }
            endpoints
        };
        if is_sending(&endpoints) {
            let lingering = Lingering { endpoints, until: Instant::now() + MAX_LINGER };
            self.state.lock().lingering.insert(run.to_string(), lingering);
            return Ok(());
        }
        self.unlink(run, endpoints)
    }

    /// Removes the links of detached runs that have sent everything or timed out, or of every detached run if
    /// `all` is set. Call this every few seconds.
    pub fn detach_lingering(&self, all: bool) -> Result<(), Error> {
        let lingering = std::mem::take(&mut self.state.lock().lingering);
        let mut result = Ok(());
        for (run, one) in lingering {
            if !all && Instant::now() < one.until && is_sending(&one.endpoints) {
                self.state.lock().lingering.insert(run, one);
            } else {
                result = result.and(self.unlink(&run, one.endpoints));
            }
        }
        result
    }

    fn unlink(&self, run: &str, endpoints: Vec<SocketAddrV4>) -> Result<(), Error> {
        let Some(link) = self.state.lock().attached.get(run).map(|attachment| self.link(attachment)) else {
            return Ok(());
        };
        // This takes the kernel tens of milliseconds, during which the address must stay reserved.
        links::remove(&mut host_socket()?, &link)?;
        connections::forget_removed(endpoints);
        let mut state = self.state.lock();
        state.attached.remove(run).map_or(Ok(()), |_| self.release(&mut state))
    }
}

/// Whether a closed socket at these endpoints has unsent data: its FIN follows that data, so the node has not seen it yet. False
/// without nf_conntrack_netlink, and for a client that has shut down its own side.
fn is_sending(endpoints: &[SocketAddrV4]) -> bool {
    !endpoints.is_empty()
        && conntrack::list(&endpoints.iter().copied().collect())
            .is_ok_and(|all| all.iter().any(|connection| connection.is_established))
}
