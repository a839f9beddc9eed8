//! Disk pressure on a real node: what is deleted first, which tasks are evicted, what is reported. Real containers on a small file
//! system. Needs root.

use std::{
    fs,
    io::Write as _,
    path::{Path, PathBuf},
    process::Command,
    thread::sleep,
    time::{Duration, Instant},
};

use crate::support::{
    kill,
    node::{Node, TIMEOUT},
};
use nix::sys::signal::Signal;
use serde_json::Value;

const MIB: u64 = 1 << 20;

fn does(program: &str, args: &[&str]) {
    let output = Command::new(program).args(args).output().unwrap();
    assert!(output.status.success(), "{program} {args:?}: {output:?}");
}

/// A file system in a loop device. A tmpfs would not do for a node that runs containers: before Linux 6.3, it does not
/// support idmapped mounts.
pub(crate) struct Disk {
    at: PathBuf,
    /// The file with the device's scheduler, and its previous value, which is restored: the loop device outlives the test.
    scheduler: Option<(PathBuf, String)>,
    _image: tempfile::TempDir,
}

impl Disk {
    pub(crate) fn mount(at: &Path, mib: u64) -> Disk {
        let dir = tempfile::tempdir().unwrap();
        let image = dir.path().join("image");
        fs::File::create(&image).unwrap().set_len(mib * MIB).unwrap();
        fs::create_dir_all(at).unwrap();
        let image = image.to_str().unwrap();
        let place = at.to_str().unwrap();
        does("mkfs.ext4", &["-q", "-m", "0", image]);
        does("mount", &["-o", "loop", image, place]);
        Disk { at: at.to_path_buf(), scheduler: None, _image: dir }
    }

    /// The free bytes, and the size.
    fn has(&self) -> (u64, u64) {
        let stat = nix::sys::statvfs::statvfs(&self.at).unwrap();
        let bytes = |blocks: u64| blocks * stat.fragment_size();
        (bytes(stat.blocks_available()), bytes(stat.blocks()))
    }

    /// Selects the I/O scheduler of the loop device.
    fn use_scheduler(&mut self, scheduler: &str) {
        let mounts = fs::read_to_string("/proc/mounts").unwrap();
        let mut mounted = mounts.lines().filter_map(|line| line.split_once(' '));
        let at = format!("{} ", self.at.display());
        let (device, _) = mounted.find(|(_, rest)| rest.starts_with(&at)).unwrap();
        let name = Path::new(device).file_name().unwrap().to_str().unwrap();
        let file = PathBuf::from(format!("/sys/block/{name}/queue/scheduler"));
        let all = fs::read_to_string(&file).unwrap_or_default();
        let used = all.split(['[', ']']).nth(1).unwrap_or_default().to_owned();
        fs::write(&file, scheduler).unwrap();
        self.scheduler.get_or_insert((file, used));
    }

    /// Writes a file that does not belong to covey, until only `left` bytes are free. The agent sees that as one step.
    pub(crate) fn fill(&self, node: &Node, name: &str, left: u64) {
        // While the device still writes, deleting takes longer than the agent waits before it evicts.
        does("sync", &["--file-system", self.at.to_str().unwrap()]);
        let file = self.at.join(name);
        let length = self.has().0 - left;
        kill(&node.agent, Signal::SIGSTOP);
        does("fallocate", &["-l", &length.to_string(), file.to_str().unwrap()]);
        kill(&node.agent, Signal::SIGCONT);
    }

    /// Appends to a file that does not belong to covey, until the last block is taken.
    pub(crate) fn take_all_space(&self, name: &str) {
        let mut file = fs::File::options().create(true).append(true).open(self.at.join(name)).unwrap();
        let block = vec![0u8; MIB as usize];
        while file.write_all(&block).is_ok() {}
    }

    /// Deletes a file that has filled the disk.
    pub(crate) fn remove(&self, name: &str) {
        fs::remove_file(self.at.join(name)).unwrap();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if let Some((file, used)) = &self.scheduler {
            let _ = fs::write(file, used);
        }
        // A process that is ending may still use the mount.
        let began = Instant::now();
        let unmounted = || Command::new("umount").arg(&self.at).status().is_ok_and(|status| status.success());
        while !unmounted() && began.elapsed() < TIMEOUT {
            sleep(Duration::from_millis(100));
        }
        // The node's directory could not be deleted while this was mounted in it.
        for empty in self.at.ancestors().take(2) {
            let _ = fs::remove_dir(empty);
        }
    }
}

fn job(name: &str, band: &str) -> String {
    format!(
        "name = \"{name}\"\nband = \"{band}\"\n[task]\nimage = \"hello:1\"\nsettle = \"0s\"\nports = [\"http\"]\ncpu = \"100m\"\nmemory = \"64MiB\"\n"
    )
}

/// Adds a file to the writable layer of the job's task. Writing its bytes would take minutes in an emulated machine.
fn writes(node: &Node, disk: &Disk, job: &str, mib: u64) -> Value {
    let task = node.task(&format!("{job}/0"));
    let before = disk.has().0;
    does("fallocate", &["-l", &format!("{mib}MiB"), &format!("/proc/{}/root/large", task["pid"])]);
    waits_for(|| disk.has().0 + (mib - 1) * MIB < before);
    task
}

/// First unused files are deleted, then free tasks evicted, then batch tasks; never production.
#[testing::needs(root, tools)]
#[test]
fn disk_pressure_removes_unused_files_then_free_then_batch_tasks() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Disk::mount(&dir.path().join("data"), 3 << 10);
    let node = Node::start_in(dir, "cpu=4,memory=1GiB");
    let bands =
        [("web", "production", 200), ("etl", "batch", 190), ("idle", "free", 30), ("hog", "free", 180)];
    for (name, band, _) in bands {
        node.run_job(&job(name, band));
    }
    node.run_job(&job("old", "production"));
    writes(&node, &disk, "old", 160);
    assert!(node.covey(&["stop", "old"]).status.success());
    let left = dir_of(&node).join("left");
    let is_left = || fs::read_dir(&left).map_or(0, Iterator::count);
    waits_for(|| is_left() == 1);
    let [web, etl, idle, hog] = bands.map(|(name, _, mib)| writes(&node, &disk, name, mib));
    let size = disk.has().1;
    let kept = size / 20;
    let same = |task: &Value| {
        let now = node.task(&format!("{}/0", task["job"].as_str().unwrap().split('/').next_back().unwrap()));
        assert_eq!(
            (&now["state"], &now["pid"], &now["restarts"]),
            (&"running".into(), &task["pid"], &0.into()),
            "{now}"
        );
    };

    // The files of an ended job are deleted before a running task is evicted; also soon after the disk only seemed to fill up.
    disk.fill(&node, "most", kept + 100 * MIB);
    sleep(Duration::from_millis(1500));
    disk.fill(&node, "first", kept - 20 * MIB);
    waits_for(|| is_left() == 0);
    waits_for(|| disk.has().0 > kept);
    sleep(Duration::from_secs(1));
    [&web, &etl, &idle, &hog].into_iter().for_each(same);

    // The free task that uses most disk is enough.
    disk.fill(&node, "second", kept - 20 * MIB);
    let began = Instant::now();
    let gone = node.until("hog/0", |task| task["exit"]["cause"] == "reclaimed");
    eprintln!("gone after {:?}: {}", began.elapsed(), gone["reason"]);
    waits_for(|| disk.has().0 > kept);
    let events = node.events("hog");
    assert!(events.contains("of disk free, ") && events.contains("in band free"), "{events}");
    assert_eq!(is_left(), 0, "files of the ended job are still there");
    [&web, &etl, &idle].into_iter().for_each(same);
    node.until("hog/0", |task| task["state"] == "running");

    // The other free task has too little, so a batch task is evicted instead. Production never is, even though it uses most.
    disk.fill(&node, "third", kept - 60 * MIB);
    node.until("etl/0", |task| task["exit"]["cause"] == "reclaimed");
    waits_for(|| disk.has().0 > kept);
    [&web, &idle].into_iter().for_each(same);
    assert!(node.events("etl").contains("evicted with its grace period"));
    let usage = node.json(&["usage", "--json"]);
    let reclaimed = |whose: &str| usage[whose]["evicted"]["causes"]["reclaimed"]["day"].as_u64();
    assert_eq!((reclaimed("prod"), reclaimed("non_prod")), (None, Some(2)), "{usage}");
}

#[testing::needs(root, tools)]
#[test]
fn files_in_the_volume_of_a_stopped_task_can_be_deleted_on_a_full_disk() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Disk::mount(&dir.path().join("data"), 2 << 10);
    let node = Node::start_in(dir, "cpu=4,memory=1GiB");
    node.run_job(&format!("{}volumes = [{{ name = 'data', path = '/data' }}]\n", job("db", "batch")));
    assert!(node.covey(&["stop", "db"]).status.success());
    let dump = dir_of(&node).join("volumes/root/db/0/data/dump");
    // `fallocate` fails when the disk is full, but keeps what it has allocated.
    Command::new("fallocate").args(["-l", "4GiB"]).arg(&dump).output().unwrap();
    assert!(disk.has().0 < MIB);

    assert_eq!(node.json(&["volume", "files", "db/0/data", "--json"])["items"][0]["path"], "dump");
    let deleted = node.covey(&["volume", "rm-files", "db/0/data", "dump"]);
    assert!(deleted.status.success() && !dump.exists(), "{deleted:?}");
}

#[testing::needs(root, tools)]
#[test]
fn a_production_task_that_takes_all_space_at_once_is_stopped_and_loses_only_its_layer() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Disk::mount(&dir.path().join("data"), 3 << 10);
    let node = Node::start_in(dir, "cpu=4,memory=1GiB");
    node.run_job(&job("large", "production"));
    node.run_job(&format!("{}volumes = [{{ name = 'data', path = '/data' }}]\n", job("app", "production")));
    let precious = dir_of(&node).join("volumes/root/app/0/data/precious");
    fs::write(&precious, "kept").unwrap();
    let large = writes(&node, &disk, "large", 1000);
    sleep(Duration::from_secs(3));

    // The process joins the task's cgroups, because the node does not measure a task that has used no CPU.
    let pid = node.task("app/0")["pid"].to_string();
    let script = r#"
        while IFS=: read -r _ controllers path; do
            case $controllers in *cpuacct*|"") echo $$ > "/sys/fs/cgroup/$controllers$path/cgroup.procs";; esac
        done < /proc/$0/cgroup
        exec 3> /proc/$0/root/fill
        for step in 67108864 4194304 262144 4096; do
            while fallocate -o $(stat -Lc %s /dev/fd/3) -l $step /dev/fd/3; do :; done
        done"#;
    // The node may kill it before it ends.
    Command::new("sh").args(["-c", script, &pid]).output().unwrap();
    let began = Instant::now();
    let stopped = node.until("app/0", |task| task["exit"]["cause"] == "disk");
    waits_for(|| disk.has().0 > 1000 * MIB);
    eprintln!("room after {:?}", began.elapsed());

    assert!(stopped["reason"].as_str().unwrap().contains("its writable layer is deleted"), "{stopped}");
    assert_eq!(fs::read_to_string(&precious).unwrap(), "kept");
    let why = || String::from_utf8_lossy(&node.covey(&["why"]).stdout).into_owned();
    waits_for(|| why().contains("root/app/0"));
    assert_ne!(node.task("app/0")["state"], "running");
    assert_eq!(node.task("large/0")["pid"], large["pid"]);
}

fn doctor_has_a_hint_about_the_disk(node: &Node) -> bool {
    String::from_utf8_lossy(&node.covey(&["doctor"]).stdout).contains("hint: the disk of ")
}

#[testing::needs(root, tools)]
#[test]
fn doctor_names_a_disk_whose_scheduler_has_no_weights() {
    let dir = tempfile::tempdir().unwrap();
    let mut disk = Disk::mount(&dir.path().join("data"), 2 << 10);
    disk.use_scheduler("none");
    let node = Node::start_in(dir, "cpu=4,memory=1GiB");
    assert!(doctor_has_a_hint_about_the_disk(&node));
}

#[testing::needs(root, tools, bfq)]
#[test]
fn the_hint_about_weights_ends_when_the_disk_gets_bfq() {
    let dir = tempfile::tempdir().unwrap();
    let mut disk = Disk::mount(&dir.path().join("data"), 2 << 10);
    disk.use_scheduler("none");
    let node = Node::start_in(dir, "cpu=4,memory=1GiB");
    assert!(doctor_has_a_hint_about_the_disk(&node));
    disk.use_scheduler("bfq");
    assert!(!doctor_has_a_hint_about_the_disk(&node));
}

#[testing::needs(root, tools, bfq)]
#[test]
fn bands_and_classes_get_different_disk_weights() {
    let dir = tempfile::tempdir().unwrap();
    let mut disk = Disk::mount(&dir.path().join("data"), 2 << 10);
    disk.use_scheduler("bfq");
    let node = Node::start_in(dir, "cpu=4,memory=1GiB");
    assert!(!doctor_has_a_hint_about_the_disk(&node));
    node.run_job(&job("web", "production"));
    node.run_job(&format!("{}class = \"batch\"\n", job("sum", "production")));
    node.run_job(&job("rest", "free"));
    // The weight of the run, and that of its band.
    let weights = |name: &str| {
        let groups = fs::read_to_string(format!("/proc/{}/cgroup", node.task(&format!("{name}/0"))["pid"]));
        let groups = groups.unwrap();
        let of = |key: &str| groups.lines().find_map(|line| line.split_once(key)).map(|(_, path)| path);
        let (run, file) = match of(":blkio:") {
            Some(path) => (format!("/sys/fs/cgroup/blkio{path}"), "blkio.bfq.weight"),
            None => (format!("/sys/fs/cgroup{}", of("0::").unwrap()), "io.bfq.weight"),
        };
        let of = |dir: &Path| fs::read_to_string(dir.join(file)).unwrap().replace("default ", "");
        [Path::new(&run), Path::new(&run).parent().unwrap()].map(|dir| of(dir).trim().to_owned())
    };
    assert_eq!(weights("web"), ["100", "400"]);
    assert_eq!(weights("sum"), ["10", "400"]);
    assert_eq!(weights("rest"), ["100", "10"]);
}

fn dir_of(node: &Node) -> PathBuf {
    node.dir.path().join("data")
}

#[track_caller]
fn waits_for(so: impl Fn() -> bool) {
    let began = Instant::now();
    while !so() {
        assert!(began.elapsed() < TIMEOUT);
        sleep(Duration::from_millis(50));
    }
}
