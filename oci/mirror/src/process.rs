//! Starts the process: detaches it from the agent, opens all that it will ever need, and confines it.

use std::{
    convert::Infallible,
    env,
    ffi::{CStr, OsString},
    fs, io,
    os::unix::net::UnixListener,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
    thread,
    time::Duration,
};

use mirror_core::{Primary, Secondary, StartError, Stored};
use nix::sys::{
    prctl,
    stat::{Mode, umask},
};
use sys::{
    helper::{self, Readiness, Side},
    sandbox::{Calls, Paths, Sandbox},
    syslog,
};

use crate::{
    DROP_UNFLUSHED_VARIABLE, SUBCOMMAND,
    control::{self, Controlled},
    disk::{Disk, Storage},
    exit,
    files::{self, EndFile, Store},
    lock, mark,
    orders::{End, Role},
    primary, secondary,
};

/// The name in `/proc/PID/comm`.
const PROCESS_NAME: &CStr = c"covey-mirror";
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Run as `covey mirror-process DIRECTORY ROLE CGROUP…`, with the arguments after the first. Must be called before
/// any thread exists or any file is opened.
pub fn main(mut args: impl Iterator<Item = OsString>) -> ExitCode {
    let dir = args.next().map(PathBuf::from);
    let role = args.next().and_then(|role| serde_json::from_slice(role.as_encoded_bytes()).ok());
    let Some((dir, role)) = dir.zip(role) else {
        eprintln!("covey {SUBCOMMAND} is started by the agent");
        return ExitCode::from(2);
    };
    let cgroups: Vec<PathBuf> = args.map(PathBuf::from).collect();
    // SAFETY: there is one thread.
    let Err(end) = match unsafe { helper::detach(PROCESS_NAME, cgroups.iter().cloned()) } {
        Ok(Side::Launcher) => return ExitCode::SUCCESS,
        Ok(Side::Helper) => prepare(&cgroups).map_err(failed).and_then(|()| run(&dir, role)),
        Err(error) => Err(failed(error)),
    };
    eprintln!("{end}");
    exit::now(&end)
}

fn failed(error: impl ToString) -> End {
    End::Failed(error.to_string())
}

fn disk_failed(error: impl ToString) -> End {
    End::DiskError(error.to_string())
}

/// Drops the descriptors and settings that the process has inherited from the agent, and watches the tasks
/// beside its `cgroups`.
fn prepare(cgroups: &[PathBuf]) -> io::Result<()> {
    // SAFETY: nothing in this process owns a descriptor but the standard three.
    unsafe { helper::close_descriptors_from(3) };
    syslog::open(PROCESS_NAME);
    cgroups.iter().filter_map(|cgroup| cgroup.parent()).for_each(sys::pace::watch_bands);
    umask(Mode::S_IRWXG | Mode::S_IRWXO);
    configure_memory()
}

fn configure_memory() -> io::Result<()> {
    sys::sandbox::become_io_flusher();
    // Without `CAP_SYS_RESOURCE`, the process keeps the agent's score, which is below that of every task.
    let _ = fs::write("/proc/self/oom_score_adj", "-1000");
    // fuser's buffers have 16 MiB, of which it uses little. They must be mapped on demand, and in small pages.
    prctl::set_thp_disable(true)?;
    // SAFETY: no preconditions.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 512 << 10);
        libc::mallopt(libc::M_TRIM_THRESHOLD, 1 << 20);
        libc::mallopt(libc::M_ARENA_MAX, 1);
    }
    Ok(())
}

fn run(dir: &Path, role: Role) -> Result<Infallible, End> {
    let _lock = lock::acquire(dir).map_err(failed)?;
    exit::prepare(EndFile::clear(dir).map_err(disk_failed)?);
    let (storage, stored) = open(dir).map_err(disk_failed)?;
    let disk = storage.disk.clone();
    let listener = listen(dir).map_err(failed)?;
    let readiness = Readiness::prepare().map_err(failed)?;
    let copy = take_role(dir, role, storage, stored)?;
    exit::spawn_essential(move || watch(&disk)).map_err(failed)?;
    readiness.announce().map_err(failed)?;
    control::serve(&listener, &copy)
}

fn open(dir: &Path) -> io::Result<(Storage, Stored)> {
    let drops_unflushed = env::var_os(DROP_UNFLUSHED_VARIABLE).is_some_and(|value| value == "1");
    let disk = Arc::new(Disk::open(&dir.join(files::IMAGE), drops_unflushed)?);
    let progress = mark::read(&dir.join(files::IMAGE))?;
    Ok((Storage { disk, store: Store::open(dir)?, progress }, files::stored(dir)?))
}

fn listen(dir: &Path) -> io::Result<UnixListener> {
    // The full path may be longer than a socket address.
    env::set_current_dir(dir)?;
    // The first process of a copy finds no socket.
    let _ = fs::remove_file(files::SOCKET);
    let listener = UnixListener::bind(files::SOCKET)?;
    env::set_current_dir("/")?;
    Ok(listener)
}

fn take_role(dir: &Path, role: Role, storage: Storage, stored: Stored) -> Result<Arc<dyn Controlled>, End> {
    let disk = storage.disk.clone();
    let started = match role {
        Role::Primary { pair } => {
            let core = Primary::start(storage, stored, pair).map_err(|error| match error {
                StartError::Disk(error) => disk_failed(error),
                error => failed(error),
            })?;
            let device = primary::mount(&dir.join(files::SERVED))
                .map_err(|error| failed(format!("cannot mount FUSE: {error}")))?;
            confine().and_then(|()| primary::start(core, disk, device))
        }
        Role::Secondary { address } => {
            let listener = secondary::listen(address)
                .map_err(|error| failed(format!("cannot listen on {address}: {error}")))?;
            confine().and_then(|()| secondary::start(Secondary::new(storage, stored), disk, listener))
        }
    };
    started.map_err(failed)
}

/// Leaves the process its descriptors and IP sockets, but no paths and no capabilities.
///
/// The empty mount namespace also prevents a deadlock. The last process of a namespace unmounts its file systems
/// before its descriptors are closed, so a dying primary would wait for its own responses.
fn confine() -> io::Result<()> {
    let paths = Paths { readable: &[], writable: &[] };
    paths.hide_all_others()?;
    let calls = &[Calls::Threads, Calls::ReadFiles, Calls::WriteFiles, Calls::UseSockets, Calls::Connect];
    Sandbox { capabilities: &[], calls, paths: Some(paths) }.enter()
}

/// Drops what reads have cached, and ends the process if the disk image is deleted, because writes would still succeed.
fn watch(disk: &Disk) -> End {
    loop {
        thread::sleep(CHECK_INTERVAL);
        disk.trim_cache();
        if let Err(error) = disk.check() {
            return disk_failed(error);
        }
    }
}
