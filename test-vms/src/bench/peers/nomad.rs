//! Nomad on the hosts of a lab. Each host has one agent with a client, and the first three agents are also servers.

mod documents;

pub(crate) use documents::{Heartbeat, SHORTEST_HEARTBEAT};

use std::fs::{self, File};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::Value;
use test_vms::lab::{Lab, LabConfig};
use test_vms::process::KillOnDrop;
use test_vms::threads::in_network;
use test_vms::wait::until;
use test_vms::{Error, Result, binary, debian};

use super::system::{HOST_LIMITS, Job, Kind, System, address, http, write_root};
use super::{LAB_PREFIX, output};
use documents::GROUP;

const SERVERS: usize = 3;
const HTTP_PORT: u16 = 4646;
const RPC_PORT: u16 = 4647;
/// A client whose first registration fails waits up to 30 seconds before it retries.
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A Nomad cluster on its own lab; removed when dropped.
pub(crate) struct Nomad {
    name: String,
    lab: Lab,
    heartbeat: Heartbeat,
    agents: Vec<KillOnDrop>,
}

impl Nomad {
    /// The name and version of the installed Nomad.
    pub(crate) fn installed() -> Result<String> {
        let printed = output(Command::new(program()).arg("version")).map_err(|why| {
            Error::Missing(format!(
                "the peer Nomad is not available here: {why}. Put `nomad` in your PATH, or install micromamba and run `make bench` again"
            ))
        })?;
        Ok(printed.lines().next().unwrap_or_default().replace(" v", " "))
    }

    /// Creates hosts, and waits until all their clients are ready.
    pub(crate) fn up(hosts: u32, heartbeat: Heartbeat) -> Result<Self> {
        let name = Self::installed()?;
        let config = LabConfig::new(&format!("{LAB_PREFIX}-{}", std::process::id()), hosts, binary::covey()?);
        let lab = Lab::create(&LabConfig { limits: HOST_LIMITS, ..config })?;
        let mut nomad = Self { name, lab, heartbeat, agents: Vec::new() };
        for host in nomad.lab.hosts()? {
            nomad.start_agent(&host)?;
        }
        nomad.wait_ready()?;
        Ok(nomad)
    }

    fn wait_ready(&self) -> Result<()> {
        let hosts = self.lab.hosts()?.len();
        let is_ready =
            |node: &&Value| node["Status"] == "ready" && node["Drivers"]["exec"]["Healthy"] == true;
        self.wait_for("all clients are ready", "nodes", |nodes| list(nodes).filter(is_ready).count() == hosts)
            .map_err(|why| Error::Missing(format!("{why}\n{}", self.log_tail())))
    }

    fn ip(&self, host: &str) -> Result<IpAddr> {
        Ok(address(&self.lab, host, 0)?.ip())
    }

    fn start_agent(&mut self, host: &str) -> Result<()> {
        let hosts = self.lab.hosts()?;
        let servers = hosts.iter().take(SERVERS).map(|host| self.ip(host)).collect::<Result<Vec<_>>>()?;
        let dir = self.lab.dir(host);
        let disk = dir.join("data");
        // Nomad links the files into each task's directory if both are on one disk, and copies them otherwise.
        write_root(Path::new(&format!("/proc/{}/root{}/root", self.lab.holder_pid(host)?, disk.display())))?;
        let config = dir.join("nomad.json");
        let text = documents::agent(self.ip(host)?, &servers, &disk, self.heartbeat).to_string();
        fs::write(&config, text).map_err(Error::file("write", &config))?;
        let log = dir.join("nomad.log");
        let open_log =
            || File::options().create(true).append(true).open(&log).map_err(Error::file("open", &log));
        let mut agent = self.lab.exec(host, "unshare")?;
        self.enable_controllers(host);
        agent.args(["--cgroup", "--mount", "sh", "-c", include_str!("nomad/own-cgroups.sh"), "sh"]);
        agent.arg(program()).args(["agent", "-config"]).arg(&config);
        agent.stdin(Stdio::null()).stdout(open_log()?).stderr(open_log()?);
        self.agents.push(KillOnDrop(agent.spawn().map_err(Error::context("start Nomad"))?));
        Ok(())
    }

    /// With cgroup v2, Nomad needs two controllers that the hosts of a lab lack.
    fn enable_controllers(&self, host: &str) {
        let mut cgroup = PathBuf::new();
        for name in ["/sys/fs/cgroup", "covey-lab", self.lab.name(), host] {
            cgroup.push(name);
            let file = cgroup.join("cgroup.subtree_control");
            if file.exists() {
                // Nomad's log reports a missing controller.
                let _ = fs::write(file, "+cpuset +io");
            }
        }
    }

    fn log_tail(&self) -> String {
        let log = fs::read_to_string(self.lab.dir("h1").join("nomad.log")).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(20)..].join("\n")
    }

    /// Calls the API of a host's agent. The `nomad` command would add its own slow start to each time.
    fn call(&self, host: &str, request: &str, body: &str) -> Result<String> {
        in_network(self.lab.holder_pid(host)?, || {
            http::request(SocketAddr::from((Ipv4Addr::LOCALHOST, HTTP_PORT)), request, body)
                .map_err(Error::context(format!("send `{request}` to Nomad on {host}")))
        })
    }

    fn get(&self, path: &str) -> Result<Value> {
        let text = self.call("h1", &format!("GET /v1/{path}"), "")?;
        serde_json::from_str(&text).map_err(Error::context(format!("parse Nomad's `{path}`")))
    }

    fn wait_for(&self, what: &str, path: &str, holds: impl Fn(&Value) -> bool) -> Result<()> {
        until(format!("{what} in Nomad"), TIMEOUT, POLL_INTERVAL, || {
            Ok(match self.get(path) {
                Ok(document) if holds(&document) => Ok(()),
                Ok(document) => Err(document.to_string()),
                Err(why) => Err(why.to_string()),
            })
        })
    }

    /// Waits until the numbers of a job's tasks by state meet a condition.
    fn wait_for_counts(&self, what: &str, job: &Job, holds: impl Fn(&Value) -> bool) -> Result<()> {
        self.wait_for(what, &format!("job/{}/summary", job.name), |summary| holds(&summary["Summary"][GROUP]))
    }

    fn wait_for_deployment(&self, what: &str, job: &Job, version: u32) -> Result<()> {
        self.wait_for(what, &format!("job/{}/deployment", job.name), |latest| {
            latest["JobVersion"] == version && latest["Status"] == "successful"
        })
    }

    /// Nomad lists an instance of a service whatever its check says, so a careful client asks for the check too.
    fn healthy_endpoint(&self, instance: &Value) -> Option<SocketAddr> {
        let checks = self.get(&format!("client/allocation/{}/checks", instance["AllocID"].as_str()?)).ok()?;
        checks.as_object()?.values().find(|check| check["Status"] == "success")?;
        format!("{}:{}", instance["Address"].as_str()?, instance["Port"]).parse().ok()
    }
}

impl System for Nomad {
    fn name(&self) -> &str {
        &self.name
    }

    fn lab(&self) -> &Lab {
        &self.lab
    }

    fn leader(&self) -> Result<String> {
        let leader = self.get("status/leader")?;
        let leader = leader.as_str().and_then(|text| text.parse::<SocketAddr>().ok());
        let leads = |host: &String| address(&self.lab, host, RPC_PORT).is_ok_and(|own| Some(own) == leader);
        self.lab
            .hosts()?
            .into_iter()
            .find(leads)
            .ok_or_else(|| Error::Missing("Nomad has no leader".to_owned()))
    }

    fn submit(&self, through: &str, job: &Job) -> Result<()> {
        self.call(through, "PUT /v1/jobs", &documents::registration(job).to_string()).map(drop)
    }

    fn wait_settled(&self, job: &Job) -> Result<()> {
        let what = format!("{} has settled", job.name);
        match job.kind {
            // A task completes twice if its client has missed a heartbeat.
            Kind::Batch => {
                self.wait_for_counts(&what, job, |tasks| tasks["Complete"].as_u64() >= Some(job.tasks as u64))
            }
            Kind::Service => self.wait_for_deployment(&what, job, 0),
            Kind::Web { version } => self.wait_for_deployment(&what, job, version),
        }
    }

    fn endpoints(&self, job: &Job) -> Result<Vec<SocketAddr>> {
        let instances = self.get(&format!("service/{}", job.name))?;
        Ok(list(&instances).filter_map(|instance| self.healthy_endpoint(instance)).collect())
    }

    fn remove(&self, job: &Job) -> Result<()> {
        self.call("h1", &format!("DELETE /v1/job/{}", job.name), "")?;
        let what = format!("all tasks of {} have ended", job.name);
        self.wait_for_counts(&what, job, |tasks| tasks["Running"] == 0 && tasks["Starting"] == 0)?;
        // Otherwise the clients would delete the tasks' directories during the next measurement.
        self.call("h1", "PUT /v1/system/gc", "").map(drop)
    }

    fn revive(&mut self, host: &str) -> Result<()> {
        self.lab.power_on(host, None)?;
        self.start_agent(host)?;
        self.wait_ready()?;
        self.wait_for("all servers vote", "operator/raft/configuration", |raft| {
            list(&raft["Servers"]).filter(|server| server["Voter"] == true).count() == SERVERS
        })
    }
}

impl Drop for Nomad {
    fn drop(&mut self) {
        // An error cannot be returned from `drop`; the supervisor removes leftovers.
        let _ = Lab::down(self.lab.name());
    }
}

/// The program that `scripts/needs` has installed, or else the one in `PATH`.
fn program() -> PathBuf {
    let installed = debian::cache().join("tools/nomad/bin/nomad");
    if installed.exists() { installed } else { "nomad".into() }
}

fn list(document: &Value) -> impl Iterator<Item = &Value> {
    document.as_array().into_iter().flatten()
}
