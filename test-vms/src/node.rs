//! One agent on this machine, with its own data directory, socket and cgroups. Several nodes can run side by side
//! without affecting each other.

use std::fs;
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;

use crate::cgroups::Cgroups;
use crate::error::{output_of, tail};
use crate::process::{KillOnDrop, log_to};
use crate::{Error, Result, binary};

/// Poll interval for conditions without a notification.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// More CPUs than any machine has, in thousandths of a CPU.
const NO_LIMIT_MILLI: u64 = 1_000_000;
/// Far longer than any operation here takes.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Prefix of the names of the nodes' directories and cgroups.
const NAME_PREFIX: &str = "covey-node-";
/// The data directory in a node's directory.
const DATA: &str = "data";

/// Runs a program that simulates nodes, with the CPU weight of `weight` processes, and returns its output.
///
/// # Errors
/// Fails without root, or if the program cannot be started.
pub fn run_simulated(program: &Path, args: &[&str], weight: u64) -> Result<Output> {
    let (_scratch, cgroups) = create_directory_and_cgroups()?;
    let output = cgroups
        .set_cpu_weight(weight)
        .and_then(|()| cgroups.command(program).args(args).output().map_err(Error::file("run", program)));
    cgroups.kill_and_remove().and(output)
}

/// Both have the same name, so that [`remove_leftovers`] can find the cgroups.
fn create_directory_and_cgroups() -> Result<(TempDir, Cgroups)> {
    let scratch = tempfile::Builder::new()
        .prefix(NAME_PREFIX)
        .tempdir()
        .map_err(Error::file("create a directory in", std::env::temp_dir()))?;
    let cgroups = Cgroups::create(&scratch.path().file_name().unwrap_or_default().to_string_lossy())?;
    Ok((scratch, cgroups))
}

/// Kills the processes and removes the cgroups of nodes whose directories are in `dir` and whose owner
/// process has ended.
///
/// # Errors
/// Fails if a process cannot be killed or a cgroup cannot be removed.
pub fn remove_leftovers(dir: &Path) -> Result<()> {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with(NAME_PREFIX) {
            Cgroups::find(&name)?.kill_and_remove()?;
            remove_network(&entry.path().join(DATA));
        }
    }
    Ok(())
}

/// Removes the packet rules, routes, addresses and record that a killed agent left on this machine. They are identified
/// by the node's id.
fn remove_network(data: &Path) {
    let identity = fs::read(data.join("identity.json")).unwrap_or_default();
    let identity: Value = serde_json::from_slice(&identity).unwrap_or_default();
    let Some((node, number)) =
        identity["node"].as_str().and_then(|node| Some((node, u64::from_str_radix(node, 16).ok()?)))
    else {
        return;
    };
    let remove = r#"
        rm -f "/run/covey/$0.dir"
        nft delete table ip "covey-$0"
        ip xfrm policy deleteall action block priority "$2"
        ip link delete "cvm$1"
        for metric in "$2" "$(($2 + 2147483648))"; do
            ip route | grep " metric $metric " | while read -r route; do ip route delete ${route%% metric *} metric "$metric"; done
        done
        ip -4 address flush dev lo label "lo:cv$1"
    "#;
    let short_id = format!("{:08x}", number as u32);
    let metric = ((number as u32) >> 1).to_string();
    // Failure is ignored, because the agent may have left nothing.
    let _ = Command::new("sh").args(["-c", remove, node, &short_id, &metric]).stderr(Stdio::null()).status();
}

/// How a node differs from the default.
#[derive(Clone, Debug, Default)]
pub struct NodeOptions {
    /// Memory limit of the whole node, in bytes; the agent sees it as the machine's memory.
    pub memory: Option<u64>,
    /// The contents of the agent's configuration file. If empty, no file is used.
    pub config: String,
}

/// An agent and all containers that it has started. Everything is ended and removed when this is dropped.
#[derive(Debug)]
pub struct Node {
    scratch: TempDir,
    covey: PathBuf,
    agent: Option<KillOnDrop>,
    args: Vec<String>,
    /// The node's subtree in every cgroup hierarchy.
    pub cgroups: Cgroups,
}

impl Node {
    /// Starts an agent that forms a new cell.
    ///
    /// # Errors
    /// Fails if there is no covey binary, no permission to create cgroups, or the agent does not respond.
    pub fn start() -> Result<Self> {
        Self::start_with(NodeOptions::default())
    }

    /// Starts an agent that forms a new cell, with the given options.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Node::start`].
    pub fn start_with(options: NodeOptions) -> Result<Self> {
        let covey = binary::covey()?;
        let (scratch, cgroups) = create_directory_and_cgroups()?;
        let mut node = Self { covey, agent: None, args: Vec::new(), cgroups, scratch };
        if let Some(bytes) = options.memory {
            node.cgroups.limit(NO_LIMIT_MILLI, bytes)?;
        }
        if !options.config.is_empty() {
            let path = node.scratch().join("agent.toml");
            fs::write(&path, options.config).map_err(Error::file("write", &path))?;
            node.args.extend(["--config".to_owned(), path.display().to_string()]);
        }
        node.start_agent()?;
        Ok(node)
    }

    /// Starts the agent on the node's data directory and waits until it accepts connections.
    ///
    /// # Errors
    /// Fails if the agent ends or does not respond in time; the error shows the end of its log.
    pub fn start_agent(&mut self) -> Result<()> {
        self.spawn_agent()?;
        self.wait_ready()
    }

    /// Starts the agent on the node's data directory without waiting for it.
    ///
    /// # Errors
    /// Fails if the process cannot be started.
    pub fn spawn_agent(&mut self) -> Result<()> {
        let mut agent = self.cgroups.command(&self.covey);
        agent.args(["agent", "--cell", "test", "--listen", "127.0.0.1:0", "--data"]).arg(self.data());
        agent.arg("--socket").arg(self.socket()).args(&self.args);
        agent.env("COVEY_HELLO", binary::hello()?);
        let spawned = log_to(&mut agent, &self.log_path())?.spawn();
        self.agent = Some(KillOnDrop(spawned.map_err(Error::context("run covey agent"))?));
        Ok(())
    }

    /// Waits until the agent's socket accepts connections.
    ///
    /// # Errors
    /// Fails if the agent ends first, or after one minute.
    pub fn wait_ready(&mut self) -> Result<()> {
        let until = Instant::now() + TIMEOUT;
        while UnixStream::connect(self.socket()).is_err() {
            let ended = self.agent.as_mut().and_then(|agent| agent.0.try_wait().ok().flatten());
            if ended.is_some() || Instant::now() > until {
                let log = fs::read_to_string(self.log_path()).unwrap_or_default();
                return Err(Error::Missing(format!(
                    "the agent does not accept connections (exit status: {ended:?}); the end of its log:\n{}",
                    tail(&log, 30)
                )));
            }
            sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Kills the agent with SIGKILL; its containers keep running.
    pub fn kill_agent(&mut self) {
        self.agent = None;
    }

    /// Replaces the binary with another version, stops the agent with SIGTERM and starts the new one. Returns
    /// for how long no agent answered. The versions differ only in a number appended to the file.
    ///
    /// # Errors
    /// Fails if the binary cannot be replaced, or an agent does not stop or start.
    pub fn upgrade(&mut self, version: usize) -> Result<Duration> {
        let path = self.scratch.path().join("covey");
        let new = self.scratch.path().join("covey.new");
        fs::copy(&self.covey, &new).map_err(Error::file("copy", &self.covey))?;
        let file = fs::OpenOptions::new().append(true).open(&new);
        file.and_then(|mut file| write!(file, "{version}")).map_err(Error::file("write", &new))?;
        fs::rename(&new, &path).map_err(Error::file("install", &path))?;
        self.covey = path;
        let begun = Instant::now();
        if self.agent.take().is_some_and(|agent| !agent.terminate(TIMEOUT)) {
            return Err(Error::Missing("the agent did not end within a minute after SIGTERM".to_owned()));
        }
        self.start_agent()?;
        Ok(begun.elapsed())
    }

    /// The agent's process ID; 0 while it is not running.
    pub fn agent_pid(&self) -> u32 {
        self.agent.as_ref().map_or(0, |agent| agent.0.id())
    }

    /// The agent's data directory.
    pub fn data(&self) -> PathBuf {
        self.scratch.path().join(DATA)
    }

    /// A directory for temporary files, removed with the node.
    pub fn scratch(&self) -> &Path {
        self.scratch.path()
    }

    /// The agent's socket.
    pub fn socket(&self) -> PathBuf {
        self.scratch.path().join("agent.sock")
    }

    fn log_path(&self) -> PathBuf {
        self.scratch.path().join("agent.log")
    }

    /// A `covey` command that talks to this node's agent.
    pub fn covey(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.covey);
        command.args(args).env("COVEY_SOCKET", self.socket()).stdin(Stdio::null());
        command
    }

    /// Runs a `covey` command with `--json` and returns the parsed document.
    ///
    /// # Errors
    /// Fails if the command fails or its output is not JSON. The error includes the output.
    pub fn json(&self, args: &[&str]) -> Result<Value> {
        let mut command = self.covey(args);
        let output = output_of(command.arg("--json"))?;
        serde_json::from_str(&output).map_err(|why| {
            Error::Missing(format!("covey {} did not print JSON ({why}): {output}", args.join(" ")))
        })
    }

    /// Runs a `covey` command that prints a list and returns the items.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Node::json`].
    pub fn items(&self, args: &[&str]) -> Result<Vec<Value>> {
        match self.json(args)?["items"].take() {
            Value::Array(items) => Ok(items),
            other => Err(Error::Missing(format!("covey {} did not print a list: {other}", args.join(" ")))),
        }
    }

    /// Writes a job file and returns its path.
    ///
    /// # Errors
    /// Fails if it cannot be written.
    pub fn job_file(&self, name: &str, text: &str) -> Result<PathBuf> {
        let path = self.scratch.path().join(format!("{name}.toml"));
        fs::write(&path, text).map_err(Error::file("write", &path))?;
        Ok(path)
    }

    /// Creates or updates a job and waits until it is settled.
    ///
    /// # Errors
    /// Fails if the job is refused or does not settle within 60 seconds.
    pub fn run(&self, name: &str, text: &str) -> Result<()> {
        let path = self.job_file(name, text)?.display().to_string();
        output_of(&mut self.covey(&["run", &path, "--wait", "--timeout", "60s"])).map(drop)
    }

    /// Stops a job and waits until all its containers have ended.
    ///
    /// # Errors
    /// Fails if the job cannot be stopped, or a container still runs after a minute.
    pub fn stop(&self, job: &str) -> Result<()> {
        output_of(&mut self.covey(&["stop", job]))?;
        let until = Instant::now() + TIMEOUT;
        loop {
            let left = self.items(&["tasks", job])?;
            if !left.iter().any(is_live) {
                return Ok(());
            }
            if Instant::now() > until {
                return Err(Error::Missing(format!(
                    "{job} was stopped, but these tasks are still live: {left:?}"
                )));
            }
            sleep(POLL_INTERVAL);
        }
    }

    fn stop_everything(&self) -> Result<()> {
        self.items(&["jobs"])?
            .iter()
            .filter_map(|job| job["name"].as_str())
            .try_for_each(|name| self.stop(name))
    }
}

/// Whether the container of a task may still exist.
pub fn is_live(task: &Value) -> bool {
    matches!(task["state"].as_str(), Some("starting" | "running" | "stopping" | "unknown"))
}

impl Drop for Node {
    fn drop(&mut self) {
        if self.agent.is_some() {
            // Best effort: containers that do not stop are killed below.
            let _ = self.stop_everything();
            self.kill_agent();
        }
        // An error cannot be returned from `drop`; tests and benchmarks that count processes detect leftovers.
        let _ = self.cgroups.kill_and_remove();
        remove_network(&self.data());
    }
}
