//! Benchmarks of a cell on the five hosts of a lab.

pub(crate) mod alerts;
pub(crate) mod allocs;
pub(crate) mod backup;
pub(crate) mod batch;
pub(crate) mod closed;
pub(crate) mod compose;
pub(crate) mod controller;
pub(crate) mod crash;
pub(crate) mod false_deaths;
pub(crate) mod install;
pub(crate) mod kills;
pub(crate) mod placer;
pub(crate) mod previous;
pub(crate) mod pull;
pub(crate) mod reclaimed;
pub(crate) mod recover;
pub(crate) mod rotate;
pub(crate) mod secrets;
pub(crate) mod snapshot;
pub(crate) mod sql;
pub(crate) mod strict;
pub(crate) mod submissions;
pub(crate) mod submit;
pub(crate) mod system;
pub(crate) mod up;
pub(crate) mod upgrade;
pub(crate) mod whatif;

use std::collections::BTreeMap;
use std::fs;
use std::ops::Deref;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;
use test_vms::lab::{FormationTimes, Lab, LabConfig};
use test_vms::node::is_live;
use test_vms::wait::{Polled, until};
use test_vms::{Error, Result, binary, scratch};

use crate::peers::{Swarm, available};
use crate::report::Series;

/// Prefix of the lab's name; the process ID follows.
pub(crate) const LAB_PREFIX: &str = "bench";
/// Number of hosts in all benchmarks of a cell.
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
    /// Creates five hosts and a cell with all its voters.
    pub(crate) fn up() -> Result<(Self, FormationTimes)> {
        Self::create(lab_config()?, scratch()?)
    }

    /// The same with another number of hosts.
    pub(crate) fn up_with_hosts(hosts: u32) -> Result<Self> {
        Ok(Self::create(LabConfig { hosts, ..lab_config()? }, scratch()?)?.0)
    }

    /// Five hosts with a memory limit in bytes for each host, and a configuration file for all agents.
    pub(crate) fn up_with(memory: u64, config: &str) -> Result<Self> {
        let mut lab_config = lab_config()?;
        lab_config.limits.memory_bytes = memory;
        Self::configured(lab_config, config)
    }

    fn configured(lab_config: LabConfig, config: &str) -> Result<Self> {
        let files = scratch()?;
        let path = files.path().join("agent.toml");
        fs::write(&path, config).map_err(Error::file("write", &path))?;
        Ok(Self::create(LabConfig { agent_config: Some(path), ..lab_config }, files)?.0)
    }

    fn create(lab_config: LabConfig, files: TempDir) -> Result<(Self, FormationTimes)> {
        let begun = Instant::now();
        let lab = Lab::create(&lab_config)?;
        let hosts = begun.elapsed();
        let cell = Self { hosts: lab.hosts()?, lab, files };
        let times = cell.form_cell()?;
        Ok((cell, FormationTimes { hosts, ..times }))
    }

    /// The names of all hosts except one.
    pub(crate) fn others(&self, but: &str) -> Vec<&str> {
        self.hosts.iter().map(String::as_str).filter(|host| *host != but).collect()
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

    /// Writes a job file for a service with `tasks` tasks, each limited to the defaults of 0.1 CPUs and 128 MiB.
    pub(crate) fn job(&self, name: &str, tasks: usize) -> Result<PathBuf> {
        let text = format!(
            "name = \"{name}\"\ncount = {tasks}\n[task]\nimage = \"hello:1\"\n\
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

    /// Submits the text of a job file through a host. `options`: of `covey run`.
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
    fn spread_image(&self) -> Result<()> {
        self.run("h1", "first", self.hosts.len())?;
        self.stop("h1", "first")
    }

    /// The tasks of a job, as a host lists them.
    pub(crate) fn tasks(&self, seen_by: &str, job: &str) -> Result<Vec<Value>> {
        Ok(items(self.json(seen_by, &["tasks", job])?))
    }

    /// For each job, the hosts of its processes. Read from the kernel, independent of what the agents report.
    pub(crate) fn running_containers(&self) -> Result<BTreeMap<String, Vec<String>>> {
        let mut copies: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for host in &self.hosts {
            for pid in self.processes(host)? {
                if let Some(job) = variable(pid, "COVEY_JOB").filter(|_| is_hello(pid)) {
                    copies.entry(job).or_default().push(host.clone());
                }
            }
        }
        Ok(copies)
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

fn lab_config() -> Result<LabConfig> {
    Ok(LabConfig::new(&format!("{LAB_PREFIX}-{}", std::process::id()), HOSTS, binary::covey()?))
}

/// Docker Swarm on the same number of hosts; none if it is not available here.
pub(crate) fn swarm() -> Option<Swarm> {
    available("docker swarm", Swarm::up(HOSTS))
}

/// Swarm takes a minute to recover from a power loss, so it takes part only in so many rounds of those.
pub(crate) const SWARM_CRASHES: usize = 2;

/// The series for Swarm's samples; if Swarm is not available, a known result from elsewhere.
pub(crate) fn swarm_series(swarm: Option<&Swarm>, known: Duration) -> Series {
    match swarm {
        Some(swarm) => Series::new(swarm.name.clone()),
        None => Series::known_result("docker swarm", known),
    }
}

/// The items of a list document.
pub(crate) fn items(mut list: Value) -> Vec<Value> {
    match list["items"].take() {
        Value::Array(items) => items,
        _ => Vec::new(),
    }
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

/// Whether a process runs the program of the image `hello:1`.
fn is_hello(pid: i32) -> bool {
    fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line.starts_with(b"/hello"))
}

/// A variable in the environment of a process.
fn variable(pid: i32, name: &str) -> Option<String> {
    let all = fs::read_to_string(format!("/proc/{pid}/environ")).ok()?;
    all.split('\0').find_map(|entry| Some(entry.strip_prefix(name)?.strip_prefix('=')?.to_owned()))
}
