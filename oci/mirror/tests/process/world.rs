//! Two copies, and the parts of their agents and of the ledger.

use std::{
    env,
    fs::{self, File},
    io::{self, Write as _},
    net::Ipv4Addr,
    os::unix::fs::PermissionsExt as _,
    path::PathBuf,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use mirror::{
    CopyDir, DROP_UNFLUSHED_VARIABLE, Endpoint, Orders, Role, Status, Verification, VerificationMode,
};
use model::{
    ids::NodeId,
    mirror::{Pair, PairChange},
};
use nix::{
    mount::{MntFlags, MsFlags, mount, umount2},
    sched::{CloneFlags, unshare},
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use tempfile::TempDir;

pub(crate) const MIB: u64 = 1 << 20;
/// Much longer than any step takes.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn wait_until(what: &str, mut is_done: impl FnMut() -> bool) {
    let started = Instant::now();
    while !is_done() {
        assert!(started.elapsed() < TIMEOUT, "timed out waiting until {what}");
        thread::sleep(Duration::from_millis(10));
    }
}

pub(crate) fn run(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap().trim().into()
}

pub(crate) fn signal(copy: &CopyDir, signal: Signal) {
    kill(Pid::from_raw(copy.pid().unwrap()), signal).unwrap();
    if signal == Signal::SIGKILL {
        wait_until("the process has ended", || !copy.is_running());
    }
}

/// A number from `/proc/PID/status`.
pub(crate) fn process_status(copy: &CopyDir, key: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", copy.pid().unwrap())).unwrap();
    status.split_whitespace().skip_while(|word| *word != key).nth(1).unwrap().parse().unwrap()
}

pub(crate) fn commit(path: PathBuf, data: &[u8]) -> io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(data)?;
    file.sync_all()
}

pub(crate) struct World {
    pub(crate) pair: Pair,
    pub(crate) bytes: u64,
    pub(crate) endpoint: Option<Endpoint>,
    exe: PathBuf,
    temp: TempDir,
}

impl World {
    /// Moves this thread into a mount namespace, and allocates both copies.
    pub(crate) fn new() -> World {
        unshare(CloneFlags::CLONE_NEWNS).unwrap();
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>).unwrap();
        let mut world = World {
            pair: Pair::new(NodeId(1)),
            bytes: 64 * MIB,
            endpoint: None,
            // Cargo puts a test program into PROFILE/build/PACKAGE/HASH/out.
            exe: env::current_exe().unwrap().ancestors().nth(5).unwrap().join("examples/mirror_process"),
            // The path is too long for a socket address.
            temp: TempDir::with_prefix("mirror-".repeat(16)).unwrap(),
        };
        world.change(PairChange::SetSecondary(NodeId(2)));
        world.primary().allocate(world.bytes).unwrap();
        world.secondary().allocate(world.bytes).unwrap();
        run(Command::new("mkfs.ext4").args(["-q", "-b", "4096"]).arg(world.primary().image()));
        world.primary().mark_consistent().unwrap();
        world
    }

    pub(crate) fn dropping_unflushed(mut self) -> World {
        let script = self.temp.path().join("exe");
        fs::write(&script, format!("#!/bin/sh\n{DROP_UNFLUSHED_VARIABLE}=1 exec {:?} \"$@\"", self.exe))
            .unwrap();
        fs::set_permissions(&script, fs::Permissions::from_mode(0o700)).unwrap();
        self.exe = script;
        self
    }

    /// Starts both processes, mounts the file system, and waits until the copies are in sync.
    pub(crate) fn running(mut self) -> World {
        self.start_primary().unwrap();
        self.mount();
        self.start_secondary();
        self.resync();
        self
    }

    fn copy(&self, node: NodeId) -> CopyDir {
        CopyDir::at(self.temp.path().join(node.0.to_string()))
    }

    pub(crate) fn primary(&self) -> CopyDir {
        self.copy(self.pair.primary)
    }

    pub(crate) fn secondary(&self) -> CopyDir {
        self.copy(self.pair.secondary.unwrap())
    }

    /// A path in the primary's file system.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.primary().path().join("mounted").join(name)
    }

    pub(crate) fn change(&mut self, change: PairChange) {
        self.pair = self.pair.changed(self.pair.revision, change).unwrap();
    }

    pub(crate) fn start_primary(&self) -> io::Result<Status> {
        self.primary().start(&self.exe, Role::Primary { pair: self.pair }, &[])
    }

    pub(crate) fn start_secondary(&mut self) {
        let role = Role::Secondary { address: Ipv4Addr::LOCALHOST.into() };
        self.endpoint = self.secondary().start(&self.exe, role, &[]).unwrap().endpoint;
    }

    pub(crate) fn mount(&self) {
        fs::create_dir_all(self.file("")).unwrap();
        // `mount -o loop` would look at the files of all loop devices, and those of other tests may hang.
        let device = run(Command::new("losetup")
            .args(["--find", "--show", "--direct-io=on"])
            .arg(self.primary().served_file()));
        let mounted =
            mount(Some(device.as_str()), &self.file(""), Some("ext4"), MsFlags::empty(), None::<&str>);
        // A mounted device is released with the unmount.
        run(Command::new("losetup").args(["--detach", &device]));
        mounted.unwrap();
    }

    pub(crate) fn unmount(&self) {
        umount2(&self.file(""), MntFlags::empty()).unwrap();
    }

    pub(crate) fn loop_device(&self) -> String {
        run(Command::new("findmnt").args(["-no", "SOURCE"]).arg(self.file("")))
    }

    pub(crate) fn update(&self) -> io::Result<Status> {
        let endpoint = self.pair.secondary.zip(self.endpoint);
        self.primary().update(&Orders { pair: self.pair, bytes: self.bytes, endpoint })
    }

    pub(crate) fn wait_for(&self, is_wanted: impl Fn(&Status) -> bool) -> Status {
        let started = Instant::now();
        let mut status = self.update().unwrap();
        while !is_wanted(&status) {
            assert!(started.elapsed() < TIMEOUT, "timed out at {status:?}");
            status = self.primary().wait(&status).unwrap();
        }
        status
    }

    /// Waits for the primary's request, and commits it.
    pub(crate) fn grant(&mut self) -> PairChange {
        let request = self.wait_for(|status| status.request.is_some()).request.unwrap();
        self.pair = self.pair.changed(request.revision, request.change).unwrap();
        self.update().unwrap();
        request.change
    }

    pub(crate) fn resync(&mut self) {
        while self.grant() != PairChange::MarkInSync {}
    }

    pub(crate) fn differing_blocks(&self) -> u64 {
        self.primary().verify(VerificationMode::Repair).unwrap();
        match self
            .wait_for(|status| !matches!(status.verification, Some(Verification::Running { .. })))
            .verification
        {
            Some(Verification::Done { differing_blocks }) => differing_blocks,
            other => panic!("{other:?}"),
        }
    }

    /// Stops both processes, and checks that they have left the same, intact file system.
    pub(crate) fn stop_and_compare(&self) {
        self.unmount();
        self.primary().stop().unwrap();
        self.secondary().stop().unwrap();
        run(Command::new("cmp").arg(self.primary().image()).arg(self.secondary().image()));
        run(Command::new("e2fsck").arg("-fn").arg(self.secondary().image()));
    }
}

impl Drop for World {
    fn drop(&mut self) {
        for copy in [self.primary(), self.secondary()] {
            let _ = copy.abort();
            let _ = umount2(&copy.path().join("mounted"), MntFlags::MNT_DETACH);
        }
    }
}
