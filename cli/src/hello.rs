//! `hello`, the web server in the image `hello:1`, with which a user can try covey without a registry. It is the
//! `covey` binary under another name.
//!
//! Tests and benchmarks replace it with `test-vms/hello`, which can also misbehave on request. That program must
//! keep the options and routes of this one.

use std::{
    env, io,
    net::{AddrParseError, Ipv4Addr, SocketAddr},
    process::{self, ExitCode},
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use axum::{Router, routing::any};
use clap::Parser;
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
    time::sleep,
};

const DEFAULT_PORT: u16 = 8080;

/// The number of requests for `/`.
static GREETINGS: AtomicU64 = AtomicU64::new(0);

/// A small web server that responds to /, /healthz and /metrics
#[derive(Parser)]
#[command(name = "hello")]
struct Args {
    /// The address to listen on. By default, the port is $PORT_http, or else 8080
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = parse_address)]
    listen: Option<SocketAddr>,
    /// Exit successfully after this time, as a batch task does
    #[arg(long, value_name = "MILLISECONDS")]
    exit_after: Option<u64>,
}

/// `:PORT` stands for all IPv4 addresses. Host names are not resolved, because the container may have no resolver.
fn parse_address(text: &str) -> Result<SocketAddr, AddrParseError> {
    match text.strip_prefix(':') {
        Some(port) => format!("{}:{port}", Ipv4Addr::UNSPECIFIED).parse(),
        None => text.replacen("localhost", "127.0.0.1", 1).parse(),
    }
}

impl Args {
    fn address(&self) -> SocketAddr {
        let port = env::var("PORT_http").ok().and_then(|port| port.parse::<u16>().ok());
        match (self.listen, port) {
            (Some(address), _) => address,
            (None, Some(port)) => SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)),
            // Batch tasks that share the node's network must not compete for a port.
            (None, None) if self.exit_after.is_some() => SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
            (None, None) => SocketAddr::from((Ipv4Addr::UNSPECIFIED, DEFAULT_PORT)),
        }
    }
}

/// Runs the server until SIGTERM or SIGINT, and finishes the open requests.
pub(crate) fn main() -> ExitCode {
    let args = Args::parse();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    if let Err(error) = runtime.and_then(|runtime| runtime.block_on(serve(&args))) {
        eprintln!("hello: cannot listen on {}: {error}", args.address());
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

async fn serve(args: &Args) -> io::Result<()> {
    // The handlers come first, because the kernel drops a signal that pid 1 does not handle.
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let listener = TcpListener::bind(args.address()).await?;
    let address = listener.local_addr()?;
    let [owner, job, index, generation] =
        ["COVEY_OWNER", "COVEY_JOB", "COVEY_INDEX", "COVEY_GENERATION"].map(variable);
    let pid = process::id();
    println!(
        "hello: started job={owner}/{job} index={index} generation={generation} listen={address} pid={pid}"
    );

    let lifetime = args.exit_after.map_or(Duration::MAX, Duration::from_millis);
    let ended = async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
            () = sleep(lifetime) => {}
        }
    };
    let routes: Router = Router::new()
        .route("/", any(greeting))
        .route("/healthz", any(health))
        .route("/metrics", any(metrics));
    axum::serve(listener, routes).with_graceful_shutdown(ended).await
}

async fn greeting() -> String {
    GREETINGS.fetch_add(1, Ordering::Relaxed);
    let [job, index, node] = ["COVEY_JOB", "COVEY_INDEX", "COVEY_NODE"].map(variable);
    let greeting = env::var("GREETING").unwrap_or_else(|_| "hello".to_owned());
    format!("{greeting} from {job}/{index} on {node}\n")
}

async fn health() -> &'static str {
    "ok\n"
}

/// Returns one counter in the Prometheus text format, for the examples of monitoring.
async fn metrics() -> String {
    let count = GREETINGS.load(Ordering::Relaxed);
    format!("# TYPE http_requests_total counter\nhttp_requests_total{{code=\"200\"}} {count}\n")
}

fn variable(name: &str) -> String {
    env::var(name).unwrap_or_else(|_| "-".to_owned())
}
