//! Scenarios that repeat an action or a fault many times. Each takes minutes, so only `make long` runs them.
//!
//! The variable `ROUNDS` replaces the default number of repetitions of each scenario.

mod agent_restarts;
mod allocs;
mod batch;
mod compose;
mod cycles;
mod domains;
mod exhausted_node;
mod false_deaths;
mod hostile_tenant;
mod log_forwarding;
mod names;
mod placer_kills;
mod rotation;
mod secrets;
mod soak;
mod strict;
mod updates;
mod whatif;

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::str::FromStr;

use serde_json::Value;
use tempfile::NamedTempFile;
use test_vms::jobs::items;
use test_vms::node::is_live;
use test_vms::steady_load::{Connections, Load, Outcome, SteadyLoad};

use crate::scenarios::fixture::Cell;

/// Clients that reach less than this share of their intended rate prove too little: the machine is too busy.
const MIN_RATE_SHARE: f64 = 0.9;

/// The number in an environment variable, if that is set and not empty.
pub(super) fn setting<T: FromStr>(name: &str) -> Option<T> {
    let text = std::env::var(name).ok().filter(|text| !text.is_empty())?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} must be a number, but is `{text}`")))
}

/// How often a scenario repeats its action.
pub(super) fn rounds(default: usize) -> usize {
    setting("ROUNDS").unwrap_or(default)
}

/// A configuration file for agents. It must outlive the cell, because hosts read it again when they boot.
fn agent_config(text: &str) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, text).unwrap();
    file
}

/// Asserts that clients have lost no request, and have kept their intended rate.
#[track_caller]
pub(super) fn assert_nothing_lost(load: &Outcome, per_second: u32) {
    assert!(
        load.failed.is_empty(),
        "{} of {} lost {}",
        load.failed.len(),
        load.requests,
        load.first_failure()
    );
    assert_rate(load.per_second, per_second);
}

#[track_caller]
fn assert_rate(reached: f64, intended: u32) {
    let is_enough = reached >= f64::from(intended) * MIN_RATE_SHARE;
    assert!(is_enough, "the clients sent only {reached:.0} of {intended} requests per second");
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

impl Cell {
    /// Waits until every host sees all others alive, and the cell has its full fault tolerance.
    fn wait_whole(&self) {
        self.wait_all_alive(&self.others(&[])).unwrap();
        self.wait_tolerance("h1").unwrap();
    }

    /// Cuts the network between a host and all others.
    fn isolate(&self, host: &str, one_way: bool) -> test_vms::Result<()> {
        let others = self.others(&[host]);
        let others: Vec<&str> = others.iter().map(String::as_str).collect();
        self.cut(&[host], &others, one_way)
    }

    /// The tasks of a job with all their fields, as h1 lists them.
    fn task_rows(&self, job: &str) -> test_vms::Result<Vec<Value>> {
        self.json("h1", &["tasks", job]).map(items)
    }

    /// Stops a job and waits until all its tasks have ended.
    fn stop(&self, job: &str) {
        self.covey("h1", &["stop", job]).unwrap();
        self.wait(&format!("all tasks of {job} have ended"), || {
            let tasks = self.task_rows(job)?;
            if tasks.iter().any(is_live) { Err(format!("{tasks:?}")) } else { Ok(()) }
        });
    }

    /// For each job of web servers, the hosts of its processes. They are read from the kernel, not from the agents.
    fn running_containers(&self) -> BTreeMap<String, Vec<String>> {
        let mut copies: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for host in self.others(&[]) {
            for pid in self.processes(&host).unwrap() {
                if let Some(job) = variable(pid, "COVEY_JOB").filter(|_| is_hello(pid)) {
                    copies.entry(job).or_default().push(host.clone());
                }
            }
        }
        copies
    }

    /// Submits a version of a job of web servers, and waits until it has replaced all tasks. `keys` are further lines of the job.
    pub(super) fn release(&self, job: &str, keys: &str, version: usize) {
        // The servers have enough CPU: a throttled program would respond late, and the clients would lose their rate.
        let text = format!(
            "name = '{job}'\nband = 'batch'\n{keys}\n[task]\nimage = 'hello:1'\ncpu = '1'\nmemory = '64MiB'\nports = ['http']\n\
             command = ['/hello', '--listen', ':${{PORT_http}}']\nenv = {{ RELEASE = '{version}' }}\n\
             health = {{ http = '/healthz', port = 'http' }}\n"
        );
        self.run("h1", &self.file(&format!("{job}.toml"), &text));
    }

    /// The address at which clients reach the port `http` of a job.
    pub(super) fn http_address(&self, job: &str) -> SocketAddr {
        SocketAddr::new(self.service_address("h1", job), 80)
    }

    /// Starts clients on a host.
    pub(super) fn clients(
        &self,
        host: &str,
        to: &[SocketAddr],
        per_second: u32,
        connections: Connections,
    ) -> SteadyLoad {
        let inside = Some(self.agent_pid(host).unwrap().expect("the host of the clients has an agent"));
        SteadyLoad::start(&Load { inside, servers: to.to_vec(), per_second, connections })
    }
}
