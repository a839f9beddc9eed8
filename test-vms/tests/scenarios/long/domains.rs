//! How job updates and the power loss of a public node affect the clients of a domain.

use std::{
    net::SocketAddr,
    ops::Range,
    sync::atomic::{AtomicBool, Ordering},
    thread::{scope, sleep},
    time::{Duration, Instant},
};

use test_vms::{
    https::{Client, Stream, request},
    programs::domains::{ACME_HOST, Pebble, address, load_caddy},
    threads::{in_background, in_network, joined},
};

use super::{assert_rate, rounds};
use crate::scenarios::fixture::Cell;

const NAME: &str = "app.example.org";
/// The addresses of the domain. The job's three tasks run there too, so the crash hits a proxy and a task.
const PUBLIC: [&str; 3] = ["h2", "h3", "h4"];
const CRASHED: &str = "h3";
/// A short watch only makes the updates follow each other faster.
const KEYS: &str =
    "count = 3\nprefer = [\"public=true\"]\ndomain = \"app.example.org\"\nupdate.watch = \"100ms\"";
const REQUESTS_PER_SECOND: u32 = 500;
const CLIENTS: u32 = 24;
/// The number of requests for which a client reuses a connection. This gives one TLS handshake per second.
const REQUESTS_PER_CONNECTION: u32 = 500;
/// A client tries the next address if it has no connection after this time.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// A request that did not get status 200. Requests are never retried.
struct Failed {
    sent: Instant,
    /// The connection's server address, and when it was opened.
    connection: Option<(SocketAddr, Instant)>,
    /// The status, if there was a response.
    status: Option<u16>,
    why: String,
}

#[derive(Default)]
struct Outcome {
    succeeded: usize,
    failed: Vec<Failed>,
}

#[test]
#[ignore = "slow: run by make long"]
fn updates_and_a_power_loss_cost_only_the_requests_on_connections_to_the_lost_host() {
    let cell = Cell::new("long-domains", 5);
    load_caddy(&cell).unwrap();
    let (_pebble, client) = Pebble::start(&cell, &[(NAME, PUBLIC[0])]).unwrap();
    for host in PUBLIC {
        cell.covey(ACME_HOST, &["label", host, "public=true"]).unwrap();
    }
    let servers = PUBLIC.map(|host| address(&cell, host, 443).unwrap());
    let inside = cell.agent_pid(ACME_HOST).unwrap().unwrap();
    let dead = address(&cell, CRASHED, 443).unwrap();
    cell.release("app", KEYS, 0);
    cell.wait("the domain responds on all public nodes", || {
        let get = |at: &SocketAddr| client.get(*at, NAME, "/").map(drop).map_err(|why| why.to_string());
        in_network(inside, || Ok(servers.iter().try_for_each(get)))?
    });

    let begun = Instant::now();
    let user =
        |number, end: &AtomicBool| in_network(inside, || Ok(send(&client, &servers, number, end))).unwrap();
    let (outcomes, crash) = in_background(0..CLIENTS, user, || update(&cell, rounds(100)));
    let took = begun.elapsed();
    let is_recent = |request: &Failed| request.sent + Duration::from_secs(1) > crash.start;
    let was_at_proxy = |request: &Failed| {
        request.connection.is_some_and(|(at, opened)| at == dead && opened < crash.end) && is_recent(request)
    };
    // Another proxy repeats such a request, unless a replaced task has used up its one repetition
    // (PROTOCOL kept-connections).
    let was_at_task =
        |request: &Failed| request.status == Some(502) && request.sent < crash.end && is_recent(request);
    let failed = outcomes.iter().flat_map(|outcome| &outcome.failed).filter(|request| !was_at_proxy(request));
    let (at_task, failed): (Vec<_>, Vec<_>) = failed.partition(|request| was_at_task(request));
    println!("{} requests failed with the task on {CRASHED}", at_task.len());
    let lost: Vec<String> =
        failed.iter().map(|request| format!("after {:.1?}: {}", request.sent - begun, request.why)).collect();
    assert!(lost.is_empty(), "{CRASHED} crashed after {:.1?}; lost: {lost:#?}", crash.start - begun);
    let requests: usize = outcomes.iter().map(|outcome| outcome.succeeded + outcome.failed.len()).sum();
    assert_rate(requests as f64 / took.as_secs_f64(), REQUESTS_PER_SECOND);
}

/// Updates the job, and crashes a host during the update in the middle. Returns when the crash began and ended.
fn update(cell: &Cell, count: usize) -> Range<Instant> {
    let release = |version| cell.release("app", KEYS, version);
    let middle = count.div_ceil(2);
    (1..middle).for_each(release);
    let crashed = scope(|scope| {
        let crash = scope.spawn(|| {
            // The first task is being replaced then.
            sleep(Duration::from_millis(200));
            let begun = Instant::now();
            cell.crash(CRASHED).unwrap();
            begun..Instant::now()
        });
        release(middle);
        joined(crash.join())
    });
    (middle + 1..=count).for_each(release);
    crashed
}

/// One client. It uses one address until that fails, and then the next one.
fn send(client: &Client, servers: &[SocketAddr], number: u32, end: &AtomicBool) -> Outcome {
    let gap = Duration::from_secs(1) * CLIENTS / REQUESTS_PER_SECOND;
    let mut due = Instant::now() + gap * number / CLIENTS;
    let mut all = Outcome::default();
    let mut servers = servers.to_vec();
    let first = number as usize % servers.len();
    servers.rotate_left(first);
    let mut kept: Option<(Stream, Instant)> = None;
    for turn in (number * REQUESTS_PER_CONNECTION / CLIENTS..).take_while(|_| !end.load(Ordering::Relaxed)) {
        // A client that is late sends at once until it has caught up.
        sleep(due.saturating_duration_since(Instant::now()));
        due += gap;
        let sent = Instant::now();
        kept.take_if(|_| turn % REQUESTS_PER_CONNECTION == 0);
        for _ in 0..servers.len() {
            kept = kept
                .or_else(|| Some((client.connect(servers[0], NAME, CONNECT_TIMEOUT).ok()?, Instant::now())));
            if kept.is_none() {
                servers.rotate_left(1);
            }
        }
        let response = kept.as_mut().map(|(stream, _)| request(stream, "GET /", NAME, ""));
        let status = response.as_ref().and_then(|response| Some(response.as_ref().ok()?.status));
        let why = match response {
            Some(Ok(response)) if response.status == 200 => {
                all.succeeded += 1;
                continue;
            }
            Some(Ok(response)) => format!("status {}", response.status),
            Some(Err(why)) => why.to_string(),
            None => "no address accepts connections".to_owned(),
        };
        let connection = kept.take().map(|(_, opened)| (servers[0], opened));
        all.failed.push(Failed { sent, connection, status, why: format!("{}: {why}", servers[0]) });
    }
    all
}
