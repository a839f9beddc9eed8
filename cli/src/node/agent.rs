//! `covey node agent`: the agent in the foreground.

pub(crate) mod config;

use std::{env, io, path::PathBuf, thread, time::Duration};

use agent::{
    config::Config,
    daemon::{self, AgentError, Lasting, Ready},
};
use agent_member::settings::SOCKET;
use cli::{args, context::token, failure::Failure};
use model::error::ErrorCode;
use tracing_subscriber::EnvFilter;

/// Why an agent did not start, or has failed.
pub(crate) struct Ended {
    pub(crate) failure: Box<Failure>,
    /// Set if another start would fail in the same way.
    cause: Option<Lasting>,
}

impl From<Failure> for Ended {
    fn from(failure: Failure) -> Ended {
        Ended { failure: Box::new(failure), cause: None }
    }
}

impl From<AgentError> for Ended {
    fn from(why: AgentError) -> Ended {
        let cause = why.lasting();
        Ended { failure: Box::new(failure(why)), cause }
    }
}

/// Turns an error of the agent into the error of a command.
pub(crate) fn failure(why: impl Into<AgentError>) -> Failure {
    let why: AgentError = why.into();
    Failure::new(ErrorCode::Agent, why.to_string(), None)
}

/// Runs the agent until SIGTERM or SIGINT. If startup fails for a persistent reason, the process may wait for
/// the signal instead of exiting.
pub(crate) fn agent(args: args::Agent, socket: Option<PathBuf>) -> Result<(), Failure> {
    log_to_stderr("info");
    let mut place = (args.data.clone(), socket.clone().unwrap_or_else(|| SOCKET.into()));
    let Err(Ended { failure, cause }) = start(args, socket, &mut place) else { return Ok(()) };
    let (Some(data), socket) = place else { return Err(*failure) };
    if !cause.is_some_and(|cause| daemon::should_wait(&data, cause)) {
        return Err(*failure);
    }
    let waited = cli::commands::block_on(daemon::wait(&data, &socket, failure.to_string()));
    if matches!(waited, Ok(Ok(_))) { Ok(()) } else { Err(*failure) }
}

/// Configures and runs the agent. `place` is updated with the data directory and socket once they are known.
fn start(
    args: args::Agent,
    socket: Option<PathBuf>,
    place: &mut (Option<PathBuf>, PathBuf),
) -> Result<(), Ended> {
    let hand_over = |data: &PathBuf| {
        agent_control::upgrades::hand_over(data).map_err(|why| Ended::from(AgentError::from(why)))
    };
    // Hand over before reading the configuration if possible, because it may have keys that only the newer
    // binary understands.
    let data = args.data.clone();
    data.iter().try_for_each(hand_over)?;
    let config = config::config(args, socket, exe()?, token::from_env())
        .map_err(|why| Ended { failure: Box::new(why.into()), cause: Some(Lasting::Mistake) })?;
    *place = (Some(config.data.clone()), config.socket.clone());
    if data.is_none() {
        hand_over(&config.data)?;
    }
    if config.has_cell() && !config.join.is_empty() {
        let data = config.data.display();
        tracing::info!("{data} already belongs to a node of a cell: --join and --token are ignored");
    }
    run(config, |ready| {
        let Ready { node, cell, socket, .. } = ready;
        tracing::info!("node {} of cell {cell} is listening on {}", node.name, socket.display());
    })
}

/// Builds the configuration from the options, the environment and the file.
pub(crate) fn configure(args: args::Agent, socket: Option<PathBuf>) -> Result<Config, Failure> {
    Ok(config::config(args, socket, exe()?, token::from_env())?)
}

/// Runs an agent until SIGTERM or SIGINT. `ready` is called once the agent is serving requests.
pub(crate) fn run(config: Config, ready: impl FnOnce(Ready)) -> Result<(), Ended> {
    agent::configure_allocator();
    // More worker threads would only cost memory, since blocking work has its own pool.
    let threads = thread::available_parallelism().map_or(2, usize::from).clamp(2, 4);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        // These threads start and remove containers. That work is bound by the disk and the kernel, so more
        // threads would not be faster.
        .max_blocking_threads(32)
        // Work rotates among idle threads, so with tokio's default of 10 s the periodic checks would keep all
        // of them alive.
        .thread_keep_alive(Duration::from_secs(3))
        .enable_all()
        .build()
        .map_err(Failure::system("start the event loop"))?;
    let done = runtime.block_on(daemon::run(config, Box::new(ready)));
    // Does not wait for blocking work that is still running.
    runtime.shutdown_background();
    done.map_err(Ended::from)
}

/// Returns the path of the running binary, which the agent also runs as the container shim.
pub(crate) fn exe() -> Result<PathBuf, Failure> {
    env::current_exe().map_err(Failure::system("find the path of the running binary"))
}

/// Logs to stderr. `COVEY_LOG` overrides `level`: a level, or filters in the syntax of `tracing`.
pub(crate) fn log_to_stderr(level: &'static str) {
    let configured = move || EnvFilter::try_from_env("COVEY_LOG").unwrap_or_else(|_| log_filter(level));
    let colour = anstream::AutoStream::choice(&io::stderr()) != anstream::ColorChoice::Never;
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(configured())
        .with_writer(io::stderr)
        .with_ansi(colour)
        .with_target(false)
        .with_filter_reloading();
    let handle = subscriber.reload_handle();
    subscriber.init();
    host::log_level::register(Box::new(move |level: Option<tracing::Level>| {
        let filter = level.map_or_else(configured, |level| log_filter(level.as_str()));
        if let Err(why) = handle.reload(filter) {
            tracing::warn!("cannot change the log level: {why}");
        }
    }));
}

fn log_filter(level: &str) -> EnvFilter {
    // openraft logs every step at `info`, and quinn_udp warns about each address that it cannot send to.
    EnvFilter::new(format!("{level},openraft=off,quinn_udp=error"))
}
