//! A host of its own for each test: a network namespace with a resolver at 127.0.0.53, and packet rules as the agent
//! makes them.
#![allow(clippy::unwrap_used, clippy::expect_used, unreachable_pub)]

use std::{
    collections::BTreeMap,
    fs,
    io::{Read as _, Write as _},
    net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket},
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::Duration,
};

use domain::{
    base::{
        Message, MessageBuilder, Name, Record, Rtype, ToName as _, Ttl,
        iana::{Class, Rcode},
    },
    rdata::{A, AllRecordData},
};
use names::{JobEntry, Responder, TaskEntry, Zone};
use nix::{
    sched::{CloneFlags, unshare},
    sys::socket::{setsockopt, sockopt},
};

/// The name server addresses for the tasks of `ann` and of `bob`.
pub const ANN: Ipv4Addr = Ipv4Addr::new(127, 77, 0, 1);
pub const BOB: Ipv4Addr = Ipv4Addr::new(127, 77, 0, 2);
/// The name server address for private tasks.
pub const GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 128, 16, 1);
/// The host's resolver.
const HOST_RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 53);

pub struct World {
    pub dir: tempfile::TempDir,
    pub responder: Responder,
}

impl Drop for World {
    fn drop(&mut self) {
        if let Some(responder) = Responder::find(self.dir.path()) {
            responder.stop();
        }
    }
}

impl World {
    pub fn new(zone: &Zone) -> World {
        unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS).expect("the test runs as root");
        let dir = tempfile::Builder::new().prefix("covey-names-").tempdir().unwrap();
        let conf = dir.path().join("resolv.conf");
        fs::write(&conf, format!("nameserver {HOST_RESOLVER}\n")).unwrap();
        run("ip link set lo up");
        run("mount --make-rprivate /");
        run(&format!("mount --bind {} /etc/resolv.conf", conf.display()));
        serve_the_world();
        zone.write(dir.path()).unwrap();
        let responder = Responder::start(&exe(), dir.path(), &[]).unwrap();
        let world = World { dir, responder };
        world.lead_port_53();
        world
    }

    /// Redirects port 53 to the responder, as the agent does whenever the responder's port changes.
    pub fn lead_port_53(&self) {
        let port = self.responder.port();
        let lead = |address: &str| {
            ["udp", "tcp"]
                .map(|kind| format!("ip daddr {address} {kind} dport 53 dnat to :{port}\n"))
                .concat()
        };
        let own = lead("127.77.0.0/16");
        let theirs = lead(&GATEWAY.to_string());
        let rules = format!(
            "table ip names {{\n chain own {{ type nat hook output priority -110\n {own} }}\n\
             chain theirs {{ type nat hook prerouting priority -110\n {theirs} }}\n }}"
        );
        fs::write(self.dir.path().join("rules"), rules).unwrap();
        run(&format!("nft -f {}/rules", self.dir.path().display()));
    }

    /// Replaces the host's resolver by a socket that the test serves. `settings` are added to `resolv.conf`.
    pub fn manual_upstream(&self, settings: &str) -> UdpSocket {
        fs::write(self.dir.path().join("resolv.conf"), format!("nameserver 127.0.0.9\n{settings}")).unwrap();
        roomy_socket("127.0.0.9:53")
    }

    /// Run a program as a task of `server`'s owner: with its `resolv.conf`.
    pub fn as_task(&self, server: Ipv4Addr, command: &str) -> (bool, String) {
        let conf = self.dir.path().join("task.conf");
        let owner = if server == BOB { "bob" } else { "ann" };
        let host = fs::read_to_string(self.dir.path().join("resolv.conf")).unwrap();
        fs::write(&conf, names::resolv_conf(&host, server, owner, "prod", "covey.internal")).unwrap();
        let script = format!("mount --bind {} /etc/resolv.conf && {command}", conf.display());
        let output = Command::new("unshare").args(["--mount", "sh", "-c", &script]).output().unwrap();
        (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

pub fn run(command: &str) {
    let mut words = command.split(' ');
    let output = Command::new(words.next().unwrap()).args(words).output().unwrap();
    assert!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
}

/// The example `responder`.
pub fn exe() -> PathBuf {
    let exe = std::env::current_exe().unwrap();
    // Cargo puts a test program into PROFILE/build/PACKAGE/HASH/out.
    exe.ancestors().nth(5).unwrap().join("examples/responder")
}

pub fn zone(jobs: &[(&str, &str)]) -> Zone {
    let task = TaskEntry {
        index: 0,
        address: Ipv4Addr::new(10, 77, 0, 1),
        ports: BTreeMap::from([("http".to_string(), 20_000)]),
    };
    let job = |(at, (owner, name)): (usize, &(&str, &str))| JobEntry {
        owner: owner.to_string(),
        name: name.to_string(),
        address: Ipv4Addr::from(u32::from(Ipv4Addr::new(240, 9, 0, 1)) + at as u32),
        tasks: vec![task.clone()],
        ready: Vec::new(),
        canary: None,
    };
    Zone {
        cell: "prod".into(),
        suffix: "covey.internal".into(),
        clients: BTreeMap::from([(ANN, "ann".to_string()), (BOB, "bob".to_string())]),
        internal: [].into(),
        servers: [].into(),
        sites: None,
        stacks: Vec::new(),
        jobs: jobs.iter().enumerate().map(job).collect(),
    }
}

pub fn question(id: u16, name: &str, kind: Rtype) -> Vec<u8> {
    let mut builder = MessageBuilder::new_vec();
    builder.header_mut().set_id(id);
    builder.header_mut().set_rd(true);
    let mut builder = builder.question();
    builder.push((name.parse::<Name<Vec<u8>>>().unwrap(), kind)).unwrap();
    builder.finish()
}

/// Summarizes a response as the data of its records, or as its code.
pub fn shown(answer: &[u8]) -> String {
    let message = Message::from_slice(answer).unwrap();
    let records = message.answer().unwrap().limit_to::<AllRecordData<_, _>>();
    let records: Vec<String> = records.map(|record| record.unwrap().data().to_string()).collect();
    if records.is_empty() { message.header().rcode().to_string() } else { records.join(" ") }
}

/// Sends a query to UDP port 53. The socket accepts responses only from the queried address.
pub fn ask(server: Ipv4Addr, name: &str) -> String {
    let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
    socket.connect((server, 53)).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    socket.send(&question(7, name, Rtype::A)).unwrap();
    let mut buffer = [0; 2048];
    match socket.recv(&mut buffer) {
        Ok(length) => shown(&buffer[..length]),
        Err(error) => error.kind().to_string(),
    }
}

pub fn framed(message: &[u8]) -> Vec<u8> {
    [&(message.len() as u16).to_be_bytes()[..], message].concat()
}

pub fn read_framed(stream: &mut TcpStream) -> Vec<u8> {
    let mut length = [0; 2];
    stream.read_exact(&mut length).unwrap();
    let mut message = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut message).unwrap();
    message
}

/// Runs the host's resolver, which knows `www.example.com` and `web.dev`, and never responds for
/// `silent.example`.
fn serve_the_world() {
    let udp = UdpSocket::bind((HOST_RESOLVER, 53)).unwrap();
    let tcp = TcpListener::bind((HOST_RESOLVER, 53)).unwrap();
    thread::spawn(move || {
        let mut buffer = [0; 2048];
        while let Ok((length, client)) = udp.recv_from(&mut buffer) {
            if let Some(answer) = of_the_world(&buffer[..length]) {
                udp.send_to(&answer, client).unwrap();
            }
        }
    });
    thread::spawn(move || {
        while let Ok((mut stream, _)) = tcp.accept() {
            if let Some(answer) = of_the_world(&read_framed(&mut stream)) {
                stream.write_all(&framed(&answer)).unwrap();
            }
        }
    });
}

fn of_the_world(message: &[u8]) -> Option<Vec<u8>> {
    let query = Message::from_slice(message).unwrap();
    let question = query.sole_question().unwrap();
    let name = question.qname().to_name::<Vec<u8>>();
    let address = match name.to_string().to_lowercase().as_str() {
        "silent.example" => return None,
        "www.example.com" => Some(A::from_octets(192, 0, 2, 1)),
        "web.dev" => Some(A::from_octets(192, 0, 2, 2)),
        _ => None,
    };
    let code = if address.is_some() { Rcode::NOERROR } else { Rcode::NXDOMAIN };
    let mut answer = MessageBuilder::new_vec().start_answer(query, code).unwrap();
    if let Some(address) = address.filter(|_| question.qtype() == Rtype::A) {
        answer.push(Record::new(name, Class::IN, Ttl::from_secs(300), address)).unwrap();
    }
    Some(answer.finish())
}

/// Returns the private memory of a process, in kB.
pub fn private_memory(pid: i32) -> u64 {
    let text = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix("Private_Dirty:")).unwrap();
    line.trim().trim_end_matches(" kB").parse().unwrap()
}

pub fn copy_of(exe: &Path, dir: &Path) -> PathBuf {
    let copy = dir.join("another-version");
    fs::copy(exe, &copy).unwrap();
    copy
}

/// Binds a socket that can hold a burst of datagrams.
pub fn roomy_socket(address: &str) -> UdpSocket {
    let socket = UdpSocket::bind(address).unwrap();
    setsockopt(&socket, sockopt::RcvBufForce, &(16 << 20)).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    socket
}
