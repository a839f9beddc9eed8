//! The transport between nodes: QUIC on one UDP port, with one connection for each pair of nodes that communicate.
//!
//! A connection carries datagrams (membership) and streams. Each stream begins with the byte of its `StreamKind`.
//! Clients that want to join use another ALPN protocol, with a single stream.

mod accept;
mod attempt_limit;
mod authorities;
mod conflicts;
mod connection_limit;
mod dial;
mod duplicate_node;
mod error;
mod handshakes;
mod lean;
mod links;
mod removed;
mod round_trips;
mod silence;
mod sole_member;
mod stream;
mod workers;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket},
    sync::Arc,
    time::{Duration, Instant},
};

use api::rotation::RenewedLogin;
use bytes::Bytes;
use model::ids::{CellId, NodeId, Principal};
use parking_lot::Mutex;
use quinn::{
    ClientConfig, Connection, ConnectionError, ConnectionId, ConnectionIdGenerator, Endpoint, EndpointConfig,
    IdleTimeout, RecvStream, SendStream, ServerConfig, TokioRuntime, TransportConfig, VarInt, WriteError,
    crypto::rustls::{QuicClientConfig, QuicServerConfig},
    udp::UdpSocketState,
};
use ring::{
    hmac,
    rand::{SecureRandom, SystemRandom},
};
use tokio::{
    runtime::Handle,
    sync::{Semaphore, mpsc, oneshot, watch},
    time::{sleep, timeout},
};
use wire::PublicKey;

use crate::{
    peer::Peer,
    tls::{Binding, Credentials},
};
use authorities::Trusted;
use conflicts::Conflicts;
use connection_limit::ConnectionLimit;
use links::Links;
use round_trips::RoundTrips;

pub use authorities::{OnRenewal, Renewals};
pub use error::{BindError, ConnectError, JoinError, Refused};
pub use sole_member::{duplicate_at, join, request};
pub use stream::{Stream, StreamKind};

/// How long to wait for peers to acknowledge that their connections are closed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Idle connections are closed after this time. At 60 KiB on each side, a full mesh would use too much
/// memory.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for establishing a connection. This takes a millisecond on a LAN, and each lost initial packet
/// adds three times `INITIAL_RTT`.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The initial round-trip estimate, chosen for a LAN. With quinn's default (333 ms), a lost handshake packet
/// would only be retransmitted after a second.
const INITIAL_RTT: Duration = Duration::from_millis(20);
/// Maximum number of datagrams that wait for a connection. More are dropped: they would arrive too late.
const MAX_WAITING_DATAGRAMS: usize = 256;
/// Maximum number of concurrent streams that the other side may open.
const MAX_STREAMS: u32 = 256;
/// Receive window for a client with a certificate. Unauthenticated clients get the smaller
/// `STRANGER_WINDOW_BYTES`.
const CLIENT_WINDOW_BYTES: u32 = 8 << 20;
const STRANGER_WINDOW_BYTES: u32 = 32 << 10;
/// Size of the socket's receive buffer. A new placer receives full reports from hundreds of nodes at once.
const SOCKET_BUFFER_BYTES: usize = 4 << 20;

/// Why a connection was closed. The other side receives this code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CloseCode {
    /// This node is stopping or no longer needs the connection.
    Done = 0,
    /// The client has no certificate, and does not use the protocol for joining.
    NotAMember = 1,
    /// Too many attempts to join, or too many connections of one principal.
    RateLimited = 2,
    /// The node was declared dead, so pending requests fail at once.
    Dead = 3,
    /// The node was removed from the cell.
    Removed = 4,
    /// Both ends have the same key: one of them runs from a copy of the other's data directory.
    DuplicateNode = 5,
}

impl CloseCode {
    fn close(self, connection: &Connection, why: &str) {
        connection.close(VarInt::from_u32(self as u32), why.as_bytes());
    }

    /// The other side's reason, if it has closed the connection with this code.
    fn reason(self, ended: &ConnectionError) -> Option<&str> {
        let ConnectionError::ApplicationClosed(closed) = ended else { return None };
        str::from_utf8(&closed.reason).ok().filter(|_| closed.error_code == VarInt::from_u32(self as u32))
    }
}

/// Incoming messages and events.
#[derive(Debug)]
pub enum Event {
    Datagram {
        from: NodeId,
        bytes: Bytes,
    },
    /// Another member opened a stream.
    Stream {
        from: NodeId,
        kind: StreamKind,
        stream: Stream,
    },
    /// A principal opened a request stream, the only kind that principals may open.
    Request {
        from: Principal,
        /// The SHA-256 of the key in its certificate, as the ledger stores it.
        key: String,
        stream: Stream,
    },
    /// A principal is connected with a certificate that was not issued by this node's current authority. Send
    /// a new certificate for the key to `answer`, or drop `answer` if the principal is not entitled to one.
    OldLogin {
        from: Principal,
        key: PublicKey,
        answer: oneshot::Sender<RenewedLogin>,
    },
    /// A client without a certificate wants to join. Its connection ends with this stream. `binding` is needed to
    /// verify its proof of the key.
    Joining {
        from: SocketAddr,
        stream: Stream,
        binding: Binding,
    },
    /// A member refused this node with a proof that it was removed from the cell. The proof must be verified.
    Removed {
        proof: String,
    },
    /// A connection or stream was refused. Nothing else is affected.
    Refused {
        from: SocketAddr,
        why: Refused,
    },
}

/// All connections of a node. Clones share the same state.
#[derive(Clone)]
pub struct Transport {
    shared: Arc<Shared>,
}

struct Shared {
    endpoint: Endpoint,
    mesh_listener: Mutex<MeshListener>,
    /// The endpoint's socket, for sending invitations.
    invitations: Mutex<Option<UdpSocket>>,
    /// The runtime that serves all connections, no matter who opened them, so that a busy agent does not
    /// appear dead.
    runtime: Handle,
    trusted: watch::Sender<Trusted>,
    links: Links,
    waiting: Arc<Semaphore>,
    begun: Instant,
    /// A weak handle. The accept loop owns the real sender, so the receiver notices when that loop ends.
    events: mpsc::WeakSender<Event>,
    /// Removed nodes and the proofs of their removal. The list is needed because their certificates remain
    /// valid for some time.
    revoked: watch::Sender<BTreeMap<NodeId, Option<String>>>,
    /// Limits the connections of principals.
    open: ConnectionLimit,
    conflicts: Conflicts,
    round_trips: RoundTrips,
    began_as_worker: bool,
}

impl Transport {
    /// Listens on `addr`. Must be called within a tokio runtime, which then serves all connections.
    ///
    /// The returned receiver delivers events and applies backpressure if it is not read. It closes when the
    /// transport stops accepting connections.
    pub fn bind(addr: SocketAddr, me: &Credentials) -> Result<(Transport, mpsc::Receiver<Event>), BindError> {
        let socket = UdpSocket::bind(addr).map_err(|source| BindError::Port { addr, source })?;
        Transport::with_socket(socket, addr, me)
    }

    /// Like [`Transport::bind`], with a socket that is already bound to `addr`.
    pub(crate) fn with_socket(
        socket: UdpSocket,
        addr: SocketAddr,
        me: &Credentials,
    ) -> Result<(Transport, mpsc::Receiver<Event>), BindError> {
        let port = |source| BindError::Port { addr, source };
        // The kernel may grant less (`net.core.rmem_max`), which only causes more packet loss and
        // retransmissions.
        let _ = UdpSocketState::new((&socket).into())
            .and_then(|state| state.set_recv_buffer_size((&socket).into(), SOCKET_BUFFER_BYTES));
        let invitations = socket.try_clone().map_err(port)?;
        let runtime = Arc::new(TokioRuntime);
        // The reset key is stable across restarts. Packets for connections from before a restart therefore
        // get a stateless reset, and peers need not wait for a timeout.
        let reset = hmac::Key::new(hmac::HMAC_SHA256, me.derive_secret("covey quic reset").as_ref());
        let mut config = EndpointConfig::new(Arc::new(reset));
        config.cid_generator(|| Box::new(RandomIds));
        // Peers must always set QUIC's fixed bit, which tells their packets from those of the mesh on the same port.
        config.grease_quic_bit(false);
        let server_config = server(me, settings())?;
        let mesh_listener = MeshListener::new(config.clone(), server_config.clone());
        let endpoint = Endpoint::new(config, Some(server_config), socket, runtime).map_err(port)?;
        let (teller, receiver) = mpsc::channel(1024);
        let shared = Shared {
            endpoint,
            mesh_listener: Mutex::new(mesh_listener),
            invitations: Mutex::new(Some(invitations)),
            runtime: Handle::current(),
            trusted: watch::Sender::new(Trusted::of(me)?),
            links: Links::new(me.subject.node),
            waiting: Arc::new(Semaphore::new(MAX_WAITING_DATAGRAMS)),
            begun: Instant::now(),
            events: teller.downgrade(),
            revoked: watch::Sender::default(),
            open: ConnectionLimit::default(),
            conflicts: Conflicts::default(),
            round_trips: RoundTrips::default(),
            began_as_worker: me.is_of_worker(),
        };
        let transport = Transport { shared: Arc::new(shared) };
        tokio::spawn(accept::accept_connections(transport.clone(), teller));
        Ok((transport, receiver))
    }

    /// Returns the address that the transport listens on.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.shared.endpoint.local_addr()
    }

    /// The fingerprint of the authority that this node trusts.
    pub fn cell(&self) -> CellId {
        self.shared.trusted.borrow().cell.clone()
    }

    /// Sends a datagram, after connecting if necessary. It may be lost. Never blocks.
    pub fn datagram(&self, to: Peer, bytes: Bytes) {
        if let Some(connection) = self.shared.links.get(&to) {
            self.repair(to);
            // Datagrams are unreliable, and SWIM tolerates their loss.
            let _ = connection.send_datagram(bytes);
            return;
        }
        let Ok(place) = self.shared.waiting.clone().try_acquire_owned() else { return };
        let transport = self.clone();
        self.shared.runtime.spawn(async move {
            // If the node cannot be reached, the datagram is lost. SWIM handles that.
            if let Ok(connection) = transport.connection(to).await {
                // A failed send is just another lost datagram.
                let _ = connection.send_datagram(bytes);
            }
            drop(place);
        });
    }

    /// Opens a connection before it is needed. Never blocks.
    pub(crate) fn preconnect(&self, to: Peer) {
        if self.shared.links.get(&to).is_none() {
            let transport = self.clone();
            self.shared.runtime.spawn(async move { transport.connection(to).await.map(drop) });
        }
    }

    /// Opens a connection or keeps it from timing out, by sending an empty datagram that the peer discards.
    /// Never blocks.
    pub fn keep_open(&self, to: Peer) {
        self.datagram(to, Bytes::new());
    }

    /// Returns the number of packets received on the connection to a member, or `None` if no connection is
    /// open.
    pub fn received_packets(&self, from: Peer) -> Option<u64> {
        Some(links::received(&self.shared.links.get(&from)?))
    }

    /// Opens a stream to a member.
    pub async fn open(&self, to: Peer, kind: StreamKind) -> Result<Stream, ConnectError> {
        let connection = self.connection_for_stream(to).await?;
        Stream::open(&connection, to, kind).await
    }

    /// Waits until the transport's thread has worked through what other threads have queued for it so far. A sender
    /// to many nodes calls this between bursts, so that urgent messages find a short queue.
    pub async fn catch_up(&self) {
        // This fails only if the transport has stopped.
        let _ = self.shared.runtime.spawn(async {}).await;
    }

    /// Like `connection`, for callers outside the runtime.
    async fn connection_for_stream(&self, to: Peer) -> Result<Connection, ConnectError> {
        let open =
            to.known_id().filter(|node| !self.is_revoked(*node)).and_then(|_| self.shared.links.get(&to));
        if let Some(connection) = open {
            self.repair(to);
            return Ok(connection);
        }
        let transport = self.clone();
        let connection = self.shared.runtime.spawn(async move { transport.connection(to).await });
        connection.await.map_err(|_| ConnectError::Stopped)?
    }

    /// Closes the connections to a dead node, so that pending requests fail at once.
    pub fn disconnect(&self, node: NodeId) {
        self.shared.links.forget(node);
    }

    /// The address of the last connection with a node, in either direction.
    pub fn connected_address(&self, node: NodeId) -> Option<SocketAddr> {
        self.shared.links.address(node)
    }

    /// The number of open connections, in both directions.
    pub fn connections(&self) -> usize {
        self.endpoints().iter().map(Endpoint::open_connections).sum()
    }

    fn endpoints(&self) -> Vec<Endpoint> {
        self.mesh_endpoint().into_iter().chain([self.shared.endpoint.clone()]).collect()
    }

    /// Closes all connections and waits until the other nodes have been told. Does not wait for unreachable ones.
    pub async fn close(&self) {
        let endpoints = self.endpoints();
        for endpoint in &endpoints {
            endpoint.close(VarInt::from_u32(CloseCode::Done as u32), b"the agent stops");
        }
        let idle = async {
            for endpoint in &endpoints {
                endpoint.wait_idle().await;
            }
        };
        // Unreachable peers never acknowledge the close, so a timeout is expected.
        let _ = timeout(CLOSE_TIMEOUT, idle).await;
    }

    /// Returns the open connection, or opens one. Concurrent callers share one attempt. Must run within the runtime.
    async fn connection(&self, to: Peer) -> Result<Connection, ConnectError> {
        let attempt = self.shared.links.attempt(&to);
        let _turn = attempt.lock().await;
        // The connection to a revoked node may still be open, so check this first.
        if to.known_id().is_some_and(|node| self.is_revoked(node)) {
            return Err(ConnectError::Removed { to: to.to_string() });
        }
        if let Some(connection) = self.shared.links.get(&to) {
            return Ok(connection);
        }
        let dialled = self.dial(to).await;
        self.shared.links.attempted(&to);
        dialled
    }
}

/// Connects to `addr` with the TLS server name `name`. Error messages refer to the server as `to`.
async fn connect(
    endpoint: &Endpoint,
    config: ClientConfig,
    addr: SocketAddr,
    name: &str,
    to: impl ToString,
) -> Result<Connection, ConnectError> {
    let connecting = endpoint.connect_with(config, addr, name);
    let connecting = connecting.map_err(|source| ConnectError::Dial { to: to.to_string(), source })?;
    let connected = timeout(CONNECT_TIMEOUT, connecting).await;
    let connected = connected.map_err(|_| ConnectError::Silent { to: to.to_string() })?;
    connected.map_err(|source| match conflicts::is_other_version(&source) {
        true => ConnectError::OtherVersion { to: to.to_string() },
        false => ConnectError::Lost { to: to.to_string(), source },
    })
}

fn binding(connection: &Connection) -> Option<Binding> {
    let mut bytes = [0; 32];
    connection.export_keying_material(&mut bytes, b"EXPORTER-covey-join", b"").ok()?;
    Some(Binding(bytes))
}

/// Generates purely random connection ids. quinn's default ids are tied to the process, so packets meant for
/// an earlier process would be dropped without a reset.
struct RandomIds;

impl ConnectionIdGenerator for RandomIds {
    fn generate_cid(&mut self) -> ConnectionId {
        let mut id = [0; 8];
        // If the random number generator fails, the TLS handshake fails too.
        let _ = SystemRandom::new().fill(&mut id);
        ConnectionId::new(&id)
    }

    fn cid_len(&self) -> usize {
        8
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

fn server(me: &Credentials, mut settings: TransportConfig) -> Result<ServerConfig, BindError> {
    let mut config = ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(me.server_config()?)?));
    // Start with the smallest window: it is announced before the client is authenticated, and it can only
    // grow.
    settings.receive_window(VarInt::from_u32(STRANGER_WINDOW_BYTES));
    config.transport_config(Arc::new(settings));
    Ok(config)
}

fn client(tls: rustls::ClientConfig) -> Result<ClientConfig, BindError> {
    let mut config = ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls)?));
    config.transport_config(Arc::new(settings()));
    Ok(config)
}

/// All buffers are bounded, so a peer cannot exhaust this node's memory.
fn settings() -> TransportConfig {
    let mut settings = TransportConfig::default();
    settings
        .max_idle_timeout(IdleTimeout::try_from(IDLE_TIMEOUT).ok())
        .keep_alive_interval(None)
        .initial_rtt(INITIAL_RTT)
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .max_concurrent_bidi_streams(VarInt::from_u32(MAX_STREAMS))
        .stream_receive_window(VarInt::from_u32(1 << 20))
        .receive_window(VarInt::from_u32(CLIENT_WINDOW_BYTES))
        .send_window(8 << 20)
        .datagram_receive_buffer_size(Some(256 << 10))
        .datagram_send_buffer_size(256 << 10);
    settings
}

// Streams that carry one message in each direction, such as Raft's heartbeats.
//
// Each write from another thread wakes the transport's thread, which sends a packet at once. A stream's kind, its
// message and its end would therefore take three packets. They share one if the transport's thread writes them.

/// A longer message is written by its sender, who can then cancel it.
const MAX_SHORT_BYTES: usize = 4 << 10;

/// A new stream on which nothing has been sent yet.
pub struct Call {
    transport: Transport,
    kind: StreamKind,
    outgoing: SendStream,
    incoming: RecvStream,
}

impl Call {
    /// Sends the whole request, and returns the half of the stream that carries the response.
    pub async fn send(self, request: &[u8], priority: i32) -> Result<RecvStream, WriteError> {
        let mut bytes = vec![self.kind as u8];
        bytes.extend_from_slice(request);
        self.transport.send_last(self.outgoing, bytes, priority).await?;
        Ok(self.incoming)
    }
}

impl Transport {
    /// Opens a stream to a member for a single request.
    pub async fn call(&self, to: Peer, kind: StreamKind) -> Result<Call, ConnectError> {
        let connection = self.connection_for_stream(to).await?;
        let opened = connection.open_bi().await;
        let (outgoing, incoming) =
            opened.map_err(|source| ConnectError::Lost { to: to.to_string(), source })?;
        Ok(Call { transport: self.clone(), kind, outgoing, incoming })
    }

    /// Sends `bytes` and ends the stream. A short message is sent in the background, so its failure shows only in
    /// the lack of a response.
    pub async fn send_last(
        &self,
        outgoing: SendStream,
        bytes: Vec<u8>,
        priority: i32,
    ) -> Result<(), WriteError> {
        if bytes.len() > MAX_SHORT_BYTES {
            return write_last(outgoing, bytes, priority).await;
        }
        self.shared.runtime.spawn(write_last(outgoing, bytes, priority));
        Ok(())
    }
}

async fn write_last(mut outgoing: SendStream, bytes: Vec<u8>, priority: i32) -> Result<(), WriteError> {
    outgoing.set_priority(priority)?;
    outgoing.write_all(&bytes).await?;
    Ok(outgoing.finish()?)
}

// The addresses of members in the mesh, which carries connections where no direct path exists.

/// What the transport needs to know about the mesh.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MeshRoutes {
    /// The mesh addresses of the members that may be dialled there.
    pub addresses: BTreeMap<NodeId, Ipv4Addr>,
    /// The members behind a router or firewall, whose own addresses may not work. May include this node.
    pub closed: BTreeSet<NodeId>,
}

/// A second endpoint on the node's mesh address. It is needed if the first is bound to a single address.
struct MeshListener {
    config: EndpointConfig,
    server: ServerConfig,
    endpoint: Option<Endpoint>,
}

impl MeshListener {
    fn new(config: EndpointConfig, server: ServerConfig) -> MeshListener {
        MeshListener { config, server, endpoint: None }
    }

    fn set_server_config(&mut self, server: ServerConfig) {
        if let Some(endpoint) = &self.endpoint {
            endpoint.set_server_config(Some(server.clone()));
        }
        self.server = server;
    }
}

impl Transport {
    /// Replaces the routes. Their addresses are dialled only after [`Transport::listen_in_mesh`] has succeeded.
    pub fn set_mesh_routes(&self, routes: MeshRoutes) {
        self.shared.links.set_routes(routes);
    }

    /// Accepts connections at this node's mesh address, and allows dialling through the mesh.
    ///
    /// # Errors
    /// Fails while the machine does not have the address. It then lacks the mesh's routes too, so packets for
    /// other mesh addresses would leave by the default route.
    pub fn listen_in_mesh(&self, own: Ipv4Addr) -> io::Result<()> {
        if self.shared.links.own_mesh_address() == Some(own) {
            return Ok(());
        }
        let main = self.local_addr()?;
        if main.ip().is_unspecified() {
            UdpSocket::bind((own, 0))?;
        } else {
            self.open_mesh_endpoint(SocketAddr::new(IpAddr::V4(own), main.port()))?;
        }
        self.shared.links.set_own_mesh_address(own);
        Ok(())
    }

    fn open_mesh_endpoint(&self, addr: SocketAddr) -> io::Result<()> {
        let socket = UdpSocket::bind(addr)?;
        let _within_runtime = self.shared.runtime.enter();
        let runtime = Arc::new(TokioRuntime);
        let mut listener = self.shared.mesh_listener.lock();
        let endpoint =
            Endpoint::new(listener.config.clone(), Some(listener.server.clone()), socket, runtime)?;
        tokio::spawn(accept::accept_on(self.clone(), endpoint.clone()));
        if let Some(old) = listener.endpoint.replace(endpoint) {
            old.close(VarInt::from_u32(CloseCode::Done as u32), b"the node's mesh address has changed");
        }
        Ok(())
    }

    fn mesh_endpoint(&self) -> Option<Endpoint> {
        self.shared.mesh_listener.lock().endpoint.clone()
    }
}

// Lets a machine join through a member that is behind NAT (PROTOCOL invitation).
//
// The member sends plain datagrams from its own port, which opens its router for packets from the new machine's
// port. The new machine then joins as usual, from that port.

/// An invitation is the text `covey-invitation CELL ADDRESS`.
const PREFIX: &str = "covey-invitation ";
const MAX_INVITATION_BYTES: usize = 256;
/// How long QUIC may keep the port open to finish closing its connections.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
const RELEASE_INTERVAL: Duration = Duration::from_millis(10);

impl Transport {
    /// Sends one invitation, which may be lost. Never blocks.
    pub fn invite(&self, to: SocketAddr) -> io::Result<()> {
        let text = format!("{PREFIX}{} {to}", self.cell().0);
        let socket = self.shared.invitations.lock();
        match socket.as_ref().ok_or(io::ErrorKind::NotConnected)?.send_to(text.as_bytes(), to) {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
            _ => Ok(()),
        }
    }

    /// Closes the file descriptor that invitations need, for a process that simulates thousands of nodes.
    /// [`Transport::invite`] fails from then on.
    pub fn stop_inviting(&self) {
        *self.shared.invitations.lock() = None;
    }
}

/// An invitation from a verified member, with the port on which it arrived.
#[derive(Debug)]
pub struct Invitation {
    /// The member's address, as this machine sees it.
    pub from: SocketAddr,
    /// This machine's address, as the member sees it.
    pub to: SocketAddr,
    endpoint: Endpoint,
    listen: SocketAddr,
}

/// Why a received invitation was not accepted.
#[derive(Debug)]
pub enum IgnoredInvitation {
    OtherCell {
        from: SocketAddr,
    },
    /// The sender did not prove that it is a member of the cell.
    Unverified {
        from: SocketAddr,
        why: JoinError,
    },
}

impl Invitation {
    /// Waits on `listen` until a member of `cell` invites this machine.
    pub async fn receive(
        listen: SocketAddr,
        cell: &CellId,
        mut report: impl FnMut(IgnoredInvitation),
    ) -> Result<Invitation, BindError> {
        loop {
            let received = Invitation::receive_unverified(listen, cell, &mut report).await;
            let invitation = received.map_err(|source| BindError::Port { addr: listen, source })?;
            match sole_member::verify_member(&invitation, cell).await {
                Ok(()) => return Ok(invitation),
                Err(why) => report(IgnoredInvitation::Unverified { from: invitation.from, why }),
            }
            invitation.release_port().await;
        }
    }

    async fn receive_unverified(
        listen: SocketAddr,
        cell: &CellId,
        report: &mut impl FnMut(IgnoredInvitation),
    ) -> io::Result<Invitation> {
        let socket = tokio::net::UdpSocket::bind(listen).await?;
        let mut buffer = [0; MAX_INVITATION_BYTES];
        loop {
            let (length, mut from) = socket.recv_from(&mut buffer).await?;
            from.set_ip(from.ip().to_canonical());
            let Some((inviting_cell, to)) = parse(&buffer[..length]) else { continue };
            if inviting_cell != cell.0 {
                report(IgnoredInvitation::OtherCell { from });
                continue;
            }
            let endpoint =
                Endpoint::new(EndpointConfig::default(), None, socket.into_std()?, Arc::new(TokioRuntime))?;
            return Ok(Invitation { from, to, endpoint, listen });
        }
    }

    /// Closes the port, and waits until it can be opened again.
    pub async fn release_port(self) {
        let Invitation { endpoint, listen, .. } = self;
        endpoint.close(0u32.into(), b"");
        drop(endpoint);
        let released = async {
            while UdpSocket::bind(listen).is_err() {
                sleep(RELEASE_INTERVAL).await;
            }
        };
        // Whoever opens the port next reports that it is still in use.
        let _ = timeout(RELEASE_TIMEOUT, released).await;
    }
}

/// Returns the cell's fingerprint and the invited address.
fn parse(datagram: &[u8]) -> Option<(&str, SocketAddr)> {
    let (cell, to) = str::from_utf8(datagram).ok()?.strip_prefix(PREFIX)?.split_once(' ')?;
    let to: SocketAddr = to.parse().ok()?;
    let is_one_machine = !to.ip().is_unspecified() && !to.ip().is_multicast() && to.port() != 0;
    is_one_machine.then_some((cell, to))
}
