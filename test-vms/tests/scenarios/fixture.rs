//! The fixture of the scenarios: a cell on the hosts of a lab, with helpers to run jobs, observe tasks and wait for
//! conditions.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::{panicking, sleep};
use std::time::{Duration, Instant};

use serde_json::Value;
use test_vms::lab::{self, Lab, LabConfig, voters_of};

/// Far longer than any operation here takes on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(90);
/// The timeout for virtual machines, which are at least ten times slower.
const VM_TIMEOUT: Duration = Duration::from_secs(240);
/// Poll interval for conditions without a notification. Most polls start a `covey` process.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A cell on the hosts of a lab, removed when dropped. If the test has failed, the state of all nodes is printed first.
pub(crate) struct Cell {
    lab: Lab,
    timeout: Duration,
}

/// A task as `covey task ls` lists it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Task {
    pub(crate) index: u64,
    pub(crate) node: String,
    pub(crate) state: String,
    pub(crate) generation: Vec<u64>,
    pub(crate) pid: i64,
    pub(crate) restarts: u64,
    /// The task's own address. A task on its node's network has none.
    pub(crate) address: Option<Ipv4Addr>,
    /// The number of the port `http`.
    pub(crate) port: u16,
}

impl Task {
    /// Where a program on the task's node reaches the port `http`.
    pub(crate) fn http(&self) -> SocketAddr {
        SocketAddr::from((self.address.unwrap_or(Ipv4Addr::LOCALHOST), self.port))
    }

    /// The path with which bash on the task's node connects to the port `http`.
    pub(crate) fn bash_socket(&self) -> String {
        format!("/dev/tcp/{}/{}", self.http().ip(), self.port)
    }

    /// The PID of the task's first process, in the type that system calls take.
    pub(crate) fn process(&self) -> i32 {
        i32::try_from(self.pid).unwrap()
    }
}

impl Cell {
    /// The hosts are assigned to this many racks in turn.
    pub(crate) const RACKS: u32 = 3;

    /// Creates hosts h1, h2 … in three racks and forms one cell. They are virtual machines if `COVEY_LAB_VM` is set.
    pub(crate) fn new(story: &str, hosts: u32) -> Self {
        match std::env::var_os("COVEY_LAB_VM") {
            Some(_) => Self::with_vms(story, hosts),
            None => Self::with_namespaces(story, hosts),
        }
    }

    /// Creates a cell whose hosts are always namespaces. A scenario needs this if it enters or signals the hosts'
    /// processes itself, because a PID of a virtual machine means another process on this machine.
    pub(crate) fn with_namespaces(story: &str, hosts: u32) -> Self {
        Self::create(LabConfig::new, story, hosts, TIMEOUT)
    }

    /// Creates a cell with a memory limit for each host, in bytes.
    pub(crate) fn with_memory(story: &str, hosts: u32, memory: u64) -> Self {
        let small = |name: &str, hosts, binary| {
            let mut config = LabConfig::new(name, hosts, binary);
            config.limits.memory_bytes = memory;
            config
        };
        Self::create(small, story, hosts, TIMEOUT)
    }

    /// Creates a cell whose agents all use `text` as their configuration file.
    pub(crate) fn with_config(story: &str, hosts: u32, text: &str) -> Self {
        // Agents read it only at their start, so the hosts of such a cell cannot boot again.
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, text).unwrap();
        let agent_config = || Some(file.path().to_owned());
        let kind = |name: &str, hosts, binary| LabConfig {
            agent_config: agent_config(),
            ..LabConfig::new(name, hosts, binary)
        };
        Self::create(kind, story, hosts, TIMEOUT)
    }

    /// Creates a cell whose hosts are namespaces. `adjust` can change the lab's configuration.
    pub(crate) fn with_lab(story: &str, hosts: u32, adjust: impl Fn(&mut LabConfig)) -> Self {
        let adjusted = |name: &str, hosts, binary| {
            let mut config = LabConfig::new(name, hosts, binary);
            adjust(&mut config);
            config
        };
        Self::create(adjusted, story, hosts, TIMEOUT)
    }

    /// Creates a cell whose agents have the variables in `environment`, which consists of `NAME=value` lines.
    pub(crate) fn with_environment(story: &str, hosts: u32, environment: &str) -> Self {
        let cell = Self::without_agents(LabConfig::new, story, hosts, TIMEOUT);
        for host in cell.hosts().unwrap() {
            fs::write(cell.dir(&host).join("agent.env"), environment).unwrap();
        }
        cell.formed()
    }

    /// Creates a cell whose hosts are virtual machines.
    pub(crate) fn with_vms(story: &str, hosts: u32) -> Self {
        Self::create(LabConfig::with_vms, story, hosts, VM_TIMEOUT)
    }

    /// Creates hosts that are `round_trip` apart from each other, and then forms a cell.
    pub(crate) fn with_round_trip(story: &str, hosts: u32, round_trip: Duration) -> Self {
        let cell = Self::without_agents(LabConfig::new, story, hosts, TIMEOUT);
        cell.set_round_trip(round_trip);
        cell.formed()
    }

    /// Sets the round trip between any two hosts.
    pub(crate) fn set_round_trip(&self, round_trip: Duration) {
        // A request and its response each pass the delays of both hosts.
        let millis = u32::try_from(round_trip.as_millis() / 4).unwrap();
        for host in self.hosts().unwrap() {
            self.set_delay(&host, millis).unwrap();
        }
    }

    fn create(
        kind: impl Fn(&str, u32, PathBuf) -> LabConfig,
        story: &str,
        hosts: u32,
        timeout: Duration,
    ) -> Self {
        Self::without_agents(kind, story, hosts, timeout).formed()
    }

    fn without_agents(
        kind: impl Fn(&str, u32, PathBuf) -> LabConfig,
        story: &str,
        hosts: u32,
        timeout: Duration,
    ) -> Self {
        remove_leftovers(story);
        let name = format!("{story}-{}", std::process::id());
        let mut config = kind(&name, hosts, test_vms::binary::covey().unwrap());
        config.racks = Self::RACKS;
        config.covey_lab = env!("CARGO_BIN_EXE_covey-lab").into();
        config.progress = |what| println!("{what}");
        Self { lab: Lab::create(&config).unwrap(), timeout }
    }

    fn formed(self) -> Self {
        let times = self.form_cell().unwrap();
        println!("formed: {times:?}");
        self
    }

    /// All hosts except those in `but`.
    pub(crate) fn others(&self, but: &[&str]) -> Vec<String> {
        self.hosts().unwrap().into_iter().filter(|host| !but.contains(&host.as_str())).collect()
    }

    /// The name of the placer, as a host sees it.
    pub(crate) fn placer(&self, host: &str) -> String {
        self.wait(&format!("{host} knows the placer"), || {
            let nodes = self.nodes(host).map_err(|why| why.to_string())?;
            let placer = nodes.iter().find(|node| node["placer"] == true);
            placer.map(|node| node["name"].as_str().unwrap().to_owned()).ok_or(format!("{nodes:?}"))
        })
    }

    /// Waits until a host sees exactly the hosts in `alive` alive, one of them as placer, and the right number of
    /// voters, and until the cell can lose as many nodes as these hosts allow.
    pub(crate) fn wait_settled(&self, seen_by: &str, alive: &[String]) {
        self.wait(&format!("{seen_by} sees {alive:?} alive and the right number of voters"), || {
            let nodes = self.nodes(seen_by).map_err(|why| why.to_string())?;
            let named = |what: &dyn Fn(&Value) -> bool| -> Vec<String> {
                let mut names: Vec<String> = nodes
                    .iter()
                    .filter(|node| what(node))
                    .map(|node| node["name"].as_str().unwrap().to_owned())
                    .collect();
                names.sort();
                names
            };
            let living = named(&|node| node["state"] == "alive");
            let voters = named(&|node| node["voter"] == true);
            let placers = named(&|node| node["placer"] == true);
            let dead = voters.iter().filter(|name| !living.contains(name)).count();
            // If only two nodes remain of three voters, the dead one stays a voter: no other node can replace it.
            let right = living == alive
                && voters.len() == voters_of(alive.len() + dead)
                && (dead == 0 || (dead, alive.len()) == (1, 2))
                && placers.iter().all(|name| living.contains(name))
                && placers.len() == 1;
            if right {
                Ok(())
            } else {
                Err(format!("alive {living:?}, voters {voters:?}, placer {placers:?}"))
            }
        });
        self.wait_tolerance(seen_by).unwrap();
    }

    /// Waits until a host lists exactly these nodes, all alive.
    pub(crate) fn wait_alive(&self, host: &str, nodes: &[&str]) {
        self.wait_for_nodes(host, format!("{host} sees {nodes:?}"), |seen| {
            let alive =
                |name: &&str| seen.iter().any(|node| node["name"] == **name && node["state"] == "alive");
            seen.len() == nodes.len() && nodes.iter().all(alive)
        })
        .unwrap();
    }

    /// Writes a file into the lab's directory and returns its path.
    pub(crate) fn file(&self, name: &str, text: &str) -> String {
        let path = lab::directory(self.name()).join(name);
        fs::write(&path, text).unwrap();
        path.display().to_string()
    }

    /// Writes a job file for one web server in a band, with a grace period of one second; `keys` are further lines of
    /// its `[task]` table.
    pub(crate) fn band_job(&self, name: &str, band: &str, keys: &str) -> String {
        let text = format!(
            r#"name = "{name}"
band = "{band}"
[task]
image = "hello:1"
command = ["/hello", "--listen", ":${{PORT_http}}"]
ports = ["http"]
grace = "1s"
settle = "0s"
{keys}
"#
        );
        self.file(&format!("{name}.toml"), &text)
    }

    /// Starts one web server on a host, from which it may move. `keys` are further lines of its job file.
    pub(crate) fn start_on(&self, host: &str, name: &str, keys: &str) -> Task {
        let job = fs::read_to_string(self.web_job(name, 1)).unwrap();
        let text = format!("prefer = [\"node={host}\"]\n{keys}\n{job}");
        self.submit(host, &self.file(&format!("{name}.toml"), &text));
        self.wait_running(host, name, 1, &[host.to_owned()]).remove(&0).unwrap()
    }

    /// The address behind a job's name.
    pub(crate) fn service_address(&self, host: &str, job: &str) -> IpAddr {
        self.wait(&format!("{host} knows the address of {job}"), || {
            let follow = format!("timeout 5 covey job endpoints -f --json {job} | head -n 1");
            let found = self.run_script(host, &follow);
            let list: Value = serde_json::from_str(&found).unwrap_or_default();
            list["address"].as_str().and_then(|address| address.parse().ok()).ok_or(found)
        })
    }

    /// Writes a job file for `count` web servers and returns its path.
    pub(crate) fn web_job(&self, name: &str, count: u32) -> String {
        let text = format!(
            r#"name = "{name}"
count = {count}
[task]
image = "hello:1"
command = ["/hello", "--listen", ":${{PORT_http}}"]
cpu = "50m"
memory = "16MiB"
ports = ["http"]
health = {{ http = "/healthz", port = "http", interval = "1s", timeout = "5s" }}
"#
        );
        self.file(&format!("{name}.toml"), &text)
    }

    /// Like [`Cell::web_job`], for servers on their nodes' networks. `keys` are further lines of the job file.
    pub(crate) fn host_network_job(&self, name: &str, count: u32, keys: &str) -> String {
        let job = fs::read_to_string(self.web_job(name, count)).unwrap();
        let text = format!("{keys}\n{job}network = 'host'\n");
        self.file(&format!("{name}.toml"), &text)
    }

    /// Creates or updates a job through a host and waits until it is settled.
    pub(crate) fn run(&self, through: &str, file: &str) {
        let timeout = format!("{}s", self.timeout.as_secs());
        self.covey(through, &["run", file, "--wait", "--timeout", &timeout]).unwrap();
    }

    /// Creates or updates a job through a host; returns when the request is accepted.
    pub(crate) fn submit(&self, through: &str, file: &str) {
        self.covey(through, &["run", file]).unwrap();
    }

    /// Runs a `covey` command that must be refused; returns its output.
    pub(crate) fn refused(&self, through: &str, args: &[&str]) -> String {
        let output = self.exec(through, "covey").unwrap().args(args).output().unwrap();
        assert_eq!(output.status.code(), Some(1), "covey {args:?} on {through}: {output:?}");
        String::from_utf8_lossy(&output.stderr).into_owned() + &String::from_utf8_lossy(&output.stdout)
    }

    /// The tasks of a job, as a host lists them.
    pub(crate) fn tasks(&self, host: &str, job: &str) -> test_vms::Result<Vec<Task>> {
        let list = self.json(host, &["tasks", job])?;
        list["items"]
            .as_array()
            .unwrap()
            .iter()
            .map(|task| {
                let number = |value: &Value| value.as_u64().unwrap_or_default();
                Ok(Task {
                    index: number(&task["index"]),
                    node: task["node"].as_str().unwrap_or_default().to_owned(),
                    state: task["state"].as_str().unwrap_or_default().to_owned(),
                    generation: task["generation"].as_array().into_iter().flatten().map(number).collect(),
                    pid: task["pid"].as_i64().unwrap_or_default(),
                    restarts: number(&task["restarts"]),
                    address: task["address"].as_str().map(|address| address.parse().unwrap()),
                    port: u16::try_from(number(&task["ports"]["http"])).unwrap(),
                })
            })
            .collect()
    }

    /// Waits until the tasks of a job, as a host lists them, satisfy a condition. Returns them by index.
    pub(crate) fn wait_tasks(
        &self,
        host: &str,
        job: &str,
        what: &str,
        right: impl Fn(&[Task]) -> bool,
    ) -> BTreeMap<u64, Task> {
        self.wait(&format!("{host} lists for job {job}: {what}"), || {
            let tasks = self.tasks(host, job)?;
            if !right(&tasks) {
                return Err(format!("{tasks:#?}"));
            }
            Ok(tasks.into_iter().map(|task| (task.index, task)).collect())
        })
    }

    /// Waits until a job has exactly `count` running tasks, all on the hosts in `on`.
    pub(crate) fn wait_running(
        &self,
        seen_by: &str,
        job: &str,
        count: usize,
        on: &[String],
    ) -> BTreeMap<u64, Task> {
        self.wait_tasks(seen_by, job, &format!("{count} running on {on:?}"), |tasks| {
            let right = |task: &&Task| task.state == "running" && on.contains(&task.node);
            tasks.iter().filter(right).count() == count && tasks.len() == count
        })
    }

    /// Like [`Cell::wait_running`], and then waits until each task accepts connections on its port `http`. A task is
    /// `running` as soon as its process has started, which is before it listens.
    pub(crate) fn wait_listening(
        &self,
        seen_by: &str,
        job: &str,
        count: usize,
        on: &[String],
    ) -> BTreeMap<u64, Task> {
        let tasks = self.wait_running(seen_by, job, count, on);
        for task in tasks.values() {
            self.wait(&format!("{job}/{} listens", task.index), || {
                let mut bash = self.exec(&task.node, "/bin/bash").unwrap();
                let output = bash.args(["-c", r#"exec 3<>"$0""#, &task.bash_socket()]).output().unwrap();
                if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
            });
        }
        tasks
    }

    /// The PIDs of all web server containers on a host, read from the kernel, independent of what the agents report.
    pub(crate) fn containers(&self, host: &str) -> Vec<i64> {
        let serves = |process: &(i32, Vec<u8>)| process.1.starts_with(b"/hello\0");
        let processes = self.command_lines(host).unwrap().into_iter();
        let mut pids: Vec<i64> = processes.filter(serves).map(|(pid, _)| i64::from(pid)).collect();
        pids.sort_unstable();
        pids
    }

    /// Waits until exactly `count` containers run on all hosts together, and each belongs to a task that is listed as
    /// running.
    pub(crate) fn wait_containers(&self, seen_by: &str, job: &str, count: usize) {
        self.wait(&format!("{count} containers on all hosts, each of a listed task"), || {
            let mut real: Vec<i64> =
                self.hosts().unwrap().iter().flat_map(|host| self.containers(host)).collect();
            real.sort_unstable();
            let tasks = self.tasks(seen_by, job)?;
            let mut pids_listed: Vec<i64> =
                tasks.iter().filter(|t| t.state == "running").map(|t| t.pid).collect();
            pids_listed.sort_unstable();
            if real.len() == count && pids_listed == real {
                Ok(())
            } else {
                Err(format!("listed: {pids_listed:?}, running: {real:?}"))
            }
        });
    }

    /// Runs a shell script on a host and returns its stdout.
    pub(crate) fn run_script(&self, host: &str, script: &str) -> String {
        stdout_of(self.exec(host, "/bin/sh").unwrap().args(["-ec", script]))
    }

    /// Sends an HTTP request to a task from its own host.
    pub(crate) fn http_get(&self, task: &Task, path: &str) -> String {
        let script = r#"exec 3<>"$0"; printf 'GET %s HTTP/1.0\r\n\r\n' "$1" >&3; cat <&3"#;
        let mut bash = self.exec(&task.node, "/bin/bash").unwrap();
        stdout_of(bash.args(["-c", script, &task.bash_socket(), path]))
    }

    /// Polls until `look` returns a value. Panics after the timeout, with the last state.
    pub(crate) fn wait<T>(&self, what: &str, mut look: impl FnMut() -> Result<T, String>) -> T {
        let until = Instant::now() + self.timeout;
        loop {
            match look() {
                Ok(there) => return there,
                Err(seen) => {
                    assert!(
                        Instant::now() < until,
                        "timed out waiting for: {what}; timeout {:?}; last state: {seen}",
                        self.timeout
                    )
                }
            }
            sleep(POLL_INTERVAL);
        }
    }
}

/// Removes the labs of earlier runs of a scenario whose process was killed. The process ID is part of a lab's name.
fn remove_leftovers(story: &str) {
    let labs = lab::directory("");
    for entry in fs::read_dir(labs).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let process = name.strip_prefix(story).and_then(|rest| rest.strip_prefix('-')?.parse::<u32>().ok());
        if process.is_some_and(|process| !Path::new(&format!("/proc/{process}")).exists()) {
            println!("removing the leftover lab `{name}`: {:?}", Lab::down(&name));
        }
    }
}

/// Runs a command that must succeed, and returns its stdout.
pub(crate) fn stdout_of(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

impl Deref for Cell {
    type Target = Lab;
    fn deref(&self) -> &Lab {
        &self.lab
    }
}

impl Drop for Cell {
    fn drop(&mut self) {
        if panicking() {
            let hosts = self.lab.hosts().unwrap_or_default();
            if let Some(events) = hosts.iter().find_map(|host| self.lab.covey(host, &["events"]).ok()) {
                eprintln!("--- events\n{events}");
            }
            for host in hosts {
                let log = fs::read_to_string(self.lab.dir(&host).join("agent.log")).unwrap_or_default();
                let lines: Vec<&str> = log.lines().collect();
                let nodes = self.lab.nodes(&host).map(|nodes| nodes.len()).map_err(|why| why.to_string());
                eprintln!("--- {host}: agent {:?}, nodes {nodes:?}", self.lab.agent_pid(&host));
                eprintln!("{}", lines[lines.len().saturating_sub(25)..].join("\n"));
            }
        }
        // On a busy machine the kernel may take too long to write a disk back, so removal is tried twice.
        let down = Lab::down(self.lab.name()).or_else(|why| {
            eprintln!("cannot remove the lab, trying again: {why}");
            Lab::down(self.lab.name())
        });
        match down {
            Ok(_) => {}
            Err(why) if panicking() => eprintln!("{why}"),
            // Fail the test, or the leftover lab would go unnoticed.
            Err(why) => panic!("cannot remove the lab: {why}"),
        }
    }
}

/// Converts names for comparisons with lists of hosts.
pub(crate) fn names(hosts: &[&str]) -> Vec<String> {
    hosts.iter().map(|host| (*host).to_owned()).collect()
}
