//! Measures the CPU time of an HTTPS request through a domain, beside a bare Caddy that forwards to the same task.
//!
//! All of covey's processes on the node count: its Caddy, the shim that stores the access log, the agent that reads
//! the log, and the DNS responder. Their idle usage is not subtracted. The task does not count.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use test_vms::https::{Client, request};
use test_vms::jobs::{local_address, server_job};
use test_vms::process::KillOnDrop;
use test_vms::programs::domains::{ACME_HOST, Pebble, address, caddy_program, load_caddy};
use test_vms::steady_load::enter_network;
use test_vms::threads::in_parallel;
use test_vms::usage::process_cpu;
use test_vms::{Error, Result};

use super::{Cell, TIMEOUT, wait};
use crate::measure::samples::Paired;
use crate::peers::{output, upstream_version};
use crate::report::{Row, Unit};

const MAX_RATIO: f64 = 1.2;

const HOST: &str = ACME_HOST;
const DOMAIN: &str = "example.org";
const BARE_PORT: u16 = 8443;

/// The load is 500 requests a second for three seconds, which saturates neither proxy.
const CONNECTIONS: u32 = 8;
const REQUESTS_PER_CONNECTION: u32 = 188;
const REQUEST_INTERVAL: Duration = Duration::from_millis(16);

/// The names of the processes that are not covey's. [`Site::cpu_times`] names the first one.
const BARE_CADDY: &str = "bare Caddy";
const BYSTANDERS: [&str; 2] = ["hello", "pebble"];

/// Microseconds of CPU time, by the name of the process.
type CpuTimes = BTreeMap<String, f64>;

/// A proxy's address, and a client that trusts its certificate.
struct Endpoint {
    at: SocketAddr,
    client: Client,
}

/// A node with a task that both proxies serve.
struct Site {
    domain: Endpoint,
    bare: Endpoint,
    bare_caddy: KillOnDrop,
    cell: Cell,
}

pub(crate) fn run(rounds: usize) -> Result<Vec<Row>> {
    let version = output(Command::new(caddy_program()?).arg("version"))?;
    let site = Site::start()?;
    // The first requests grow the heaps of the proxies.
    site.domain.send_load()?;
    site.bare.send_load()?;

    let mut times = Paired::default();
    for _ in 0..rounds {
        let through_domain = site.cost_of_request(&site.domain)?;
        print_split("the domain", &through_domain);
        let through_bare = site.cost_of_request(&site.bare)?;
        print_split("the bare Caddy", &through_bare);
        // Both halves of the round count, because the agent may read the access log after the last request.
        let sum = |counts: fn(&str) -> bool| -> f64 {
            let all = through_domain.iter().chain(&through_bare);
            all.filter(|(name, _)| counts(name)).map(|(_, micros)| micros).sum()
        };
        times.covey.push(sum(|name| name != BARE_CADDY && !BYSTANDERS.contains(&name)));
        times.other.push(sum(|name| name == BARE_CADDY));
    }
    Ok(vec![
        Row::new("CPU time of an HTTPS request through a domain", times.covey.median(), Unit::Microseconds)
            .against(&format!("a bare Caddy {}", upstream_version(&version)), times.other.median())
            .ratio_at_most(MAX_RATIO).headline("CPU for an HTTPS request")
            .note("covey's time includes its Caddy, the access log and the DNS responder. The bare Caddy writes no access log."),
    ])
}

fn print_split(proxy: &str, times: &CpuTimes) {
    let busy = times.iter().filter(|(_, micros)| **micros >= 0.5);
    let parts: Vec<String> = busy.map(|(name, micros)| format!("{name} {micros:.0}")).collect();
    eprintln!("  (µs for a request through {proxy}: {})", parts.join(", "));
}

impl Site {
    /// Starts the node and both proxies, and moves this thread into the node's network.
    fn start() -> Result<Self> {
        let cell = Cell::up(1)?;
        load_caddy(&cell)?;
        let (_pebble, client) = Pebble::start(&cell, &[(DOMAIN, HOST)])?;
        cell.covey(HOST, &["label", HOST, "public=true"])?;
        let job = format!("domain = '{DOMAIN}'\n{}cpu = 1\nmemory = '128MiB'\n", server_job("web", None));
        cell.submit(HOST, "web.toml", &job, &[])?;
        enter_network(cell.holder_pid(HOST)?)?;
        let domain = Endpoint { at: address(&cell, HOST, 443)?, client };
        domain.wait_until_served()?;
        let (bare_caddy, bare) = start_bare_caddy(&cell)?;
        bare.wait_until_served()?;
        Ok(Self { domain, bare, bare_caddy, cell })
    }

    /// The CPU time that the node's processes have used so far.
    fn cpu_times(&self) -> Result<CpuTimes> {
        let mut times = CpuTimes::new();
        for pid in self.cell.processes(HOST)?.into_iter().map(i32::unsigned_abs) {
            // A short-lived helper may have ended since it was listed.
            let Ok(command) = fs::read_to_string(format!("/proc/{pid}/comm")) else { continue };
            let Ok(used) = process_cpu(pid) else { continue };
            let name = if pid == self.bare_caddy.0.id() { BARE_CADDY } else { command.trim() };
            *times.entry(name.to_owned()).or_default() += used.as_secs_f64() * 1e6;
        }
        Ok(times)
    }

    /// Loads a proxy, and returns the CPU time of the node's processes for each request.
    fn cost_of_request(&self, proxy: &Endpoint) -> Result<CpuTimes> {
        let before = self.cpu_times()?;
        proxy.send_load()?;
        let mut times = self.cpu_times()?;
        for (name, micros) in &mut times {
            *micros -= before.get(name).unwrap_or(&0.0);
            *micros /= f64::from(CONNECTIONS * REQUESTS_PER_CONNECTION);
        }
        Ok(times)
    }
}

/// Starts a Caddy that has nothing but a certificate and `reverse_proxy` with its defaults.
fn start_bare_caddy(cell: &Cell) -> Result<(KillOnDrop, Endpoint)> {
    let task = local_address(&cell.json(HOST, &["task", "web/0"])?)?;
    let own = rcgen::generate_simple_self_signed([DOMAIN.to_owned()]);
    let own = own.map_err(Error::context("create a certificate"))?;
    let certificate = cell.file("bare.pem", &own.cert.pem())?;
    let key = cell.file("bare.key", &own.signing_key.serialize_pem())?;
    let config = format!(
        "{{\n admin off\n auto_https off\n}}\n\
         https://{DOMAIN}:{BARE_PORT} {{\n tls {} {}\n reverse_proxy {task}\n}}\n",
        certificate.display(),
        key.display()
    );
    let mut caddy = cell.exec(HOST, &caddy_program()?.to_string_lossy())?;
    caddy.args(["run", "--config"]).arg(cell.file("Caddyfile", &config)?);
    caddy.env("XDG_DATA_HOME", cell.files.path()).stdout(Stdio::null()).stderr(Stdio::null());
    let process = KillOnDrop(caddy.spawn().map_err(Error::context("start Caddy"))?);
    let client = Client::trusting(&own.cert.pem()).map_err(Error::context("configure TLS"))?;
    Ok((process, Endpoint { at: address(cell, HOST, BARE_PORT)?, client }))
}

impl Endpoint {
    fn wait_until_served(&self) -> Result<()> {
        wait(&format!("the proxy at {} responds", self.at), || match self.client.get(self.at, DOMAIN, "/") {
            Ok(response) if response.status == 200 => Ok(()),
            other => Err(format!("{other:?}")),
        })
    }

    /// Sends requests at a fixed rate. The connections take turns.
    fn send_load(&self) -> Result<()> {
        let begun = Instant::now();
        in_parallel(0..CONNECTIONS, |turn| self.send_requests(begun + REQUEST_INTERVAL * turn / CONNECTIONS))
    }

    /// Sends the requests of one HTTP/1.1 connection, of which the first is due at `first`.
    fn send_requests(&self, first: Instant) -> Result<()> {
        let stream = self.client.connect(self.at, DOMAIN, TIMEOUT);
        let mut stream = stream.map_err(Error::context("connect to the proxy"))?;
        for number in 0..REQUESTS_PER_CONNECTION {
            sleep((first + REQUEST_INTERVAL * number).saturating_duration_since(Instant::now()));
            let response = request(&mut stream, "GET /", DOMAIN, "User-Agent: covey-bench\r\n");
            let response = response.map_err(Error::context("send a request to the proxy"))?;
            if response.status != 200 {
                return Err(Error::Missing(format!(
                    "the proxy at {} failed a request: {response:?}",
                    self.at
                )));
            }
        }
        Ok(())
    }
}
