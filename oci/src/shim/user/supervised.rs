//! Prepares a container whose processes have different users.
//!
//! Its supervisor runs as root, and starts each process as its user. The names are resolved before any process can
//! edit `/etc/passwd`. The bundle's spec stays unchanged, so `exec` and health checks keep the task's restrictions.

use oci_spec::runtime::{Capability, Process, Spec};

use super::{User, resolve};
use crate::{
    bundle::{BundleConfig, Failure},
    shim::{capability::keep_until_exec, container_root::ContainerRoot, start::Step as _},
    spec::extra_groups,
    supervisor::{Credentials, Processes},
};

/// What the supervisor needs to start and signal the processes of other users, with the kernel's numbers.
const SUPERVISOR_CAPABILITIES: [(Capability, u8); 6] = [
    (Capability::Chown, 0),
    (Capability::DacOverride, 1),
    (Capability::Kill, 5),
    (Capability::Setgid, 6),
    (Capability::Setuid, 7),
    (Capability::Setpcap, 8),
];

/// Adds the credentials of each process to the supervisor's argument. Returns the supervisor's own user.
pub(in crate::shim) fn prepare(
    spec: &mut Spec,
    root: &ContainerRoot,
    config: &BundleConfig,
) -> Result<User, Failure> {
    let what = "assign users to the task's processes";
    let mut supervisor = spec.process().clone().ok_or("the spec has no process").step(what)?;
    let mut args = supervisor.args().clone().unwrap_or_default();
    let mut processes = serde_json::from_str::<Processes>(&args.pop().unwrap_or_default()).step(what)?;
    let added = add_capabilities(&mut supervisor);
    let credentials = |user: &User| Credentials {
        uid: user.uid,
        gid: user.gid,
        groups: user.groups.clone(),
        drop_capabilities: added.clone(),
    };
    let groups = extra_groups(spec);
    let has_home = supervisor.env().iter().flatten().any(|entry| super::sets_home(entry));
    for process in processes.named_mut() {
        let user = resolve(root, process.user.as_deref().or(config.user.as_deref()), &groups, config.idmap)?;
        process.credentials = Some(credentials(&user));
        if !has_home {
            process.env.entry("HOME".to_string()).or_insert(user.home);
        }
    }
    let main = resolve(root, config.user.as_deref(), &groups, config.idmap)?;
    processes.main_credentials = Some(credentials(&main));
    args.push(serde_json::to_string(&processes).step(what)?);
    supervisor.set_args(Some(args));
    spec.set_process(Some(supervisor));
    // The main process inherits the supervisor's `HOME`.
    Ok(User { uid: 0, gid: 0, groups: Vec::new(), home: main.home })
}

/// Gives the supervisor the capabilities that it needs. Returns the numbers of those that the job has dropped.
fn add_capabilities(supervisor: &mut Process) -> Vec<u8> {
    let Some(mut sets) = supervisor.capabilities().clone() else { return Vec::new() };
    let mut bounding = sets.bounding().clone().unwrap_or_default();
    let mut added = Vec::new();
    for (capability, number) in SUPERVISOR_CAPABILITIES {
        // Root keeps a permitted capability across execve if the bounding set has it too.
        if bounding.insert(capability) {
            keep_until_exec(&mut sets, &[capability]);
            added.push(number);
        }
    }
    sets.set_bounding(Some(bounding));
    supervisor.set_capabilities(Some(sets));
    added
}
