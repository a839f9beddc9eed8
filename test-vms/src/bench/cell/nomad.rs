//! covey beside Nomad. Each measurement is written once, for a [`System`]. The systems run one after the other on
//! equal hosts, so that neither slows the other down.

mod covey;
pub(crate) mod faults;
mod observer;
mod overhead;
mod update;

use std::thread::sleep;
use std::time::{Duration, Instant};

use test_vms::Result;

use crate::cell::{Cell, HOSTS};
use crate::measure::samples::Samples;
use crate::peers::system::{HOST_LIMITS, Kind, System};
use crate::peers::{Heartbeat, Nomad};
use crate::report::{Row, Unit, attempt, number};
use covey::{Covey, MIN_UNLIMITED_CPU_MILLI};
use observer::Observer;
use overhead::Overhead;

/// The goal for each time and memory figure, as a share of Nomad's.
const MAX_RATIO: f64 = 0.25;
/// covey's own goals on five hosts, with private networks and health checks.
const MAX_ONE_HEALTHY_SECONDS: f64 = 0.37;
const MAX_MANY_HEALTHY_SECONDS: f64 = 0.5;

const SERVICE_TASKS: usize = 50;
/// Ten batch tasks fit on a host.
const BATCH_CPU_MILLI: u64 = HOST_LIMITS.cpu_milli / 10;
/// Lets a system finish the removal of the previous job.
const PAUSE: Duration = Duration::from_millis(500);

/// The amount of work. A small count shortens all measurements, for a quick trial.
struct Work {
    hosts: u32,
    batch_tasks: usize,
    service_tasks: usize,
    /// How often the quick measurements are repeated.
    rounds: usize,
    idle_time: Duration,
    /// Whether the system is also measured without tasks. For five hosts, [`idle`] does that.
    includes_empty: bool,
}

impl Work {
    fn new(hosts: u32, count: usize) -> Self {
        Self {
            hosts,
            batch_tasks: count,
            service_tasks: count.min(SERVICE_TASKS),
            rounds: (count / 10).clamp(1, 5),
            idle_time: Duration::from_secs((count as u64 / 5).clamp(2, 20)),
            includes_empty: hosts == 1,
        }
    }

    /// The usual request, or less if the large service would not fit otherwise.
    fn service_cpu_milli(&self) -> u64 {
        let usable = u64::from(self.hosts) * HOST_LIMITS.cpu_milli * 9 / 10;
        (usable / self.service_tasks as u64).min(MIN_UNLIMITED_CPU_MILLI)
    }
}

/// The results of one system.
struct Results {
    one_seconds: f64,
    many_seconds: f64,
    batch_seconds: f64,
    empty: Overhead,
    loaded: Overhead,
    lost_requests: f64,
}

impl Results {
    const NOT_MEASURED: Self = Self {
        one_seconds: f64::NAN,
        many_seconds: f64::NAN,
        batch_seconds: f64::NAN,
        empty: Overhead::NOT_MEASURED,
        loaded: Overhead::NOT_MEASURED,
        lost_requests: f64::NAN,
    };
}

pub(crate) fn one_host(count: usize) -> Result<Vec<Row>> {
    compare(&Work::new(1, count))
}

pub(crate) fn five_hosts(count: usize) -> Result<Vec<Row>> {
    let work = Work::new(HOSTS, count);
    let mut rows = compare(&work)?;
    let mut one = f64::NAN;
    let mut many = f64::NAN;
    attempt("the private network", || {
        let cell = Cell::up(HOSTS)?;
        cell.spread_image()?;
        one = seconds_to_healthy(&cell, 1, work.rounds)?;
        many = seconds_to_healthy(&cell, work.service_tasks, work.rounds)?;
        Ok(())
    });
    let row = |what: &str, seconds: f64| {
        Row::new(format!("from the command to {what} on the private network"), seconds, Unit::Seconds)
    };
    rows.push(row("one healthy task", one).at_most(MAX_ONE_HEALTHY_SECONDS));
    rows.push(row(&format!("{} healthy tasks", work.service_tasks), many).at_most(MAX_MANY_HEALTHY_SECONDS));
    Ok(rows)
}

/// Compares five hosts without tasks for a number of seconds.
pub(crate) fn idle(seconds: usize) -> Result<Vec<Row>> {
    let peer = Nomad::installed()?;
    let measure_empty = |system: &dyn System| {
        warm_up(system, HOSTS)?;
        measure_overhead(system, Duration::from_secs(seconds as u64))
    };
    let ours = measure_empty(&Covey::up(HOSTS)?)?;
    let theirs = measure_empty(&Nomad::up(HOSTS, Heartbeat::Default)?)?;
    let [memory, cpu] = overhead_rows("without tasks", &ours, &peer, &theirs);
    Ok(vec![memory.headline("Memory of five idle nodes"), cpu.headline("CPU of five idle nodes")])
}

fn overhead_rows(load: &str, ours: &Overhead, peer: &str, theirs: &Overhead) -> [Row; 2] {
    [
        Row::new(format!("memory of the system {load}"), ours.mib, Unit::Mib)
            .against(&format!("{peer}, exec driver"), theirs.mib)
            .ratio_at_most(MAX_RATIO)
            .note("Nomad's `exec` driver runs two helper processes beside each task. Its other drivers were not measured."),
        Row::new(format!("idle CPU of the system {load}"), ours.cpu_percent, Unit::Percent)
            .against(peer, theirs.cpu_percent)
            .ratio_at_most(MAX_RATIO),
    ]
}

fn compare(work: &Work) -> Result<Vec<Row>> {
    let peer = Nomad::installed()?;
    let mut ours = Results::NOT_MEASURED;
    attempt("covey", || measure(&Covey::up(work.hosts)?, work, &mut ours));
    let mut theirs = Results::NOT_MEASURED;
    attempt(&peer, || measure(&Nomad::up(work.hosts, Heartbeat::Default)?, work, &mut theirs));
    let row = |what: &str, unit: Unit, figure: fn(&Results) -> f64| {
        Row::new(what, figure(&ours), unit).against(&peer, figure(&theirs)).ratio_at_most(MAX_RATIO)
    };
    let tasks = work.service_tasks;
    let mut many =
        row(&format!("from submission to {tasks} running tasks"), Unit::Seconds, |of| of.many_seconds);
    if work.service_cpu_milli() < MIN_UNLIMITED_CPU_MILLI {
        many = many.note("A CPU request this small is also a limit in covey, but not in Nomad.");
    }
    let mut one = row("from submission to one running task", Unit::Seconds, |of| of.one_seconds)
            .note("covey's times include the start of its command. Nomad is called through its API, without TLS or ACLs.");
    if work.hosts == HOSTS {
        one = one.headline("Start a task on five nodes");
    }
    let mut rows = vec![
        one,
        many,
        row(
            &format!("from submission to {} finished batch tasks", number(work.batch_tasks as f64)),
            Unit::Seconds,
            |of| of.batch_seconds,
        ),
    ];
    if work.includes_empty {
        rows.extend(overhead_rows("without tasks", &ours.empty, &peer, &theirs.empty));
    }
    rows.extend(overhead_rows(&format!("with {tasks} tasks"), &ours.loaded, &peer, &theirs.loaded));
    rows.push(
        Row::new("requests lost in an update", ours.lost_requests, Unit::Count)
            .at_most(0.0)
            .against(&peer, theirs.lost_requests)
            .note("covey routes a published port to private addresses. Nomad does not route, so its client looks up the healthy tasks."),
    );
    Ok(rows)
}

fn measure(system: &dyn System, work: &Work, results: &mut Results) -> Result<()> {
    let observe = |name: &str, kind: Kind, tasks: usize| Observer::new(system.lab(), "h1", name, kind, tasks);
    warm_up(system, work.hosts)?;
    if work.includes_empty {
        results.empty = measure_overhead(system, work.idle_time / 2)?;
    }

    let mut one_times = Samples::default();
    for round in 0..work.rounds {
        let one = observe(&format!("one-{round}"), Kind::Service, 1)?;
        one_times.push(time_job(system, &one)?);
        system.remove(&one.job)?;
    }
    results.one_seconds = one_times.median();
    results.lost_requests = update::lost_requests(system)? as f64;

    let mut many = observe("many", Kind::Service, work.service_tasks)?;
    many.job.cpu_milli = work.service_cpu_milli();
    results.many_seconds = time_job(system, &many)?;
    system.wait_settled(&many.job)?;
    results.loaded = measure_overhead(system, work.idle_time)?;
    system.remove(&many.job)?;

    let mut batch = observe("batch", Kind::Batch, work.batch_tasks)?;
    batch.job.cpu_milli = BATCH_CPU_MILLI;
    results.batch_seconds = time_job(system, &batch)?;
    Ok(())
}

/// Runs and removes a task on each host, because the first one unpacks the image and fills the page cache.
fn warm_up(system: &dyn System, hosts: u32) -> Result<()> {
    let first = Observer::new(system.lab(), "h1", "first", Kind::Service, hosts as usize)?;
    time_job(system, &first)?;
    system.remove(&first.job)
}

/// The seconds from the submission until all tasks of a service run, or a batch job has succeeded.
fn time_job(system: &dyn System, observer: &Observer) -> Result<f64> {
    let job = &observer.job;
    sleep(PAUSE);
    let begun = Instant::now();
    system.submit("h1", job)?;
    observer.wait_all()?;
    if job.kind == Kind::Batch {
        system.wait_settled(job)?;
    }
    let seconds = begun.elapsed().as_secs_f64();
    println!("  ({}: {seconds:.3} s for the job {}, count {})", system.name(), job.name, job.tasks);
    Ok(seconds)
}

fn measure_overhead(system: &dyn System, duration: Duration) -> Result<Overhead> {
    let overhead = Overhead::measure(system.lab(), duration)?;
    println!(
        "  ({}: {:.1} MiB and {:.2} % of a core while idle)",
        system.name(),
        overhead.mib,
        overhead.cpu_percent
    );
    Ok(overhead)
}

/// Times `covey run --wait`, through each host in turn.
fn seconds_to_healthy(cell: &Cell, tasks: usize, rounds: usize) -> Result<f64> {
    let mut times = Samples::default();
    for through in cell.hosts()?.iter().take(rounds) {
        let name = format!("s{tasks}-{through}");
        times.push(cell.run(through, &name, tasks)?.as_secs_f64());
        cell.stop(through, &name)?;
    }
    Ok(times.median())
}
