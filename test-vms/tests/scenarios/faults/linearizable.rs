//! Clients on all hosts change the same jobs with compare-and-set while hosts fail. The history must be
//! linearizable (Herlihy and Wing 1990): each request takes effect once, at one moment between its start and
//! its response.

mod checker;
mod client;
mod model;

use std::thread;
use std::time::Duration;

use test_vms::random::Random;

use self::client::{Clients, JOBS};
use crate::scenarios::fixture::Cell;

/// Each fault lasts until the other hosts have acknowledged this many changes.
const CHANGES_PER_FAULT: usize = 8;

#[derive(Clone, Copy, Debug)]
enum Fault {
    AgentKilled,
    Crash,
    /// On virtual machines this loses all that was not synced, on every voter.
    CrashOfAll,
    Cut,
    OneWayCut,
}

/// `ROUNDS=N` repeats the faults N times; a round has two crashes. `SEED=N` chooses the same faults again. Virtual machines
/// repeat only the crashes: the other faults are the same there as on hosts, and take minutes each.
#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn requests_take_effect_once_and_in_order_while_hosts_fail() {
    let vms = std::env::var_os("COVEY_LAB_VM").is_some();
    // The fourth host has no vote, and replaces a voter that stays away.
    let cell = Cell::new("linearizable", if vms { 3 } else { 4 });
    check_under_faults(&cell, vms);
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn requests_take_effect_once_and_in_order_between_distant_hosts() {
    check_under_faults(&Cell::with_round_trip("linearizable-far", 4, Duration::from_millis(200)), false);
}

fn check_under_faults(cell: &Cell, vms: bool) {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let seed = number("SEED").unwrap_or(u64::from(std::process::id()));
    println!("SEED={seed}");
    let all = cell.hosts().unwrap();
    let clients = Clients::new(cell, vms);
    thread::scope(|scope| {
        let _running = clients.start(scope, seed);
        let mut random = Random(seed);
        for round in 0..number("ROUNDS").unwrap_or(1) {
            let mut faults = vec![Fault::Crash, Fault::CrashOfAll];
            if round == 0 || !vms {
                faults.extend([Fault::AgentKilled, Fault::Cut, Fault::OneWayCut]);
            }
            while !faults.is_empty() {
                let fault = faults.swap_remove(random.below(faults.len() as u64) as usize);
                wait_for_changes(cell, &clients);
                let host = random.pick(&all).clone();
                // Only a placer can answer from a state that is not the newest.
                let hits_placer = matches!(fault, Fault::Cut) || random.below(3) > 0;
                inflict(cell, &clients, fault, &if hits_placer { cell.placer(&host) } else { host });
            }
        }
        cell.wait_settled("h1", &all);
    });

    cell.wait("the containers are those of the jobs as they are read in the end", || {
        let mut wanted = 0;
        for job in JOBS {
            let read = clients.read("h1", job).filter(|read| !read.stale).ok_or("no answer of a placer")?;
            wanted += if read.job.stopped { 0 } else { read.job.count };
        }
        let running: usize = all.iter().map(|host| cell.containers(host).len()).sum();
        if running as u64 == wanted { Ok(()) } else { Err(format!("{running} run, {wanted} should")) }
    });
    for job in JOBS {
        let history = clients.history(job);
        let unknown = history.iter().filter(|operation| operation.answer.is_none()).count();
        println!("{job}: {} requests, {unknown} of them without an answer", history.len());
        if let Err(why) = checker::check(&history) {
            panic!("the history of {job} is not linearizable: {why}");
        }
    }
}

/// Returns when the fault is over. The next one does not wait until the cell has settled, only until it takes changes.
fn inflict(cell: &Cell, clients: &Clients<'_>, fault: Fault, host: &str) {
    println!("{:?}: {fault:?} {host}", clients.elapsed());
    let crash = |host: &str| {
        clients.set_power(host, false);
        cell.crash(host).unwrap();
    };
    match fault {
        Fault::AgentKilled => {
            cell.kill_agent(host).unwrap();
            wait_for_changes(cell, clients);
            cell.start_agent(host).unwrap();
        }
        Fault::Crash => {
            crash(host);
            wait_for_changes(cell, clients);
            cell.boot(host, None).unwrap();
            clients.set_power(host, true);
        }
        Fault::CrashOfAll => {
            let all = cell.hosts().unwrap();
            all.iter().for_each(|host| crash(host));
            cell.power_on_all().unwrap();
            for host in &all {
                cell.start_agent(host).unwrap();
                clients.set_power(host, true);
            }
        }
        Fault::Cut | Fault::OneWayCut => {
            let others = cell.others(&[host]);
            let others: Vec<&str> = others.iter().map(String::as_str).collect();
            cell.cut(&others, &[host], matches!(fault, Fault::OneWayCut)).unwrap();
            wait_for_changes(cell, clients);
            cell.heal().unwrap();
        }
    }
}

fn wait_for_changes(cell: &Cell, clients: &Clients<'_>) {
    let until = clients.changes() + CHANGES_PER_FAULT;
    cell.wait("the cell takes changes", || match clients.changes() {
        done if done >= until => Ok(()),
        done => Err(format!("{done} of {until}")),
    });
}
