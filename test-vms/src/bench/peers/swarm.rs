//! Docker Swarm on the hosts of a lab, for comparison with a cell: an engine on each host, all of them managers.

use std::fs;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use tempfile::TempDir;
use test_vms::debian::PackageSet;
use test_vms::lab::{Lab, LabConfig};
use test_vms::wait::Polled;
use test_vms::{Error, Result, binary, scratch};

use super::{docker, output, unavailable, upstream_version};

/// A generous timeout, to allow for a busy machine. `docker` has even longer ones.
const TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Prefix of the lab's name; the process ID follows.
pub(crate) const LAB_PREFIX: &str = "swarm";

/// A swarm on its own lab; removed when dropped.
pub(crate) struct Swarm {
    /// Name and version.
    pub(crate) name: String,
    lab: Lab,
    hosts: Vec<String>,
    unpacked: PackageSet,
    engines: Vec<Child>,
    files: TempDir,
}

impl Swarm {
    pub(crate) fn up(hosts: u32) -> Result<Self> {
        let swarm = Self::engines(hosts)?;
        swarm.form()?;
        Ok(swarm)
    }

    /// Starts engines that have the image `hello:1` but have not joined a swarm.
    pub(crate) fn engines(hosts: u32) -> Result<Self> {
        let unpacked = docker::packages()?;
        let files = scratch()?;
        let config = LabConfig::new(&format!("{LAB_PREFIX}-{}", std::process::id()), hosts, binary::covey()?);
        let lab = Lab::create(&config)?;
        let mut swarm =
            Self { name: String::new(), hosts: lab.hosts()?, lab, unpacked, engines: Vec::new(), files };
        for host in swarm.hosts.clone() {
            swarm.start(&host).map_err(unavailable("Docker"))?;
        }
        let version = swarm.docker("h1", &["version", "--format", "{{.Server.Version}}"])?;
        swarm.name = format!("Swarm {}", upstream_version(&version));
        let archive = docker::archive(swarm.files.path())?.display().to_string();
        for host in &swarm.hosts {
            swarm.docker(host, &["import", "-c", docker::ENTRYPOINT, &archive, docker::IMAGE])?;
        }
        Ok(swarm)
    }

    fn form(&self) -> Result<()> {
        let state = self.lab.state()?;
        let addr = |host: &str| state.hosts.get(host).map(|host| host.addr.to_string()).unwrap_or_default();
        let first = addr("h1");
        self.docker("h1", &["swarm", "init", "--advertise-addr", &first])?;
        let token = self.docker("h1", &["swarm", "join-token", "--quiet", "manager"])?;
        for host in &self.hosts[1..] {
            let own = addr(host);
            self.docker(host, &["swarm", "join", "--token", token.trim(), "--advertise-addr", &own, &first])?;
        }
        self.wait_whole()
    }

    /// Starts the engine of a host and waits until it answers.
    fn start(&mut self, host: &str) -> Result<()> {
        let dir = self.lab.dir(host);
        let mut engine = self.program(host, "dockerd")?;
        let log = fs::File::options().create(true).append(true).open(dir.join("docker.log"));
        engine
            .args(["--iptables=false", "--ip6tables=false", "--bridge=none", "--exec-root", "/run/docker"])
            .args(["--pidfile", "/run/docker.pid", "--host", "unix:///run/docker.sock"])
            // The cgroups are within the host's limits, and are removed with the host.
            .arg(format!("--cgroup-parent=/covey-lab/{}/{host}/docker", self.lab.name()))
            .arg("--data-root")
            .arg(dir.join("data/docker"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log.map_or_else(|_| Stdio::null(), Stdio::from));
        let engine = engine.spawn().map_err(Error::context("start dockerd"))?;
        self.engines.push(engine);
        self.wait(&format!("the engine on {host} answers"), || {
            self.docker(host, &["version"]).map(drop).map_err(String::from)
        })
    }

    /// A command that runs one of Docker's programs on a host.
    fn program(&self, host: &str, name: &str) -> Result<Command> {
        let unpacked = self.unpacked.command(name);
        let mut program = self.lab.exec(host, &unpacked.get_program().to_string_lossy())?;
        for (name, value) in unpacked.get_envs() {
            value.map(|value| program.env(name, value));
        }
        program.env("DOCKER_HOST", "unix:///run/docker.sock");
        Ok(program)
    }

    fn docker(&self, host: &str, args: &[&str]) -> Result<String> {
        output(self.program(host, "docker")?.args(args))
    }

    /// A command that runs `docker-compose` of Debian 13 on the first host.
    pub(crate) fn compose(&self) -> Result<Command> {
        const PROGRAM: &str = "usr/libexec/docker/cli-plugins/docker-compose";
        let set = PackageSet::of_suite("compose-1", &[(PROGRAM, "version")], "trixie", &["docker-compose"]);
        let set = set.map_err(unavailable("Docker Compose"))?;
        self.program("h1", &set.root.join(PROGRAM).to_string_lossy())
    }

    /// Creates a service with the same task limits as covey's, and returns once it is accepted.
    fn create(&self, through: &str, name: &str, tasks: usize) -> Result<()> {
        let mut create = self.program(through, "docker")?;
        create.args(["service", "create", "--detach", "--no-resolve-image", "--network", "host"]);
        create.args(["--limit-cpu", "0.1", "--limit-memory", "128m", "--name", name]);
        create.arg("--replicas").arg(tasks.to_string());
        output(create.arg(docker::IMAGE).args(["--listen", "127.0.0.1:0"])).map(drop)
    }

    /// Creates a service and waits until all its tasks run; returns the duration.
    pub(crate) fn run(&self, through: &str, name: &str, tasks: usize) -> Result<Duration> {
        let begun = Instant::now();
        self.create(through, name, tasks)?;
        self.wait(&format!("all tasks of {name} run"), || self.all_run(through, name, tasks, ""))?;
        Ok(begun.elapsed())
    }

    /// Checks that `seen_by` lists `tasks` running tasks on hosts other than `not_on`.
    fn all_run(&self, seen_by: &str, name: &str, tasks: usize, not_on: &str) -> Polled {
        let args = ["service", "ps", name, "--filter", "desired-state=running"];
        let output =
            self.docker(seen_by, &[&args[..], &["--format", "{{.Node}} {{.CurrentState}}"]].concat())?;
        let running = output.lines().filter_map(|line| line.split_once(' '));
        let running = running.filter(|(node, state)| *node != not_on && state.starts_with("Running")).count();
        if running == tasks { Ok(()) } else { Err(running.to_string()) }
    }

    /// Removes a service and waits until all its processes have ended.
    pub(crate) fn remove(&self, through: &str, name: &str) -> Result<()> {
        self.docker(through, &["service", "rm", name])?;
        self.wait(&format!("all processes of {name} have ended"), || {
            let hello =
                |pid: &i32| fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|l| l.starts_with(b"/hello"));
            let pids = self.hosts.iter().map(|host| self.lab.processes(host));
            let left: usize =
                pids.map(|pids| pids.unwrap_or_default().iter().filter(|pid| hello(pid)).count()).sum();
            if left == 0 { Ok(()) } else { Err(format!("{left} processes")) }
        })
    }

    /// The leader of the managers.
    pub(crate) fn leader(&self) -> Result<String> {
        let output = self.docker("h1", &["node", "ls", "--format", "{{.Hostname}} {{.ManagerStatus}}"])?;
        let leader = output.lines().find_map(|line| line.strip_suffix(" Leader"));
        leader.map(str::to_owned).ok_or_else(|| Error::Missing(format!("the swarm has no leader: {output}")))
    }

    /// The names of all hosts except one.
    pub(crate) fn others(&self, but: &str) -> Vec<&str> {
        self.hosts.iter().map(String::as_str).filter(|host| *host != but).collect()
    }

    /// Powers a host off and waits until all tasks run on other hosts; returns the time since the power loss.
    pub(crate) fn crash_host(
        &self,
        victim: &str,
        leader: &str,
        name: &str,
        tasks: usize,
    ) -> Result<Duration> {
        let watch = self.others(victim).into_iter().find(|host| *host != leader).unwrap_or("h1").to_owned();
        self.lab.crash(victim)?;
        let begun = Instant::now();
        self.wait(&format!("all tasks of {name} run on hosts other than {victim}"), || {
            self.all_run(&watch, name, tasks, victim)
        })?;
        Ok(begun.elapsed())
    }

    /// Powers the leader off and keeps trying to create a service through another host. Returns the time from
    /// the power loss until the service is accepted.
    pub(crate) fn crash_leader(&self, leader: &str, through: &str, name: &str) -> Result<Duration> {
        self.lab.crash(leader)?;
        let begun = Instant::now();
        self.wait("a service is accepted", || self.create(through, name, 1).map_err(|why| why.to_string()))?;
        Ok(begun.elapsed())
    }

    fn wait_whole(&self) -> Result<()> {
        self.wait("all engines are ready and managers", || {
            let output = self.docker("h1", &["node", "ls", "--format", "{{.Status}} {{.ManagerStatus}}"])?;
            let good =
                output.lines().filter(|line| matches!(*line, "Ready Leader" | "Ready Reachable")).count();
            if good == self.hosts.len() { Ok(()) } else { Err(output) }
        })
    }

    fn wait(&self, what: &str, mut look: impl FnMut() -> Polled) -> Result<()> {
        let begun = Instant::now();
        for looks in 1.. {
            match look() {
                Ok(()) => break,
                Err(seen) if begun.elapsed() > TIMEOUT => {
                    let why = format!(
                        "{}: timed out after {TIMEOUT:?} waiting for: {what}; last state: {seen}",
                        self.name
                    );
                    return Err(Error::Missing(why));
                }
                Err(_) => sleep((POLL_INTERVAL * looks).saturating_sub(begun.elapsed()).min(POLL_INTERVAL)),
            }
        }
        Ok(())
    }
}

impl Drop for Swarm {
    fn drop(&mut self) {
        // An error cannot be returned from `drop`; `covey-lab down` removes leftovers.
        let _ = Lab::down(self.lab.name());
        for engine in &mut self.engines {
            // This only reaps an engine that was killed with the lab, so its exit status does not matter.
            let _ = engine.wait();
        }
    }
}
