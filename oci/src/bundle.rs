//! The bundle: one directory per run, and the complete interface between agent and shim. Begin with [`BundleConfig`].
//!
//! ```text
//! bundle.json   agent → shim: layers, id map, cgroup, limits, log cap       config.json   agent → shim: the OCI runtime spec
//! rootfs/ upper/ work/ etc/    log/STREAM.OFFSET                            lock          held by the shim for its life
//! state.json    shim → agent: the container runs (the same file as lock)    exit.json     shim → agent: how it ended
//! lease         agent → shim: when to kill a strict singleton (see `waiter::lease`)
//! secrets       agent → shim: a link to variables that must not be on a disk
//! ```
//! Shims outlive upgrades of the agent, so every document has a version. Older ones are accepted, newer ones are
//! refused with an error that says so, and unknown fields are ignored.

pub(crate) mod exit_status;
pub mod logs;
pub mod terminals;

use std::{
    ffi::OsStr,
    fs::{self, File},
    io::{self, Write as _},
    net::SocketAddr,
    os::unix::{
        ffi::OsStrExt as _,
        fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _},
    },
    path::{Path, PathBuf},
};

use oci_network::Attachment;
use oci_spec::runtime::Spec;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use sys::os::if_found;

use crate::cgroup::{Limits, Placement};

pub use sys::pidfd::Process;

/// The version that this build writes, and the newest that it can read.
pub const VERSION: u32 = 1;

/// What the shim needs besides the runtime spec.
#[serde_with::apply(bool => #[serde(default, skip_serializing_if = "std::ops::Not::not")])]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BundleConfig {
    /// The format version. See [`VERSION`].
    pub version: u32,
    /// The run's name: `[a-z0-9.-]+`.
    pub run: String,
    /// The image's unpacked layers, topmost first.
    pub layers: Vec<PathBuf>,
    /// The id mapping of the container's user namespace, or `None` to run without one.
    pub idmap: Option<IdMap>,
    /// `USER[:GROUP]` as the image or the job names them. The shim looks them up in the container's own files.
    pub user: Option<String>,
    /// The run's cgroups.
    pub cgroup: Placement,
    /// The container's resource limits.
    pub limits: Limits,
    /// Maximum disk usage of each of stdout and stderr, in bytes.
    pub log_cap_bytes: u64,
    /// The container's address and ports in the node's private network. `None` if it uses the host's network
    /// or has no network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<Attachment>,
    /// Files, directories and devices of the host. The spec mounts them from [`bind_source`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub binds: Vec<Bind>,
    /// The project quota of the writable layer (see [`crate::storage::quota`]).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<u32>,
    /// The container has init processes; its supervisor reports when they are done (see
    /// [`crate::supervisor::main_started_after`]).
    pub init_processes: bool,
    /// The container has `post_start` hooks (see [`crate::supervisor::post_start_outcome`]).
    pub post_start_hooks: bool,
    /// The mount points of the volumes that the program is likely to set up (see [`crate::storage::marks`]).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub new_volumes: Vec<PathBuf>,
}

/// Returns where the shim stages a bundle's `n`-th bind mount, in its own mount namespace. Staging is needed
/// because the container's root user may not be able to traverse the source's parent directories.
pub fn bind_source(n: usize) -> PathBuf {
    PathBuf::from(format!("/sys/binds/{n}"))
}

/// The ids `0..size` in the container are `host..host + size` on the host, for users and groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdMap {
    /// The id of the container's root on the host.
    pub host: u32,
    /// The number of ids.
    pub size: u32,
}

/// State of a running container, written by the shim.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// The format version. See [`VERSION`].
    pub version: u32,
    /// The shim that waits for the container.
    pub shim: Process,
    /// The container's first process.
    pub init: Process,
    /// Time of the start, in milliseconds since 1970.
    pub started_at_ms: u64,
}

/// An error with a hint for the user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{what}: {why}")]
pub struct Failure {
    /// What failed, as an infinitive: "mount the image".
    pub what: String,
    /// The cause.
    pub why: String,
    /// What the user can do; may be empty.
    #[serde(default)]
    pub hint: String,
    /// Present if the step that failed was executing the program.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub program: Option<Box<FailedProgram>>,
}

/// A program that could not be executed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedProgram {
    /// The first word of the command.
    pub name: String,
    /// A program of the image with almost the same name.
    pub similar: Option<String>,
}

/// How a run ended. Exactly one of `code`, `signal` and `error` is set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitRecord {
    /// The format version. See [`VERSION`].
    pub version: u32,
    /// The exit code of the container's first process.
    pub code: Option<i32>,
    /// The signal that killed the container's first process.
    pub signal: Option<i32>,
    /// Whether the run was OOM-killed. The shim cannot tell, so [`crate::container::exit_record`] sets this
    /// from the cgroup's counters.
    #[serde(default)]
    pub oom: bool,
    /// Time of the exit, in milliseconds since 1970.
    pub finished_at_ms: u64,
    /// Why the container failed to start.
    pub error: Option<Failure>,
    /// The number of log bytes from both streams that could not be stored because the disk was full.
    #[serde(default)]
    pub log_bytes_lost: u64,
}

/// The result of a start, as one line on the shim's announcement pipe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Announcement {
    /// The container's program was executed.
    Started(State),
    /// The container failed to start. Only the bundle directory is left.
    Failed(Failure),
}

/// A container's output streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stream {
    /// File descriptor 1.
    Stdout,
    /// File descriptor 2.
    Stderr,
}

impl Stream {
    /// `stdout` or `stderr`.
    pub fn name(self) -> &'static str {
        match self {
            Stream::Stdout => "stdout",
            Stream::Stderr => "stderr",
        }
    }

    /// The file name of the segment that begins at `offset` of the stream.
    pub fn segment(self, offset: u64) -> String {
        format!("{}.{offset:020}", self.name())
    }

    /// The offset in a segment's file name; `None` for other files.
    pub fn segment_offset(self, file_name: &str) -> Option<u64> {
        let digits = file_name.strip_prefix(self.name())?.strip_prefix('.')?;
        (digits.len() == 20 && digits.bytes().all(|b| b.is_ascii_digit())).then(|| digits.parse().ok())?
    }
}

/// A bundle could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file operation failed.
    #[error("cannot {op} {path}: {source}")]
    Io {
        /// The operation for the error message: read, write or create.
        op: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The file is not valid JSON or is not the expected document.
    #[error("{path} cannot be parsed: {source}")]
    Parse {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: serde_json::Error,
    },
    /// Written by a newer release.
    #[error(
        "{path} has version {found}, this covey knows up to {VERSION}: use the covey that wrote it, or a newer one"
    )]
    Newer {
        /// The file.
        path: PathBuf,
        /// The file's format version.
        found: u32,
    },
    /// Not an OCI runtime spec.
    #[error("{path} is not a runtime spec: {source}")]
    Spec {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: serde_json::Error,
    },
}

/// A bundle directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bundle {
    dir: PathBuf,
}

impl Bundle {
    /// The bundle at `dir`, which need not exist.
    pub fn at(dir: impl Into<PathBuf>) -> Bundle {
        Bundle { dir: dir.into() }
    }

    /// Create the directory with its documents. An existing directory is an error.
    pub fn create(dir: impl Into<PathBuf>, config: &BundleConfig, spec: &Spec) -> Result<Bundle, Error> {
        let bundle = Bundle { dir: dir.into() };
        // Other users, including a container's root as seen from the host, may traverse the directory but not
        // list it.
        create_dir(&bundle.dir, 0o711)?;
        create_dir(&bundle.upper(), 0o755)?;
        // These writes need not be atomic, because nothing reads the files until all of them are written.
        bundle.write("config.json", spec, overwrite)?;
        bundle.write("bundle.json", config, overwrite)?;
        Ok(bundle)
    }

    /// The directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }
    /// The directory for log segments. It is created along with the first segment.
    pub fn log(&self) -> PathBuf {
        self.dir.join("log")
    }
    /// Mount point for the files of an exited container, in a private mount namespace; created when needed.
    pub fn rootfs(&self) -> PathBuf {
        self.dir.join("rootfs")
    }
    /// The writable layer.
    pub fn upper(&self) -> PathBuf {
        self.layer().join("upper")
    }
    /// Overlayfs's work directory.
    pub fn work(&self) -> PathBuf {
        self.layer().join("work")
    }
    /// The link to the directory with `upper` and `work`. It exists only if they are outside the bundle.
    pub fn layer_link(&self) -> PathBuf {
        self.dir.join("layer")
    }
    /// The directory that holds this run's layer beside those of other runs. Each tenant has a separate one.
    pub fn layer_parent(&self) -> PathBuf {
        let mut dir = self.layer();
        dir.pop();
        dir
    }
    /// The directory with `upper` and `work`.
    pub fn layer(&self) -> PathBuf {
        fs::read_link(self.layer_link()).unwrap_or_else(|_| self.dir.clone())
    }
    /// Puts the writable layer of a new bundle into the directory `layer`, which then belongs to the bundle.
    /// `limit` is called while that directory is still empty.
    pub fn place_layer(&self, layer: &Path, limit: impl FnOnce()) -> io::Result<()> {
        crate::delete_tree::delete(layer)?;
        fs::remove_dir(self.upper())?;
        std::os::unix::fs::symlink(layer, self.layer_link())?;
        fs::DirBuilder::new().recursive(true).mode(0o755).create(layer)?;
        limit();
        fs::DirBuilder::new().recursive(true).mode(0o755).create(self.upper())
    }
    /// Deletes the directory and the writable layer.
    pub fn delete(&self) -> io::Result<()> {
        if let Ok(layer) = fs::read_link(self.layer_link())
            && let Err(error) = crate::delete_tree::delete(&layer)
        {
            // A damaged file system elsewhere must not keep the run from ending.
            tracing::warn!("cannot delete {}: {error}", layer.display());
        }
        crate::delete_tree::delete(&self.dir)
    }
    /// The files that are mounted over the container's `/etc`, if any.
    pub fn etc(&self) -> PathBuf {
        self.dir.join("etc")
    }
    /// The file whose POSIX lock the shim holds.
    pub fn lock(&self) -> PathBuf {
        self.dir.join("lock")
    }

    /// Read `bundle.json`.
    pub fn config(&self) -> Result<BundleConfig, Error> {
        self.read("bundle.json")
    }
    /// Records a run's new limits and its cgroups, which may now span more hierarchies.
    pub fn change_limits(&self, cgroup: &Placement, limits: &Limits) -> Result<(), Error> {
        let config = BundleConfig { cgroup: cgroup.clone(), limits: *limits, ..self.config()? };
        self.write("bundle.json", &config, replace)
    }
    /// Read `config.json`.
    pub fn spec(&self) -> Result<Spec, Error> {
        let path = self.dir.join("config.json");
        // `Spec::load` reads byte by byte, which is slow: a seccomp profile is long.
        let text = fs::read(&path).map_err(|source| Error::Io { op: "read", path: path.clone(), source })?;
        serde_json::from_slice(&text).map_err(|source| Error::Spec { path, source })
    }
    /// The link to a file with the container's secret environment variables, as NUL-terminated `NAME=value`
    /// entries. Most runs have no such link.
    pub fn secret_variables(&self) -> PathBuf {
        self.dir.join("secrets")
    }
    /// Reads `config.json` and adds the secret variables. Only use this to start a process.
    pub(crate) fn spec_with_secrets(&self) -> Result<Spec, Error> {
        let mut spec = self.spec()?;
        let path = self.secret_variables();
        let Some(process) = spec.process_mut().as_mut().filter(|_| path.is_symlink()) else {
            return Ok(spec);
        };
        let text = fs::read_to_string(&path).map_err(|source| Error::Io { op: "read", path, source })?;
        let mut env = process.env().clone().unwrap_or_default();
        env.extend(text.split_terminator('\0').map(String::from));
        process.set_env(Some(environment(&env)));
        Ok(spec)
    }
    /// Read `state.json`; `None` when there is none.
    pub fn state(&self) -> Result<Option<State>, Error> {
        self.read_if_exists("state.json")
    }
    /// Read `exit.json`; `None` when there is none.
    pub fn exit_record(&self) -> Result<Option<ExitRecord>, Error> {
        self.read_if_exists("exit.json")
    }
    /// Remove `exit.json`, if it exists: the run then counts as lost, as after a power failure.
    pub fn remove_exit_record(&self) -> io::Result<()> {
        if_found(fs::remove_file(self.dir.join("exit.json"))).map(drop)
    }
    /// Write `state.json`, as a hard link to the lock file, which exists and is empty. This saves an inode.
    pub(crate) fn write_state(&self, lock: &File, state: &State) -> Result<(), Error> {
        // Write before linking, so that readers never see a partial file.
        self.write("state.json", state, |path, text| {
            lock.write_all_at(text, 0).and_then(|()| fs::hard_link(self.lock(), path))
        })
    }
    /// Give the run a lease, before its shim starts. The shim kills the container at `kill_at_ms` of `CLOCK_BOOTTIME`.
    pub fn create_lease(&self, kill_at_ms: u64) -> Result<(), Error> {
        self.write_lease(kill_at_ms, true)
    }
    /// Moves the lease's deadline to `kill_at_ms`. This needs no disk space.
    ///
    /// # Errors
    /// Fails if the run has no lease or its lease has expired.
    pub fn renew_lease(&self, kill_at_ms: u64) -> Result<(), Error> {
        self.write_lease(kill_at_ms, false)
    }
    /// Whether the shim has seen the run's lease expire.
    pub fn has_lost_lease(&self) -> bool {
        self.dir.join(OsStr::from_bytes(waiter::lease::ENDED_FILE.to_bytes())).exists()
    }
    fn write_lease(&self, kill_at_ms: u64, create: bool) -> Result<(), Error> {
        let path = self.dir.join(OsStr::from_bytes(waiter::lease::FILE.to_bytes()));
        let written =
            open(&path, create).and_then(|file| file.write_all_at(&waiter::lease::bytes(kill_at_ms), 0));
        written.map_err(|source| Error::Io { op: "write", path, source })
    }
    /// Reserve disk space for the exit record, so that it can be written even when the disk is full.
    pub(crate) fn reserve_exit_record(&self) -> Result<(), Error> {
        let path = self.dir.join("exit.json.tmp");
        // Write zeros instead of preallocating, because most runs end before the page cache is written back.
        let written = open(&path, true).and_then(|mut file| file.write_all(&[0; 4096]));
        written.map_err(|source| Error::Io { op: "reserve", path, source })
    }
    /// Write `exit.json`. It is not flushed to disk: see [`waiter::record`].
    pub(crate) fn write_exit_record(&self, record: &ExitRecord) -> Result<(), Error> {
        self.write("exit.json", record, replace)
    }

    fn read_if_exists<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, Error> {
        match self.read(name) {
            Err(Error::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(None),
            other => other.map(Some),
        }
    }

    fn read<T: DeserializeOwned>(&self, name: &str) -> Result<T, Error> {
        #[derive(Deserialize)]
        struct Versioned {
            version: u32,
        }
        let path = self.dir.join(name);
        let text = fs::read(&path).map_err(|source| Error::Io { op: "read", path: path.clone(), source })?;
        let parse = |source| Error::Parse { path: path.clone(), source };
        // Check the version first, because a newer document may have a different structure.
        let found = serde_json::from_slice::<Versioned>(&text).map_err(parse)?.version;
        if found > VERSION {
            return Err(Error::Newer { path, found });
        }
        serde_json::from_slice(&text).map_err(parse)
    }

    /// Writes a JSON document without flushing it, since a power failure ends the run anyway.
    fn write(
        &self,
        name: &str,
        document: &impl Serialize,
        store: impl FnOnce(&Path, &[u8]) -> io::Result<()>,
    ) -> Result<(), Error> {
        let path = self.dir.join(name);
        let text =
            serde_json::to_vec(document).map_err(|source| Error::Parse { path: path.clone(), source })?;
        store(&path, &text).map_err(|source| Error::Io { op: "write", path, source })
    }
}

/// Replace a file atomically.
fn replace(path: &Path, text: &[u8]) -> io::Result<()> {
    let temp = path.with_added_extension("tmp");
    overwrite(&temp, text).and_then(|()| fs::rename(&temp, path))
}

fn create_dir(dir: &Path, mode: u32) -> Result<(), Error> {
    let made = fs::DirBuilder::new().mode(mode).create(dir);
    made.map_err(|source| Error::Io { op: "create", path: dir.into(), source })
}

/// Opens a file for writing without truncating it. On a full disk, truncating would lose the reserved space.
fn open(path: &Path, create: bool) -> io::Result<File> {
    File::options().create(create).truncate(false).write(true).mode(0o600).open(path)
}

fn overwrite(path: &Path, text: &[u8]) -> io::Result<()> {
    let mut file = open(path, true)?;
    file.write_all(text)?;
    if file.metadata()?.len() == text.len() as u64 { Ok(()) } else { file.set_len(text.len() as u64) }
}

#[cfg(test)]
pub(crate) mod tests;

/// The bundles in a directory; none if it cannot be listed.
pub fn bundles_in(dir: &Path) -> impl Iterator<Item = Bundle> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| Bundle::at(entry.path()))
}

/// Adds the default `PATH` and removes duplicates. Each variable keeps its first position and its last value.
pub(crate) fn environment(given: &[String]) -> Vec<String> {
    let name = |entry: &str| entry.split('=').next().unwrap_or_default().to_string();
    let mut env = vec![format!("PATH={DEFAULT_PATH}")];
    for entry in given {
        match env.iter_mut().find(|known| name(known) == name(entry)) {
            Some(known) => known.clone_from(entry),
            None => env.push(entry.clone()),
        }
    }
    env
}

/// The search path for images that do not set `PATH`.
pub const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

// Host files, directories and devices that are mounted into a container.

/// A host file, directory or device that is mounted into a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bind {
    /// The path on the host.
    pub source: PathBuf,
    /// The path in the container.
    pub target: PathBuf,
    /// How the source is mounted.
    pub kind: BindKind,
}

/// The kind of a [`Bind`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BindKind {
    /// A directory that outlives the run, owned by the container's ids. Created when it is missing, with the content
    /// of the image at the target.
    Volume,
    /// Like `Volume`, but read-only.
    VolumeReadOnly,
    /// A file or directory in a `Volume`. A missing volume starts empty, and a missing directory is created.
    VolumePart {
        /// The path in the volume. Symbolic links cannot lead out of the volume.
        subpath: PathBuf,
        /// Whether the mount is read-only.
        read_only: bool,
    },
    /// An NFS share. The source is `SERVER:/PATH`.
    Nfs(NfsMount),
    /// A volume shared by several containers. Its top directory is world-writable, no matter which container
    /// creates it.
    Shared,
    /// A read-only, recursive mount of a host file or directory that keeps the host's ownership. The path
    /// must not contain symbolic links, because one could be planted after the path was checked.
    Host,
    /// Like `Host`, but writable. If the file system supports id mapping, the container's ids equal the
    /// host's ids on this mount.
    HostWritable,
    /// Like `HostWritable`, but read-only.
    HostAsRoot,
    /// Like `Host`, but for files that the agent has written or unpacked. They can be executed even if their
    /// file system is mounted `noexec`.
    Files,
    /// Like `Files`, but the ids on the disk are the container's ids. A volume that is filled from it keeps those owners.
    OwnedFiles,
    /// A device. Its node is owned by the container's user.
    Device,
}

/// How an NFS share is mounted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NfsMount {
    /// The server's address, because the kernel does not resolve names.
    pub server: SocketAddr,
    /// Mount options, each `NAME` or `NAME=VALUE`.
    pub options: Vec<String>,
    /// Whether the mount is read-only.
    pub read_only: bool,
}
