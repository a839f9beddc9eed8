//! The team's customers, who send requests and write rows to the database. Like browsers, they try the next
//! address if they cannot connect, but retry nothing else.

use std::{
    collections::BTreeSet,
    io::{self, BufReader, Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::{JoinHandle, sleep, spawn},
    time::Duration,
};

use test_vms::{
    https::{Client, Response, request},
    programs::domains::ACME_HOST,
    steady_load::enter_network,
};

use crate::team::Team;

pub(crate) const DOMAIN: &str = "shop.example.org";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// In a virtual machine, the proxy takes many seconds to retry a request that it sent to a dead node.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(120);
const PAUSE: Duration = Duration::from_millis(100);

/// Sends requests sequentially until [`Load::stop`] is called.
pub(crate) struct Load {
    end: Arc<AtomicBool>,
    answered: Arc<AtomicU64>,
    failed: Arc<Mutex<Vec<io::Error>>>,
    thread: JoinHandle<()>,
}

impl Load {
    /// Starts calling `send` with the addresses, rotated for each call. Returns after the first response.
    pub(crate) fn start(
        team: &Team,
        hosts: &[&str],
        port: u16,
        send: impl Fn(&[SocketAddr]) -> io::Result<()> + Send + 'static,
    ) -> Self {
        let mut addresses: Vec<_> = hosts.iter().map(|host| team.address(host, port)).collect();
        let end = Arc::new(AtomicBool::new(false));
        let answered = Arc::new(AtomicU64::new(0));
        let pid = team.lab.holder_pid(ACME_HOST).unwrap();
        let ends = end.clone();
        let count = answered.clone();
        let failed = Arc::new(Mutex::new(Vec::new()));
        let failures = failed.clone();
        let thread = spawn(move || {
            enter_network(pid).unwrap();
            while !ends.load(Ordering::Relaxed) {
                match send(&addresses) {
                    Ok(()) => drop(count.fetch_add(1, Ordering::Relaxed)),
                    Err(why) => failures.lock().unwrap().push(why),
                }
                addresses.rotate_left(1);
                sleep(PAUSE);
            }
        });
        let load = Self { end, answered, failed, thread };
        load.wait_answers(team, 1);
        load
    }

    fn wait_answers(&self, team: &Team, more: u64) {
        let wanted = self.answered.load(Ordering::Relaxed) + more;
        team.wait("the clients get answers", || self.answered.load(Ordering::Relaxed) >= wanted);
    }

    /// Waits for a few more responses, then stops the load and returns the failures.
    pub(crate) fn stop(self, team: &Team, what: &str) -> Vec<io::Error> {
        self.wait_answers(team, 5);
        self.end.store(true, Ordering::Relaxed);
        self.thread.join().unwrap();
        let failed = std::mem::take(&mut *self.failed.lock().unwrap());
        println!(
            "           {what}: {} done, {} failed",
            self.answered.load(Ordering::Relaxed),
            failed.len()
        );
        failed
    }
}

fn first<T>(addresses: &[SocketAddr], connect: impl Fn(&SocketAddr) -> io::Result<T>) -> io::Result<T> {
    addresses.iter().find_map(|at| connect(at).ok()).ok_or_else(|| io::Error::other("no connection"))
}

fn connect(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let stream = first(addresses, |at| TcpStream::connect_timeout(at, CONNECT_TIMEOUT))?;
    stream.set_read_timeout(Some(ANSWER_TIMEOUT)).map(|()| stream)
}

fn is_hello(response: Response) -> io::Result<()> {
    match response.status == 200 && response.body.starts_with("hello from") {
        true => Ok(()),
        false => Err(io::Error::other(format!("{response:?}"))),
    }
}

pub(crate) fn http(addresses: &[SocketAddr]) -> io::Result<()> {
    is_hello(request(&mut BufReader::new(connect(addresses)?), "GET /", DOMAIN, "")?)
}

pub(crate) fn answers(team: &Team, host: &str, port: u16) -> bool {
    let at = team.address(host, port);
    team.outside(|| http(&[at])).is_ok()
}

pub(crate) fn https(client: &Client, addresses: &[SocketAddr]) -> io::Result<()> {
    let mut stream = first(addresses, |at| client.connect(*at, DOMAIN, CONNECT_TIMEOUT))?;
    stream.get_ref().sock.set_read_timeout(Some(ANSWER_TIMEOUT))?;
    is_hello(request(&mut stream, "GET /", DOMAIN, "")?)
}

/// The ids of the rows that the database has committed.
#[derive(Clone, Default)]
pub(crate) struct Orders(Arc<Mutex<Vec<String>>>);

impl Orders {
    pub(crate) fn insert(&self, addresses: &[SocketAddr]) -> io::Result<()> {
        let ids = sql(addresses, "insert into orders values (gen_random_uuid()) returning id")?;
        self.0.lock().unwrap().extend(ids);
        Ok(())
    }

    #[track_caller]
    pub(crate) fn assert_none_is_lost(&self, team: &Team, host: &str) {
        let at = team.address(host, 5432);
        let mut stored = BTreeSet::new();
        team.wait("the database answers", || {
            team.outside(|| sql(&[at], "select id from orders")).map(|ids| stored.extend(ids)).is_ok()
        });
        let committed = self.0.lock().unwrap();
        let lost = committed.iter().filter(|id| !stored.contains(*id)).count();
        assert!(lost == 0 && !committed.is_empty(), "{lost} of {} committed rows are lost", committed.len());
    }
}

/// One statement in version 3 of PostgreSQL's protocol, without a password. Returns the only column of its rows.
fn sql(addresses: &[SocketAddr], statement: &str) -> io::Result<Vec<String>> {
    let framed = |body: &[u8]| [&(body.len() as u32 + 4).to_be_bytes()[..], body].concat();
    let query = [&b"Q"[..], &framed(format!("{statement}\0").as_bytes())].concat();
    let mut stream = connect(addresses)?;
    let mut rows = Vec::new();
    for message in [framed(b"\0\x03\0\0user\0postgres\0\0"), query] {
        stream.write_all(&message)?;
        loop {
            let mut head = [0; 5];
            stream.read_exact(&mut head)?;
            let [kind, length @ ..] = head;
            let mut body = vec![0; u32::from_be_bytes(length) as usize - 4];
            stream.read_exact(&mut body)?;
            match kind {
                b'D' => rows.push(String::from_utf8_lossy(&body[6..]).into_owned()),
                b'E' => return Err(io::Error::other(String::from_utf8_lossy(&body))),
                b'Z' => break,
                _ => {}
            }
        }
    }
    // The commit has succeeded even if the Terminate message cannot be sent.
    let _ = stream.write_all(b"X\0\0\0\x04");
    Ok(rows)
}
