//! Random faults on the hosts of strict singletons. The kernel says which of their programs run, not the agents.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use test_vms::random::Random;
use test_vms::threads::in_background;
use test_vms::{Error, Result};

use super::{is_hello, rounds, variable};
use crate::scenarios::fixture::Cell;

const LEASE: Duration = Duration::from_secs(2);
/// How much longer than its lease a singleton may be without a running copy.
const MAX_EXTRA: Duration = Duration::from_secs(3);
const SINGLETONS: u32 = 3;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    PowerLoss,
    AgentKilled,
    AgentFrozen,
    Cut,
    NotHeard,
    /// The others still see the host.
    CutFromPlacer,
}

const FAULTS: [Fault; 6] = [
    Fault::PowerLoss,
    Fault::AgentKilled,
    Fault::AgentFrozen,
    Fault::Cut,
    Fault::NotHeard,
    Fault::CutFromPlacer,
];

/// The program of a singleton.
#[derive(Clone, Debug)]
struct Writer {
    host: String,
    pid: i32,
    token: u64,
    /// When it was last seen.
    seen: Instant,
}

/// What the samples have shown.
#[derive(Default)]
struct Observed {
    /// The newest program of each index.
    writers: BTreeMap<u64, Writer>,
    twice: Vec<String>,
    old_tokens: Vec<String>,
    /// The longest time in which an index had no running copy.
    longest: Duration,
}

impl Observed {
    fn saw(&mut self, index: u64, new: Writer) {
        if let Some(old) = self.writers.get(&index).filter(|old| old.pid != new.pid) {
            // The old process is checked only after the new one has been seen.
            if is_hello(old.pid) {
                self.twice.push(format!("{old:?} and {new:?}"));
            } else if old.token >= new.token {
                self.old_tokens.push(format!("{new:?} after {old:?}"));
            }
            self.longest = self.longest.max(new.seen - old.seen);
        }
        self.writers.insert(index, new);
    }

    fn all_run(&self) -> bool {
        self.writers.values().filter(|writer| is_hello(writer.pid)).count() == SINGLETONS as usize
    }
}

fn lock(observed: &Mutex<Observed>) -> MutexGuard<'_, Observed> {
    observed.lock().unwrap_or_else(PoisonError::into_inner)
}

fn sample(cell: &Cell, observed: &Mutex<Observed>) {
    for host in &cell.others(&[]) {
        // A host without power has no processes.
        for pid in cell.processes(host).unwrap_or_default().into_iter().filter(|pid| is_hello(*pid)) {
            let number = |name| variable(pid, name)?.parse::<u64>().ok();
            if let Some((index, token)) = number("COVEY_INDEX").zip(number("COVEY_FENCING_TOKEN")) {
                lock(observed).saw(index, Writer { host: host.clone(), pid, token, seen: Instant::now() });
            }
        }
    }
}

#[test]
#[ignore = "slow: run by make long"]
fn a_strict_singleton_never_runs_twice_under_random_faults() {
    let longest = check_under_faults(&Cell::new("long-strict", 5), rounds(30));
    assert!(longest <= LEASE + MAX_EXTRA, "no copy ran for {longest:?}");
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn a_strict_singleton_never_runs_twice_on_distant_nodes() {
    let cell = Cell::with_round_trip("long-strict-far", 5, Duration::from_millis(200));
    println!("the longest time without a copy: {:.1?}", check_under_faults(&cell, rounds(10)));
}

/// Asserts that no singleton runs twice during `count` faults. Returns the longest time in which one had no copy.
fn check_under_faults(cell: &Cell, count: usize) -> Duration {
    let job = format!(
        "name = \"db\"\nband = \"batch\"\ncount = {SINGLETONS}\nsingleton = \"strict\"\nlease = \"{}s\"\n[task]\nimage = \"hello:1\"\n\
         ports = [\"http\"]\ncommand = [\"/hello\", \"--listen\", \":${{PORT_http}}\"]\n",
        LEASE.as_secs()
    );
    cell.submit("h1", &cell.file("db.toml", &job));
    let observed = Mutex::default();
    let watch = |cell, is_over: &AtomicBool| {
        while !is_over.load(Ordering::Relaxed) {
            sample(cell, &observed);
            sleep(SAMPLE_INTERVAL);
        }
    };
    in_background([cell], watch, || faults(cell, &observed, count)).1.unwrap();
    let observed = lock(&observed);
    assert!(observed.twice.is_empty(), "two copies ran at once: {:#?}", observed.twice);
    assert!(observed.old_tokens.is_empty(), "a token did not increase: {:#?}", observed.old_tokens);
    observed.longest
}

/// Causes `count` faults, one after the other.
fn faults(cell: &Cell, observed: &Mutex<Observed>, count: usize) -> Result<()> {
    let all_run = || {
        cell.wait("all singletons run", || {
            let observed = lock(observed);
            if observed.all_run() { Ok(()) } else { Err(format!("{:?}", observed.writers)) }
        })
    };
    let mut random = Random(count as u64);

    all_run();
    for _ in 0..count {
        let placer = cell.placer("h1");
        let index = random.below(u64::from(SINGLETONS));
        let Some(writer) = lock(observed).writers.get(&index).cloned() else { continue };
        let fault = *random.pick(&FAULTS);
        let is_for_placer = random.below(4) == 0;
        let host = if is_for_placer { &placer } else { &writer.host };
        let fault = if fault == Fault::CutFromPlacer && *host == placer { Fault::Cut } else { fault };
        println!("{fault:?} of {host}");
        begin(cell, fault, host, &placer)?;
        // Half of the faults last until the singleton runs elsewhere. The others end at any moment before.
        let is_long = *host == writer.host && random.below(2) == 0;
        if is_long && fault == Fault::CutFromPlacer {
            // A relay may restore the session before the lease ends, and then the singleton stays.
            sleep(LEASE + MAX_EXTRA);
        } else if is_long {
            cell.wait(&format!("db/{index} starts again after {fault:?} of {host}"), || {
                let is_new = lock(observed).writers.get(&index).is_some_and(|new| new.pid != writer.pid);
                if is_new { Ok(()) } else { Err(format!("{writer:?}")) }
            });
        } else {
            sleep(LEASE.mul_f64(random.fraction()));
        }
        end(cell, fault, host)?;
        cell.wait_whole();
        all_run();
    }
    Ok(())
}

fn begin(cell: &Cell, fault: Fault, host: &str, placer: &str) -> Result<()> {
    match fault {
        Fault::PowerLoss => cell.crash(host),
        Fault::AgentKilled => cell.kill_agent(host),
        Fault::AgentFrozen => signal_agent(cell, host, Signal::SIGSTOP),
        Fault::Cut | Fault::NotHeard => cell.isolate(host, fault == Fault::NotHeard),
        Fault::CutFromPlacer => cell.cut(&[host], &[placer], false),
    }
}

fn end(cell: &Cell, fault: Fault, host: &str) -> Result<()> {
    match fault {
        Fault::PowerLoss => cell.boot(host, None),
        Fault::AgentKilled => cell.start_agent(host),
        Fault::AgentFrozen => signal_agent(cell, host, Signal::SIGCONT),
        Fault::Cut | Fault::NotHeard | Fault::CutFromPlacer => cell.heal(),
    }
}

fn signal_agent(cell: &Cell, host: &str, signal: Signal) -> Result<()> {
    let pid = cell.agent_pid(host)?.ok_or_else(|| Error::Missing(format!("{host} has no agent")))?;
    let sent = kill(Pid::from_raw(pid), signal);
    sent.map_err(Error::context(format!("send {signal} to the agent of {host}")))
}
