//! The namespaces of a running container that a new container joins.

use std::{
    fs::{self, File},
    io,
    os::{fd::AsRawFd as _, unix::fs::MetadataExt as _},
};

use oci_spec::{
    OciSpecError,
    runtime::{LinuxNamespaceBuilder, LinuxNamespaceType, Spec},
};

/// Open namespaces of another container. They must stay open until the new container runs.
///
/// The mount namespace is not joined: the shim only takes `/dev/shm` from it.
#[derive(Debug, Default)]
pub struct JoinedNamespaces {
    files: Vec<(LinuxNamespaceType, File)>,
}

impl JoinedNamespaces {
    /// Opens a namespace of a process. It refuses the host's namespaces, because using those needs a right.
    pub fn open(&mut self, pid: i32, kind: LinuxNamespaceType) -> io::Result<()> {
        let name = match kind {
            LinuxNamespaceType::Network => "net",
            LinuxNamespaceType::Pid => "pid",
            LinuxNamespaceType::Ipc => "ipc",
            LinuxNamespaceType::User => "user",
            LinuxNamespaceType::Mount => "mnt",
            _ => return Err(io::ErrorKind::Unsupported.into()),
        };
        let file = File::open(format!("/proc/{pid}/ns/{name}"))?;
        if file.metadata()?.ino() == fs::metadata(format!("/proc/self/ns/{name}"))?.ino() {
            return Err(io::Error::other(format!(
                "it uses the node's {name} namespace, which each job must request for itself"
            )));
        }
        self.files.push((kind, file));
        Ok(())
    }

    /// Makes the spec use these namespaces instead of new ones.
    pub fn apply(&self, spec: &mut Spec) -> Result<(), OciSpecError> {
        let Some(linux) = spec.linux_mut() else { return Ok(()) };
        for (kind, file) in &self.files {
            let path = format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd());
            let namespaces = linux.namespaces_mut().get_or_insert_with(Vec::new);
            namespaces.retain(|namespace| namespace.typ() != *kind);
            namespaces.push(LinuxNamespaceBuilder::default().typ(*kind).path(path).build()?);
            if *kind == LinuxNamespaceType::User {
                linux.set_uid_mappings(None).set_gid_mappings(None);
            }
        }
        Ok(())
    }
}
