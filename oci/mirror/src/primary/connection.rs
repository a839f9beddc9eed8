//! The connection to the secondary. One thread connects and reads the responses. Another sends what the socket
//! could not take at once.

use std::{
    net::{Shutdown, TcpStream},
    os::fd::AsFd as _,
    sync::Arc,
    time::Duration,
};

use mirror_core::{LinkId, Request};
use model::ids::NodeId;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use parking_lot::MutexGuard;
use surprise::Surprise;
use sys::syslog;

use super::{Shell, State};
use crate::{
    frames::{Inbox, Outbox},
    handshake,
    orders::Endpoint,
};

const RECONNECT_PAUSE: Duration = Duration::from_millis(200);

/// An authenticated connection, which ends when this is dropped.
pub(super) struct Connection {
    pub(super) id: LinkId,
    stream: Arc<TcpStream>,
    outbox: Outbox,
}

impl Connection {
    pub(super) fn queue(&mut self, request: Request) {
        if self.outbox.push(request).is_err() {
            self.close();
        }
    }

    pub(super) fn send(&mut self) {
        if self.outbox.send(&self.stream).is_err() {
            self.close();
        }
    }

    pub(super) fn has_backlog(&self) -> bool {
        self.outbox.is_due()
    }

    /// Wakes both threads. The reading one then tells the core.
    fn close(&mut self) {
        // This fails only if the connection has ended already.
        let _ = self.stream.shutdown(Shutdown::Both);
        self.outbox = Outbox::default();
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.close();
    }
}

impl State {
    /// The endpoint, unless it is that of a former secondary.
    pub(super) fn target(&self) -> Option<(NodeId, Endpoint)> {
        self.endpoint.filter(|(node, _)| Some(*node) == self.core.pair().secondary)
    }
}

impl Shell {
    pub(super) fn keep_connected(&self) -> ! {
        let mut link = LinkId(0);
        let mut state = self.state.lock();
        loop {
            let Some((node, endpoint)) = state.target() else {
                self.new_orders.wait(&mut state);
                continue;
            };
            link.0 += 1;
            let result = MutexGuard::unlocked(&mut state, || {
                handshake::connect(&endpoint).map(|stream| self.converse(link, node, &Arc::new(stream)))
            });
            if state.target() == Some((node, endpoint)) {
                let address = endpoint.address;
                state.connect_problem = result
                    .err()
                    .map(|error| format!("cannot connect to the secondary at {address}: {error}"));
                self.new_orders.wait_for(&mut state, RECONNECT_PAUSE);
            }
        }
    }

    /// Returns when the connection has ended.
    fn converse(&self, id: LinkId, node: NodeId, stream: &Arc<TcpStream>) {
        self.step(|state| {
            state.connect_problem = None;
            state.connection = Some(Connection { id, stream: stream.clone(), outbox: Outbox::default() });
            state.core.connected(id, node);
        });
        let mut inbox = Inbox::new(&**stream);
        let error = loop {
            match inbox.response() {
                Ok(response) => self.step(|state| state.core.receive(id, response)),
                Err(error) => break error,
            }
        };
        static ENDED: Surprise = Surprise::new(syslog::warn);
        ENDED.warn(format_args!("the connection to the secondary on node {node} has ended: {error}"));
        self.step(|state| state.core.disconnected(id));
    }

    fn step(&self, event: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        event(&mut state);
        self.settle(&mut state);
        // A resync would otherwise take the lock again before a waiting write has woken up.
        MutexGuard::unlock_fair(state);
    }

    pub(super) fn send_backlog(&self) -> ! {
        let mut state = self.state.lock();
        loop {
            let Some(connection) = state.connection.as_ref().filter(|connection| connection.has_backlog())
            else {
                self.backlog.wait(&mut state);
                continue;
            };
            let stream = connection.stream.clone();
            let mut writable = [PollFd::new(stream.as_fd(), PollFlags::POLLOUT)];
            // An interrupted wait only leads to an early attempt.
            let _ = MutexGuard::unlocked(&mut state, || poll(&mut writable, PollTimeout::NONE));
            self.settle(&mut state);
        }
    }
}
