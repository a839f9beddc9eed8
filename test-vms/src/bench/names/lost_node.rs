//! Power loss of a node that runs a task of a job: new connections to the job, and open ones.

use std::io::{ErrorKind, Read as _};
use std::net::{SocketAddr, TcpStream};
use std::thread::{JoinHandle, sleep, spawn};
use std::time::{Duration, Instant};

use test_vms::Result;
use test_vms::steady_load::{Connections, enter_network};

use super::{address, network_of, release, start_load};
use crate::cell::{Cell, items, wait};
use crate::report::{millis, show_check};

const TASKS: usize = 5;
/// The longest time from the moment at which the cell knows of the loss until an open connection has ended.
const MAX_HANG: Duration = Duration::from_secs(1);
/// Enough that some lead to the lost node.
const OPEN_CONNECTIONS: usize = 40;
/// The load continues for this long after the loss is known.
const AFTERMATH: Duration = Duration::from_secs(4);

/// Loses a node that is not the placer, and then the placer.
pub(super) fn run(cell: &Cell) -> Result<bool> {
    let mut met = true;
    for which in ["not the placer", "the placer"] {
        release(cell, "spread", TASKS, 0)?;
        let placer = cell.placer("h1")?;
        let others = cell.others(&placer);
        let (victim, client) =
            if which == "the placer" { (&*placer, others[0]) } else { (others[1], others[0]) };
        println!("  power loss of a node, {which}:");
        met &= once(cell, victim, client)?;
        cell.boot(victim, None)?;
        cell.wait_whole()?;
        cell.stop(client, "spread")?;
    }
    Ok(met)
}

fn once(cell: &Cell, victim: &str, client: &str) -> Result<bool> {
    let server = address(cell, "spread")?;
    let inside = network_of(cell, client)?;
    let open: Vec<_> = (0..OPEN_CONNECTIONS).map(|_| wait_for_end(inside, server)).collect();
    let load = start_load(cell, client, server, Connections::New)?;
    sleep(Duration::from_secs(1));
    cell.crash(victim)?;
    let crashed = Instant::now();
    wait(&format!("{client} knows that the task on {victim} is lost"), || {
        let list = cell.json(client, &["endpoints", "spread"])?;
        let lost = items(list.clone()).iter().all(|endpoint| endpoint["node"] != victim);
        if lost { Ok(()) } else { Err(list.to_string()) }
    })?;
    let known = Instant::now();
    sleep(AFTERMATH);
    let load = load.stop();
    let ended: Vec<Instant> = open.into_iter().filter_map(|client| client.join().ok()?).collect();
    let last = ended.iter().max().map(|last| last.saturating_duration_since(known));
    let detail = format!(
        "{} of {OPEN_CONNECTIONS} ended, the last one {} after the loss was known ({:.1?}), goal ≤ {}",
        ended.len(),
        millis(last.unwrap_or_default()),
        known - crashed,
        millis(MAX_HANG)
    );
    let refused = load.failed.iter().filter(|request| !request.connected).count();
    let lost = format!(
        "{refused} of {}, slowest {}; {} more were being answered by the lost node",
        load.requests,
        millis(load.slowest),
        load.failed.len() - refused
    );
    Ok(show_check("no new connection failed", refused == 0, &lost)
        & show_check("open connections end", last.is_some_and(|last| last <= MAX_HANG), &detail))
}

/// Opens a connection and waits until it ends with an error. None: it has not ended while a client would wait.
fn wait_for_end(inside: i32, server: SocketAddr) -> JoinHandle<Option<Instant>> {
    spawn(move || {
        enter_network(inside).ok()?;
        let mut stream = TcpStream::connect(server).ok()?;
        stream.set_read_timeout(Some(Duration::from_secs(12))).ok()?;
        match stream.read(&mut [0]) {
            Err(why) if why.kind() != ErrorKind::WouldBlock => Some(Instant::now()),
            _ => None,
        }
    })
}
