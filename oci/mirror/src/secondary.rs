//! The secondary's threads. One thread of each connection reads a request, carries it out and responds.

use std::{
    collections::VecDeque,
    io::{self, Write as _},
    mem,
    net::{IpAddr, Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Weak},
    thread,
    time::Duration,
};

use mirror_core::{
    HEARTBEAT_MS, LinkId, Rejection, Request, Response, SILENCE_MS, Secondary, VerificationMode,
};
use nix::sys::socket::{setsockopt, sockopt::IpFreebind};
use parking_lot::Mutex;
use socket2::{Domain, Socket, Type};
use surprise::Surprise;
use sys::syslog;

use crate::{
    control::{ACCEPT_PAUSE, Controlled, Published},
    disk::{Disk, Storage},
    exit,
    frames::{self, Inbox},
    handshake,
    orders::{End, Endpoint, Orders, Role, Status},
};

/// A further connection replaces the oldest handshake, so that idle strangers cannot lock the primary out.
const MAX_HANDSHAKES: usize = 16;
/// This includes connections that are about to end, or that wait for a hung disk.
const MAX_CONNECTIONS: usize = 2 * MAX_HANDSHAKES;
/// By this time, a silent primary has given the connection up.
const IDLE_TIMEOUT: Duration = Duration::from_millis(2 * SILENCE_MS);

struct Shell {
    state: Mutex<State>,
    disk: Arc<Disk>,
    endpoint: Endpoint,
    published: Published,
}

struct State {
    core: Secondary<Storage>,
    /// The connection that was welcomed last, until it ends.
    link: Option<LinkId>,
}

impl State {
    fn status(&self, endpoint: Endpoint) -> Status {
        let stored = self.core.stored();
        Status {
            role: Role::Secondary { address: endpoint.address.ip() },
            epoch: stored.epoch,
            consistent: stored.consistent,
            stalled: false,
            bytes: self.core.bytes(),
            request: None,
            endpoint: Some(endpoint),
            connected: self.link.is_some(),
            awaits_primary: self.link.is_none() || !self.core.is_following(),
            resync_percent: None,
            verification: None,
            problem: None,
        }
    }
}

pub(crate) fn listen(address: IpAddr) -> io::Result<TcpListener> {
    let address = SocketAddr::new(address, 0);
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    setsockopt(&socket, IpFreebind, &true)?;
    socket.bind(&address.into())?;
    socket.listen(128)?;
    Ok(socket.into())
}

pub(crate) fn start(
    core: Secondary<Storage>,
    disk: Arc<Disk>,
    listener: TcpListener,
) -> io::Result<Arc<dyn Controlled>> {
    let endpoint = Endpoint { address: listener.local_addr()?, secret: handshake::random()? };
    let state = State { core, link: None };
    let published = Published::new(state.status(endpoint));
    let shell = Arc::new(Shell { state: state.into(), disk, endpoint, published });
    let accepting = shell.clone();
    exit::spawn_essential(move || accept(&listener, &accepting))?;
    Ok(shell)
}

fn accept(listener: &TcpListener, shell: &Arc<Shell>) -> ! {
    let connections = Arc::new(());
    let mut handshakes: VecDeque<Weak<TcpStream>> = VecDeque::new();
    let mut link = LinkId(0);
    loop {
        let has_room = Arc::strong_count(&connections) <= MAX_CONNECTIONS;
        let Some(Ok((stream, from))) = has_room.then(|| listener.accept()) else {
            thread::sleep(ACCEPT_PAUSE);
            continue;
        };
        handshakes.retain(|stream| stream.strong_count() > 0);
        if handshakes.len() >= MAX_HANDSHAKES
            && let Some(oldest) = handshakes.pop_front().and_then(|oldest| oldest.upgrade())
        {
            // The peer may have closed it already.
            let _ = oldest.shutdown(Shutdown::Both);
        }
        let stream = Arc::new(stream);
        handshakes.push_back(Arc::downgrade(&stream));
        link.0 += 1;
        let slot = connections.clone();
        let shell = shell.clone();
        // After any failure, the primary sees a closed connection and reports that.
        let _ = thread::Builder::new().spawn(move || {
            let _slot = slot;
            static REFUSED: Surprise = Surprise::new(syslog::warn);
            handshake::accept(&stream, &shell.endpoint.secret).inspect_err(|error| {
                REFUSED.warn(format_args!("refused a connection from {from}: {error}"))
            })?;
            // Taking the stream out of the `Arc` removes it from the handshakes.
            Arc::into_inner(stream).map_or(Ok(()), |stream| shell.serve(link, &stream))
        });
    }
}

/// The sending end of a connection, which responses and heartbeats share.
struct Responder<'a>(Mutex<&'a TcpStream>);

impl Responder<'_> {
    fn send(&self, response: Response) -> io::Result<()> {
        let mut stream = self.0.lock();
        // Nothing may follow half a frame.
        stream
            .write_all(&frames::response_frame(response)?)
            .inspect_err(|_| drop(stream.shutdown(Shutdown::Both)))
    }

    fn send_heartbeats(&self) -> io::Result<()> {
        loop {
            thread::sleep(Duration::from_millis(HEARTBEAT_MS));
            self.send(Response::Heartbeat)?;
        }
    }
}

impl Shell {
    fn serve(&self, link: LinkId, stream: &TcpStream) -> io::Result<()> {
        stream.set_read_timeout(Some(IDLE_TIMEOUT))?;
        stream.set_write_timeout(Some(IDLE_TIMEOUT))?;
        let responder = Responder(stream.into());
        thread::scope(|scope| {
            thread::Builder::new().spawn_scoped(scope, || responder.send_heartbeats())?;
            let mut inbox = Inbox::new(stream);
            let error = loop {
                match inbox.request().and_then(|request| self.respond(link, request, &responder)) {
                    Ok(()) => self.disk.trim_cache(),
                    Err(error) => break error,
                }
            };
            static ENDED: Surprise = Surprise::new(syslog::warn);
            ENDED.warn(format_args!("the connection from the primary has ended: {error}"));
            let mut state = self.state.lock();
            state.link.take_if(|current| *current == link);
            self.published.set(state.status(self.endpoint));
            // This ends the heartbeats.
            stream.shutdown(Shutdown::Both)
        })
    }

    fn respond(&self, link: LinkId, request: Request, responder: &Responder<'_>) -> io::Result<()> {
        let result = self.apply(link, request);
        let response = result.as_ref().map_or_else(Rejection::response, |response| *response);
        let sent = response.map_or(Ok(()), |response| responder.send(response));
        match result {
            Ok(_) => sent,
            Err(Rejection::Disk(error)) => exit::now(&End::DiskError(error.0)),
            Err(rejection) => Err(io::Error::other(rejection)),
        }
    }

    fn apply(&self, link: LinkId, request: Request) -> Result<Option<Response>, Rejection> {
        let mut state = self.state.lock();
        let result = state.core.receive(link, request);
        if let Ok(Some(Response::Welcome(_))) = result {
            state.link = Some(link);
        }
        self.published.set(state.status(self.endpoint));
        result
    }
}

impl Controlled for Shell {
    fn published(&self) -> &Published {
        &self.published
    }

    fn update(&self, _: &Orders) {}

    fn verify(&self, _: VerificationMode) -> io::Result<()> {
        Err(io::Error::other("only the primary can compare the copies"))
    }

    fn stop(&self) -> io::Result<()> {
        // No request may follow, so the lock is held until the process exits.
        mem::forget(self.state.lock());
        self.disk.flush().or_else(|error| exit::now(&End::DiskError(error.to_string())))
    }
}
