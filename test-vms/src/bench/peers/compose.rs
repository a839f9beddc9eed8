//! Docker Compose, with an engine on the only host of a lab.

use std::fs::File;
use std::process::{Command, Stdio};
use std::time::Duration;

use test_vms::debian::PackageSet;
use test_vms::lab::{Lab, LabConfig};
use test_vms::process::KillOnDrop;
use test_vms::wait::until;
use test_vms::{Error, Result, binary, scratch};

use super::{LAB_PREFIX, docker, output, unavailable};

const HOST: &str = "h1";
/// A generous timeout, to allow for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// An engine on its own lab; removed when dropped.
pub(crate) struct ComposeHost {
    lab: Lab,
    unpacked: PackageSet,
    engine: Option<KillOnDrop>,
}

impl ComposeHost {
    /// Starts an engine that has the image `hello:1`.
    pub(crate) fn up() -> Result<Self> {
        let unpacked = docker::packages()?;
        let config = LabConfig::new(&format!("{LAB_PREFIX}-{}", std::process::id()), 1, binary::covey()?);
        let mut host = Self { lab: Lab::create(&config)?, unpacked, engine: None };
        host.start_engine().map_err(unavailable("Docker"))?;
        let files = scratch()?;
        let archive = docker::archive(files.path())?.display().to_string();
        output(host.program("docker")?.args(["import", "-c", docker::ENTRYPOINT, &archive, docker::IMAGE]))?;
        Ok(host)
    }

    fn start_engine(&mut self) -> Result<()> {
        let mut engine = self.program("dockerd")?;
        engine
            .args(["--iptables=false", "--ip6tables=false", "--bridge=none", "--exec-root", "/run/docker"])
            .args(["--pidfile", "/run/docker.pid", "--host", "unix:///run/docker.sock"])
            // The cgroups are within the host's limits, and are removed with the host.
            .arg(format!("--cgroup-parent=/covey-lab/{}/{HOST}/docker", self.lab.name()))
            .arg("--data-root")
            .arg(self.lab.dir(HOST).join("data/docker"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(
                File::create(self.lab.dir(HOST).join("docker.log"))
                    .map_or_else(|_| Stdio::null(), Stdio::from),
            );
        self.engine = Some(KillOnDrop(engine.spawn().map_err(Error::context("start dockerd"))?));
        until("the engine responds", TIMEOUT, POLL_INTERVAL, || {
            Ok(output(self.program("docker")?.arg("version")).map(drop).map_err(String::from))
        })
    }

    /// A command that runs one of Docker's programs on the host.
    fn program(&self, name: &str) -> Result<Command> {
        let unpacked = self.unpacked.command(name);
        let mut program = self.lab.exec(HOST, &unpacked.get_program().to_string_lossy())?;
        for (name, value) in unpacked.get_envs() {
            value.map(|value| program.env(name, value));
        }
        program.env("DOCKER_HOST", "unix:///run/docker.sock");
        Ok(program)
    }

    /// A command that runs `docker-compose` of Debian 13.
    pub(crate) fn compose(&self) -> Result<Command> {
        const PROGRAM: &str = "usr/libexec/docker/cli-plugins/docker-compose";
        let set = PackageSet::of_suite("compose-1", &[(PROGRAM, "version")], "trixie", &["docker-compose"]);
        let set = set.map_err(unavailable("Docker Compose"))?;
        self.program(&set.root.join(PROGRAM).to_string_lossy())
    }
}

impl Drop for ComposeHost {
    fn drop(&mut self) {
        // An error cannot be returned from `drop`; `covey-lab down` removes leftovers.
        let _ = Lab::down(self.lab.name());
        // This reaps the engine, which was killed with the lab.
        drop(self.engine.take());
    }
}
