//! Measures the start, exit and removal of a container with covey's runtime and with crun, for `covey-bench submit`.
//!
//! `cycles COVEY DIR COUNT` prints the median milliseconds of both. They run busybox's `true` from the same OCI configuration:
//! the host's network and the same limits, without a user namespace or a seccomp filter. covey starts the container as an agent
//! does, through the fork server of the binary `COVEY`.

use std::error::Error;
use std::fs;
use std::io::Read as _;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sched::{CloneFlags, unshare};
use oci::bundle::{Announcement, Bundle, BundleConfig, VERSION};
use oci::cgroup::{Band, Limits, Tree};
use oci::container::{self, ForkServer};
use oci::spec::{self, HostFeatures, SpecInput};
use oci_spec::runtime::Spec;
use serde_json::json;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The cgroup v2 tree of a host in hybrid mode.
const UNIFIED: &str = "/sys/fs/cgroup/unified";
const MEMORY_BYTES: u64 = 64 << 20;
const WARM_UP_ROUNDS: usize = 5;
/// The kernel cleans up after a container in the background, which must not slow the other runtime down.
const PAUSE: Duration = Duration::from_millis(50);

fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [covey, dir, count] = &args[..] else { return Err("usage: cycles COVEY DIR COUNT".into()) };
    let count = count.parse()?;
    let (tree, _) = Tree::open(&format!("cycles-{}", std::process::id()));
    let compared = Runtimes::new(Path::new(covey), dir.into(), &tree).and_then(|both| both.compare(count));
    tree.clear()?;
    compared
}

struct Runtimes<'a> {
    /// Contains the layer and covey's bundles, and is itself crun's bundle.
    dir: PathBuf,
    tree: &'a Tree,
    server: ForkServer,
    spec: Spec,
}

impl<'a> Runtimes<'a> {
    fn new(covey: &Path, dir: PathBuf, tree: &'a Tree) -> Result<Self> {
        for name in ["bin", "etc", "tmp", "proc", "sys", "dev"] {
            fs::create_dir_all(dir.join("layer").join(name))?;
        }
        fs::copy("/bin/busybox", dir.join("layer/bin/true"))?;
        let input = SpecInput {
            args: vec!["/bin/true".into()],
            env: Vec::new(),
            cwd: "/".into(),
            hostname: "bench".into(),
            idmap: None,
            read_only: false,
            oom_score_adj: 100,
            network: None,
            etc: Vec::new(),
            capabilities: Vec::new(),
            tmpfs: Vec::new(),
            binds: Vec::new(),
        };
        let spec = spec::build_without_seccomp(&input, &HostFeatures::detect())?;
        fs::write(dir.join("config.json"), crun_config(&spec)?)?;
        Ok(Self { dir, tree, server: ForkServer::start(covey, tree)?, spec })
    }

    fn compare(&self, count: usize) -> Result<()> {
        let mut covey_times = Vec::new();
        let mut crun_times = Vec::new();
        for round in 0..WARM_UP_ROUNDS + count {
            let name = format!("covey-bench-{}-{round}", std::process::id());
            covey_times.push(self.covey_cycle(&name)?);
            let bundle = self.dir.clone();
            let crun = thread::spawn(move || crun_cycle(&bundle, &name).map_err(|why| why.to_string()));
            crun_times.push(crun.join().map_err(|_| "the thread for crun panicked")??);
        }
        println!("covey_ms {}", median_ms(&mut covey_times[WARM_UP_ROUNDS..]));
        println!("crun_ms {}", median_ms(&mut crun_times[WARM_UP_ROUNDS..]));
        Ok(())
    }

    fn covey_cycle(&self, name: &str) -> Result<Duration> {
        thread::sleep(PAUSE);
        let begun = Instant::now();
        let config = self.bundle_config(name);
        let bundle = Bundle::create(self.dir.join(name), &config, &self.spec)?;
        let mut announcement = Vec::new();
        self.server.spawn(bundle.dir(), &config.cgroup)?.read_to_end(&mut announcement)?;
        let state = match container::parse_announcement(bundle.dir(), &announcement)? {
            Announcement::Started(state) => state,
            Announcement::Failed(failure) => return Err(failure.into()),
        };
        if let Some(shim) = state.shim.open_pidfd()? {
            poll(&mut [PollFd::new(shim.as_fd(), PollFlags::POLLIN)], PollTimeout::NONE)?;
        }
        let record = container::exit_record(&bundle)?.ok_or("the container has no exit record")?;
        container::remove(&bundle)?;
        if record.code != Some(0) {
            return Err(format!("the container failed: {record:?}").into());
        }
        Ok(begun.elapsed())
    }

    fn bundle_config(&self, name: &str) -> BundleConfig {
        BundleConfig {
            version: VERSION,
            run: name.into(),
            layers: vec![self.dir.join("layer")],
            idmap: None,
            user: None,
            cgroup: self.tree.placement(Band::Batch, name),
            limits: Limits {
                cpu_milli: Some(1000),
                memory_bytes: Some(MEMORY_BYTES),
                pids: Some(100),
                ..Limits::default()
            },
            log_cap_bytes: 1 << 20,
            network: None,
            binds: Vec::new(),
            project: None,
            init_processes: false,
            post_start_hooks: false,
            new_volumes: Vec::new(),
        }
    }
}

/// Adds to the configuration what covey's shim provides by itself: the root file system, the limits and `/sys`.
fn crun_config(spec: &Spec) -> Result<String> {
    let mut config = serde_json::to_value(spec)?;
    config["root"]["path"] = "layer".into();
    config["linux"]["resources"] = json!({
        "memory": { "limit": MEMORY_BYTES },
        "pids": { "limit": 100 },
        "cpu": { "shares": 1024, "quota": 100_000, "period": 100_000 },
        "devices": [{ "allow": false, "access": "rwm" }],
    });
    let mounts = config["mounts"].as_array_mut().ok_or("the configuration has no mounts")?;
    for entry in mounts.iter_mut().filter(|entry| entry["destination"] == "/sys") {
        *entry = json!({
            "destination": "/sys", "type": "sysfs", "source": "sysfs",
            "options": ["nosuid", "noexec", "nodev", "ro"],
        });
    }
    Ok(config.to_string())
}

/// Needs a thread of its own, because it may change the thread's mount namespace.
fn crun_cycle(bundle: &Path, name: &str) -> Result<Duration> {
    // Debian's crun does not support hybrid mode.
    if Path::new(UNIFIED).exists() {
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)?;
        umount2(UNIFIED, MntFlags::MNT_DETACH)?;
    }
    thread::sleep(PAUSE);
    let begun = Instant::now();
    let status =
        Command::new("crun").args(["run", "--bundle"]).arg(bundle).arg(name).stdin(Stdio::null()).status()?;
    let took = begun.elapsed();
    // In hybrid mode, crun leaves a plain directory where the v2 tree was mounted.
    let _ = fs::remove_dir_all(Path::new(UNIFIED).join(name));
    if status.success() { Ok(took) } else { Err(format!("crun ended with {status}").into()) }
}

fn median_ms(times: &mut [Duration]) -> f64 {
    times.sort();
    times.get(times.len() / 2).map_or(f64::NAN, |time| time.as_secs_f64() * 1000.0)
}
