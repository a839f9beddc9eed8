//! Opens the namespaces that a sidecar shares with its main task.

use std::fs;

use agent_core::event::StartRun;
use model::job::container::SharedNamespace;
use oci::{bundle::IdMap, container::LiveRun, spec::JoinedNamespaces};
use oci_network::Attachment;
use oci_spec::runtime::LinuxNamespaceType;

use super::{
    Containers,
    prepare::{Failure, impossible, lasting, transient},
};

/// What a run takes from its main task. It is empty unless the run is a sidecar's.
#[derive(Default)]
pub(super) struct Shared {
    /// Must be held until the container runs.
    pub(super) namespaces: JoinedNamespaces,
    pub(super) network: Option<SharedNetwork>,
}

pub(super) struct SharedNetwork {
    /// `None` if the main task has only a loopback interface.
    pub(super) attachment: Option<Attachment>,
    pub(super) resolv_conf: String,
}

pub(super) fn open(
    containers: &Containers,
    start: &StartRun,
    idmap: Option<IdMap>,
) -> Result<Shared, Failure> {
    let mut shared = Shared::default();
    let Some(run) = start.main_run else { return Ok(shared) };
    let share = &start.spec.container.share;
    if start.kill_at_ms.is_some() && share.contains(&SharedNamespace::Pid) {
        return Err(impossible(
            "a strict singleton cannot share `pid`: its child processes could outlive its lease",
        ));
    }
    let ended = || transient("its main task has ended");
    let bundle = containers.bundle(run);
    let live = LiveRun::find(&bundle).map_err(transient)?;
    let init = live.and_then(|live| live.state).ok_or_else(ended)?.init;
    let config = bundle.config().map_err(transient)?;

    let mut kinds = Vec::new();
    for namespace in share {
        match namespace {
            SharedNamespace::Network => kinds.push(LinuxNamespaceType::Network),
            SharedNamespace::Pid => kinds.push(LinuxNamespaceType::Pid),
            SharedNamespace::Ipc => kinds.extend([LinuxNamespaceType::Ipc, LinuxNamespaceType::Mount]),
        }
    }
    // Only the user namespace that owns a pid or IPC namespace may mount its /proc and /dev/mqueue.
    if share.contains(&SharedNamespace::Pid) || share.contains(&SharedNamespace::Ipc) {
        if config.idmap.map(|map| map.host) != idmap.map(|map| map.host) {
            return Err(lasting(
                "cannot share `pid` or `ipc`, because the two tasks have different user namespaces; \
                 use `privileges.host_users` or an NFS share in both jobs or in neither",
            ));
        }
        kinds.extend(idmap.map(|_| LinuxNamespaceType::User));
    }
    let opened = kinds.into_iter().try_for_each(|kind| shared.namespaces.open(init.pid, kind));
    // Check after opening, because the pid may have been reused.
    if !init.exists() {
        return Err(ended());
    }
    opened.map_err(|error| lasting(format!("cannot join the namespaces of its main task: {error}")))?;
    if share.contains(&SharedNamespace::Network) {
        let resolv_conf = fs::read_to_string(bundle.etc().join("resolv.conf")).map_err(transient)?;
        shared.network = Some(SharedNetwork { attachment: config.network, resolv_conf });
    }
    Ok(shared)
}
