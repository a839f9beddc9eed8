//! Debian packages as image layers: a common base layer, and a layer with what a program needs in addition. Failures panic, as in tests.
#![allow(clippy::unwrap_used)]

use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Path, PathBuf},
    process::Command,
};

use nix::fcntl::{Flock, FlockArg};

use crate::debian;

/// The packages of Debian's own base image that the tests need.
const BASE: &[&str] = &[
    "attr",
    "base-files",
    "base-passwd",
    "bash",
    "coreutils",
    "dash",
    "findutils",
    "grep",
    "hostname",
    "libc-bin",
    "procps",
    "sed",
    "util-linux",
];

/// The base layer, as a directory that must not be changed.
pub fn base() -> PathBuf {
    unpacked("base", &|| closure(&[]), |root| {
        for name in ["passwd", "group"] {
            fs::copy(root.join(format!("usr/share/base-passwd/{name}.master")), root.join("etc").join(name))
                .unwrap();
        }
        for (name, mode) in [("tmp", 0o1777), ("run", 0o755), ("proc", 0o755), ("sys", 0o755), ("dev", 0o755)]
        {
            fs::create_dir_all(root.join(name)).unwrap();
            fs::set_permissions(root.join(name), fs::Permissions::from_mode(mode)).unwrap();
        }
        // The installation scripts, which would create the alternatives, have not run.
        let _ = symlink("mawk", root.join("usr/bin/awk"));
    })
}

/// The layer with the packages that `package` needs in addition to the base, as a directory that must not be changed.
/// `finish` does the work of the installation scripts.
pub fn layer(package: &str, finish: impl FnOnce(&Path)) -> PathBuf {
    unpacked(package, &|| closure(&[package]).difference(&closure(&[])).cloned().collect(), finish)
}

/// All packages that are needed for the base and `packages`, as `NAME=VERSION`, regardless of what is installed on this
/// system.
fn closure(packages: &[&str]) -> BTreeSet<String> {
    let none = tempfile::NamedTempFile::new().unwrap();
    let mut apt_get = Command::new("apt-get");
    let status = format!("Dir::State::status={}", none.path().display());
    apt_get.args([
        "-o",
        &status,
        "-o",
        "Debug::NoLocking=1",
        "--simulate",
        "--no-install-recommends",
        "install",
    ]);
    apt_get.args(BASE).args(packages);
    let mut simulated = apt_get.output().unwrap();
    if !simulated.status.success() {
        // A fresh machine has no package lists.
        debian::update_package_lists().unwrap();
        simulated = apt_get.output().unwrap();
    }
    assert!(simulated.status.success(), "{apt_get:?}: {}", String::from_utf8_lossy(&simulated.stderr));
    let text = String::from_utf8(simulated.stdout).unwrap();
    let package = |line: &str| {
        let mut words = line.strip_prefix("Inst ")?.split([' ', '(']).filter(|word| !word.is_empty());
        Some(format!("{}={}", words.next()?, words.next()?))
    };
    text.lines().filter_map(package).collect()
}

/// Takes the packages from the cache or downloads them. The lock makes concurrent processes wait, and the final rename
/// makes the result complete.
fn unpacked(name: &str, wanted: &dyn Fn() -> BTreeSet<String>, finish: impl FnOnce(&Path)) -> PathBuf {
    let cache = debian::cache().join("stock");
    fs::create_dir_all(&cache).unwrap();
    let lock = fs::File::create(cache.join(format!("{name}.lock"))).unwrap();
    let _locked = Flock::lock(lock, FlockArg::LockExclusive).unwrap();
    let root = cache.join(name);
    if root.exists() {
        return root;
    }
    let scratch = tempfile::tempdir_in(&cache).unwrap();
    let fetch = || debian::download(scratch.path(), &wanted().into_iter().collect::<Vec<_>>());
    // Package lists that are older than the archive may name packages that it no longer has.
    fetch().or_else(|_| debian::update_package_lists().and_then(|()| fetch())).unwrap();
    let into = scratch.path().join("root");
    debian::unpack(scratch.path(), &into).unwrap();
    finish(&into);
    fs::rename(&into, &root).unwrap();
    root
}

/// Adds a user and a group of the same name, as a package's installation script would.
pub fn add_user(root: &Path, name: &str, id: u32, home: &str) {
    let base = base();
    for (file, line) in
        [("passwd", format!("{name}:x:{id}:{id}::{home}:/bin/sh\n")), ("group", format!("{name}:x:{id}:\n"))]
    {
        let text = fs::read_to_string(base.join("etc").join(file)).unwrap();
        fs::create_dir_all(root.join("etc")).unwrap();
        fs::write(root.join("etc").join(file), text + &line).unwrap();
    }
}

/// Creates a directory that belongs to a user.
pub fn owned_dir(root: &Path, path: &str, id: u32) {
    let dir = root.join(path.trim_start_matches('/'));
    fs::create_dir_all(&dir).unwrap();
    std::os::unix::fs::chown(&dir, Some(id), Some(id)).unwrap();
}
