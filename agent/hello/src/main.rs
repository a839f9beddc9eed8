//! The web server in the image `hello:1`, with which a user can try covey without a registry.
//!
//! `agent/build.rs` compiles this one file with rustc, and embeds the result in the agent. It can therefore use
//! only the standard library. Tests and labs replace it with `test-vms/hello`, which can also misbehave on request.

use std::{
    env,
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream},
    process::{self, ExitCode},
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
    time::{Duration, Instant},
};

const USAGE: &str = "usage: hello [--listen ADDRESS:PORT] [--exit-after MILLISECONDS]";
const DEFAULT_PORT: u16 = 8080;
const MAX_REQUEST_BYTES: u64 = 64 << 10;
const CLIENT_TIMEOUT: Duration = Duration::from_secs(60);
/// How often the server checks whether it should exit, and how long open requests then have to finish.
const TICK: Duration = Duration::from_millis(100);
const SIGINT: i32 = 2;
const SIGTERM: i32 = 15;

static IS_STOPPING: AtomicBool = AtomicBool::new(false);
/// The number of requests for `/`.
static GREETINGS: AtomicU64 = AtomicU64::new(0);

unsafe extern "C" {
    fn signal(number: i32, handler: extern "C" fn(i32)) -> usize;
}

extern "C" fn stop(_signal: i32) {
    IS_STOPPING.store(true, Ordering::Relaxed);
}

struct Args {
    listen: SocketAddr,
    /// Exit successfully after this time, as a batch task does.
    exit_after: Option<Duration>,
}

impl Args {
    fn parse() -> Option<Args> {
        let words: Vec<String> = env::args().skip(1).collect();
        let mut words = words.iter().flat_map(|word| word.splitn(2, '='));
        let mut listen = env::var("PORT_http").ok().and_then(|port| parse_address(&format!(":{port}")));
        let mut exit_after = None;
        while let Some(option) = words.next() {
            let value = words.next()?;
            match option {
                "--listen" => listen = Some(parse_address(value)?),
                "--exit-after" => exit_after = Some(Duration::from_millis(value.parse().ok()?)),
                _ => return None,
            }
        }
        let default = match exit_after {
            // Batch tasks that share the node's network must not compete for a port.
            Some(_) => SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
            None => SocketAddr::from((Ipv4Addr::UNSPECIFIED, DEFAULT_PORT)),
        };
        Some(Args { listen: listen.unwrap_or(default), exit_after })
    }
}

/// `:PORT` stands for all IPv4 addresses. Host names are not resolved, because the container may have no resolver.
fn parse_address(text: &str) -> Option<SocketAddr> {
    match text.strip_prefix(':') {
        Some(port) => Some(SocketAddr::from((Ipv4Addr::UNSPECIFIED, port.parse::<u16>().ok()?))),
        None => text.replacen("localhost", "127.0.0.1", 1).parse().ok(),
    }
}

#[allow(clippy::print_stderr, reason = "the task's log is the only place for its errors")]
fn main() -> ExitCode {
    let Some(args) = Args::parse() else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    if let Err(error) = serve(&args) {
        eprintln!("hello: cannot listen on {}: {error}", args.listen);
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn serve(args: &Args) -> io::Result<()> {
    // The kernel drops a signal that pid 1 does not handle.
    for number in [SIGINT, SIGTERM] {
        // SAFETY: the handler only stores to an atomic value.
        unsafe { signal(number, stop) };
    }
    let listener = TcpListener::bind(args.listen)?;
    let address = listener.local_addr()?;
    let [owner, job, index, generation] =
        ["COVEY_OWNER", "COVEY_JOB", "COVEY_INDEX", "COVEY_GENERATION"].map(variable);
    let pid = process::id();
    println!(
        "hello: started job={owner}/{job} index={index} generation={generation} listen={address} pid={pid}"
    );

    thread::Builder::new().spawn(move || {
        for stream in listener.incoming() {
            // Without a free thread or descriptor, the client is turned away.
            if stream.and_then(|stream| thread::Builder::new().spawn(move || respond(&stream))).is_err() {
                thread::sleep(TICK);
            }
        }
    })?;
    let started = Instant::now();
    let lifetime = args.exit_after.unwrap_or(Duration::MAX);
    while !IS_STOPPING.load(Ordering::Relaxed) && started.elapsed() < lifetime {
        thread::sleep(TICK);
    }
    thread::sleep(TICK);
    Ok(())
}

/// Responds to one request, and closes the connection.
fn respond(mut stream: &TcpStream) -> io::Result<()> {
    stream.set_read_timeout(Some(CLIENT_TIMEOUT))?;
    let mut request = BufReader::new(stream.take(MAX_REQUEST_BYTES));
    let mut line = String::new();
    request.read_line(&mut line)?;
    let (status, body) = match line.split([' ', '?']).nth(1) {
        None => return Ok(()),
        Some("/") => ("200 OK", greeting()),
        Some("/healthz") => ("200 OK", "ok\n".to_owned()),
        Some("/metrics") => ("200 OK", metrics()),
        Some(path) => ("404 Not Found", format!("hello has no route {path}\n")),
    };
    let length = body.len();
    let body = if line.starts_with("HEAD ") { "" } else { &body };
    let headers =
        format!("content-type: text/plain; charset=utf-8\r\ncontent-length: {length}\r\nconnection: close");
    stream.write_all(format!("HTTP/1.1 {status}\r\n{headers}\r\n\r\n{body}").as_bytes())?;
    stream.shutdown(Shutdown::Write)?;
    // Closing a socket with unread data would reset the connection, and the client could lose the response.
    io::copy(&mut request, &mut io::sink()).map(drop)
}

fn greeting() -> String {
    GREETINGS.fetch_add(1, Ordering::Relaxed);
    let [job, index, node] = ["COVEY_JOB", "COVEY_INDEX", "COVEY_NODE"].map(variable);
    let greeting = env::var("GREETING").unwrap_or_else(|_| "hello".to_owned());
    format!("{greeting} from {job}/{index} on {node}\n")
}

/// Returns one counter in the Prometheus text format, for the examples of monitoring.
fn metrics() -> String {
    let count = GREETINGS.load(Ordering::Relaxed);
    format!("# TYPE http_requests_total counter\nhttp_requests_total{{code=\"200\"}} {count}\n")
}

fn variable(name: &str) -> String {
    env::var(name).unwrap_or_else(|_| "-".to_owned())
}
