//! Measures what the cell's network costs: the throughput and CPU time of a TCP stream between private tasks on two
//! nodes, beside the plain link and wireguard-go, and the start of a private task beside that of a host task.
//!
//! The CPU time is that of the whole machine, because the kernel handles packets outside of any process.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr},
    process::{Command, Stdio},
    time::Instant,
};

use serde_json::Value;
use test_vms::{
    Error, Result,
    debian::PackageSet,
    jobs::{SMALL_LIMITS, server_job},
    process::KillOnDrop,
    programs::domains,
    threads::in_network,
};

use super::{Cell, wait};
use crate::measure::samples::{Paired, Samples};
use crate::peers::{output, unavailable};
use crate::report::{Row, Unit, millis};

const MIN_SHARE_OF_VETH: f64 = 0.35;
const MAX_RATIO_TO_VETH: f64 = 10.0;
const MAX_RATIO_TO_WIREGUARD_GO: f64 = 1.0 / 3.0;
const MAX_START_RATIO: f64 = 1.25;
const STARTS_PER_ROUND: usize = 6;
const TRANSFER_SECONDS: &str = "3";
/// The unit of the times in `/proc/stat`.
const TICK_MS: f64 = 10.0;
const CLIENT_HOST: &str = "h1";
const SERVER_HOST: &str = "h2";
const VETH: &str = "a plain veth link";
const WIREGUARD_PORT: u16 = 51820;

/// One end of a transfer.
#[derive(Clone, Copy)]
struct End {
    /// A process in the end's network namespace.
    pid: i32,
    address: IpAddr,
}

/// The results of the transfers over one path.
#[derive(Default)]
struct Transfers {
    gigabits_per_second: Samples,
    cpu_ms_per_gigabit: Samples,
}

pub(crate) fn run(count: usize) -> Result<Vec<Row>> {
    let program = wireguard_go().map_err(unavailable("wireguard-go"))?;
    let version = output(Command::new(&program).arg("--version"))?;
    let peer = version.lines().next().unwrap_or_default().replace(" v", " ");
    let cell = Cell::up(2)?;
    cell.spread_image()?;
    let start = start_times(&cell, count * STARTS_PER_ROUND)?;

    let client_task = task_on(&cell, CLIENT_HOST)?;
    let server_task = task_on(&cell, SERVER_HOST)?;
    let client_host = host_end(&cell, CLIENT_HOST)?;
    let server_host = host_end(&cell, SERVER_HOST)?;
    let client_tunnel =
        WireGuard::start(&cell, &program, CLIENT_HOST, 1).map_err(unavailable("wireguard-go"))?;
    let server_tunnel =
        WireGuard::start(&cell, &program, SERVER_HOST, 2).map_err(unavailable("wireguard-go"))?;
    client_tunnel.add_peer(&cell, &server_tunnel)?;
    server_tunnel.add_peer(&cell, &client_tunnel)?;
    let _servers = [serve(server_task)?, serve(server_host)?];

    let mut mesh = Transfers::default();
    let mut veth = Transfers::default();
    let mut wireguard = Transfers::default();
    for _ in 0..count {
        transfer(client_task, server_task, &mut mesh)?;
        transfer(client_host, server_host, &mut veth)?;
        transfer(client_tunnel.end, server_tunnel.end, &mut wireguard)?;
    }
    let throughput = |name: &str, other: &Transfers| {
        let what = "throughput of one TCP stream between tasks on two nodes";
        Row::new(what, mesh.gigabits_per_second.median(), Unit::GigabitsPerSecond)
            .against(name, other.gigabits_per_second.median())
    };
    let cpu_time = |name: &str, other: &Transfers| {
        let what = "CPU time of a gigabit between tasks on two nodes";
        Row::new(what, mesh.cpu_ms_per_gigabit.median(), Unit::Milliseconds)
            .against(name, other.cpu_ms_per_gigabit.median())
    };
    Ok(vec![
        throughput(VETH, &veth).ratio_at_least(MIN_SHARE_OF_VETH).headline("TCP between two nodes"),
        throughput(&peer, &wireguard),
        cpu_time(VETH, &veth).ratio_at_most(MAX_RATIO_TO_VETH),
        cpu_time(&peer, &wireguard).ratio_at_most(MAX_RATIO_TO_WIREGUARD_GO),
        Row::new("from the command to a running private task", start.covey.median(), Unit::Milliseconds)
            .against("a host task", start.other.median())
            .ratio_at_most(MAX_START_RATIO),
    ])
}

/// Starts private tasks and host tasks in turn.
fn start_times(cell: &Cell, count: usize) -> Result<Paired> {
    let mut times = Paired::default();
    for round in 0..count {
        for (network, samples) in [("private", &mut times.covey), ("host", &mut times.other)] {
            let name = format!("{network}-{round}");
            let began = Instant::now();
            run_job(cell, &name, CLIENT_HOST, network)?;
            samples.push(millis(began.elapsed()));
            cell.stop(CLIENT_HOST, &name)?;
        }
    }
    Ok(times)
}

fn run_job(cell: &Cell, name: &str, host: &str, network: &str) -> Result<()> {
    let job =
        format!("require = ['node={host}']\n{}{SMALL_LIMITS}network = '{network}'\n", server_job(name, None));
    cell.submit(host, "job.toml", &job, &["--wait"])
}

/// Starts a private task, in whose network namespace iperf3 can run without the task's CPU limit.
fn task_on(cell: &Cell, host: &str) -> Result<End> {
    let name = format!("on-{host}");
    run_job(cell, &name, host, "private")?;
    let task = cell.json(host, &["task", &format!("{name}/0")])?;
    let pid = task["pid"].as_i64().and_then(|pid| i32::try_from(pid).ok());
    let address = task["address"].as_str().and_then(|address| address.parse::<IpAddr>().ok());
    match (pid, address) {
        (Some(pid), Some(address)) => Ok(End { pid, address }),
        _ => Err(Error::Missing(format!("the task has no process or no address: {task}"))),
    }
}

fn host_end(cell: &Cell, host: &str) -> Result<End> {
    Ok(End { pid: cell.agent(host)?, address: domains::address(cell, host, 0)?.ip() })
}

/// Starts an iperf3 server on all addresses of the end's network namespace.
fn serve(end: End) -> Result<KillOnDrop> {
    in_network(end.pid, || spawn(Command::new("iperf3").arg("--server")))
}

fn spawn(command: &mut Command) -> Result<KillOnDrop> {
    let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    child.map(KillOnDrop).map_err(Error::context(format!("run {command:?}")))
}

/// Sends one TCP stream, and adds its results to `transfers`. It is repeated if the server was not listening yet.
fn transfer(client: End, server: End, transfers: &mut Transfers) -> Result<()> {
    wait("iperf3 completes a transfer", || {
        let mut iperf = Command::new("iperf3");
        iperf.args(["--json", "--connect-timeout", "5000", "--time", TRANSFER_SECONDS]);
        iperf.arg("--client").arg(server.address.to_string());
        let before = busy_ms()?;
        let printed = in_network(client.pid, || output(&mut iperf))?;
        let used = busy_ms()? - before;
        let report: Value = serde_json::from_str(&printed).unwrap_or_default();
        let received = &report["end"]["sum_received"];
        let bytes = received["bytes"].as_f64().filter(|bytes| *bytes > 0.0).ok_or(printed)?;
        let gigabits = bytes * 8.0 / 1e9;
        transfers.gigabits_per_second.push(gigabits / received["seconds"].as_f64().unwrap_or(f64::NAN));
        transfers.cpu_ms_per_gigabit.push(used / gigabits);
        Ok(())
    })
}

/// The time that all CPUs have spent in programs, in the kernel and in interrupts.
fn busy_ms() -> Result<f64> {
    let stat = fs::read_to_string("/proc/stat").map_err(Error::file("read", "/proc/stat"))?;
    let ticks: Vec<f64> = stat.split_whitespace().skip(1).map_while(|field| field.parse().ok()).collect();
    match ticks[..] {
        [user, nice, system, _idle, _iowait, irq, softirq, ..] => {
            Ok((user + nice + system + irq + softirq) * TICK_MS)
        }
        _ => Err(Error::Missing("/proc/stat has no CPU times".to_owned())),
    }
}

/// The path of Debian 14's wireguard-go. The one in Debian 12 lacks the TCP and UDP offloads that make it fast.
fn wireguard_go() -> Result<String> {
    const PROGRAM: &str = "usr/bin/wireguard-go";
    let set = PackageSet::of_suite("wireguard-go-1", &[(PROGRAM, "--version")], "forky", &["wireguard-go"])?;
    Ok(set.root.join(PROGRAM).display().to_string())
}

/// wireguard-go on one host, with its default MTU.
struct WireGuard {
    host: &'static str,
    end: End,
    public_key: String,
    _process: KillOnDrop,
}

impl WireGuard {
    fn start(cell: &Cell, program: &str, host: &'static str, number: u8) -> Result<WireGuard> {
        let process = spawn(cell.exec_unlimited(host, program)?.args(["--foreground", "wg0"]))?;
        let configure = format!("wg genkey | wg set wg0 listen-port {WIREGUARD_PORT} private-key /dev/stdin");
        wait("wireguard-go accepts its key", || shell(cell, host, &configure).map_err(String::from))?;
        let address = IpAddr::from(Ipv4Addr::new(198, 51, 100, number));
        shell(cell, host, &format!("ip address add {address}/24 dev wg0 && ip link set wg0 up"))?;
        let public_key = shell(cell, host, "wg show wg0 public-key")?.trim().to_owned();
        Ok(WireGuard { host, end: End { pid: cell.agent(host)?, address }, public_key, _process: process })
    }

    fn add_peer(&self, cell: &Cell, peer: &WireGuard) -> Result<()> {
        let endpoint = domains::address(cell, peer.host, WIREGUARD_PORT)?;
        let command = format!(
            "wg set wg0 peer {} endpoint {endpoint} allowed-ips {}/32",
            peer.public_key, peer.end.address
        );
        shell(cell, self.host, &command).map(drop)
    }
}

fn shell(cell: &Cell, host: &str, script: &str) -> Result<String> {
    output(cell.exec(host, "sh")?.args(["-c", script]))
}
