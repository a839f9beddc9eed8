//! The HTTP endpoints of `hello`.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, Write as _};
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Request, Response, StatusCode};
use tokio::sync::watch;

use super::{Ending, antagonist, args::Broken, variable};

const HEALTHY: u8 = 0;
const FAILING: u8 = 1;
const HANGING: u8 = 2;
/// The status codes that `/metrics` counts.
const CODES: [StatusCode; 2] = [StatusCode::OK, StatusCode::INTERNAL_SERVER_ERROR];
const MIB: usize = 1 << 20;
/// Length of a line that `/log` writes, its newline included.
const LOG_LINE: usize = 100;

/// Why a request is answered with status 400.
struct BadRequest(String);

impl From<String> for BadRequest {
    fn from(why: String) -> Self {
        BadRequest(why)
    }
}

/// The state that requests share.
#[derive(Default)]
pub(super) struct State {
    end: watch::Sender<Option<Ending>>,
    broken: Option<Broken>,
    health: AtomicU8,
    /// Memory that `/alloc` has allocated.
    kept: Mutex<Vec<Vec<u8>>>,
    /// Files that `/hide` has written.
    hidden: Mutex<Vec<File>>,
    started: Option<Instant>,
    /// The number of requests in flight.
    pub(super) open: AtomicU64,
    requests: AtomicU64,
    /// The number of responses with status 200 and 500, excluding health and metrics requests.
    answered: [AtomicU64; 2],
    kept_bytes: AtomicU64,
    burns: AtomicU64,
    log_bytes: AtomicU64,
    log_lines: AtomicU64,
}

impl State {
    pub(super) fn new(end: watch::Sender<Option<Ending>>, broken: Option<Broken>) -> Self {
        let health = AtomicU8::new(if broken == Some(Broken::Fail) { FAILING } else { HEALTHY });
        Self { end, broken, health, started: Some(Instant::now()), ..Self::default() }
    }

    /// All requests since the start.
    pub(super) fn requests(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }

    /// Writes a line to stdout and counts its bytes.
    pub(super) fn write_line(&self, line: &str) -> io::Result<()> {
        let mut out = io::stdout().lock();
        out.write_all(format!("{line}\n").as_bytes())?;
        out.flush()?;
        self.log_bytes.fetch_add(line.len() as u64 + 1, Ordering::Relaxed);
        Ok(())
    }
}

type Answer = Response<Full<Bytes>>;

/// Handles a request. Errors become responses with a status of 400 or higher.
pub(super) async fn answer(state: Arc<State>, request: Request<Incoming>) -> Result<Answer, Infallible> {
    state.requests.fetch_add(1, Ordering::Relaxed);
    state.open.fetch_add(1, Ordering::Relaxed);
    // The guard counts the request until this future is dropped, even if the client disconnects.
    let _open = Open(&state);
    if state.broken == Some(Broken::Hang) {
        return Ok(until_end(&state, "hung because of --broken hang, ending now\n").await);
    }
    let query = Query(request.uri().query().unwrap_or_default());
    let path = request.uri().path();
    let is_watched = ["/healthz", "/metrics"].contains(&path);
    let answered = match path {
        _ if state.broken == Some(Broken::Errors) && !is_watched => {
            let why = "broken because of --broken errors\n".to_owned();
            Ok(with_status(StatusCode::INTERNAL_SERVER_ERROR, why))
        }
        "/" => Ok(text(greeting())),
        "/healthz" => Ok(health(&state).await),
        "/env" => Ok(environment()),
        "/vars" => query.number("series", Some(0)).map(|more| text(vars(&state, more))),
        "/metrics" => Ok(text(metrics(&state))),
        "/burn" => burn(&state, query),
        "/wave" => wave(query),
        "/work" => work(query),
        "/write" => write(query),
        "/fork" => antagonist::fork()
            .map(|()| text("forking\n".to_owned()))
            .map_err(|why| BadRequest(why.to_string())),
        "/hide" => hide(state.clone(), query).await,
        "/reveal" => reveal(state.clone()).await,
        "/alloc" => alloc(state.clone(), query).await,
        "/log" => log(state.clone(), query).await,
        "/sleep" => sleep(query).await,
        "/fail" => Ok(set_health(&state, FAILING, "health fails from now on\n")),
        "/hang" => Ok(set_health(&state, HANGING, "health hangs from now on\n")),
        "/exit" => exit(&state, query),
        path => Ok(with_status(StatusCode::NOT_FOUND, format!("hello has no route {path}\n"))),
    };
    let answer = answered
        .unwrap_or_else(|BadRequest(wrong)| with_status(StatusCode::BAD_REQUEST, format!("{wrong}\n")));
    let code = CODES.iter().position(|code| *code == answer.status());
    if let Some(code) = code.filter(|_| !is_watched) {
        state.answered[code].fetch_add(1, Ordering::Relaxed);
    }
    Ok(answer)
}

struct Open<'a>(&'a State);

impl Drop for Open<'_> {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Ordering::Relaxed);
    }
}

fn greeting() -> String {
    let [job, index, node] = ["COVEY_JOB", "COVEY_INDEX", "COVEY_NODE"].map(variable);
    let greeting = std::env::var("GREETING").unwrap_or_else(|_| "hello".to_owned());
    format!("{greeting} from {job}/{index} on {node}\n")
}

async fn health(state: &State) -> Answer {
    match state.health.load(Ordering::Relaxed) {
        HEALTHY => text("ok\n".to_owned()),
        FAILING => with_status(StatusCode::INTERNAL_SERVER_ERROR, "failing since /fail\n".to_owned()),
        _ => until_end(state, "hung since /hang, ending now\n").await,
    }
}

/// Hangs until the server has to exit, and then responds. Without a response, only SIGKILL could stop the
/// server.
async fn until_end(state: &State, said: &str) -> Answer {
    // This cannot fail, because `state` owns the sender.
    let _ = state.end.subscribe().wait_for(Option::is_some).await;
    with_status(StatusCode::SERVICE_UNAVAILABLE, said.to_owned())
}

fn set_health(state: &State, health: u8, said: &str) -> Answer {
    state.health.store(health, Ordering::Relaxed);
    text(said.to_owned())
}

fn environment() -> Answer {
    let all: BTreeMap<String, String> = std::env::vars_os()
        .map(|(name, value)| (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned()))
        .collect();
    typed(StatusCode::OK, "application/json", serde_json::json!(all).to_string().into_bytes())
}

/// Returns metrics in the Prometheus text format 0.0.4, with `more` additional series.
fn vars(state: &State, more: u32) -> String {
    let healthy = u64::from(state.health.load(Ordering::Relaxed) == HEALTHY);
    let uptime = state.started.map_or(0, |at| at.elapsed().as_secs());
    let rows = [
        ("hello_requests_total", "counter", "Requests begun.", state.requests()),
        ("hello_requests_open", "gauge", "Requests being answered.", state.open.load(Ordering::Relaxed)),
        ("hello_burns_total", "counter", "Burns begun.", state.burns.load(Ordering::Relaxed)),
        (
            "hello_log_bytes_total",
            "counter",
            "Bytes written by /log.",
            state.log_bytes.load(Ordering::Relaxed),
        ),
        ("hello_kept_bytes", "gauge", "Bytes kept by /alloc.", state.kept_bytes.load(Ordering::Relaxed)),
        ("hello_healthy", "gauge", "1 until /fail or /hang.", healthy),
        ("hello_uptime_seconds", "gauge", "Since the start.", uptime),
    ];
    let mut text = String::new();
    for (name, kind, help, value) in rows {
        // Writing to a `String` cannot fail.
        let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}");
    }
    for n in 0..more {
        let kind = n % 8;
        let code = 200 + n % 4 * 100;
        let count = state.requests() + u64::from(n);
        // Writing to a `String` cannot fail.
        let _ = writeln!(text, "hello_sample{kind}_total{{path=\"/item/{n}\",code=\"{code}\"}} {count}");
    }
    text
}

/// Returns `http_requests_total`, the metric by which most services are monitored. Both series exist from the
/// start.
fn metrics(state: &State) -> String {
    let mut text =
        "# HELP http_requests_total Requests answered.\n# TYPE http_requests_total counter\n".to_owned();
    for (code, count) in CODES.iter().zip(&state.answered) {
        // Writing to a `String` cannot fail.
        let _ = writeln!(
            text,
            "http_requests_total{{code=\"{}\"}} {}",
            code.as_str(),
            count.load(Ordering::Relaxed)
        );
    }
    text
}

/// Computes for a share of the next 10 ms, and sleeps for the rest.
fn use_slice(share: f64) {
    const SLICE: Duration = Duration::from_millis(10);
    let begun = Instant::now();
    while begun.elapsed() < SLICE.mul_f64(share) {
        std::hint::spin_loop();
    }
    std::thread::sleep(SLICE.mul_f64(1.0 - share));
}

/// Uses `cpu` CPUs for `seconds` in the background. A fractional CPU spins for part of every 10 ms.
fn burn(state: &State, query: Query) -> Result<Answer, BadRequest> {
    let cpu: f64 = query.number("cpu", Some(1.0))?;
    let seconds: f64 = query.number("seconds", Some(1.0))?;
    if !(0.0..=1024.0).contains(&cpu) || !(0.0..=86_400.0).contains(&seconds) {
        return Err(BadRequest("cpu is from 0 to 1024, seconds from 0 to 86400".to_owned()));
    }
    let until = Instant::now() + Duration::from_secs_f64(seconds);
    let mut rest = cpu;
    while rest > 0.0 {
        let share = rest.min(1.0);
        rest -= share;
        let run = move || {
            while Instant::now() < until {
                use_slice(share);
            }
        };
        let thread = std::thread::Builder::new().name("burn".to_owned());
        thread.spawn(run).map_err(|why| format!("cannot start a thread to burn: {why}"))?;
    }
    state.burns.fetch_add(1, Ordering::Relaxed);
    Ok(text(format!("burning {cpu} cpu for {seconds} s\n")))
}

/// Uses between `low` and `high` of a CPU in the background, as a sine wave of `period` seconds: like the daily load of a service.
fn wave(query: Query) -> Result<Answer, BadRequest> {
    let low: f64 = query.number("low", Some(0.0))?;
    let high: f64 = query.number("high", Some(1.0))?;
    let period: f64 = query.number("period", Some(60.0))?;
    let seconds: f64 = query.number("seconds", None)?;
    if !(0.0..=1.0).contains(&low)
        || !(low..=1.0).contains(&high)
        || period <= 0.0
        || !(0.0..=86_400.0).contains(&seconds)
    {
        return Err(BadRequest(
            "low and high are from 0 to 1, period above 0, seconds from 0 to 86400".to_owned(),
        ));
    }
    let run = move || {
        let begun = Instant::now();
        while begun.elapsed().as_secs_f64() < seconds {
            let turn = begun.elapsed().as_secs_f64() / period * std::f64::consts::TAU;
            use_slice(low + (high - low) * (1.0 - turn.cos()) / 2.0);
        }
    };
    std::thread::Builder::new().spawn(run).map_err(|why| format!("cannot start a thread: {why}"))?;
    Ok(text(format!("between {low} and {high} cpu for {seconds} s\n")))
}

/// Responds after using `us` microseconds of CPU time, blocking other requests meanwhile.
fn work(query: Query) -> Result<Answer, BadRequest> {
    let micros: u64 = query.number("us", Some(1000))?;
    let time = || nix::time::clock_gettime(nix::time::ClockId::CLOCK_THREAD_CPUTIME_ID).map(Duration::from);
    let wrong = |why| format!("cannot read the thread's CPU time: {why}");
    let until = time().map_err(wrong)? + Duration::from_micros(micros.min(1_000_000));
    while time().map_err(wrong)? < until {
        (0..1000).for_each(|_| std::hint::spin_loop());
    }
    Ok(text(format!("worked {micros} us\n")))
}

/// Allocates and keeps `mib` MiB of memory.
async fn alloc(state: Arc<State>, query: Query<'_>) -> Result<Answer, BadRequest> {
    let mib: usize = query.number("mib", None)?;
    // Writing to the memory can take long under memory pressure, and health checks must be answered meanwhile.
    respond_blocking(move || {
        // Copying whole pages is fast in an unoptimised build too, unlike filling byte by byte.
        let page = [1u8; 4096];
        for _ in 0..mib {
            let mut block = Vec::new();
            block.try_reserve_exact(MIB).map_err(|why| format!("no memory: {why}"))?;
            while block.len() < MIB {
                block.extend_from_slice(&page);
            }
            state.kept.lock().unwrap_or_else(PoisonError::into_inner).push(block);
            state.kept_bytes.fetch_add(MIB as u64, Ordering::Relaxed);
        }
        Ok(format!("{} MiB kept\n", state.kept_bytes.load(Ordering::Relaxed) / MIB as u64))
    })
    .await
}

/// Writes `mib` MiB to the disk again and again, in the background for `seconds`.
fn write(query: Query) -> Result<Answer, BadRequest> {
    let mib = query.number("mib", None)?;
    let seconds = query.number("seconds", Some(1))?;
    let until = Instant::now() + Duration::from_secs(seconds);
    let run = move || {
        if let Err(why) = antagonist::write(mib, until) {
            eprintln!("hello: the load has stopped: {why}");
        }
    };
    std::thread::Builder::new().spawn(run).map_err(|why| format!("cannot start a thread: {why}"))?;
    Ok(text(format!("for {seconds} s\n")))
}

/// Writes `mib` MiB to an unlinked file in the directory `at`, and keeps it open.
async fn hide(state: Arc<State>, query: Query<'_>) -> Result<Answer, BadRequest> {
    let mib = query.number("mib", None)?;
    let at = query.given("at").unwrap_or("/dev/shm").to_owned();
    respond_blocking(move || {
        let file =
            antagonist::hide(mib, &at).map_err(|why| format!("cannot write {mib} MiB in {at}: {why}"))?;
        state.hidden.lock().unwrap_or_else(PoisonError::into_inner).push(file);
        Ok(format!("{mib} MiB hidden in {at}\n"))
    })
    .await
}

/// Closes all files of `/hide`, which frees their memory.
async fn reveal(state: Arc<State>) -> Result<Answer, BadRequest> {
    respond_blocking(move || {
        let files = std::mem::take(&mut *state.hidden.lock().unwrap_or_else(PoisonError::into_inner));
        Ok(format!("{} files given back\n", files.len()))
    })
    .await
}

/// Writes exactly `bytes` bytes to stdout, as numbered lines. The numbers continue over requests.
async fn log(state: Arc<State>, query: Query<'_>) -> Result<Answer, BadRequest> {
    let bytes: usize = query.number("bytes", None)?;
    respond_blocking(move || {
        let mut rest = bytes;
        while rest > 0 {
            let number = state.log_lines.fetch_add(1, Ordering::Relaxed) + 1;
            let length = rest.min(LOG_LINE);
            let mut line = format!("log {number} {:.<LOG_LINE$}", "");
            line.truncate(length - 1);
            state.write_line(&line).map_err(|why| format!("cannot write to stdout: {why}"))?;
            rest -= length;
        }
        Ok(format!("{bytes} bytes written\n"))
    })
    .await
}

/// Answers after `seconds`, to test that a shutdown waits for open requests.
async fn sleep(query: Query<'_>) -> Result<Answer, BadRequest> {
    let seconds: f64 = query.number("seconds", Some(1.0))?;
    let length = Duration::try_from_secs_f64(seconds).map_err(|why| format!("seconds={seconds}: {why}"))?;
    tokio::time::sleep(length).await;
    Ok(text(format!("slept {seconds} s\n")))
}

fn exit(state: &State, query: Query) -> Result<Answer, BadRequest> {
    let code = query.number("code", Some(0))?;
    state.end.send_replace(Some(Ending::Code(code)));
    Ok(text(format!("exiting with {code}\n")))
}

/// Runs blocking work on another thread.
async fn respond_blocking(
    work: impl FnOnce() -> Result<String, BadRequest> + Send + 'static,
) -> Result<Answer, BadRequest> {
    tokio::task::spawn_blocking(work).await.map_err(|why| why.to_string())?.map(text)
}

/// The query of a URL.
#[derive(Clone, Copy)]
struct Query<'a>(&'a str);

impl<'a> Query<'a> {
    fn given(self, name: &str) -> Option<&'a str> {
        self.0.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
    }

    fn number<T: std::str::FromStr + Copy>(self, name: &str, default: Option<T>) -> Result<T, BadRequest> {
        match self.given(name) {
            Some(value) => {
                value.parse().map_err(|_| BadRequest(format!("{name}={value} is not a number that fits")))
            }
            None => default.ok_or_else(|| BadRequest(format!("{name}=N is missing"))),
        }
    }
}

fn text(body: String) -> Answer {
    with_status(StatusCode::OK, body)
}

fn with_status(status: StatusCode, body: String) -> Answer {
    typed(status, "text/plain; charset=utf-8", body.into_bytes())
}

fn typed(status: StatusCode, kind: &'static str, body: Vec<u8>) -> Answer {
    let mut answer = Response::new(Full::new(Bytes::from(body)));
    *answer.status_mut() = status;
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    answer
}
