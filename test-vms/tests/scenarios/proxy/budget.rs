//! The proxy survives clients that hoard connections, and does not believe what clients say about themselves.

use std::{
    io::{self, BufReader, ErrorKind, Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::atomic::{AtomicBool, Ordering},
    thread::{sleep, spawn},
    time::Duration,
};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use test_vms::{
    https::{Client, Response, Stream, read_head, request},
    programs::domains::{Pebble, address, load_caddy},
    steady_load::enter_network,
    threads::{in_background, in_network},
};

use crate::scenarios::fixture::{Cell, Task};

const NAME: &str = "example.org";
const PUBLIC: &str = "h2";
const PROXY: &str = "root/covey-proxy";
const TIMEOUT: Duration = Duration::from_secs(30);
/// The limits that follow from the proxy's default memory.
const TOTAL: usize = 1877;
const PER_CLIENT: usize = TOTAL / 4;

/// A job that responds with the request's headers, and forwards WebSockets to [`accept_websockets`].
const JOB: &str = r#"name = "web"
domain = "example.org"
require = ["node=h2"]
[task]
image = "caddy:2.11.4-alpine"
command = ["caddy", "run", "--config", "/Caddyfile"]
cpu = 1
memory = "512MiB"
grace = "1s"
ports = ["http=8080"]
files = [{ path = "/Caddyfile", content = """
{
  admin off
}
:8080 {
  route {
    reverse_proxy /socket ECHO
    templates
    header Content-Type text/plain
    respond "{{.Req.Header}}"
  }
}
""" }]
"#;

const FORGED: [&str; 12] = [
    "Forwarded",
    "X-Forwarded-Host",
    "X-Forwarded-Port",
    "X-Real-IP",
    "X_Real_IP",
    "X-Real_IP",
    "X.Real.IP",
    "X_Forwarded_For",
    "x-forwarded_for",
    "True-Client-IP",
    "Client-IP",
    "CF-Connecting-IP",
];

/// A cell that serves [`JOB`]. The test's thread is in the network of h1.
struct Site {
    _pebble: Pebble,
    cell: Cell,
    client: Client,
    http: SocketAddr,
    https: SocketAddr,
}

impl Site {
    /// Starts a cell that trusts h3 as its load balancer.
    fn start(story: &str) -> Site {
        let cell = Cell::with_config(story, 3, "[private_network]\nallow_ports = [9000]\n");
        load_caddy(&cell).unwrap();
        let (pebble, client) = Pebble::start(&cell, &[(NAME, PUBLIC)]).unwrap();
        enter_network(cell.agent_pid("h1").unwrap().unwrap()).unwrap();
        let echo = address(&cell, "h1", 9000).unwrap();
        accept_websockets(TcpListener::bind(echo).unwrap());
        let balancer = address(&cell, "h3", 0).unwrap().ip();
        cell.covey("h1", &["cell", "set", &format!("trusted-proxies={balancer}")]).unwrap();
        cell.covey("h1", &["label", PUBLIC, "public=true"]).unwrap();
        cell.submit("h1", &cell.file("web.toml", &JOB.replace("ECHO", &echo.to_string())));
        let http = address(&cell, PUBLIC, 80).unwrap();
        let https = address(&cell, PUBLIC, 443).unwrap();
        let site = Site { _pebble: pebble, cell, client, http, https };
        site.wait_served();
        site
    }

    fn wait_served(&self) {
        self.cell.wait("the domain responds", || match self.client.get(self.https, NAME, "/") {
            Ok(response) if response.status == 200 => Ok(()),
            other => Err(format!("{other:?}")),
        });
    }

    fn on<T: Send>(&self, host: &str, work: impl FnOnce() -> T + Send) -> T {
        in_network(self.cell.agent_pid(host).unwrap().unwrap(), || Ok(work())).unwrap()
    }

    fn connect(&self) -> Stream {
        self.client.connect(self.https, NAME, TIMEOUT).unwrap()
    }

    fn get_plain(&self, headers: &str) -> Response {
        request(&mut BufReader::new(TcpStream::connect(self.http).unwrap()), "GET /", NAME, headers).unwrap()
    }

    fn proxy(&self) -> Task {
        self.cell.wait("the proxy runs", || {
            let tasks = self.cell.tasks("h1", PROXY)?;
            tasks.into_iter().find(|task| task.state == "running").ok_or_else(|| "no task runs".to_owned())
        })
    }

    fn wait_reported(&self, words: &str) {
        self.cell.wait("`why` reports the overload", || {
            let output = self.cell.exec("h1", "covey").unwrap().args(["why", PROXY]).output().unwrap();
            let text = String::from_utf8_lossy(&output.stdout).into_owned();
            if text.contains(words) { Ok(()) } else { Err(text) }
        });
    }

    /// Opens connections that each cost the proxy three times their budget.
    fn hold_tiny_headers(&self) -> Vec<TcpStream> {
        let headers: Vec<String> = (0..3900).map(|number| format!("{number:x}:\n")).collect();
        let head = format!("GET / HTTP/1.1\r\n{}", headers.concat());
        let send = || -> io::Result<TcpStream> {
            let mut stream = TcpStream::connect(self.http)?;
            stream.set_write_timeout(Some(TIMEOUT))?;
            stream.write_all(head.as_bytes())?;
            Ok(stream)
        };
        // The node may refuse or reset any of them.
        (0..PER_CLIENT).filter_map(|_| send().ok()).collect()
    }

    /// Opens 400 connections with unfinished headers of this size, and waits until the proxy has closed them.
    fn send_unfinished_headers(&self, bytes: usize) {
        let head = format!("GET / HTTP/1.1\r\nHost: a\r\nX: {}", "a".repeat(bytes));
        let mut held = Vec::new();
        for _ in 0..400 {
            let mut stream = TcpStream::connect(self.http).unwrap();
            stream.set_write_timeout(Some(Duration::from_millis(10))).unwrap();
            // The proxy stops reading at its limit.
            let _ = stream.write_all(head.as_bytes());
            held.push(stream);
        }
        for mut stream in held {
            stream.set_read_timeout(Some(TIMEOUT)).unwrap();
            let ended = stream.read_to_end(&mut Vec::new());
            assert!(!ended.is_err_and(|error| error.kind() == ErrorKind::WouldBlock));
        }
    }

    /// Tries to open 3,300 WebSockets, and returns those that were not refused.
    fn hold_websockets(&self) -> Vec<Stream> {
        let mut held = Vec::new();
        for _ in 0..3300 {
            match self.client.connect(self.https, NAME, TIMEOUT) {
                Ok(mut stream) => {
                    let upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\n";
                    assert_eq!(request(&mut stream, "GET /socket", NAME, upgrade).unwrap().status, 101);
                    held.push(stream);
                }
                Err(error) => assert_eq!(error.kind(), ErrorKind::ConnectionRefused),
            }
        }
        held
    }
}

fn raise_file_limit() {
    let (_, most_files) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, most_files, most_files).unwrap();
}

fn ordinary_client(mut stream: Stream, end: &AtomicBool) {
    while !end.load(Ordering::Relaxed) {
        assert_eq!(request(&mut stream, "GET /", NAME, "").unwrap().status, 200);
        sleep(Duration::from_millis(50));
    }
}

/// Accepts WebSockets, and keeps them open.
fn accept_websockets(listener: TcpListener) {
    spawn(move || -> io::Result<()> {
        let mut held = Vec::new();
        loop {
            let (mut stream, _) = listener.accept()?;
            read_head(&mut BufReader::new(&stream))?;
            stream.write_all(
                b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n",
            )?;
            held.push(stream);
        }
    });
}

#[test]
#[ignore = "slow: run by make long"]
fn an_open_connection_loses_no_request_while_others_send_slow_headers_and_hoard_websockets() {
    raise_file_limit();
    let site = Site::start("proxy-attacks");
    let before = site.proxy();
    in_background([site.on(PUBLIC, || site.connect())], ordinary_client, || {
        site.send_unfinished_headers(900_000);
        site.on("h3", || site.send_unfinished_headers(15_000));

        let of_stranger = site.hold_websockets();
        assert!((1..=PER_CLIENT).contains(&of_stranger.len()), "{}", of_stranger.len());
        site.on(PUBLIC, || site.wait_served());

        // Many clients behind the balancer take the rest.
        let of_balancer = site.on("h3", || site.hold_websockets());
        assert!(of_balancer.len() > PER_CLIENT, "{}", of_balancer.len());
        // The full proxy closes the stranger's idle connections, and the balancer may get their room.
        assert!(of_balancer.len() <= TOTAL, "{}", of_balancer.len());
        site.wait_reported("overloaded");
    });
    site.wait_served();
    assert_eq!(site.proxy(), before);
}

#[test]
#[ignore = "slow: run by make long"]
fn clients_that_send_stalled_streams_or_tiny_headers_are_disconnected_and_others_are_not() {
    raise_file_limit();
    let site = Site::start("proxy-memory");
    let before = site.proxy();
    in_background([site.on("h3", || site.connect())], ordinary_client, || {
        let script = include_str!("stalled_streams.py");
        let proxy = site.https.ip().to_string();
        let attack =
            site.cell.exec("h1", "python3").unwrap().args(["-c", script, &proxy, NAME]).output().unwrap();
        assert!(attack.status.success(), "{attack:?}");

        let held = ["h1", PUBLIC].map(|host| site.on(host, || site.hold_tiny_headers()));
        for mut stream in held.into_iter().flatten() {
            stream.set_read_timeout(Some(TIMEOUT * 4)).unwrap();
            let ended = stream.read_to_end(&mut Vec::new());
            assert!(!ended.is_err_and(|error| error.kind() == ErrorKind::WouldBlock));
        }
    });
    site.wait_served();
    assert_eq!(site.proxy(), before);
}

#[test]
#[ignore = "slow: run by make long"]
fn strangers_neither_kill_nor_starve_the_proxy_and_it_holds_5000_websockets() {
    test_vms::programs::domains::caddy_image().unwrap();
    let mut run = std::process::Command::new("python3");
    run.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/attacks/proxy.py"));
    run.arg(test_vms::binary::covey().unwrap()).env("COVEY_LAB", env!("CARGO_BIN_EXE_covey-lab"));
    assert!(run.status().unwrap().success());
}

#[test]
#[ignore = "slow: run by make long"]
fn forged_headers_do_not_reach_the_task_and_a_trusted_balancer_is_not_redirected() {
    let site = Site::start("proxy-headers");
    let mut headers = FORGED.map(|name| format!("{name}: 6.6.6.6\r\n")).concat();
    headers += "X-Forwarded-For: 6.6.6.6, 192.0.2.1\r\nX-Forwarded-Proto: https\r\n";
    headers += "Connection: X-Real-IP, x-forwarded-for, X-Forwarded-Proto\r\n";
    let assert_client = |response: Response, client: &str| {
        assert!(!response.body.contains("6.6.6.6"), "{response:?}");
        assert!(response.body.contains(&format!("X-Real-Ip:[{client}]")), "{response:?}");
        assert!(response.body.contains(&format!("X-Forwarded-For:[{client}")), "{response:?}");
        assert!(response.body.contains("X-Forwarded-Proto:[https]"), "{response:?}");
    };

    let stranger = address(&site.cell, "h1", 0).unwrap().ip().to_string();
    assert_client(request(&mut site.connect(), "GET /", NAME, &headers).unwrap(), &stranger);
    assert_eq!(site.get_plain(&headers).status, 308);
    assert_eq!(request(&mut site.connect(), "GET /", "other.example.org", "").unwrap().status, 421);

    assert_client(site.on("h3", || site.get_plain(&headers)), "192.0.2.1");
    assert_eq!(site.on("h3", || site.get_plain("X-Forwarded-Proto: http\r\n")).status, 308);
}
