//! The lab's `hello`, which tests and benchmarks put into the image `hello:1` with `COVEY_HELLO`.
//!
//! It has the options and routes of the product's `hello` (`agent/hello`). On request, it also consumes CPU,
//! memory and disk, fails health checks or writes logs.
//!
//! `make bench` uses it to measure container startup, so it starts quickly and stays single-threaded until a
//! request needs more threads.

mod antagonist;
mod args;
mod routes;

use std::env;
use std::error::Error;
use std::io::Write;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::task::JoinSet;

use args::{Args, Broken};
use routes::State;

/// How long `/exit` waits for other open requests. SIGTERM waits for them without a limit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

/// During shutdown, an accepted connection has this long to send its first request. Go's `net/http` allows 5
/// s.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Why the server exits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    /// SIGTERM or SIGINT. The server finishes its open requests and exits with code 0.
    Signal(&'static str),
    /// `/exit?code=N`.
    Code(u8),
}

/// Runs the server until SIGTERM, SIGINT or `/exit`. Exits with 2 for invalid arguments, and with 1 if it
/// could not start.
fn main() -> ExitCode {
    if env::args().nth(1).as_deref() == Some(antagonist::FORK_BOMB) {
        antagonist::fork_bomb();
    }
    let args = match Args::parse(env::args().skip(1), env::var("PORT_http").ok()) {
        Ok(args) => args,
        Err(why) => {
            eprintln!(
                "hello: {why}\nusage: hello [--listen [ADDRESS]:PORT] [--listen-after MILLIS] [--tick MILLIS] \
                 [--exit-after MILLIS] [--broken errors|fail|hang|exit]"
            );
            return ExitCode::from(2);
        }
    };
    run_event_loop(args).unwrap_or_else(|why| {
        eprintln!("hello: {why}");
        ExitCode::FAILURE
    })
}

fn run_event_loop(args: Args) -> Result<ExitCode, Box<dyn Error>> {
    if args.broken == Some(Broken::Exit) {
        return Err("exiting with 1, because of --broken exit".into());
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|why| format!("cannot start the event loop: {why}"))?;
    let code = runtime.block_on(run(args));
    // Does not wait for threads that use CPU, or block in a write.
    runtime.shutdown_background();
    code
}

async fn run(args: Args) -> Result<ExitCode, Box<dyn Error>> {
    let (end, ending) = watch::channel(None);
    // The handlers are installed before the first line is printed: the kernel drops an unhandled SIGTERM to pid 1.
    for (kind, name) in [(SignalKind::terminate(), "SIGTERM"), (SignalKind::interrupt(), "SIGINT")] {
        let mut signals = signal(kind).map_err(|why| format!("cannot handle {name}: {why}"))?;
        let end = end.clone();
        tokio::spawn(async move {
            signals.recv().await;
            end.send_replace(Some(Ending::Signal(name)));
        });
    }
    if let Some(delay) = args.listen_after {
        tokio::time::sleep(delay).await;
    }
    let listener = TcpListener::bind(args.listen).await;
    let listener = listener.map_err(|why| format!("cannot listen on {}: {why}", args.listen))?;
    say(&started(args.listen));
    let state = Arc::new(State::new(end.clone(), args.broken));
    if let Some(life) = args.exit_after {
        tokio::spawn(async move {
            tokio::time::sleep(life).await;
            say(&format!("hello: done after {} ms", life.as_millis()));
            end.send_replace(Some(Ending::Code(0)));
        });
    }
    if let Some(period) = args.tick {
        tokio::spawn(tick(state.clone(), period));
    }
    match serve(listener, state.clone(), ending).await {
        Ending::Code(code) => Ok(ExitCode::from(code)),
        Ending::Signal(name) => {
            say(&format!("hello: ended by {name} after {} requests, none left open", state.requests()));
            Ok(ExitCode::SUCCESS)
        }
    }
}

/// Accepts connections until the server has to exit, then waits for the open requests.
async fn serve(
    listener: TcpListener,
    state: Arc<State>,
    mut ending: watch::Receiver<Option<Ending>>,
) -> Ending {
    let mut connections = JoinSet::new();
    let why = loop {
        tokio::select! {
            changed = ending.changed() => match (*ending.borrow_and_update(), changed) {
                (Some(why), _) => break why,
                (None, Ok(())) => {}
                (None, Err(_)) => break Ending::Code(0),
            },
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => {
                    // Best effort. Without this, Nagle's algorithm delays a response that takes two writes by
                    // 40 ms.
                    let _ = stream.set_nodelay(true);
                    connections.spawn(connection(stream, state.clone(), ending.clone()));
                }
                // Probably out of file descriptors: a later attempt may succeed.
                Err(why) => {
                    eprintln!("hello: cannot accept a connection: {why}");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            },
            Some(_) = connections.join_next() => {}
        }
    };
    drop(listener);
    let finished = async { while connections.join_next().await.is_some() {} };
    match why {
        Ending::Signal(name) => {
            let open = state.open.load(Ordering::Relaxed);
            say(&format!("hello: {name}: {open} requests open, accepting no more"));
            finished.await;
        }
        Ending::Code(_) => drop(tokio::time::timeout(EXIT_TIMEOUT, finished).await),
    }
    why
}

async fn connection(
    stream: tokio::net::TcpStream,
    state: Arc<State>,
    mut ending: watch::Receiver<Option<Ending>>,
) {
    let mut first = [0];
    let too_late = async {
        // A closed channel also means that the server is exiting.
        let _ = ending.wait_for(Option::is_some).await;
        tokio::time::sleep(FIRST_REQUEST_TIMEOUT).await;
    };
    tokio::select! {
        biased;
        // If the connection has failed, hyper notices that below.
        _ = stream.peek(&mut first) => {}
        () = too_late => return,
    }
    let io = TokioIo::new(stream);
    let service = service_fn(move |request| routes::answer(state.clone(), request));
    let mut connection =
        std::pin::pin!(http1::Builder::new().timer(TokioTimer::new()).serve_connection(io, service));
    // An error means that the client has disconnected.
    tokio::select! {
        // Read a request that has already arrived first, because hyper immediately closes an idle connection
        // on shutdown.
        biased;
        // The connection is over, with or without an error.
        _ = connection.as_mut() => return,
        // A closed channel also means that the server is exiting.
        _ = ending.wait_for(Option::is_some) => {}
    }
    connection.as_mut().graceful_shutdown();
    // An error means that the client has disconnected.
    let _ = connection.await;
}

/// Prints a numbered line each `period`, so that a reader can detect lost ones.
async fn tick(state: Arc<State>, period: Duration) {
    let mut timer = tokio::time::interval(period);
    timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    for number in 1..=u64::MAX {
        timer.tick().await;
        let state = state.clone();
        // A full pipe blocks the write, so keep it off the thread that serves requests. A lost line shows as
        // a gap in the numbers.
        let _ = tokio::task::spawn_blocking(move || state.write_line(&format!("tick {number}"))).await;
    }
}

fn started(listen: SocketAddr) -> String {
    let [owner, job, index, generation] =
        ["COVEY_OWNER", "COVEY_JOB", "COVEY_INDEX", "COVEY_GENERATION"].map(variable);
    let pid = std::process::id();
    format!(
        "hello: started job={owner}/{job} index={index} generation={generation} listen={listen} pid={pid}"
    )
}

fn variable(name: &str) -> String {
    env::var(name).unwrap_or_else(|_| "-".to_owned())
}

/// Writes a line to stdout. Errors are ignored: the server also runs with a closed stdout.
fn say(line: &str) {
    let mut out = std::io::stdout().lock();
    // There is nowhere to report a failure to.
    let _ = out.write_all(format!("{line}\n").as_bytes()).and_then(|()| out.flush());
}

#[cfg(test)]
mod tests;
