//! The sandboxes of the processes that copy volumes. They keep the capabilities for handling files of any owner.
//!
//! Both sides of a move also keep `CAP_SYS_ADMIN`, without which the attributes `trusted.*` would be lost silently. The
//! filter refuses the calls that this capability is known for, such as `mount`, `setns`, `bpf` and `ioctl`.

use std::{
    env, fs,
    path::{Path, PathBuf},
};

use sys::sandbox::{
    Calls,
    Capability::{CAP_CHOWN, CAP_DAC_OVERRIDE, CAP_FOWNER, CAP_FSETID, CAP_SETFCAP, CAP_SYS_ADMIN},
    Paths, Sandbox,
};

use crate::{Error, Request, Result, Work};

const RESOLV_CONF: &str = "/etc/resolv.conf";
/// The settings and modules with which the C library resolves names.
const RESOLVER_PATHS: &[&str] = &[
    RESOLV_CONF,
    "/etc/hosts",
    "/etc/host.conf",
    "/etc/gai.conf",
    "/etc/nsswitch.conf",
    "/etc/ld.so.cache",
    "/lib",
    "/lib64",
    "/usr/lib",
    "/usr/lib64",
];
/// Where distributions keep root certificates. `/etc/ssl` and `/etc/pki` as a whole also contain private keys.
const CERTIFICATE_PATHS: &[&str] = &[
    "/etc/ca-certificates",
    "/etc/pki/ca-trust",
    "/etc/pki/tls/certs",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
    "/etc/ssl/certs",
    "/etc/ssl/certs/ca-certificates.crt",
    "/usr/local/share/ca-certificates",
    "/usr/share/ca-certificates",
    "/var/lib/ca-certificates",
];

/// The paths that the backup process needs for one request.
struct Access {
    readable: Vec<PathBuf>,
    writable: Vec<PathBuf>,
}

impl Access {
    fn of(request: &Request, cgroups: &[PathBuf]) -> Access {
        let mut readable = Vec::new();
        let mut writable = Vec::new();
        if request.store.url.starts_with('/') {
            // The rule covers the whole store, because a hostile store could make a repository a link to anywhere.
            // The dot triggers an automount, which would otherwise hide the directory that has the rule.
            let store = Path::new(&request.store.url).join(".");
            match &request.work {
                Work::Prepare | Work::Save(_) | Work::Dump(_) => writable.push(store),
                Work::List | Work::Fetch(_) | Work::Restore(_) => readable.push(store),
            }
        } else {
            readable.extend(network_paths());
        }
        match &request.work {
            Work::Prepare | Work::List | Work::Fetch(_) => {}
            Work::Dump(save) => writable.push(save.stage.clone()),
            Work::Save(save) => {
                readable.push(save.source.clone());
                writable.push(save.stage.clone());
                writable.extend_from_slice(cgroups);
                // A hidden cgroup would look like that of an ended task, and would silently not be frozen.
                readable.extend(cgroups.iter().map(PathBuf::as_path).filter_map(hierarchy_of));
            }
            Work::Restore(restore) => writable.push(restore.into.clone()),
        }
        Access { readable, writable }
    }
}

/// The top directory of the hierarchy that contains `cgroup`.
fn hierarchy_of(cgroup: &Path) -> Option<PathBuf> {
    cgroup.ancestors().filter(|dir| dir.join("cgroup.procs").exists()).last().map(Path::to_path_buf)
}

/// Puts all other files of the node out of reach of `chmod` and `chown`. The agent passes only pipes as the standard
/// streams, but it may have inherited further descriptors itself.
fn isolate(paths: &Paths<'_>) -> Result<()> {
    // This fails only on kernels that cannot hide paths either.
    // SAFETY: the process has just started, and none of its objects owns a descriptor.
    unsafe { libc::syscall(libc::SYS_close_range, 3_u32, u32::MAX, 0_u32) };
    watch_tasks();
    paths
        .hide_all_others()
        .map_err(|why| Error::local(format!("cannot hide the node's files from the copy process: {why}")))
}

/// Opens the files that show whether production tasks wait for the disk, which the sandbox then hides.
fn watch_tasks() {
    if let Some(tree) = env::var_os(sys::pace::TREE_VARIABLE) {
        sys::pace::watch_tasks(Path::new(&tree));
    }
}

/// What DNS and TLS read.
fn network_paths() -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> = RESOLVER_PATHS.iter().chain(CERTIFICATE_PATHS).map(PathBuf::from).collect();
    paths.extend(env::var_os("SSL_CERT_FILE").map(PathBuf::from));
    if let Some(dirs) = env::var_os("SSL_CERT_DIR") {
        paths.extend(env::split_paths(&dirs));
    }
    // A network manager keeps `resolv.conf` in a directory of its own, and may replace the file during a backup.
    let resolv_conf = fs::canonicalize(RESOLV_CONF).unwrap_or_default();
    if let Some(dir) = resolv_conf.parent()
        && dir.parent().is_some_and(|above| above.starts_with("/run"))
    {
        paths.push(dir.to_path_buf());
    }
    paths
}

/// Confines the process to the paths of `request`. A backup may also freeze the tasks at or below `cgroups`.
pub(crate) fn backup(request: &Request, cgroups: &[PathBuf]) -> Result<()> {
    let access = Access::of(request, cgroups);
    let readable: Vec<&Path> = access.readable.iter().map(PathBuf::as_path).collect();
    let writable: Vec<&Path> = access.writable.iter().map(PathBuf::as_path).collect();
    let paths = Paths { readable: &readable, writable: &writable };
    let capabilities = &[CAP_CHOWN, CAP_DAC_OVERRIDE, CAP_FOWNER, CAP_FSETID];
    let calls = &[
        Calls::Threads,
        Calls::ReadFiles,
        Calls::WriteFiles,
        Calls::CloneFiles,
        Calls::RestoreFiles,
        Calls::UseSockets,
        Calls::Connect,
        Calls::EventLoop,
    ];
    isolate(&paths)?;
    Sandbox { capabilities, calls, paths: Some(paths) }.enter().map_err(Error::local)
}

pub(crate) fn sender(source: &Path) -> Result<()> {
    // The sender changes nothing, but `WriteFiles` has `openat2` and the calls that flush files.
    let calls = &[Calls::Threads, Calls::ReadFiles, Calls::WriteFiles];
    let paths = Paths { readable: &[source], writable: &[] };
    watch_tasks();
    Sandbox { capabilities: &[CAP_DAC_OVERRIDE, CAP_SYS_ADMIN], calls, paths: Some(paths) }
        .enter()
        .map_err(Error::local)
}

pub(crate) fn receiver(dir: &Path) -> Result<()> {
    let capabilities = &[CAP_CHOWN, CAP_DAC_OVERRIDE, CAP_FOWNER, CAP_FSETID, CAP_SETFCAP, CAP_SYS_ADMIN];
    let calls = &[Calls::Threads, Calls::ReadFiles, Calls::WriteFiles, Calls::RestoreFiles];
    let paths = Paths { readable: &[], writable: &[dir] };
    isolate(&paths)?;
    Sandbox { capabilities, calls, paths: Some(paths) }.enter().map_err(Error::local)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Restore, Store};

    fn access(url: &str, work: Work) -> Access {
        let store = Store { url: url.into(), ..Store::default() };
        Access::of(&Request { store, repository: "cell".into(), work }, &[PathBuf::from("/cgroups")])
    }

    #[test]
    fn a_restore_reads_only_the_store_and_writes_only_its_destination() {
        let access = access("/store", Work::Restore(Restore { backup: None, into: "/new".into() }));
        assert_eq!(access.readable, [PathBuf::from("/store")]);
        assert_eq!(access.writable, [PathBuf::from("/new")]);
    }

    #[test]
    fn a_bucket_needs_the_resolver_but_not_the_passwords_of_the_node() {
        let access = access("s3:https://example.com/bucket", Work::Prepare);
        let can_read = |file: &str| {
            access.readable.iter().any(|path| path.is_absolute() && Path::new(file).starts_with(path))
        };
        assert!(can_read(RESOLV_CONF));
        assert!(!can_read("/etc/shadow"));
        assert!(access.writable.is_empty());
    }
}
