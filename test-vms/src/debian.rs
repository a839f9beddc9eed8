//! Debian packages that are unpacked into a cache instead of installed, downloaded once. Installing them could harm
//! this machine: the emulator's packages may replace newer tools, a kernel would change the boot loader's
//! configuration, and a container engine would start its daemon.

use std::env;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nix::fcntl::{Flock, FlockArg};

use crate::error::output_of;
use crate::{Error, Result};

/// Where shared libraries are, including those that a package has in `lib`: see [`unpack`].
const LIBRARY_DIR: &str = "usr/lib/x86_64-linux-gnu";
const PROGRAM_DIRS: [&str; 2] = ["usr/bin", "usr/sbin"];
/// Directories that are symbolic links into `usr` on every Debian.
const USR_LINKS: [&str; 4] = ["bin", "sbin", "lib", "lib64"];

/// A set of packages, unpacked into one root directory.
#[derive(Debug)]
pub struct PackageSet {
    /// Contains `usr`, `boot`, `lib` and so on.
    pub root: PathBuf,
}

impl PackageSet {
    /// Whether the set `name` is in the cache.
    pub fn is_cached(name: &str) -> bool {
        cache().join(name).exists()
    }

    /// Takes the set `name` from the cache, or downloads the packages that `wanted` returns. Each of
    /// `programs` (a name or a path in the root, and an argument such as `--version`) must start with the
    /// set's own libraries. A cached set whose programs no longer start is downloaded again: this system may
    /// have lost a library that the set relied on. Concurrent processes wait for the first one.
    ///
    /// # Errors
    /// Fails if apt or the archive is not available, the disk is full, or a program does not start.
    pub fn get(
        name: &str,
        programs: &[(&str, &str)],
        wanted: &dyn Fn() -> Result<Vec<String>>,
    ) -> Result<Self> {
        Self::get_from(&cache(), name, programs, &|scratch| {
            wanted().and_then(|packages| download(scratch, &packages)).or_else(|_| {
                // There are no package lists, or they are older than the archive and name packages that it no longer
                // has.
                update_package_lists()?;
                download(scratch, &wanted()?)
            })
        })
    }

    /// Like `PackageSet::get`, for packages from another Debian suite such as `trixie-backports`.
    /// Dependencies are not included.
    ///
    /// # Errors
    /// Fails for the same reasons as `PackageSet::get`.
    pub fn of_suite(name: &str, programs: &[(&str, &str)], suite: &str, packages: &[&str]) -> Result<Self> {
        Self::get_from(&cache(), name, programs, &|scratch| {
            let keys = Self::get("debian-keys-1", &[], &|| Ok(vec!["debian-archive-keyring".to_owned()]))?;
            let keys = keys.root.join("usr/share/keyrings/debian-archive-keyring.gpg");
            let sources = scratch.join("sources.list");
            let lists = scratch.join("lists");
            let line =
                format!("deb [signed-by={}] http://deb.debian.org/debian {suite} main\n", keys.display());
            fs::write(&sources, line).map_err(Error::file("write", &sources))?;
            fs::create_dir_all(lists.join("partial")).map_err(Error::file("create", &lists))?;
            let apt = |verb: &str, packages: &[&str]| {
                let mut apt = Command::new("apt-get");
                for (option, path) in [
                    ("Dir::Etc::SourceList", &*sources),
                    ("Dir::Etc::SourceParts", Path::new("-")),
                    ("Dir::State::Lists", &lists),
                    ("Dir::State::Status", Path::new("/dev/null")),
                    ("Dir::Cache", scratch),
                ] {
                    apt.arg("-o").arg(format!("{option}={}", path.display()));
                }
                apt.current_dir(scratch).args([
                    "-q",
                    "-o",
                    "APT::Sandbox::User=root",
                    "-o",
                    "Acquire::Retries=3",
                ]);
                // Without this option, `update` only warns about a list that it cannot fetch or verify, and
                // the later error misleadingly reports a missing package.
                apt.args(["-o", "APT::Update::Error-Mode=any", verb]);
                output_of(apt.args(packages)).map(drop)
            };
            apt("update", &[]).and_then(|()| apt("download", packages))
        })
    }

    /// [`PackageSet::get`] with a given cache directory; `fetch` puts the packages into a directory.
    fn get_from(
        cache: &Path,
        name: &str,
        programs: &[(&str, &str)],
        fetch: &dyn Fn(&Path) -> Result<()>,
    ) -> Result<Self> {
        fs::create_dir_all(cache).map_err(Error::file("create", cache))?;
        let lock = cache.join(format!("{name}.lock"));
        let file = File::create(&lock).map_err(Error::file("create", &lock))?;
        let _locked = Flock::lock(file, FlockArg::LockExclusive)
            .map_err(|(_, why)| Error::file("lock", &lock)(why.into()))?;
        let here = Self { root: cache.join(name) };
        if here.root.exists() && here.check_programs(programs).is_ok() {
            return Ok(here);
        }
        let scratch = tempfile::tempdir_in(cache).map_err(Error::file("create a directory in", cache))?;
        fetch(scratch.path())?;
        let new = Self { root: scratch.path().join("root") };
        unpack(scratch.path(), &new.root)?;
        new.check_programs(programs)?;
        if here.root.exists() {
            fs::remove_dir_all(&here.root).map_err(Error::file("remove", &here.root))?;
        }
        fs::rename(&new.root, &here.root).map_err(Error::file("move into place", &here.root))?;
        Ok(here)
    }

    fn check_programs(&self, programs: &[(&str, &str)]) -> Result<()> {
        programs.iter().try_for_each(|(program, arg)| output_of(self.command(program).arg(arg)).map(drop))
    }

    /// A program of the set, by its name or its path in the root. It finds the set's libraries and other programs.
    pub fn command(&self, program: &str) -> Command {
        let paths = PROGRAM_DIRS.map(|path| self.root.join(path));
        let places = paths.iter().chain([&self.root]);
        let found = places.map(|path| path.join(program)).find(|path| path.exists());
        let mut command = Command::new(found.unwrap_or_else(|| program.into()));
        let system = env::var_os("PATH").unwrap_or_default();
        let path = env::join_paths(paths.into_iter().chain(env::split_paths(&system)));
        command.env("PATH", path.as_deref().unwrap_or(OsStr::new("/usr/bin:/bin")));
        command.env("LD_LIBRARY_PATH", self.root.join(LIBRARY_DIR));
        command
    }
}

/// The cache directory: `$COVEY_CACHE`, else `covey` in the user's cache directory, else the checkout's target
/// directory.
pub fn cache() -> PathBuf {
    if let Some(cache) = env::var_os("COVEY_CACHE") {
        return cache.into();
    }
    let home = env::var_os("XDG_CACHE_HOME")
        .map(PathBuf::from)
        .or_else(|| env::var_os("HOME").map(|home| Path::new(&home).join(".cache")));
    match home {
        Some(home) => home.join("covey"),
        None => Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/cache"),
    }
}

/// Returns the root directory of a minimal Debian 12, building it on first use. Its systemd 252 predates
/// `DelegateSubgroup=` and still supports cgroup v1.
///
/// # Errors
/// Fails if `debootstrap` or the archive is not available.
pub fn bookworm() -> Result<PathBuf> {
    let root = cache().join("bookworm-systemd-1");
    let lock = fs::create_dir_all(cache()).and_then(|()| File::create(root.with_extension("lock")));
    let _lock = lock.and_then(|lock| lock.lock().map(|()| lock)).map_err(Error::file("lock", &root))?;
    if !root.exists() {
        // Remove the package lists, as on a fresh machine. Reading them would dominate the run time in an
        // emulator.
        let script = r#"
            rm -rf --one-file-system "$0.part"
            /usr/sbin/debootstrap --variant=minbase --include=systemd-sysv,nftables bookworm "$0.part"
            rm -rf "$0.part"/var/lib/apt/lists/* "$0.part"/var/cache/apt/archives/*.deb
            mv "$0.part" "$0""#;
        output_of(Command::new("sh").args(["-ec", script]).arg(&root))?;
    }
    Ok(root)
}

/// The package that a meta-package currently depends on.
///
/// # Errors
/// Fails if apt does not know the meta-package.
pub fn first_dependency(meta: &str) -> Result<String> {
    let depends = || output_of(Command::new("apt-cache").args(["depends", meta]));
    let find = |output: String| {
        output.lines().find_map(|line| line.trim().strip_prefix("Depends: ").map(str::to_owned))
    };
    match depends().ok().and_then(find) {
        Some(package) => Ok(package),
        None => {
            // A fresh image has no package lists.
            update_package_lists()?;
            find(depends()?).ok_or_else(|| Error::Missing(format!("apt-cache shows no dependency of {meta}")))
        }
    }
}

/// The package and those of its dependencies that are not installed on this system.
///
/// # Errors
/// Fails if apt does not know the package.
pub fn with_dependencies(package: &str) -> Result<Vec<String>> {
    // The simulation may report removals; this does no harm, because nothing is installed.
    let simulated = ["--simulate", "--no-install-recommends", "install", package];
    let output = output_of(Command::new("apt-get").args(simulated))?;
    let mut packages: Vec<String> = output
        .lines()
        .filter_map(|line| line.strip_prefix("Inst ")?.split(' ').next())
        .map(str::to_owned)
        .collect();
    // An installed package is not in the list, but its files are needed too.
    if !packages.iter().any(|there| there == package) {
        packages.push(package.to_owned());
    }
    Ok(packages)
}

/// Unpacks all packages (`*.deb`) of a directory into the new directory `root`, with Debian's symbolic links
/// from `lib` to `usr/lib` and so on, because packages have files under either path.
///
/// # Errors
/// Fails if a package cannot be read, or its files cannot be written.
pub fn unpack(packages: &Path, root: &Path) -> Result<()> {
    for name in USR_LINKS {
        let to = root.join("usr").join(name);
        fs::create_dir_all(&to).map_err(Error::file("create", &to))?;
        let link = root.join(name);
        symlink(format!("usr/{name}"), &link).map_err(Error::file("create", &link))?;
    }
    for entry in fs::read_dir(packages).map_err(Error::file("list", packages))? {
        let package = entry.map_err(Error::file("list", packages))?.path();
        if package.extension().is_some_and(|extension| extension == "deb") {
            extract(&package, root)?;
        }
    }
    Ok(())
}

/// Extracts a package. Unlike `dpkg-deb --extract`, this does not replace symbolic links with directories.
fn extract(package: &Path, root: &Path) -> Result<()> {
    let run = || Error::file("run", "dpkg-deb");
    let mut read = Command::new("dpkg-deb");
    let mut read = read.arg("--fsys-tarfile").arg(package).stdout(Stdio::piped()).spawn().map_err(run())?;
    let mut tar = Command::new("tar");
    tar.args(["-x", "--keep-directory-symlink", "-C"]).arg(root);
    let files = read.stdout.take().map_or_else(Stdio::null, Stdio::from);
    let written = output_of(tar.stdin(files));
    let status = read.wait().map_err(run())?;
    written?;
    if status.success() {
        return Ok(());
    }
    let program = format!("dpkg-deb --fsys-tarfile {}", package.display());
    Err(Error::Failed { program, status, output: String::new() })
}

/// Downloads the package lists.
///
/// # Errors
/// Fails if apt or the archive is not available.
pub fn update_package_lists() -> Result<()> {
    output_of(Command::new("apt-get").args(["-q", "update"])).map(drop)
}

/// Downloads packages into a directory without unpacking them.
///
/// # Errors
/// Fails if apt, the archive or a package is not available.
pub fn download(into: &Path, packages: &[String]) -> Result<()> {
    let mut apt = Command::new("apt-get");
    apt.current_dir(into).args(["-q", "-o", "APT::Sandbox::User=root", "download"]).args(packages);
    output_of(&mut apt).map(drop)
}

#[cfg(test)]
mod tests;
