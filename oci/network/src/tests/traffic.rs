//! Clients, servers and commands in network namespaces.

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Read as _, Write as _},
    net::{Ipv4Addr, SocketAddrV4, TcpListener, TcpStream, UdpSocket},
    os::fd::AsRawFd as _,
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicU16, Ordering},
    thread,
    time::{Duration, Instant},
};

use nix::{
    sched::{CloneFlags, setns},
    sys::socket::{
        AddressFamily, SockFlag, SockProtocol, SockType, SockaddrIn, bind, connect, setsockopt, socket,
        sockopt,
    },
};

use crate::{Namespace, forwarding};

/// How long to wait for something that must happen.
pub(super) const PATIENCE: Duration = Duration::from_secs(20);
/// How long to wait for something that must not happen.
const SILENCE: Duration = Duration::from_millis(100);

/// The address of the host that has answered, and that of the client as it saw it.
pub(super) type Answer = Result<String, ErrorKind>;
pub(super) const REFUSED: Answer = Err(ErrorKind::ConnectionRefused);

pub(super) fn at(address: Ipv4Addr, port: u16) -> SocketAddrV4 {
    SocketAddrV4::new(address, port)
}

/// A machine or a container.
pub(super) struct Host {
    pub(super) namespace: Namespace,
    pub(super) address: Ipv4Addr,
}

impl Host {
    pub(super) fn new(address: Ipv4Addr) -> Host {
        let host = Host { namespace: Namespace::create().unwrap(), address };
        host.set("ip_forward", "0");
        host.set("conf/all/rp_filter", "0");
        host.set("conf/default/rp_filter", "0");
        host.set("icmp_ratemask", "0");
        // Clients share addresses. A port that is used again would meet the server's TIME_WAIT with the timestamps
        // of another client, and be ignored (PAWS, RFC 7323).
        host.set("tcp_max_tw_buckets", "0");
        host
    }

    pub(super) fn port(&self, port: u16) -> SocketAddrV4 {
        at(self.address, port)
    }

    /// Calls `act` in the host's namespace.
    pub(super) fn run<T>(&self, act: impl FnOnce() -> T) -> T {
        let home = File::open("/proc/thread-self/ns/net").unwrap();
        setns(&self.namespace.fd, CloneFlags::CLONE_NEWNET).unwrap();
        let result = act();
        setns(home, CloneFlags::CLONE_NEWNET).unwrap();
        result
    }

    pub(super) fn set(&self, setting: &str, value: &str) {
        self.run(|| forwarding::set(&format!("net/ipv4/{setting}"), value)).unwrap();
    }

    pub(super) fn is_set(&self, setting: &str) -> bool {
        self.run(|| fs::read_to_string(format!("/proc/sys/net/ipv4/{setting}"))).unwrap() == "1\n"
    }

    fn script(&self, program: &str, option: &str, script: &str) -> String {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, format!("{script}\n")).unwrap();
        let done = self.run(|| Command::new(program).arg(option).arg(file.path()).output()).unwrap();
        assert!(done.status.success(), "{program}: {}", String::from_utf8_lossy(&done.stderr));
        String::from_utf8(done.stdout).unwrap()
    }

    /// Runs `ip` commands, one on each line.
    pub(super) fn ip(&self, script: &str) -> String {
        self.script("ip", "-batch", script)
    }

    pub(super) fn nft(&self, script: &str) -> String {
        self.script("nft", "-f", script)
    }

    /// Starts a process through which the namespace can be found. It exits when it is waited for.
    pub(super) fn process(&self) -> Child {
        self.run(|| Command::new("cat").stdin(Stdio::piped()).spawn()).unwrap()
    }

    pub(super) fn listen(&self, port: u16) -> TcpListener {
        self.run(|| TcpListener::bind(("0.0.0.0", port))).unwrap()
    }

    pub(super) fn udp(&self, port: u16) -> UdpSocket {
        let socket = self.run(|| UdpSocket::bind(("0.0.0.0", port))).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        socket
    }

    /// Starts a server that sends an [`Answer`] over TCP and UDP.
    pub(super) fn serve(&self, port: u16) {
        let own = self.address;
        let tcp = self.listen(port);
        let udp = self.udp(port);
        udp.set_read_timeout(None).unwrap();
        thread::spawn(move || {
            while let Ok((mut stream, from)) = tcp.accept() {
                let _ = stream.write_all(format!("{own} sees {}", from.ip()).as_bytes());
            }
        });
        thread::spawn(move || {
            while let Ok((_, from)) = udp.recv_from(&mut [0; 9]) {
                let _ = udp.send_to(format!("{own} sees {}", from.ip()).as_bytes(), from);
            }
        });
    }

    /// Returns what this host's servers answer to a client with the address of `client`.
    pub(super) fn sees(&self, client: &Host) -> Answer {
        Ok(format!("{} sees {}", self.address, client.address))
    }

    pub(super) fn connect(&self, to: SocketAddrV4) -> Result<TcpStream, ErrorKind> {
        let stream = self.run(|| TcpStream::connect_timeout(&to.into(), PATIENCE)).map_err(|e| e.kind())?;
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        Ok(stream)
    }

    /// Sends the first packet of a connection from this port, which may be 0, and does not wait for a reply.
    pub(super) fn begin(&self, port: u16, to: SocketAddrV4) -> TcpStream {
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let socket = self.run(|| socket(AddressFamily::Inet, SockType::Stream, flags, None)).unwrap();
        // A process that another test starts may hold the port's last socket until its exec.
        setsockopt(&socket, sockopt::ReuseAddr, &true).unwrap();
        bind(socket.as_raw_fd(), &SockaddrIn::new(0, 0, 0, 0, port)).unwrap();
        assert_eq!(connect(socket.as_raw_fd(), &SockaddrIn::from(to)), Err(nix::Error::EINPROGRESS));
        let stream = TcpStream::from(socket);
        stream.set_nonblocking(false).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream
    }

    /// Checks that a connection is neither accepted nor refused, and returns its socket, which keeps trying.
    #[track_caller]
    pub(super) fn is_ignored(&self, to: SocketAddrV4) -> TcpStream {
        let stream = self.begin(0, to);
        thread::sleep(SILENCE);
        assert!(stream.peer_addr().is_err(), "{to} has accepted");
        assert_eq!(stream.take_error().unwrap().map(|error| error.kind()), None, "{to}");
        stream
    }

    pub(super) fn ask_tcp(&self, to: SocketAddrV4) -> Answer {
        read(&self.connect(to)?)
    }

    pub(super) fn ask_udp(&self, to: SocketAddrV4) -> Answer {
        // A port that was used before would continue its old flow.
        static NEXT_PORT: AtomicU16 = AtomicU16::new(10000);
        exchange(&self.udp(NEXT_PORT.fetch_add(1, Ordering::Relaxed)), to)
    }

    /// Asks over TCP and UDP, which must give the same result.
    #[track_caller]
    pub(super) fn ask(&self, to: SocketAddrV4) -> Answer {
        let answer = self.ask_tcp(to);
        assert_eq!(self.ask_udp(to), answer, "UDP and TCP from {} to {to}", self.address);
        answer
    }

    pub(super) fn ping(&self, address: Ipv4Addr) -> io::Result<()> {
        let open =
            || socket(AddressFamily::Inet, SockType::Datagram, SockFlag::SOCK_CLOEXEC, SockProtocol::Icmp);
        let socket = UdpSocket::from(self.run(open)?);
        socket.set_read_timeout(Some(PATIENCE))?;
        socket.connect((address, 0))?;
        socket.send(&[8, 0, 0, 0, 0, 0, 0, 1])?;
        socket.recv(&mut [0; 99]).map(drop)
    }

    /// Sends a datagram from an address that need not be the host's own.
    pub(super) fn send_as(&self, from: Ipv4Addr, to: SocketAddrV4) {
        self.set("ip_nonlocal_bind", "1");
        let socket = self.run(|| UdpSocket::bind((from, 0))).unwrap();
        setsockopt(&socket, sockopt::IpTransparent, &true).unwrap();
        socket.send_to(b"?", to).unwrap();
    }
}

pub(super) fn read(stream: &TcpStream) -> Answer {
    io::read_to_string(stream).map_err(|error| error.kind())
}

pub(super) fn exchange(socket: &UdpSocket, to: SocketAddrV4) -> Answer {
    let mut answer = [0; 99];
    let asked = socket.connect(to).and_then(|()| socket.send(b"?")).and_then(|_| socket.recv(&mut answer));
    asked.map(|length| String::from_utf8_lossy(&answer[..length]).into()).map_err(|error| error.kind())
}

#[track_caller]
pub(super) fn assert_silent(socket: &UdpSocket) {
    socket.set_read_timeout(Some(SILENCE)).unwrap();
    assert_eq!(socket.recv_from(&mut [0]).ok(), None);
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
}

#[track_caller]
pub(super) fn wait_until(mut is_done: impl FnMut() -> bool) {
    let deadline = Instant::now() + 3 * PATIENCE;
    while !is_done() {
        assert!(Instant::now() < deadline, "timed out");
        thread::sleep(Duration::from_millis(2));
    }
}

/// Both ends of a TCP connection.
pub(super) struct Connection {
    pub(super) client: TcpStream,
    pub(super) server: TcpStream,
}

impl Connection {
    pub(super) fn open(client: &Host, to: SocketAddrV4, listener: &TcpListener) -> Connection {
        let client = client.connect(to).unwrap();
        let (server, _) = listener.accept().unwrap();
        server.set_read_timeout(Some(PATIENCE)).unwrap();
        Connection { client, server }
    }

    #[track_caller]
    pub(super) fn assert_works(&self) {
        for (mut from, mut to) in [(&self.client, &self.server), (&self.server, &self.client)] {
            from.write_all(b"x").unwrap();
            to.read_exact(&mut [0]).unwrap();
        }
    }

    #[track_caller]
    pub(super) fn assert_is_reset(&self) {
        let sent = (&self.client).write_all(b"x").map_err(|error| error.kind());
        assert_eq!(sent.and_then(|()| read(&self.client)), Err(ErrorKind::ConnectionReset));
    }
}
