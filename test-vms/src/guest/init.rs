//! The first process (PID 1) of a virtual machine: mounts file systems, creates cgroups and sets up the network, as
//! systemd would. Then it reaps orphaned processes while a child serves the lab's requests.

use std::convert::Infallible;
use std::ffi::CString;
use std::fs;
use std::io::{self, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::mpsc;
use std::thread;

use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::wait::wait;
use nix::unistd::{ForkResult, fork, gettid, sethostname};
use serde::{Deserialize, Serialize};

use super::serve::serve;
use super::{CONTROL_MAC_PREFIX, GUEST_ADDR, LAB_IP};

/// Name of the settings file in the host's directory.
pub(crate) const SETTINGS_FILE: &str = "guest.json";
/// The cgroup of commands that the lab runs, separate from the agent's.
pub(super) const EXEC_CGROUP: &str = "/sys/fs/cgroup/user.slice";
/// The cgroup that systemd would create for the agent's unit with `Delegate=yes`; it is the node's root.
const SERVICE_CGROUP: &str = "/sys/fs/cgroup/system.slice/covey.service";
/// The agent's own cgroup, as systemd would create it with `DelegateSubgroup=main`: with cgroup v2, a cgroup that has
/// child cgroups for containers cannot also hold the agent.
pub(super) const AGENT_CGROUP: &str = "/sys/fs/cgroup/system.slice/covey.service/main";
const SYSTEM_SLICE: &str = "/sys/fs/cgroup/system.slice";

/// What the virtual machine must know to set itself up.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Settings {
    /// The host's name.
    pub(crate) name: String,
    /// The host's address in the lab's network.
    pub(crate) addr: Ipv4Addr,
    /// Where the disk is mounted.
    pub(crate) data: PathBuf,
    /// The lab's `/etc/hosts` file.
    pub(crate) names: PathBuf,
}

/// Sets up the virtual machine whose files are in `host` and serves the lab's requests. Returns only on failure, which
/// powers the machine off.
pub fn init(host: &Path) -> ExitCode {
    // Only the initramfs of a host with Debian writes this unit.
    if Path::new("/etc/systemd/system/lab.service").exists() && host.join("debian").exists() {
        if let Err(why) = serve_under_systemd(host) {
            println!("covey-lab: cannot start the guest: {why}");
        }
        return ExitCode::FAILURE;
    }
    if std::process::id() != 1 {
        eprintln!("covey-lab: `guest` only works as the first process of a virtual machine");
        return ExitCode::from(2);
    }
    let Err(why) = prepare(host).and_then(|settings| run(&settings));
    // The console log is shown by the lab.
    println!("covey-lab: cannot start the guest: {why}");
    power_off()
}

/// Sets up the network and serves requests. systemd has already set up everything else.
fn serve_under_systemd(host: &Path) -> io::Result<()> {
    fs::create_dir_all(EXEC_CGROUP)?;
    serve(&set_up_network(&read_settings(host)?)?);
    Ok(())
}

fn read_settings(host: &Path) -> io::Result<Settings> {
    let path = host.join(SETTINGS_FILE);
    Ok(serde_json::from_slice(&fs::read(&path).map_err(with_path(&path))?)?)
}

fn prepare(host: &Path) -> io::Result<Settings> {
    use MsFlags as Ms;
    let plain = Ms::MS_NOSUID | Ms::MS_NODEV | Ms::MS_NOEXEC;
    mount_at("proc", "/proc", "proc", plain, "")?;
    mount_at("sysfs", "/sys", "sysfs", plain, "")?;
    mount_at("cgroup2", "/sys/fs/cgroup", "cgroup2", plain, "nsdelegate,memory_recursiveprot")?;
    mount_at("tmpfs", "/run", "tmpfs", Ms::MS_NOSUID | Ms::MS_NODEV, "mode=755")?;
    for (directory, kind, options) in
        [("/dev/pts", "devpts", "gid=5,mode=620,ptmxmode=666"), ("/dev/shm", "tmpfs", "mode=1777")]
    {
        fs::create_dir_all(directory)?;
        mount_at(kind, directory, kind, Ms::MS_NOSUID | Ms::MS_NOEXEC, options)?;
    }
    // The link may already exist.
    let _ = std::os::unix::fs::symlink("/proc/self/fd", "/dev/fd");

    let settings = read_settings(host)?;
    mount_at("/dev/vda", &settings.data, "ext4", Ms::empty(), "prjquota")?;
    let none = None::<&str>;
    mount(Some(&settings.names), "/etc/hosts", none, Ms::MS_BIND, none)?;
    // The machine's files are read-only here, so the host's own `/srv` is on its disk. The disk is the agent's data directory,
    // and `lost+found` is the only foreign entry that a new agent accepts there.
    let srv = settings.data.join("lost+found/srv");
    fs::create_dir_all(&srv).map_err(with_path(&srv))?;
    mount(Some(&srv), "/srv", none, Ms::MS_BIND, none)?;
    // The systemd default: mounts propagate to other mount namespaces.
    mount(none, "/", none, Ms::MS_REC | Ms::MS_SHARED, none)?;
    sethostname(&settings.name)?;

    for cgroup in [EXEC_CGROUP, SYSTEM_SLICE, SERVICE_CGROUP, AGENT_CGROUP] {
        fs::create_dir(cgroup).map_err(with_path(Path::new(cgroup)))?;
    }
    for parent in ["/sys/fs/cgroup", SYSTEM_SLICE] {
        let file = Path::new(parent).join("cgroup.subtree_control");
        fs::write(&file, "+cpu +cpuset +io +memory +pids").map_err(with_path(&file))?;
    }
    mark_delegated(SERVICE_CGROUP)?;
    Ok(settings)
}

/// Sets the attribute by which systemd marks the cgroups of units with `Delegate=yes`.
fn mark_delegated(cgroup: &str) -> io::Result<()> {
    let path = CString::new(cgroup)?;
    // SAFETY: the strings are zero-terminated, and the length of the value is correct.
    let set = unsafe { libc::setxattr(path.as_ptr(), c"user.delegate".as_ptr(), c"1".as_ptr().cast(), 1, 0) };
    if set == 0 { Ok(()) } else { Err(with_path(Path::new(cgroup))(io::Error::last_os_error())) }
}

/// Runs the server in a child process; this process only reaps orphans.
fn run(settings: &Settings) -> io::Result<Infallible> {
    // SAFETY: this process has one thread.
    match unsafe { fork() }? {
        ForkResult::Child => {
            serve(&set_up_network(settings)?);
            Err(io::Error::other("the server has ended"))
        }
        ForkResult::Parent { child } => loop {
            match wait() {
                Ok(status) if status.pid() == Some(child) => {
                    break Err(io::Error::other("the server has ended"));
                }
                Ok(_) | Err(Errno::EINTR) => {}
                Err(why) => break Err(why.into()),
            }
        },
    }
}

/// Configures the host's network card, and moves the control link to the lab into its own network namespace. Only the
/// returned listening socket keeps that namespace alive, so no process of the guest sees the link.
fn set_up_network(settings: &Settings) -> io::Result<TcpListener> {
    let mut cable = None;
    let mut card = None;
    for entry in fs::read_dir("/sys/class/net")?.flatten() {
        let mac = fs::read_to_string(entry.path().join("address")).unwrap_or_default();
        let name = entry.file_name().to_string_lossy().into_owned();
        match name.as_str() {
            "lo" => {}
            _ if mac.starts_with(CONTROL_MAC_PREFIX) => cable = Some(name),
            _ => card = Some(name),
        }
    }
    let missing = || io::Error::other("the machine does not have two network cards");
    let cable = cable.ok_or_else(missing)?;
    let card = card.ok_or_else(missing)?;

    let (tell_thread, thread_is) = mpsc::channel();
    let (tell_moved, moved) = mpsc::channel::<()>();
    let link = cable.clone();
    let listens = thread::spawn(move || -> io::Result<TcpListener> {
        unshare(CloneFlags::CLONE_NEWNET)?;
        // Sending cannot fail, because the parent thread is waiting on the receiver.
        let _ = tell_thread.send(gettid());
        // This fails only if the parent could not move the link, which the parent reports.
        let _ = moved.recv();
        ip(&format!("addr add {} peer {LAB_IP} dev {link}\nlink set {link} up\n", GUEST_ADDR.ip()))?;
        TcpListener::bind(GUEST_ADDR)
    });
    if let Ok(thread) = thread_is.recv() {
        ip(&format!("link set {cable} netns {thread}\n"))?;
        // If the listener thread has ended, `join` below reports why.
        let _ = tell_moved.send(());
    }
    let mut wanted = String::from("link set lo up\n");
    if card != "eth0" {
        wanted.push_str(&format!("link set {card} name eth0\n"));
    }
    wanted.push_str(&format!("addr add {}/16 brd + dev eth0\nlink set eth0 up\n", settings.addr));
    ip(&wanted)?;
    listens.join().unwrap_or_else(|_| Err(io::Error::other("the thread that listens has panicked")))
}

fn ip(batch: &str) -> io::Result<()> {
    let mut ip = Command::new("ip");
    ip.args(["-batch", "-"]).env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").stdin(Stdio::piped());
    let mut child = ip.spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        // If `ip` exits without reading its input, its exit status reports the failure.
        let _ = stdin.write_all(batch.as_bytes());
    }
    match child.wait()?.success() {
        true => Ok(()),
        false => Err(io::Error::other(format!("the command `ip` failed for: {batch}"))),
    }
}

fn mount_at(what: &str, on: impl AsRef<Path>, kind: &str, flags: MsFlags, options: &str) -> io::Result<()> {
    let on = on.as_ref();
    mount(Some(what), on, Some(kind), flags, Some(options)).map_err(|why| with_path(on)(why.into()))
}

fn with_path(path: &Path) -> impl FnOnce(io::Error) -> io::Error {
    move |why| io::Error::other(format!("{}: {why}", path.display()))
}

fn power_off() -> ! {
    // There is nowhere to report an error, and the machine must power off regardless.
    let _ = io::stdout().flush();
    // SAFETY: no memory is passed. The machine has failed to start, so no data can be lost.
    unsafe { libc::reboot(libc::RB_POWER_OFF) };
    std::process::exit(1)
}
