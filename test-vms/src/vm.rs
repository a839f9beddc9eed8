//! A virtual machine that runs one script and powers off: a stock Debian kernel under software emulation, cgroup v2
//! only, and a disk with busybox and the files of the test. It boots in seconds.

pub(crate) mod assets;
pub(crate) mod disk;
mod modules;

use std::fs;
use std::io::{ErrorKind, Read, Write as _};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use nix::sys::prctl;
use nix::sys::signal::Signal;

use crate::cgroups::Cgroups;
use crate::error::tail;
use crate::{Error, Result};
use assets::{VmAssets, drive};

/// Number of console lines in an error.
const CONSOLE_LINES: usize = 40;

/// The configuration of a virtual machine.
#[derive(Debug, Default)]
pub struct Vm {
    files: Vec<(PathBuf, String)>,
    script: String,
    extra_disk: Option<PathBuf>,
    modules: Vec<&'static str>,
    debian: Option<PathBuf>,
    kernel_args: &'static str,
    reboots: u32,
}

/// The result of the script.
#[derive(Debug)]
pub struct Output {
    /// The script's exit status.
    pub status: i32,
    /// The script's stdout and stderr, merged.
    pub text: String,
    /// What the kernel and init wrote to the console.
    pub console: String,
    /// Time from power on to power off.
    pub took: Duration,
}

impl Vm {
    /// Creates a machine with two CPUs, 1 GiB of memory, a 1 GiB disk and an empty script.
    pub fn new() -> Self {
        Self::default()
    }

    /// Copies the file `outside` of this machine to the absolute path `inside`, with its mode.
    pub fn file(mut self, outside: impl Into<PathBuf>, inside: &str) -> Self {
        self.files.push((outside.into(), inside.to_owned()));
        self
    }

    /// Sets the script, which busybox's `sh` runs as root with cgroup v2 at `/sys/fs/cgroup`.
    pub fn script(mut self, script: &str) -> Self {
        script.clone_into(&mut self.script);
        self
    }

    /// Boots a copy of the Debian in the directory `root` instead of busybox. Its systemd runs the script as a service.
    pub fn debian(mut self, root: impl Into<PathBuf>) -> Self {
        self.debian = Some(root.into());
        self
    }

    /// Adds to the kernel's command line.
    pub fn kernel_args(mut self, args: &'static str) -> Self {
        self.kernel_args = args;
        self
    }

    /// Allows the script to reboot the machine this many times. The script runs again after each boot, with
    /// the same disk.
    pub fn reboots(mut self, reboots: u32) -> Self {
        self.reboots = reboots;
        self
    }

    /// Adds a second disk, `/dev/vdb`, which reads and writes the file `image`.
    pub fn disk(mut self, image: impl Into<PathBuf>) -> Self {
        self.extra_disk = Some(image.into());
        self
    }

    /// Loads one more kernel module, and its dependencies, at boot.
    pub fn module(mut self, name: &'static str) -> Self {
        self.modules.push(name);
        self
    }

    /// Boots, runs the script, powers off. The emulator is killed when the calling thread ends.
    ///
    /// # Errors
    /// Fails if the machine cannot be created or booted, or does not power off within `timeout`. A failed
    /// script is not an error: see [`Output::status`].
    pub fn run(self, timeout: Duration) -> Result<Output> {
        let assets = VmAssets::get()?;
        let scratch = tempfile::Builder::new()
            .prefix("covey-vm-")
            .tempdir()
            .map_err(Error::file("create a directory in", std::env::temp_dir()))?;
        let at = |name: &str| scratch.path().join(name);
        let modules = [&["virtio_pci", "virtio_blk", "overlay"], &self.modules[..]].concat();
        disk::initramfs(&assets, &modules, disk::INITRAMFS_INIT, &at("initramfs"))?;
        disk::root_disk(&assets, self.debian.as_deref(), &self.files, &self.script, &at("disk"))?;

        let begun = Instant::now();
        let mut qemu = assets.qemu(&at("initramfs"));
        // With one thread for each emulated CPU the guest sometimes hangs, with both CPUs spinning in its kernel.
        qemu.args(["-M", "pc", "-accel", "tcg,thread=single", "-smp", "2", "-m", "1024M"])
            .arg("-append")
            .arg(format!(
                "console=ttyS0 quiet panic=-1 tsc=reliable random.trust_cpu=on mitigations=off {}",
                self.kernel_args
            ))
            .args(drive(&at("disk")))
            .args(self.extra_disk.iter().flat_map(|image| drive(image)))
            .arg("-serial")
            .arg(format!("file:{}", at("console").display()))
            .arg("-serial")
            .arg(format!("file:{}", at("output").display()));
        let share = CpuShare::create()?;
        share.apply_to(&mut qemu)?;
        let mut console = String::new();
        let mut output = String::new();
        // The emulator ends when the machine reboots.
        for _ in 0..=self.reboots {
            run_emulator(&mut qemu, timeout, &at("console"), &at("output"))?;
            console += &read(&at("console"))?;
            output += &read(&at("output"))?;
            if split_status(&output).is_some() {
                break;
            }
        }
        let took = begun.elapsed();

        let Some((output, status)) = split_status(&output) else {
            return Err(Error::Stopped { console: tail(&format!("{console}\n{output}"), CONSOLE_LINES) });
        };
        Ok(Output { status, text: output.to_owned(), console, took })
    }
}

/// A cgroup that gives the emulator enough CPU time. Labs have a high weight, and would otherwise starve it.
struct CpuShare(Cgroups);

impl CpuShare {
    /// About the weight of one of the three labs that `make test` runs at a time.
    const WEIGHT: u64 = 4;

    fn create() -> Result<Self> {
        let share = Self(Cgroups::create(&format!("test-vm-{}", std::process::id()))?);
        share.0.set_cpu_weight(Self::WEIGHT)?;
        Ok(share)
    }

    fn apply_to(&self, command: &mut Command) -> Result<()> {
        let files = self.0.open_procs()?;
        // SAFETY: the closure only calls write, which is async-signal-safe.
        unsafe {
            command.pre_exec(move || files.iter().try_for_each(|mut file| file.write_all(b"0")));
        }
        Ok(())
    }
}

impl Drop for CpuShare {
    fn drop(&mut self) {
        self.0.remove_if_empty();
    }
}

/// Separates the script's output from the exit status that init writes last.
fn split_status(output: &str) -> Option<(&str, i32)> {
    let (output, last) = output.rsplit_once(disk::STATUS_MARKER)?;
    Some((output, last.trim().parse().ok()?))
}

/// Runs the emulator until it ends or `timeout` has passed.
fn run_emulator(qemu: &mut Command, timeout: Duration, console: &Path, script_output: &Path) -> Result<()> {
    qemu.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    // SAFETY: prctl is async-signal-safe and touches nothing of the parent.
    unsafe {
        qemu.pre_exec(|| Ok(prctl::set_pdeathsig(Signal::SIGKILL)?));
    }
    let mut child = qemu.spawn().map_err(Error::context("run qemu"))?;
    let receiver = exit_receiver(&mut child);
    let in_time = receiver.recv_timeout(timeout).is_ok();
    if !in_time {
        // The emulator may have exited just after the timeout.
        let _ = child.kill();
    }
    let output = child.wait_with_output().map_err(Error::file("wait for", "qemu"))?;
    if !in_time {
        let console = tail(&read(console)?, CONSOLE_LINES);
        let printed = tail(&read(script_output)?, CONSOLE_LINES);
        let text = format!(
            "the virtual machine still ran after {timeout:?}; the end of its console:\n{console}\n\
             the end of the script's output:\n{printed}"
        );
        return Err(Error::Missing(text));
    }
    if output.status.success() {
        return Ok(());
    }
    Err(Error::Failed {
        program: "qemu".to_owned(),
        status: output.status,
        output: String::from_utf8_lossy(&output.stderr).into_owned(),
    })
}

/// Receives a message when the child has closed its stdout, that is, when it has ended.
fn exit_receiver(child: &mut Child) -> mpsc::Receiver<()> {
    let (ended, receiver) = mpsc::channel();
    if let Some(mut out) = child.stdout.take() {
        std::thread::spawn(move || {
            // Only the end of the stream matters, and a read error ends it too.
            let _ = out.read_to_end(&mut Vec::new());
            // The receiver is gone if the caller has already timed out.
            let _ = ended.send(());
        });
    }
    receiver
}

fn read(path: &Path) -> Result<String> {
    let bytes = match fs::read(path) {
        Err(why) if why.kind() == ErrorKind::NotFound => Vec::new(),
        read => read.map_err(Error::file("read", path))?,
    };
    Ok(String::from_utf8_lossy(&bytes).replace('\r', ""))
}
