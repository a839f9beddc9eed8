//! Debian's Docker engine, unpacked into the cache and run on its own data directory.

use std::fs;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::mount::{MntFlags, umount2};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;
use test_vms::debian::{PackageSet, with_dependencies};
use test_vms::threads::in_parallel;
use test_vms::{Error, Result, binary};

use super::{output, run_silent, unavailable, upstream_version};
use crate::node::idle::Processes;

/// The same name as covey's image.
pub(super) const IMAGE: &str = "hello:1";
/// The entry point of the image.
pub(super) const ENTRYPOINT: &str = r#"ENTRYPOINT ["/hello"]"#;
/// The programs of the engine, with an argument to test that each starts.
const PROGRAMS: [(&str, &str); 5] = [
    ("docker", "--version"),
    ("dockerd", "--version"),
    ("containerd", "--version"),
    ("containerd-shim-runc-v2", "-v"),
    ("runc", "--version"),
];
const TIMEOUT: Duration = Duration::from_secs(60);

/// Debian's packages of the engine, from the cache or downloaded.
pub(super) fn packages() -> Result<PackageSet> {
    PackageSet::get("docker-1", &PROGRAMS, &|| with_dependencies("docker.io")).map_err(unavailable("Docker"))
}

/// A running Docker engine with the image `hello:1`.
pub(crate) struct Docker {
    /// Name and version.
    pub(crate) name: String,
    unpacked: PackageSet,
    daemon: Child,
    scratch: TempDir,
}

impl Docker {
    pub(crate) fn start() -> Result<Self> {
        let unpacked = packages()?;
        let scratch = tempfile::Builder::new().prefix("covey-docker-").tempdir();
        let scratch = scratch.map_err(Error::context("create a directory"))?;
        let at = |name: &str| scratch.path().join(name);
        let log = fs::File::create(at("log")).map_err(Error::context("create a log"))?;
        let daemon = unpacked
            .command("dockerd")
            .args(["--iptables=false", "--ip6tables=false", "--bridge=none"])
            .arg("--data-root")
            .arg(at("data"))
            .arg("--exec-root")
            .arg(at("run"))
            .arg("--pidfile")
            .arg(at("pid"))
            .arg("--host")
            .arg(format!("unix://{}", at("sock").display()))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .map_err(Error::context("start dockerd"))?;
        let mut docker = Self { name: String::new(), unpacked, daemon, scratch };
        docker.wait_ready().map_err(unavailable("Docker"))?;
        let version = output(docker.client().args(["version", "--format", "{{.Server.Version}}"]))?;
        docker.name = format!("Docker {}", upstream_version(&version));
        docker.load()?;
        Ok(docker)
    }

    fn wait_ready(&mut self) -> Result<()> {
        let until = Instant::now() + TIMEOUT;
        while UnixStream::connect(self.scratch.path().join("sock")).is_err() {
            if Instant::now() > until || self.daemon.try_wait().is_ok_and(|ended| ended.is_some()) {
                let log = fs::read_to_string(self.scratch.path().join("log")).unwrap_or_default();
                let last = log.lines().last().unwrap_or("(empty log)");
                return Err(Error::Missing(format!("dockerd does not start: {last}")));
            }
            sleep(Duration::from_millis(10));
        }
        Ok(())
    }

    fn load(&self) -> Result<()> {
        let archive = archive(self.scratch.path())?;
        output(self.client().args(["import", "-c", ENTRYPOINT]).arg(&archive).arg(IMAGE)).map(drop)
    }

    fn client(&self) -> Command {
        let mut client = self.unpacked.command("docker");
        client.env("DOCKER_HOST", format!("unix://{}", self.scratch.path().join("sock").display()));
        client
    }

    /// A command that starts one container, with the same limits as the covey task.
    pub(crate) fn run(&self, name: &str) -> Command {
        let mut client = self.client();
        client.args(["run", "-d", "--network", "host", "--cpus", "0.1", "--memory", "128m", "--name", name]);
        client.args([IMAGE, "--listen", "127.0.0.1:0"]);
        client
    }

    pub(crate) fn remove(&self, name: &str) -> Result<()> {
        output(self.client().args(["rm", "-f", name])).map(drop)
    }

    /// Starts `count` containers, four at a time.
    pub(crate) fn run_many(&self, count: usize) -> Result<()> {
        let start = |number| run_silent(&mut self.run(&format!("many-{number}")));
        in_parallel(0..4, |thread| (thread..count).step_by(4).try_for_each(start))
    }

    /// dockerd, containerd and its shims.
    pub(crate) fn processes(&self) -> Result<Processes> {
        let pid_file = self.scratch.path().join("run/containerd/containerd.pid");
        let containerd = fs::read_to_string(&pid_file).map_err(Error::file("read", &pid_file))?;
        let containerd = containerd.trim().parse().map_err(Error::context("parse the PID of containerd"))?;
        // The arguments of a shim contain the path of the engine's socket.
        let own_directory = self.scratch.path().display().to_string();
        let is_shim = |pid: &u32| {
            let command = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            let program = command.split('\0').next().unwrap_or_default();
            program.contains("containerd-shim") && command.contains(&own_directory)
        };
        let entries = fs::read_dir("/proc").map_err(Error::file("list", "/proc"))?.flatten();
        let shims = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).filter(is_shim);
        Ok(Processes { daemons: vec![self.daemon.id(), containerd], shims: shims.collect() })
    }
}

/// Creates an archive with the only file of covey's image `hello:1`, for `docker import`.
pub(super) fn archive(scratch: &Path) -> Result<PathBuf> {
    let tree = scratch.join("image");
    let failed = |why| Error::Missing(format!("cannot create Docker's image: {why}"));
    fs::create_dir(&tree).map_err(failed)?;
    fs::copy(binary::hello()?, tree.join("hello")).map_err(failed)?;
    let archive = scratch.join("image.tar");
    output(Command::new("tar").arg("-cf").arg(&archive).arg("-C").arg(&tree).arg("hello"))?;
    Ok(archive)
}

impl Drop for Docker {
    fn drop(&mut self) {
        // dockerd stops its own daemons and containers after SIGTERM.
        let _ = kill(Pid::from_raw(self.daemon.id().cast_signed()), Signal::SIGTERM);
        // This only reaps dockerd. Its exit status does not matter during cleanup.
        let _ = self.daemon.wait();
        // dockerd leaves a mount and its cgroup directories behind. Unmounting fails harmlessly if the mount
        // does not exist.
        let _ = umount2(&self.scratch.path().join("run/netns/default"), MntFlags::MNT_DETACH);
        remove_cgroups();
    }
}

/// Removes the empty cgroups that a Docker engine leaves behind.
pub(crate) fn remove_cgroups() {
    let hierarchies = fs::read_dir("/sys/fs/cgroup").into_iter().flatten().flatten();
    let mut left: Vec<PathBuf> = hierarchies.map(|entry| entry.path().join("docker")).collect();
    left.push("/sys/fs/cgroup/docker".into());
    for directory in left {
        // This fails harmlessly if the cgroup does not exist or belongs to someone else's running engine.
        let _ = fs::remove_dir(directory);
    }
}
