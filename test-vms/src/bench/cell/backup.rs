//! Benchmarks backups of a Postgres volume under constant pgbench writes, and a restore on another node.
//! restic copies the same files under the same load, although its result is not consistent. The time for
//! `restic init` is not counted, whereas covey's first backup includes that work.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use test_vms::{Error, Result, jobs::items, process::KillOnDrop, programs::servers::postgres_image, scratch};

use super::{Cell, lab_config, timed, wait};
use crate::measure::samples::{Paired, Samples};
use crate::peers::{output, unavailable};
use crate::report::{Row, Unit};

const MAX_RATIO: f64 = 1.2;
const MAX_PAUSE_MS: f64 = 1000.0;
const ROUNDS: usize = 3;
/// The size of one unit of pgbench's scale factor. `EMPTY_MIB` is the size of an empty database, which is
/// mostly write-ahead log.
const SCALE_MIB: usize = 15;
const EMPTY_MIB: usize = 100;
/// With few buffers, the file of the large table changes many times a second.
const JOB: &str = r#"name = "db"
band = "production"
prefer = ["node=h1"]
[task]
image = "postgres:17"
args = ["postgres", "-c", "shared_buffers=4MB", "-c", "max_wal_size=64MB", "-c", "min_wal_size=32MB"]
cpu = 2
memory = "2GiB"
grace = "60s"
env = { PGUSER = "postgres" }
ready = { command = ["pg_isready", "-q"] }
volumes = [{ name = "data", path = "/var/lib/postgresql/data" }]
"#;
/// pgbench uses a single client, so each transaction begins only after the previous one has committed.
const WRITER: [&str; 12] =
    ["exec", "db/0", "--", "pgbench", "-n", "-U", "postgres", "-R", "100", "-T", "3600", "-c1"];

struct Site {
    cell: Cell,
    password: String,
}

pub(crate) fn run(mib: usize) -> Result<Vec<Row>> {
    let version = output(Command::new("restic").arg("version")).map_err(unavailable("restic"))?;
    let restic = version.split(' ').take(2).collect::<Vec<_>>().join(" ");
    let mut config = lab_config(2)?;
    config.limits.disk_bytes = (2048 + 4 * mib as u64) << 20;
    let cell = Cell::create(&config, scratch()?)?;
    let site = Site { password: cell.file("password", "correct horse")?.display().to_string(), cell };
    let scale = (mib.saturating_sub(EMPTY_MIB) / SCALE_MIB).max(1);
    site.start_database(scale)?;
    let writer =
        site.cell.exec("h1", "covey")?.args(WRITER).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    let _writer = KillOnDrop(writer.map_err(Error::context("run pgbench"))?);
    site.measure(scale, &restic)
}

impl Site {
    fn start_database(&self, scale: usize) -> Result<()> {
        let cell = &self.cell;
        let image = postgres_image();
        cell.covey("h1", &["image", "load", &image.path().to_string_lossy(), "--name", &image.name])?;
        cell.submit("h1", "db.toml", JOB, &["--wait", "--timeout", "180s"])?;
        cell.covey(
            "h1",
            &["exec", "db/0", "--", "pgbench", "-iq", "-IdtGvp", "-U", "postgres", "-s", &scale.to_string()],
        )?;
        self.sql("checkpoint").map(drop)
    }

    fn sql(&self, sql: &str) -> Result<String> {
        Ok(self
            .cell
            .covey("h1", &["exec", "db/0", "--", "psql", "-U", "postgres", "-tAc", sql])?
            .trim()
            .into())
    }

    /// Times a restic command. Exit code 3 is accepted, because it means that a file was deleted while restic
    /// was reading the others.
    fn restic(&self, host: &str, store: &Path, words: &str) -> Result<Duration> {
        let script = format!(
            "restic -q --cache-dir {0}/cache -r {0}/restic -p {1} {words} || test $? = 3",
            store.display(),
            self.password
        );
        timed(self.cell.exec(host, "sh")?.args(["-c", &script]))
    }

    fn covey(&self, words: &[&str]) -> Result<Duration> {
        timed(self.cell.exec("h1", "covey")?.args(words))
    }

    /// Runs the measurements. `restic` is the peer's name and version.
    fn measure(&self, scale: usize, restic: &str) -> Result<Vec<Row>> {
        let store = self.cell.files.path().join("store");
        let restic_backup = format!("backup {}/data/volumes/root/db/0/data", self.cell.dir("h1").display());
        let mut first = Paired::default();
        let mut second = Paired::default();
        let mut backups = Vec::new();
        for _ in 0..ROUNDS {
            self.create_store(&store)?;
            for times in [&mut first, &mut second] {
                times.covey.push(self.covey(&["volume", "backup", "db/0"])?.as_secs_f64());
                times.other.push(self.restic("h1", &store, &restic_backup)?.as_secs_f64());
                // Each unit of the scale has 100,000 rows.
                self.sql(&format!(
                    "update pgbench_accounts set filler = md5(random()::text) where aid <= {scale}000"
                ))?;
                self.sql("checkpoint")?;
            }
            backups.extend(items(self.cell.json("h1", &["volume", "backups", "db/0"])?).into_iter().rev());
        }
        let last = backups.last().cloned().unwrap_or_default();
        let time = last["time"].as_str().unwrap_or_default();
        // The last transaction that had begun may not have been committed.
        let committed = self
            .sql(&format!("select count(*) - 1 from pgbench_history where mtime < timestamptz '{time}'"))?;
        self.cell.stop("h1", "db")?;
        let restores = self.restore(&store)?;
        self.check_restored(&committed)?;

        let pauses: Samples =
            backups.iter().map(|backup| backup["pause_ms"].as_f64().unwrap_or(f64::NAN)).collect();
        let mib = last["bytes"].as_u64().unwrap_or_default() >> 20;
        let row = |what: &str, times: &Paired| {
            Row::new(what, times.covey.median(), Unit::Seconds)
                .against(restic, times.other.median())
                .ratio_at_most(MAX_RATIO)
        };
        Ok(vec![
            row(&format!("backup of a busy PostgreSQL volume of {mib} MiB"), &first),
            row("the next backup, after 1 % of the rows have changed", &second),
            row("restore on another node", &restores),
            Row::new("pause of the database during a backup, worst", pauses.max(), Unit::Milliseconds)
                .at_most(MAX_PAUSE_MS),
        ])
    }

    /// Creates an empty store for covey, with an empty repository for restic in it.
    fn create_store(&self, store: &Path) -> Result<()> {
        if store.exists() {
            fs::remove_dir_all(store).map_err(Error::file("remove", store))?;
        }
        fs::create_dir(store).map_err(Error::file("create", store))?;
        self.covey(&["volume", "store", &store.to_string_lossy(), "--password-file", &self.password])?;
        self.restic("h1", store, "init").map(drop)
    }

    /// Restores the last backup on the second host. covey waits until the data is on disk, whereas restic
    /// does not.
    fn restore(&self, store: &Path) -> Result<Paired> {
        let target = self.cell.dir("h2").join("data/restic");
        let restic_restore = format!("restore latest --target {}", target.display());
        let mut times = Paired::default();
        for _ in 0..ROUNDS {
            self.covey(&["volume", "rm", "db/0", "--yes"])?;
            times.other.push(self.restic("h2", store, &restic_restore)?.as_secs_f64());
            output(
                self.cell.exec("h2", "sh")?.args(["-c", r#"rm -r "$0" && sync -f "${0%/*}""#]).arg(&target),
            )?;
            times
                .covey
                .push(self.covey(&["volume", "restore", "db/0", "--on", "h2", "--replace"])?.as_secs_f64());
        }
        Ok(times)
    }

    /// Fails unless the database starts on the second host, is consistent, and has all committed rows.
    fn check_restored(&self, committed: &str) -> Result<()> {
        self.cell.submit("h1", "db.toml", JOB, &["--wait", "--timeout", "180s"])?;
        let node = self.cell.json("h1", &["task", "db/0"])?["node"].take();
        let sums = "(select sum(delta) from pgbench_history) = (select sum(abalance) from pgbench_accounts)";
        let query = format!(
            "select count(*) >= {committed} and {committed} > 0 and {sums}, count(*) from pgbench_history"
        );
        let answer = wait("the database answers", || self.sql(&query).map_err(|why| why.to_string()))?;
        if node == "h2" && answer.starts_with("t|") {
            return Ok(());
        }
        Err(Error::Missing(format!(
            "the restored database is wrong: on {node} its check returns {answer}; {committed} rows were committed"
        )))
    }
}
