//! `make soak`: five hosts with a random fault each minute, while updates, drains and batch jobs go on all the time. Nothing that
//! was acknowledged may be lost, no request may fail unless its machine did, and no process may grow.

mod fault;
mod growth;
mod promises;
mod work;

use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use test_vms::Result;
use test_vms::random::Random;
use test_vms::steady_load::Connections;
use test_vms::threads::joined;

use super::{agent_config, setting};
use crate::scenarios::fixture::Cell;
use fault::Fault;
use growth::Growth;
use work::{SERVICES, Work};

/// The host whose agent is never killed, so that one agent runs for the whole time. All other faults hit it too.
const SURVIVOR: &str = "h1";
const MEMORY_BYTES: u64 = 4 << 30;
/// The services request 6.3 cores in total, so no node is ever full. A full node would block an update with
/// `start_first = true`.
const CONFIG: &str = "capacity = { cpu = 8 }\n";
/// `make long` runs this many minutes; `make soak` sets the variable `MINUTES`.
const DEFAULT_MINUTES: u32 = 3;
const MINUTE: Duration = Duration::from_secs(60);
/// The request rate of each host that the fault leaves connected.
const REQUESTS_PER_SECOND: u32 = 25;
/// A request that began this long before or after its machine failed may have been on that machine.
const IN_FLIGHT: Duration = Duration::from_millis(500);

/// What the clients have seen.
#[derive(Default)]
struct Requests {
    sent: u64,
    /// Requests that were connected when a machine was powered off or partitioned.
    interrupted: usize,
    lost: usize,
    slowest: Duration,
}

/// The variable `MINUTES` sets the number of faults, and `SEED` selects them.
#[test]
#[ignore = "slow: run by make long"]
fn random_faults_lose_no_change_and_no_request() {
    let minutes = setting("MINUTES").unwrap_or(DEFAULT_MINUTES);
    let seed = setting("SEED").unwrap_or_else(|| std::process::id().into());
    let agent_config = agent_config(CONFIG);
    let cell = Cell::with_lab("long-soak", 5, |config| {
        config.limits.memory_bytes = MEMORY_BYTES;
        config.agent_config = Some(agent_config.path().to_owned());
    });
    println!(
        "  SEED={seed}; the logs of the agents are in {}",
        test_vms::lab::directory(cell.name()).display()
    );
    let work = Work::prepare(&cell);
    let servers = SERVICES.map(|service| cell.http_address(service.name));
    let mut random = Random(seed);
    let mut requests = Requests::default();
    let mut growth = Growth::default();
    let begun = Instant::now();
    let ended = scope(|threads| {
        work.start(threads, seed);
        // The scope waits for the users, so they must also be stopped after a panic.
        let ended = catch_unwind(AssertUnwindSafe(|| {
            for number in 1..=minutes {
                let fault = Fault::random(&mut random, &cell.others(&[]), &cell.placer(SURVIVOR));
                println!("  {number:3}: {fault}");
                minute(&cell, &fault, &servers, begun + MINUTE * number, &mut requests).unwrap();
                work.check();
                growth.sample(&cell);
            }
        }));
        work.stop();
        if ended.is_err() || requests.lost > 0 {
            save_state(&cell);
        }
        ended
    });
    let Requests { sent, interrupted, lost, slowest } = requests;
    println!(
        "  {lost} of {sent} requests lost, and {interrupted} on failing machines; the slowest took {slowest:?}"
    );
    let growing = growth.growing();
    joined(ended);
    work.finish();
    assert!(lost == 0 && sent > 0, "{lost} of {sent} requests were lost");
    assert!(growing.is_empty(), "these processes grow: {growing:?}");
}

/// Writes what each host knows into a file, since the lab is removed with its logs.
fn save_state(cell: &Cell) {
    let mut text = std::fs::read_to_string("/proc/pressure/io").unwrap_or_default();
    for host in cell.hosts().unwrap_or_default() {
        for verb in ["nodes", "doctor", "events"] {
            let said = cell.covey(&host, &[verb]).unwrap_or_else(|why| why.to_string());
            text += &format!("--- {host}: covey {verb}\n{said}\n");
        }
        text += &std::fs::read_to_string(cell.dir(&host).join("agent.log")).unwrap_or_default();
    }
    let path = test_vms::lab::directory(cell.name()).with_extension("log");
    match std::fs::write(&path, text) {
        Ok(()) => println!("  the state of the cell and the logs of its agents are in {}", path.display()),
        Err(why) => println!("  cannot write {}: {why}", path.display()),
    }
}

/// One fault and the recovery from it, with clients. Fails if the cell does not become whole again, or an agent has ended.
fn minute(
    cell: &Cell,
    fault: &Fault,
    servers: &[SocketAddr],
    end: Instant,
    requests: &mut Requests,
) -> Result<()> {
    let mut clients = Vec::new();
    for host in cell.hosts()?.into_iter().filter(|host| !fault.disconnects(host)) {
        clients.push((cell.clients(&host, servers, REQUESTS_PER_SECOND, Connections::New), host));
    }
    sleep(Duration::from_secs(2));
    let from = Instant::now() - IN_FLIGHT;
    fault.begin(cell)?;
    let failing = from..Instant::now() + IN_FLIGHT;
    sleep(fault.lasts);
    fault.end(cell)?;
    cell.wait_whole();
    sleep(end.saturating_duration_since(Instant::now()));
    for (load, host) in clients {
        let outcome = load.stop();
        let (interrupted, lost): (Vec<_>, Vec<_>) = outcome.failed.iter().partition(|request| {
            fault.disconnects(&fault.host) && request.connected && failing.contains(&request.sent)
        });
        if let (Some(first), Some(last)) = (lost.first(), lost.last()) {
            println!("       LOST {} requests from {host}: {first} … {last}", lost.len());
        }
        requests.sent += outcome.requests;
        requests.interrupted += interrupted.len();
        requests.lost += lost.len();
        requests.slowest = requests.slowest.max(outcome.slowest);
    }
    Ok(())
}
