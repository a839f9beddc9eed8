//! Health checks of tasks. They run on the task's node, so they continue when the node is disconnected from
//! the cell. Each uses a timer; only a command has threads, while it runs.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use agent_core::event::PortsNeeded;
use host::own_thread::in_own_thread;
use model::task::symptom::CheckFailure;
use model::{
    error::Refusal,
    job::{Health, Probe, expand::expand, stack::Published},
};
use oci::{
    attach::exec::{self, Exec},
    bundle::{self, Bundle},
};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep, sleep_until, timeout},
};

use crate::{
    health::{dial::dial, first_start, http_get::Get},
    network::socket_table,
};

/// The target of a check.
#[derive(Debug, Clone)]
pub(crate) enum Target {
    Port(SocketAddr),
    /// The container of this bundle. The covey binary `exe` runs commands in it.
    Container {
        exe: PathBuf,
        bundle: Bundle,
    },
}

/// What is known about a run when its checks begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Begin {
    /// The check has passed before, so an initial success is not reported again.
    Healthy,
    /// The run is checked early and often, until it passes.
    Starting,
    /// The run sets up a new volume, and must not be checked early (see [`first_start`]).
    SettingUp,
}

/// The result of running a check once.
pub(crate) struct Attempt {
    pub(crate) ok: bool,
    /// Whether the check is a command that was killed at its timeout.
    pub(crate) timed_out: bool,
    /// Whether an HTTP check got the status 404.
    pub(crate) has_no_path: bool,
    pub(crate) how: Option<CheckFailure>,
    pub(crate) text: String,
}

impl Attempt {
    fn new(ok: bool, text: String) -> Attempt {
        Attempt { ok, timed_out: false, has_no_path: false, how: None, text }
    }

    fn failed(how: CheckFailure, text: String) -> Attempt {
        Attempt { how: Some(how), ..Attempt::new(false, text) }
    }
}

/// The initial retry delay for a task that has not been healthy yet. It grows with the elapsed time, up to
/// the check's interval.
const FIRST_RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// The initial retry delay for a command check. Commands are more expensive, so this delay doubles each time.
const FIRST_COMMAND_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The longest pause between attempts to connect to a port that does not listen yet.
const MAX_CONNECT_INTERVAL: Duration = Duration::from_millis(500);
/// A small program listens a few milliseconds after its start, and `covey run --wait` waits for that.
const MIN_CONNECT_INTERVAL: Duration = Duration::from_millis(2);
/// A port that accepts no connection for this long is probably for UDP, or not used.
const ALL_PORTS_TIMEOUT: Duration = Duration::from_secs(10);
/// Size limit of the stored output of a command, in bytes.
const MAX_OUTPUT_BYTES: usize = 4096;
/// Size limit of a command after its variables were expanded. It stays in memory.
const MAX_COMMAND_BYTES: usize = 256 << 10;
/// Length limit of an output line in a result, in characters.
const MAX_SHOWN_CHARS: usize = 100;

/// Runs a check once per interval.
///
/// `tell` receives at most one failure per interval, and only the first of consecutive successes. It returns
/// false to stop the checks.
pub(crate) async fn watch(health: Health, of: Target, begin: Begin, mut tell: impl FnMut(Attempt) -> bool) {
    let mut good = begin == Begin::Healthy;
    let interval = Duration::from_millis(health.interval_ms.max(1));
    let command = match (&of, &health.probe) {
        (Target::Container { exe, bundle }, Probe::Command { command }) => {
            Some(Command::new(exe.clone(), bundle.clone(), command.clone()).await.map(Command::into_check))
        }
        _ => None,
    };
    if !good && command.is_none() {
        // Few programs are listening right after they start.
        sleep(FIRST_RETRY_INTERVAL).await;
    }
    // Until the first success, checks are more frequent, so that a task that is ready soon is also reported
    // as ready soon. The failures of these additional checks do not count.
    let first = Instant::now();
    let mut was_healthy = good;
    // Docker counts its first failure after one interval, and users choose `retries` accordingly.
    let mut next_counted = if command.is_some() { first + interval } else { first };
    loop {
        if begin == Begin::SettingUp && !was_healthy {
            sleep(first_start::wait(&health, first.elapsed())).await;
        }
        let begun = Instant::now();
        let attempt = match (&of, &command) {
            (_, Some(Ok(command))) => command.once(health.timeout_ms).await,
            (_, Some(Err(why))) => Attempt::new(false, why.to_string()),
            (Target::Port(to), None) => once(&health, *to).await,
            (Target::Container { .. }, None) => Attempt::new(false, "there is no port to check".to_string()),
        };
        let ok = attempt.ok;
        let counts = ok || begun >= next_counted;
        let go_on = !counts || ok && good || tell(attempt);
        if !go_on {
            return;
        }
        good = ok;
        was_healthy |= ok;
        let pause = match &command {
            _ if was_healthy => interval,
            _ if begin == Begin::SettingUp => Duration::ZERO,
            Some(_) => begun - first + FIRST_COMMAND_RETRY_INTERVAL,
            None => (begun - first) / 4 + FIRST_RETRY_INTERVAL,
        };
        let is_starting = !was_healthy && begun - first < Duration::from_millis(health.start_ms);
        let pause = match health.start_interval_ms {
            Some(longest_ms) if is_starting => pause.min(Duration::from_millis(longest_ms)),
            _ => pause,
        };
        if counts {
            next_counted = begun + interval;
        }
        sleep_until(next_counted.min(begun + pause.min(interval))).await;
    }
}

/// Runs a command in a container once, in the same way as a health check. The error describes how it failed.
pub async fn run_command(
    exe: PathBuf,
    bundle: Bundle,
    words: Vec<String>,
    timeout_ms: u64,
) -> Result<(), Refusal> {
    let Attempt { ok, text, .. } = Command::new(exe, bundle, words).await?.once(timeout_ms).await;
    if ok { Ok(()) } else { Err(Refusal::failed(text)) }
}

/// Starts a command in a container, with its variables expanded as in a health check.
pub async fn start_command(
    exe: PathBuf,
    bundle: Bundle,
    words: Vec<String>,
) -> Result<exec::RunningCommand, Refusal> {
    let command = Command::new(exe, bundle, words).await?.into_check();
    let started = in_own_thread(move || exec::spawn(&command.exe, &command.bundle, &command.exec)).await;
    started.map_err(Refusal::failed)?.map_err(|error| Refusal::failed(error.reason()))
}

/// Returns the environment variables of a container's program.
pub(crate) fn environment(bundle: &Bundle) -> Result<BTreeMap<String, String>, bundle::Error> {
    let spec = bundle.spec()?;
    let pairs = spec.process().iter().flat_map(|process| process.env().iter().flatten());
    Ok(pairs
        .filter_map(|pair| pair.split_once('='))
        .map(|(name, value)| (name.into(), value.into()))
        .collect())
}

/// A command that is run in the container repeatedly.
struct Command {
    exe: PathBuf,
    bundle: Bundle,
    exec: Arc<Exec>,
    /// The command line for messages.
    shown: String,
}

impl Command {
    /// Expands variables in the command with the container's environment.
    async fn new(exe: PathBuf, bundle: Bundle, words: Vec<String>) -> Result<Command, Refusal> {
        let shown = words.join(" ");
        let of = bundle.clone();
        let args = spawn_blocking(move || {
            let env = environment(&of).map_err(Refusal::failed)?;
            let mut left = MAX_COMMAND_BYTES;
            let expanded = |word: &String| -> Result<String, Refusal> {
                let word = expand(word, &env).map_err(Refusal::invalid)?;
                let too_long = || format!("its command is larger than {} KiB", MAX_COMMAND_BYTES >> 10);
                left = left.checked_sub(word.len()).ok_or_else(|| Refusal::invalid(too_long()))?;
                Ok(word)
            };
            words.iter().map(expanded).collect::<Result<_, _>>()
        });
        let args: Vec<String> = args.await.map_err(Refusal::failed)??;
        Ok(Command { exe, bundle, exec: Arc::new(Exec { args, ..Exec::default() }), shown })
    }

    /// Prepares the command for use as a health check. A hanging check is killed repeatedly, so it must not
    /// leave zombies.
    fn into_check(mut self) -> Command {
        Arc::make_mut(&mut self.exec).kill_children_first = true;
        self
    }

    /// Runs the command once, until it ends. It is killed after the timeout, so checks never overlap.
    async fn once(&self, timeout_ms: u64) -> Attempt {
        let exe = self.exe.clone();
        let bundle = self.bundle.clone();
        let exec = self.exec.clone();
        let most = Duration::from_millis(timeout_ms);
        let ran = in_own_thread(move || exec::run(&exe, &bundle, &exec, most, MAX_OUTPUT_BYTES as u64)).await;
        let shown = &self.shown;
        let output = match ran {
            Ok(Ok(output)) => output,
            Ok(Err(error)) => {
                // The container may have just exited. That ends its checks, and is not a failure of this one.
                sleep(Duration::from_secs(1)).await;
                return Attempt::failed(
                    CheckFailure::NoProgram,
                    format!("`{shown}` was not run: {}", error.reason()),
                );
            }
            Err(why) => return Attempt::new(false, format!("`{shown}` was not run: {why}")),
        };
        let line = last_line(&String::from_utf8_lossy(&output.text));
        let output_suffix = if line.is_empty() { String::new() } else { format!(": {line}") };
        match output.status {
            None => {
                let text = format!("`{shown}` did not end within {timeout_ms} ms{output_suffix}");
                Attempt { timed_out: true, ..Attempt::failed(CheckFailure::Timeout, text) }
            }
            Some(status) => match (status.code, status.signal) {
                (Some(code), _) => {
                    // A shell exits with this code if it lacks a program, unless its script hides that with `|| exit 1`.
                    let lacks_program =
                        code == 127 || line.ends_with(": not found") || line.ends_with(": command not found");
                    let text = format!("`{shown}` exited with code {code}{output_suffix}");
                    Attempt {
                        how: lacks_program.then_some(CheckFailure::NoProgram),
                        ..Attempt::new(code == 0, text)
                    }
                }
                (None, signal) => Attempt::new(
                    false,
                    format!("`{shown}` was killed by signal {}{output_suffix}", signal.unwrap_or_default()),
                ),
            },
        }
    }
}

/// Returns the last non-empty line, truncated. Programs print their error last: curl after its progress, and
/// Python after its stack trace.
fn last_line(output: &str) -> String {
    let line = output.trim_end().rsplit(['\n', '\r']).next().unwrap_or_default();
    line.chars().take(MAX_SHOWN_CHARS).collect()
}

/// Waits until enough of these ports are open. While all ports are needed, a published port must be open in each
/// protocol in which it is published. Otherwise, either TCP or UDP is enough. `pid` returns the container's PID.
///
/// The pause between attempts is a fraction of the elapsed time, so even a slow program is noticed soon after
/// it starts listening. It stays short while clients wait for the task, which `is_waking` tells.
pub(crate) async fn until_open(
    addr: Ipv4Addr,
    ports: Vec<u16>,
    published: &[Published],
    needed: PortsNeeded,
    pid: impl Fn() -> Option<i32> + Sync,
    is_waking: impl Fn() -> bool + Sync,
) {
    let begun = Instant::now();
    let pause = |longest: Duration| {
        let longest = if is_waking() { FIRST_RETRY_INTERVAL } else { longest };
        sleep((begun.elapsed() / 10).clamp(MIN_CONNECT_INTERVAL, longest))
    };
    let accepts = async |port: u16| {
        timeout(ALL_PORTS_TIMEOUT, dial(SocketAddr::from((addr, port))))
            .await
            .is_ok_and(|stream| stream.is_ok())
    };
    let receives = |port: u16| pid().is_some_and(|pid| has_udp_socket(pid, port));
    let all = async {
        for &port in &ports {
            let needs_udp = published.iter().any(|it| it.target == port && it.udp);
            let needs_tcp = published.iter().any(|it| it.target == port && !it.udp);
            loop {
                let is_open = match (needs_tcp, needs_udp) {
                    (true, true) => receives(port) && accepts(port).await,
                    (true, false) => accepts(port).await,
                    (false, true) => receives(port),
                    (false, false) => accepts(port).await || receives(port),
                };
                if is_open {
                    break;
                }
                pause(MAX_CONNECT_INTERVAL).await;
            }
        }
    };
    let one = async {
        loop {
            for port in &ports {
                if accepts(*port).await || receives(*port) {
                    return;
                }
            }
            pause(ALL_PORTS_TIMEOUT).await;
        }
    };
    match needed {
        PortsNeeded::AllThenOne if timeout(ALL_PORTS_TIMEOUT, all).await.is_ok() => {}
        PortsNeeded::AllThenOne | PortsNeeded::One => one.await,
        PortsNeeded::OneThenNone => _ = timeout(ALL_PORTS_TIMEOUT, one).await,
    }
}

/// Whether a UDP socket has this local port in the network of a process (proc_net(5)).
fn has_udp_socket(pid: i32, port: u16) -> bool {
    let sockets = |table: &str| socket_table::read(&format!("/proc/{pid}/net/{table}"));
    sockets("udp").chain(sockets("udp6")).any(|socket| socket.port == port)
}

/// Checks a port once.
async fn once(health: &Health, to: SocketAddr) -> Attempt {
    let most = Duration::from_millis(health.timeout_ms);
    let ms = health.timeout_ms;
    let Probe::Http { http, host, .. } = &health.probe else {
        return match timeout(most, dial(to)).await {
            Ok(Ok(_)) => Attempt::new(true, format!("{to} accepts connections")),
            Ok(Err(why)) => Attempt::new(false, format!("no connection to {to}: {why}")),
            Err(_) => Attempt::new(false, format!("no connection to {to} within {ms} ms")),
        };
    };
    let get = Get { to, host: host.as_deref(), path: http, user_agent: "covey-health" };
    let status = async { get.status().await.map(|status| status.as_u16()) };
    match timeout(most, status).await {
        Ok(Ok(status @ (400 | 403 | 421))) if host.is_none() => Attempt::new(
            false,
            format!("GET http://{to}{http} answered {status} (does the check need a `host`?)"),
        ),
        Ok(Ok(status)) => {
            let text = format!("GET http://{to}{http} answered {status}");
            Attempt { has_no_path: status == 404, ..Attempt::new((200..400).contains(&status), text) }
        }
        Ok(Err(why)) => Attempt::new(false, format!("GET http://{to}{http} failed: {why}")),
        Err(_) => Attempt::failed(
            CheckFailure::Timeout,
            format!("GET http://{to}{http} did not answer within {ms} ms"),
        ),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    fn health() -> Health {
        Health {
            probe: Probe::Http { http: "/healthz".into(), port: "http".into(), host: None },
            interval_ms: 1,
            timeout_ms: 300,
            failures: 3,
            start_ms: 0,
            start_interval_ms: None,
        }
    }

    /// Serves the given responses, one for each connection. An empty one never ends.
    async fn server(answers: Vec<&'static str>) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            let mut kept = Vec::new();
            for answer in answers {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut request = [0; 512];
                let n = stream.read(&mut request).await.unwrap();
                assert!(request[..n].starts_with(b"GET /healthz HTTP/1.1\r\n"));
                stream.write_all(answer.as_bytes()).await.unwrap();
                if answer.is_empty() {
                    kept.push(stream);
                }
            }
            std::future::pending::<()>().await;
        });
        address
    }

    #[tokio::test]
    async fn a_port_is_awaited_in_the_protocol_that_it_has() {
        let udp = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let udp_port = udp.local_addr().unwrap().port();
        let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let tcp_port = tcp.local_addr().unwrap().port();
        let published = |target, udp| Published { port: 1, udp, address: None, target };
        let opens = async |published: &[Published], limit_ms: u64| {
            let pid = || i32::try_from(std::process::id()).ok();
            let ports = vec![udp_port, tcp_port];
            let open =
                until_open(Ipv4Addr::LOCALHOST, ports, published, PortsNeeded::AllThenOne, pid, || false);
            timeout(Duration::from_millis(limit_ms), open).await.is_ok()
        };
        assert!(opens(&[], 5000).await);
        assert!(opens(&[published(udp_port, true), published(tcp_port, false)], 5000).await);
        assert!(!opens(&[published(udp_port, true), published(udp_port, false)], 100).await);
        assert!(!opens(&[published(tcp_port, true)], 100).await);
    }

    const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";

    #[tokio::test]
    async fn says_what_it_saw_and_of_successes_in_a_row_the_first() {
        let no = "HTTP/1.1 500 No\r\ncontent-length: 0\r\n\r\n";
        let to = server(vec![OK, OK, no, "nonsense\r\n\r\n", ""]).await;
        let mut seen = Vec::new();
        watch(health(), Target::Port(to), Begin::Starting, |Attempt { ok, text, .. }| {
            seen.push((ok, text.replace(&to.to_string(), "TO")));
            seen.len() < 4
        })
        .await;
        assert_eq!(seen[0], (true, "GET http://TO/healthz answered 200".to_string()));
        assert_eq!(seen[1], (false, "GET http://TO/healthz answered 500".to_string()));
        let nonsense = "GET http://TO/healthz failed: it does not respond with HTTP: \"nonsense\"";
        assert_eq!(seen[2], (false, nonsense.to_string()));
        let hung = "GET http://TO/healthz did not answer within 300 ms";
        assert_eq!(seen[3], (false, hung.to_string()));
    }

    #[tokio::test]
    async fn what_was_good_is_checked_no_faster_and_its_first_success_is_no_news() {
        let no = "HTTP/1.1 503 No\r\n\r\n";
        let to = server(vec![OK, no, no]).await;
        let patient = Health { interval_ms: 200, timeout_ms: 60_000, ..health() };
        let mut seen = Vec::new();
        let begun = Instant::now();
        watch(patient, Target::Port(to), Begin::Healthy, |Attempt { ok, .. }| {
            seen.push((ok, begun.elapsed() >= Duration::from_millis(200 * (seen.len() as u64 + 1))));
            seen.len() < 2
        })
        .await;
        assert_eq!(seen, [(false, true), (false, true)]);
    }

    #[tokio::test]
    async fn the_additional_checks_at_the_start_add_no_failures() {
        let no = "HTTP/1.1 503 No\r\n\r\n";
        let to = server(vec![no, no, no, no, OK]).await;
        let rare = Health { interval_ms: 3_600_000, timeout_ms: 60_000, ..health() };
        let mut seen = Vec::new();
        watch(rare, Target::Port(to), Begin::Starting, |Attempt { ok, .. }| {
            seen.push(ok);
            !ok
        })
        .await;
        assert_eq!(seen, [false, true]);
    }

    #[tokio::test]
    async fn a_program_that_refuses_other_hosts_passes_a_check_that_names_its_own() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let to = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = Vec::with_capacity(512);
                stream.read_buf(&mut request).await.unwrap();
                let is_own = String::from_utf8(request).unwrap().contains("\r\nhost: shop.example\r\n");
                stream.write_all(if is_own { OK.as_bytes() } else { b"HTTP/1.1 400\r\n\r\n" }).await.unwrap();
            }
        });
        for (host, end) in [(None, "need a `host`?)"), (Some("shop.example"), "answered 200")] {
            let probe = Probe::Http { http: "/".into(), port: "http".into(), host: host.map(String::from) };
            let Attempt { ok, text, .. } = once(&Health { probe, timeout_ms: 60_000, ..health() }, to).await;
            assert!(ok == host.is_some() && text.ends_with(end), "{text}");
        }
    }

    #[tokio::test]
    async fn a_port_is_open_or_not() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let to = listener.local_addr().unwrap();
        for (probe, word) in [
            (Probe::Tcp { tcp: "http".into() }, "no connection"),
            (Probe::Http { http: "/".into(), port: "http".into(), host: None }, "refused"),
        ] {
            let health = Health { probe, ..health() };
            if word == "no connection" {
                let Attempt { ok, text, .. } = once(&health, to).await;
                assert_eq!((ok, text), (true, format!("{to} accepts connections")));
            }
            let nobody = "127.0.0.1:1".parse().unwrap();
            let Attempt { ok, text, .. } = once(&health, nobody).await;
            assert!(!ok && text.contains(word), "{text}");
        }
    }

    #[test]
    fn of_a_commands_output_the_last_line_is_shown() {
        let curl = "  % Total    % Received\n\r  0  0\rcurl: (22) error: 400\n\n";
        assert_eq!([curl, ""].map(last_line), ["curl: (22) error: 400", ""]);
    }

    #[test]
    fn a_udp_socket_is_seen_while_it_is_open() {
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let pid = std::process::id() as i32;
        let port = socket.local_addr().unwrap().port();
        assert!(has_udp_socket(pid, port));
        assert!(!has_udp_socket(pid, 1));
    }
}
