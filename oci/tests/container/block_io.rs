//! Direct IO against the limit of a run, on a loop device. Needs root and a block IO controller.

use std::{
    fs,
    io::Write as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Instant,
};

use oci::cgroup::{Band, Disk, IoLimits, Limits, Placement, Tree};

/// A loop device on a file, detached when dropped.
struct Loop {
    path: PathBuf,
    _file: tempfile::NamedTempFile,
}

impl Loop {
    fn new() -> Loop {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(64 << 20).unwrap();
        let made = Command::new("losetup").args(["--find", "--show"]).arg(file.path()).output().unwrap();
        assert!(made.status.success(), "{made:?}");
        let path = PathBuf::from(String::from_utf8(made.stdout).unwrap().trim());
        Loop { path, _file: file }
    }

    fn number(&self) -> Disk {
        let name = self.path.file_name().unwrap().to_str().unwrap();
        let number = fs::read_to_string(format!("/sys/block/{name}/dev")).unwrap();
        let (major, minor) = number.trim().split_once(':').unwrap();
        Disk { major: major.parse().unwrap(), minor: minor.parse().unwrap() }
    }
}

impl Drop for Loop {
    fn drop(&mut self) {
        let _ = Command::new("losetup").arg("--detach").arg(&self.path).status();
    }
}

/// Start `dd` in the run's cgroups when told to.
fn dd(cgroup: &Placement, disk: &Path, operations: u32, size: &str) -> (Child, impl FnOnce(&mut Child)) {
    let command = format!(
        "read go; exec dd if=/dev/zero of={} bs={size} count={operations} oflag=direct",
        disk.display()
    );
    let mut child = Command::new("sh").args(["-c", &command]).stdin(Stdio::piped()).spawn().unwrap();
    for dir in cgroup.dirs() {
        fs::write(dir.join("cgroup.procs"), child.id().to_string()).unwrap();
    }
    let mut go = child.stdin.take().unwrap();
    (child, move |_| go.write_all(b"go\n").unwrap())
}

fn seconds(cgroup: &Placement, disk: &Path, operations: u32, size: &str) -> f64 {
    let (mut child, go) = dd(cgroup, disk, operations, size);
    go(&mut child);
    let began = Instant::now();
    assert!(child.wait().unwrap().success());
    began.elapsed().as_secs_f64()
}

#[testing::needs(root, tools, io_controller)]
#[test]
fn direct_writes_are_held_to_the_limit_and_to_a_new_one() {
    let (tree, _) = Tree::open(&format!("io-{}", std::process::id()));
    assert!(tree.enforces("io"));
    let disk = Loop::new();
    let io = |iops, bandwidth| Limits {
        io: IoLimits { iops, bandwidth, disk: Some(disk.number()) },
        ..Limits::default()
    };
    // The run starts without a limit, as most runs do.
    let free = io(None, None);
    let run = tree.placement_with_devices(Band::Batch, "run");
    run.create().unwrap();
    run.allow_devices(&[oci::cgroup::Device::from_path(&disk.path).unwrap().unwrap()]).unwrap();
    let slow = io(Some(100), None);
    let cgroup = tree.with_io(run, &slow);
    cgroup.change_limits(&free, &slow).unwrap();

    // At first the kernel allows a burst of a tenth of a second. A busy machine is slower, never faster.
    let took = seconds(&cgroup, &disk.path, 200, "4k");
    eprintln!("200 writes at 100 a second took {took:.2} s");
    assert!(took > 2.0 * 0.85, "{took}");

    let narrow = io(None, Some(2 << 20));
    cgroup.change_limits(&slow, &narrow).unwrap();
    let took = seconds(&cgroup, &disk.path, 32, "128k");
    eprintln!("4 MiB at 2 MiB a second took {took:.2} s");
    assert!(took > 2.0 * 0.85, "{took}");

    tree.clear().unwrap();
}
