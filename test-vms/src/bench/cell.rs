//! Benchmarks of a cell. Most run on the hosts of a lab, and those of large cells simulate their nodes.

pub(crate) mod backup;
pub(crate) mod compose;
pub(crate) mod flood;
pub(crate) mod kubernetes;
pub(crate) mod mesh;
pub(crate) mod mirror;
pub(crate) mod names;
pub(crate) mod nomad;
pub(crate) mod proxy;
pub(crate) mod pull;
pub(crate) mod reclaimed;
pub(crate) mod scale;
pub(crate) mod sizing;
pub(crate) mod submissions;

use std::fs;
use std::ops::Deref;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;
use test_vms::jobs::{SMALL_LIMITS, items};
use test_vms::lab::{Lab, LabConfig};
use test_vms::node::is_live;
use test_vms::wait::{Polled, until};
use test_vms::{Error, Result, binary, scratch};

/// Prefix of the lab's name; the process ID follows.
pub(crate) const LAB_PREFIX: &str = "bench";
/// The usual number of hosts.
pub(crate) const HOSTS: u32 = 5;
/// Far longer than any operation here takes.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Poll interval for conditions without a notification.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A lab with one cell on all its hosts; removed when dropped.
pub(crate) struct Cell {
    lab: Lab,
    hosts: Vec<String>,
    files: TempDir,
}

impl Deref for Cell {
    type Target = Lab;
    fn deref(&self) -> &Lab {
        &self.lab
    }
}

impl Drop for Cell {
    fn drop(&mut self) {
        // An error cannot be returned from `drop`; `covey-lab down` removes leftovers.
        let _ = Lab::down(self.lab.name());
    }
}

impl Cell {
    /// Creates hosts and a cell with all its voters.
    pub(crate) fn up(hosts: u32) -> Result<Self> {
        Self::create(&lab_config(hosts)?, scratch()?)
    }

    /// Creates a cell with a custom lab configuration and a configuration file for all agents.
    fn configured(lab_config: LabConfig, agent_config: &str) -> Result<Self> {
        let files = scratch()?;
        let path = files.path().join("agent.toml");
        fs::write(&path, agent_config).map_err(Error::file("write", &path))?;
        Self::create(&LabConfig { agent_config: Some(path), ..lab_config }, files)
    }

    /// Creates the hosts of a custom lab configuration, and a cell. `files` holds the files of [`Cell::file`].
    pub(crate) fn create(lab_config: &LabConfig, files: TempDir) -> Result<Self> {
        let lab = Lab::create(lab_config)?;
        let cell = Self { hosts: lab.hosts()?, lab, files };
        cell.form_cell()?;
        Ok(cell)
    }

    /// The PID of a host's agent.
    fn agent(&self, host: &str) -> Result<i32> {
        self.agent_pid(host)?.ok_or_else(|| Error::NoAgent(host.to_owned()))
    }

    /// Waits until every host sees all others alive and a placer, and the cell has all its voters.
    pub(crate) fn wait_whole(&self) -> Result<()> {
        self.wait_all_alive(&self.hosts)?;
        self.hosts.first().map_or(Ok(()), |host| self.wait_tolerance(host).map(drop))
    }

    /// The name of the placer, as a host sees it.
    pub(crate) fn placer(&self, seen_by: &str) -> Result<String> {
        wait(&format!("`{seen_by}` knows the placer"), || {
            let nodes = self.nodes(seen_by)?;
            let placer = nodes.iter().find(|node| node["placer"] == true && node["state"] == "alive");
            placer.and_then(|node| node["name"].as_str()).map(str::to_owned).ok_or(format!("{nodes:?}"))
        })
    }

    /// Writes a job file for a service with `tasks` tasks, each limited to 0.1 CPUs and 128 MiB.
    pub(crate) fn job(&self, name: &str, tasks: usize) -> Result<PathBuf> {
        let text = format!(
            "name = \"{name}\"\ncount = {tasks}\n[task]\nimage = \"hello:1\"\n{SMALL_LIMITS}\
             ports = [\"http\"]\ncommand = [\"/hello\", \"--listen\", \":${{PORT_http}}\"]\n\
             health = {{ http = \"/healthz\", port = \"http\" }}\n"
        );
        self.file(&format!("{name}.toml"), &text)
    }

    /// Writes a file that all hosts can read.
    pub(crate) fn file(&self, name: &str, text: &str) -> Result<PathBuf> {
        let path = self.files.path().join(name);
        fs::write(&path, text).map_err(Error::file("write", &path))?;
        Ok(path)
    }

    /// Submits a job file's text through a host. `options` are passed to `covey run`.
    pub(crate) fn submit(&self, through: &str, name: &str, text: &str, options: &[&str]) -> Result<()> {
        let file = self.file(name, text)?.display().to_string();
        self.covey(through, &[&["run", &file], options].concat()).map(drop)
    }

    /// Submits a job through a host and waits until it is settled; returns the duration of the command.
    pub(crate) fn run(&self, through: &str, name: &str, tasks: usize) -> Result<Duration> {
        let mut covey = self.exec(through, "covey")?;
        covey.arg("run").arg(self.job(name, tasks)?).args(["--wait", "--timeout", "60s"]);
        timed(&mut covey)
    }

    /// Puts the image on each host, by running a task there.
    pub(crate) fn spread_image(&self) -> Result<()> {
        self.run("h1", "first", self.hosts.len())?;
        self.stop("h1", "first")
    }

    /// The tasks of a job, as a host lists them.
    pub(crate) fn tasks(&self, seen_by: &str, job: &str) -> Result<Vec<Value>> {
        Ok(items(self.json(seen_by, &["tasks", job])?))
    }

    /// Stops a job and waits until none of its containers exists.
    pub(crate) fn stop(&self, through: &str, job: &str) -> Result<()> {
        self.covey(through, &["stop", job])?;
        wait(&format!("all tasks of {job} have ended"), || {
            let left = self.tasks(through, job)?;
            let live: Vec<_> = left.iter().filter(|task| is_live(task)).collect();
            if live.is_empty() { Ok(()) } else { Err(format!("{live:?}")) }
        })
    }
}

/// The default configuration of a cell's lab.
pub(crate) fn lab_config(hosts: u32) -> Result<LabConfig> {
    Ok(LabConfig::new(&format!("{LAB_PREFIX}-{}", std::process::id()), hosts, binary::covey()?))
}

/// Runs a command; returns its duration if it succeeds.
pub(crate) fn timed(command: &mut Command) -> Result<Duration> {
    command.stdin(Stdio::null());
    let begun = Instant::now();
    let output = command.output().map_err(|why| Error::Missing(format!("cannot run {command:?}: {why}")))?;
    let took = begun.elapsed();
    if output.status.success() {
        return Ok(took);
    }
    let text = String::from_utf8_lossy(&output.stderr);
    Err(Error::Missing(format!("{:?} ended with {}: {}", command.get_args(), output.status, text.trim())))
}

/// Polls until `look` returns a value; `look` returns the current state as an error while the condition is false.
pub(crate) fn wait<T>(what: &str, mut look: impl FnMut() -> Polled<T>) -> Result<T> {
    until(what, TIMEOUT, POLL_INTERVAL, || Ok(look()))
}
