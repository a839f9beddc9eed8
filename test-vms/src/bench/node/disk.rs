//! Measures the commit rate of a production service, both alone and beside a batch task that uses the same disk. Also
//! measures what a batch writer loses beside an idle service. The node has default settings.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;

use test_vms::node::Node;
use test_vms::programs::servers::postgres_image;
use test_vms::{Error, Result};

use crate::measure::samples::Paired;
use crate::measure::service::running_task;
use crate::measure::storage::{FIO_SYNCED_WRITES, fio_image, fio_write_statistic, pgbench_rate};
use crate::peers::output;
use crate::report::{Row, Unit};

/// Minimum rate of a service beside a batch task, relative to the service alone.
const MIN_SERVICE_RATIO: f64 = 0.7;
/// Minimum rate of the writer beside an idle service, relative to the writer alone.
const MIN_WRITER_RATIO: f64 = 0.9;
/// The time that the node has to slow a batch task. The service's rate in this time is not counted.
const REACTION_SECONDS: u32 = 5;
/// The time that is not counted at the start of all other measurements.
const WARM_UP_SECONDS: u32 = 1;
const SERVICE_SECONDS: u32 = 4;
const WRITER_SECONDS: u32 = 2;
/// How often the writer is measured without and with an idle service, in each round.
const WRITER_PAIRS: usize = 3;

/// The major device numbers of file systems without a block device, such as tmpfs, and of loop devices.
const VIRTUAL_MAJORS: [u64; 2] = [0, 7];

/// The options that all batch tasks share.
const FIO_BATCH: &str = "fio --name=hog --directory=/data --size=512M --numjobs=2 --bs=1M --thread";
const FLUSHING_WRITES: &str = "--rw=write --fsync=256";
/// The command of a task whose work is started with `covey exec`.
const IDLE: &str = "sleep 86400";

const POSTGRES_JOB: &str = r#"name = "postgres"
band = "production"
[task]
image = "postgres:17"
settle = "0s"
env = { PGUSER = "postgres" }
ready = { command = ["pg_isready", "-q"] }
volumes = [{ name = "data", path = "/var/lib/postgresql/data" }]
"#;

/// A batch task that competes for the disk.
struct Antagonist {
    name: &'static str,
    /// Its options for fio.
    options: &'static str,
    has_goal: bool,
}

const ANTAGONISTS: [Antagonist; 4] = [
    Antagonist { name: "a batch writer that flushes", options: FLUSHING_WRITES, has_goal: true },
    Antagonist { name: "a batch writer with direct I/O", options: "--rw=write --direct=1", has_goal: true },
    // Without direct I/O, the reader could be served from the page cache.
    Antagonist { name: "a batch reader", options: "--rw=read --direct=1", has_goal: true },
    // cgroup v1 cannot charge background writeback to a task.
    Antagonist { name: "a batch writer that never flushes", options: "--rw=write", has_goal: false },
];

/// A production service.
#[derive(Clone, Copy)]
enum Service {
    Postgres,
    Fio,
}

impl Service {
    fn name(self) -> &'static str {
        match self {
            Service::Postgres => "PostgreSQL",
            Service::Fio => "fio",
        }
    }

    fn job(self) -> &'static str {
        match self {
            Service::Postgres => "postgres",
            Service::Fio => "fio",
        }
    }

    fn start(self, node: &Node) -> Result<()> {
        match self {
            Service::Postgres => node.run(self.job(), POSTGRES_JOB),
            Service::Fio => node.run(self.job(), &fio_job(self.job(), "production", IDLE)),
        }
    }

    /// Creates the files of the service in its volume.
    fn create_data(self, node: &Node) -> Result<()> {
        let script = match self {
            Service::Postgres => "pgbench --initialize --quiet --scale=10".to_owned(),
            Service::Fio => format!("{FIO_SYNCED_WRITES} --create_only=1"),
        };
        self.start(node)?;
        exec(node, self.job(), &script)?;
        node.stop(self.job())
    }

    /// Loads the service, and returns its commits per second after the first `skipped` seconds.
    fn rate(self, node: &Node, skipped: u32) -> Result<f64> {
        match self {
            Service::Postgres => {
                let seconds = skipped + SERVICE_SECONDS;
                let script = format!("pgbench --no-vacuum --client=4 --progress=1 --time={seconds} 2>&1");
                pgbench_rate(&exec(node, self.job(), &script)?, skipped)
            }
            Service::Fio => {
                let script = format!("{FIO_SYNCED_WRITES} --ramp_time={skipped} --runtime={SERVICE_SECONDS}");
                fio_writes(node, self.job(), &script, "iops")
            }
        }
    }

    /// The rate without a batch task, after the disk has written what earlier tasks left in the page cache.
    fn rate_alone(self, node: &Node) -> Result<f64> {
        flush(node)?;
        self.rate(node, WARM_UP_SECONDS)
    }

    /// The rate beside a new batch task, of which the node knows nothing yet.
    fn rate_beside(self, node: &Node, antagonist: &Antagonist) -> Result<f64> {
        let command = format!("{FIO_BATCH} {} --time_based --runtime=3600", antagonist.options);
        node.run("hog", &fio_job("hog", "batch", &command))?;
        let before = running_task(node, "hog")?;
        let rate = self.rate(node, REACTION_SECONDS)?;
        let after = running_task(node, "hog")?;
        if after["pid"] != before["pid"] {
            return Err(Error::Missing(format!("the batch task restarted during the measurement: {after}")));
        }
        node.stop("hog")?;
        Ok(rate)
    }
}

pub(crate) fn run(rounds: usize) -> Result<Vec<Row>> {
    let node = Node::start()?;
    require_real_disk(&node.data())?;
    for image in [postgres_image(), fio_image()] {
        output(node.covey(&["image", "load", "--name", &image.name]).arg(image.path()))?;
    }
    // The reader needs files whose blocks have all been written.
    node.run("hog", &fio_job("hog", "batch", IDLE))?;
    exec(&node, "hog", &format!("{FIO_BATCH} --rw=write --direct=1"))?;
    node.stop("hog")?;

    let mut rows = Vec::new();
    for service in [Service::Postgres, Service::Fio] {
        service.create_data(&node)?;
        rows.push(writer_beside_idle_service(&node, service, rounds)?);
        rows.extend(service_beside_antagonists(&node, service, rounds)?);
    }
    Ok(rows)
}

/// Compares each rate with the mean of the rates alone just before and after it, because the speed of a disk drifts.
fn service_beside_antagonists(node: &Node, service: Service, rounds: usize) -> Result<Vec<Row>> {
    service.start(node)?;
    let mut rows = Vec::new();
    let mut before = service.rate_alone(node)?;
    for antagonist in &ANTAGONISTS {
        let what = format!("commits per second of {} beside {}", service.name(), antagonist.name);
        let mut rates = Paired::default();
        for _ in 0..rounds {
            let beside = service.rate_beside(node, antagonist)?;
            let after = service.rate_alone(node)?;
            println!("  ({what}: {beside:.0}; alone {before:.0} before and {after:.0} after)");
            rates.covey.push(beside);
            rates.other.push(f64::midpoint(before, after));
            before = after;
        }
        let row = Row::new(what, rates.covey.median(), Unit::Count)
            .against("the service alone", rates.other.median());
        rows.push(if antagonist.has_goal { row.ratio_at_least(MIN_SERVICE_RATIO) } else { row });
    }
    node.stop(service.job())?;
    Ok(rows)
}

/// Measures the writer that flushes, alternately without the service and with the idle service.
fn writer_beside_idle_service(node: &Node, service: Service, rounds: usize) -> Result<Row> {
    let what = format!("a batch writer while {} is idle", service.name());
    node.run("hog", &fio_job("hog", "batch", IDLE))?;
    let mut rates = Paired::default();
    for _ in 0..rounds * WRITER_PAIRS {
        let alone = writer_rate(node)?;
        service.start(node)?;
        let beside = writer_rate(node)?;
        node.stop(service.job())?;
        println!("  ({what}: {beside:.0} MB/s; alone {alone:.0} MB/s)");
        rates.covey.push(beside);
        rates.other.push(alone);
    }
    node.stop("hog")?;
    Ok(Row::new(what, rates.covey.median(), Unit::MegabytesPerSecond)
        .against("the writer alone", rates.other.median())
        .ratio_at_least(MIN_WRITER_RATIO))
}

/// The megabytes per second of the writer that flushes.
fn writer_rate(node: &Node) -> Result<f64> {
    flush(node)?;
    let script =
        format!("{FIO_BATCH} {FLUSHING_WRITES} --ramp_time={WARM_UP_SECONDS} --runtime={WRITER_SECONDS}");
    Ok(fio_writes(node, "hog", &script, "bw_bytes")? / 1e6)
}

fn require_real_disk(data: &Path) -> Result<()> {
    let device = data.metadata().map_err(Error::file("examine", data))?.dev();
    if VIRTUAL_MAJORS.contains(&nix::sys::stat::major(device)) {
        return Err(Error::Missing(format!(
            "{} is not directly on a disk: set TMPDIR to a directory on a disk with ext4 or XFS",
            data.display()
        )));
    }
    Ok(())
}

/// A job of the fio image. Its volume has the same contents each time that the job runs.
fn fio_job(name: &str, band: &str, command: &str) -> String {
    let words: Vec<&str> = command.split(' ').collect();
    format!(
        "name = '{name}'\nband = '{band}'\n[task]\nimage = 'fio:3'\ncommand = {words:?}\nsettle = '0s'\n\
         grace = '0s'\nvolumes = [{{ name = 'files', path = '/data' }}]\n"
    )
}

/// Runs a shell script in the task of a job, and returns its output.
fn exec(node: &Node, job: &str, script: &str) -> Result<String> {
    output(&mut node.covey(&["exec", &format!("{job}/0"), "--", "sh", "-c", script]))
}

/// Writes the dirty pages of the node's file system.
fn flush(node: &Node) -> Result<()> {
    output(Command::new("sync").arg("--file-system").arg(node.data())).map(drop)
}

/// Runs fio in the task of a job, and returns a field of its statistics of writes.
fn fio_writes(node: &Node, job: &str, fio: &str, field: &str) -> Result<f64> {
    let text = exec(node, job, &format!("{fio} --time_based --group_reporting --output-format=json"))?;
    fio_write_statistic(&text, field)
}
