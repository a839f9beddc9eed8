//! Measures fio and PostgreSQL on a mirrored volume, alternately with the same task on a plain volume of the same node.

use serde_json::Value;
use test_vms::image::ImageLayout;
use test_vms::jobs::items;
use test_vms::programs::servers::postgres_image;
use test_vms::{Error, Result, scratch};

use super::{Cell, lab_config, wait};
use crate::measure::samples::Paired;
use crate::measure::storage::{FIO_SYNCED_WRITES, fio_image, fio_write_statistic, pgbench_rate};
use crate::report::{Row, Unit, number};

const MIN_FIO_RATIO: f64 = 0.45;
const MIN_PGBENCH_RATIO: f64 = 0.75;

/// A mirror needs three nodes to fail over.
const HOSTS: u32 = 3;
const HOST_DISK_BYTES: u64 = 8 << 30;
/// The host of both tasks.
const PRIMARY: &str = "h1";
/// The names of the two jobs.
const MIRRORED: &str = "mirrored";
const PLAIN: &str = "plain";

const FIO_TASK: &str = "command = ['sleep', '86400']\nsettle = '0s'\n";
const FIO_STREAMING_WRITES: &str =
    "fio --name=stream --filename=/data/stream --size=256M --rw=write --bs=1M --fdatasync=32";
/// Marks the file's blocks as unwritten, as they are in a new file of fio. A new file would sometimes get other blocks,
/// and the first write to a block takes twice as long, because the disks of a lab are sparse files.
const RESET_STREAM: &str = "fallocate --zero-range --length 256M /data/stream";
/// A stream takes less than a second, so its rate varies more than that of the synced writes.
const STREAMS_PER_ROUND: usize = 2;
/// Ends the synced writes before they have covered their file.
const SYNCED_SECONDS: u32 = 2;

const POSTGRES_TASK: &str = "settle = '0s'\nenv = { PGUSER = 'postgres', PGDATA = '/data/postgres' }\n\
                             ready = { command = ['pg_isready', '-q'] }\n";
/// With a scale below the number of clients, they would mostly wait for each other's row locks.
const PGBENCH_SCALE: u32 = 10;
const PGBENCH_WARM_UP_SECONDS: u32 = 1;
const PGBENCH_SECONDS: u32 = 3;

/// A cell with the jobs [`MIRRORED`] and [`PLAIN`], which differ only in their volume at `/data`.
struct Twins {
    cell: Cell,
}

pub(crate) fn fio(rounds: usize) -> Result<Vec<Row>> {
    let twins = Twins::start(&fio_image(), FIO_TASK)?;
    twins.prepare(&format!("{FIO_SYNCED_WRITES} --create_only=1"))?;
    let synced = twins.compare("synced writes per second", rounds, |job| {
        let fio = format!("{FIO_SYNCED_WRITES} --runtime={SYNCED_SECONDS} --output-format=json");
        fio_write_statistic(&twins.exec(job, &fio)?, "iops")
    })?;
    let stream = format!("{FIO_STREAMING_WRITES} --output-format=json && {RESET_STREAM}");
    twins.prepare(&stream)?;
    let streaming = twins.compare("streaming writes in MB/s", rounds * STREAMS_PER_ROUND, |job| {
        Ok(fio_write_statistic(&twins.exec(job, &stream)?, "bw_bytes")? / 1e6)
    })?;
    Ok(vec![
        row("synced writes of 8 KiB per second on a mirrored volume", &synced, Unit::Count)
            .ratio_at_least(MIN_FIO_RATIO)
.headline("Mirror: synced writes/s")
            .note("Both copies share one disk and the machine's cores, and there is no network delay between them."),
        row("streaming writes on a mirrored volume", &streaming, Unit::MegabytesPerSecond)
            .ratio_at_least(MIN_FIO_RATIO).headline("Mirror: streaming writes"),
    ])
}

pub(crate) fn pgbench(rounds: usize) -> Result<Vec<Row>> {
    let twins = Twins::start(&postgres_image(), POSTGRES_TASK)?;
    twins.prepare(&format!("pgbench --initialize --quiet --scale={PGBENCH_SCALE} && psql -c checkpoint"))?;
    let seconds = PGBENCH_WARM_UP_SECONDS + PGBENCH_SECONDS;
    let script = format!("pgbench --no-vacuum --client=8 --progress=1 --time={seconds} 2>&1");
    let rates = twins.compare("transactions per second", rounds, |job| {
        pgbench_rate(&twins.exec(job, &script)?, PGBENCH_WARM_UP_SECONDS)
    })?;
    let what = "transactions per second of pgbench with eight clients on a mirrored volume";
    Ok(vec![
        row(what, &rates, Unit::Count)
            .ratio_at_least(MIN_PGBENCH_RATIO)
            .headline("Mirror: pgbench commits/s"),
    ])
}

fn row(what: &str, rates: &Paired, unit: Unit) -> Row {
    Row::new(what, rates.covey.median(), unit).against("a plain volume", rates.other.median())
}

impl Twins {
    /// Starts both jobs, and waits until the copies are in sync. `task_keys` are further keys of their tasks.
    fn start(image: &ImageLayout, task_keys: &str) -> Result<Self> {
        let mut config = lab_config(HOSTS)?;
        config.limits.disk_bytes = HOST_DISK_BYTES;
        let twins = Self { cell: Cell::create(&config, scratch()?)? };
        twins
            .cell
            .covey(PRIMARY, &["image", "load", &image.path().to_string_lossy(), "--name", &image.name])?;
        // The mirrored job cannot require its node, because the secondary's node must fit its constraints too.
        for (name, constraint, volume_keys) in
            [(MIRRORED, "prefer", ", copies = 2, size = '2GiB'"), (PLAIN, "require", "")]
        {
            let job = format!(
                "name = '{name}'\nband = 'production'\n{constraint} = ['node={PRIMARY}']\n\
                 [task]\nimage = '{}'\ncpu = {{ min = 1, max = 2 }}\nmemory = '1GiB'\n{task_keys}\
                 volumes = [{{ name = 'data', path = '/data'{volume_keys} }}]\n",
                image.name
            );
            twins.cell.submit(PRIMARY, "job.toml", &job, &["--wait", "--timeout", "180s"])?;
        }
        wait("the copies are in sync", || twins.require_in_sync().map_err(String::from))?;
        Ok(twins)
    }

    /// Runs a shell script in both tasks.
    fn prepare(&self, script: &str) -> Result<()> {
        [MIRRORED, PLAIN].into_iter().try_for_each(|job| self.exec(job, script).map(drop))
    }

    /// Runs a shell script in the task of a job, and returns its output. The volume is then flushed, so that its
    /// dirty pages do not disturb the next measurement.
    fn exec(&self, job: &str, script: &str) -> Result<String> {
        let script = format!("{script} && sync --file-system /data");
        self.cell.covey(PRIMARY, &["exec", &format!("{job}/0"), "--", "sh", "-c", &script])
    }

    /// Measures both jobs in turn. `rate` is called with the name of a job.
    fn compare(&self, what: &str, rounds: usize, rate: impl Fn(&str) -> Result<f64>) -> Result<Paired> {
        let mut rates = Paired::default();
        for _ in 0..rounds {
            self.require_in_sync()?;
            let mirrored = rate(MIRRORED)?;
            self.require_in_sync()?;
            let plain = rate(PLAIN)?;
            println!("  ({what}: {} mirrored, {} plain)", number(mirrored), number(plain));
            rates.covey.push(mirrored);
            rates.other.push(plain);
        }
        Ok(rates)
    }

    /// A primary that writes alone would be faster than a mirror.
    fn require_in_sync(&self) -> Result<()> {
        let volumes = items(self.cell.json(PRIMARY, &["volume", "ls"])?);
        let is_in_sync =
            |volume: &Value| volume["mirror"]["state"] == "in_sync" && volume["mirror"]["primary"] == PRIMARY;
        if volumes.iter().any(is_in_sync) {
            return Ok(());
        }
        Err(Error::Missing(format!("the mirror is not in sync with its primary on {PRIMARY}: {volumes:?}")))
    }
}
