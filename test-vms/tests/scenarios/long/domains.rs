//! A domain in a cell: what updates of its job and the power loss of a public node cost its clients.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use test_vms::Result;
use test_vms::domains::{ACME_HOST, Pebble, address, load_caddy};
use test_vms::https::{Client, Stream, request};
use test_vms::threads::{in_background, in_network, joined};

use crate::cell::{Cell, wait};
use crate::names::{network_of, release_with};
use crate::report::{millis, show_check};

const NAME: &str = "app.example.org";
/// The addresses of the domain. The job's three tasks run there too, so the crash hits a proxy and a task.
const PUBLIC: [&str; 3] = ["h2", "h3", "h4"];
const CRASHED: &str = "h3";
/// A short watch only makes the updates follow each other faster.
const KEYS: &str =
    "count = 3\nprefer = [\"public=true\"]\ndomain = \"app.example.org\"\nupdate.watch = \"100ms\"";
const REQUESTS_PER_SECOND: u32 = 500;
/// A lower share of that rate means that the machine is too busy for a valid result.
const MIN_RATE_SHARE: f64 = 0.9;
const CLIENTS: u32 = 24;
/// A client keeps a connection for so many requests. So there is one TLS handshake in a second.
const REQUESTS_PER_CONNECTION: u32 = 500;
/// A client tries the next address if it has no connection after this time.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// A request that got no status 200. None is repeated.
struct Failed {
    sent: Instant,
    /// Where its connection led, and when it was opened.
    connection: Option<(SocketAddr, Instant)>,
    why: String,
}

#[derive(Default)]
struct Outcome {
    latencies: Vec<Duration>,
    failed: Vec<Failed>,
}

pub(crate) fn run(count: usize) -> Result<bool> {
    let (cell, _) = Cell::up()?;
    load_caddy(&cell)?;
    let (_pebble, client) = Pebble::start(&cell, &[(NAME, PUBLIC[0])])?;
    for host in PUBLIC {
        cell.covey(ACME_HOST, &["label", host, "public=true"])?;
    }
    let servers = PUBLIC.iter().map(|host| address(&cell, host, 443)).collect::<Result<Vec<_>>>()?;
    let (inside, dead) = (network_of(&cell, ACME_HOST)?, address(&cell, CRASHED, 443)?);
    let submitted = Instant::now();
    release_with(&cell, "app", KEYS, 0)?;
    in_network(inside, || {
        let answers = |at: &SocketAddr| client.get(*at, NAME, "/").map(drop).map_err(|why| why.to_string());
        wait("the domain answers on all public nodes", || servers.iter().try_for_each(answers))
    })?;
    println!("  from `covey run` to HTTPS on {} nodes: {:.1?}", servers.len(), submitted.elapsed());

    let begun = Instant::now();
    let user = |number, end: &AtomicBool| in_network(inside, || Ok(send(&client, &servers, number, end)));
    let (outcomes, crashed) = in_background(0..CLIENTS, user, || update(&cell, count));
    let (crashed, took, mut all) = (crashed?, begun.elapsed(), Outcome::default());
    for one in outcomes {
        let one = one?;
        all.latencies.extend(one.latencies);
        all.failed.extend(one.failed);
    }
    all.latencies.sort_unstable();
    let requests = all.latencies.len() + all.failed.len();
    let was_open = |it: &Failed| it.connection.is_some_and(|(at, opened)| at == dead && opened < crashed.1);
    let (open, others): (Vec<_>, Vec<_>) =
        all.failed.into_iter().partition(|it| was_open(it) && it.sent + Duration::from_secs(1) > crashed.0);
    let at = |share: f64| all.latencies.get((all.latencies.len().saturating_sub(1) as f64 * share) as usize);
    let [p50, p99, slowest] = [0.5, 0.99, 1.0].map(|share| millis(at(share).copied().unwrap_or_default()));
    println!(
        "  {count} updates of three tasks in {took:.0?}; latency: p50 {p50}, p99 {p99}, slowest {slowest}"
    );
    println!("  {CRASHED} ({dead}) crashed from {:.1?} to {:.1?}", crashed.0 - begun, crashed.1 - begun);
    let first = others.iter().min_by_key(|it| it.sent);
    let first =
        first.map(|it| format!("; the first after {:.1?}: {}", it.sent - begun, it.why)).unwrap_or_default();
    let lost =
        format!("{} of {requests}, beside {} on connections to {CRASHED}{first}", others.len(), open.len());
    let rate = requests as f64 / took.as_secs_f64();
    let is_fast = rate >= f64::from(REQUESTS_PER_SECOND) * MIN_RATE_SHARE;
    Ok(show_check("no request failed but those open on the crashed host", others.is_empty(), &lost)
        & show_check("the clients kept their rate", is_fast, &format!("{rate:.0} a second")))
}

/// Updates the job, and crashes a host during the update in the middle. Returns when the crash began and ended.
fn update(cell: &Cell, count: usize) -> Result<(Instant, Instant)> {
    let release = |version| release_with(cell, "app", KEYS, version);
    let middle = count.div_ceil(2);
    (1..middle).try_for_each(release)?;
    let crashed = scope(|scope| {
        let crash = scope.spawn(|| {
            // The first task is being replaced then.
            sleep(Duration::from_millis(200));
            let begun = Instant::now();
            cell.crash(CRASHED).map(|_| (begun, Instant::now()))
        });
        release(middle).and(joined(crash.join()))
    })?;
    (middle + 1..=count).try_for_each(release).map(|()| crashed)
}

/// One client. It uses one address until that fails, and then the next one.
fn send(client: &Client, servers: &[SocketAddr], number: u32, end: &AtomicBool) -> Outcome {
    let gap = Duration::from_secs(1) * CLIENTS / REQUESTS_PER_SECOND;
    let (mut due, mut all) = (Instant::now() + gap * number / CLIENTS, Outcome::default());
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
        let why = match kept.as_mut().map(|(stream, _)| request(stream, "GET /", NAME, "")) {
            Some(Ok(response)) if response.status == 200 => {
                all.latencies.push(sent.elapsed());
                continue;
            }
            Some(Ok(response)) => format!("status {}", response.status),
            Some(Err(why)) => why.to_string(),
            None => "no address accepts connections".to_owned(),
        };
        let connection = kept.take().map(|(_, opened)| (servers[0], opened));
        all.failed.push(Failed { sent, connection, why: format!("{}: {why}", servers[0]) });
    }
    all
}
