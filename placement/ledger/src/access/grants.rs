//! Rights beyond those of a role. An admin grants them by name.

use std::collections::BTreeSet;

use model::{
    error::Refusal,
    ids::Principal,
    job::{
        Band, Job,
        container::{Container, NfsShare, Source},
        name,
    },
};

use super::claims::Claim;
use crate::{
    Answer, Ledger, Role,
    answer::store,
    wording::{excerpt, shell_words},
};

/// Maximum number of rights of a principal.
pub const MAX_RIGHTS: usize = 200;

/// Change and stop all jobs.
pub(crate) const ADMIN_JOBS: &str = "admin.jobs";
/// See the environment, commands, logs and versions of all jobs.
pub const READ_JOBS: &str = "read.jobs";
/// Prefix of the right to change the jobs of the named owner.
pub const JOBS: &str = "jobs:";
/// Prefix of the right to run tasks in the named prod band without a quota.
pub(super) const BAND: &str = "band.";
/// Run containers without a user namespace: root in the container is root on the node.
const HOST_USERS: &str = "kernel.host_users";
/// Use a node's network, which bypasses the network policy, and forward any of its ports.
pub const HOST_NETWORK: &str = "kernel.host_network";
/// Run containers without a system call filter.
const NO_SECCOMP: &str = "kernel.no_seccomp";
/// Share the PID, IPC, UTS or cgroup namespace of a node.
const HOST_NAMESPACES: &str = "kernel.host_namespaces";
/// Run privileged containers. This includes every right that begins with `kernel.`.
const PRIVILEGED: &str = "privileged";
/// Build images in the cell, in a task that may create namespaces.
pub const BUILD: &str = "build";
/// The ulimits that protect other tasks, each with the highest value that needs no right.
const GUARDED_ULIMITS: [(&str, u64); 5] =
    [("memlock", 8 << 20), ("msgqueue", 819_200), ("nice", 0), ("rtprio", 0), ("sigpending", 4096)];
/// Reserve the full limits of tasks, whatever they use.
const NO_ESTIMATE: &str = "estimate.off";
/// Give tasks a `grace` above `MAX_GRACE_MS`. This is restricted because stopping tasks hold their resources
/// without counting against a quota.
const LONG_GRACE: &str = "grace.long";
const MAX_GRACE_MS: u64 = 300_000;
/// Prefix of the right to use a capability, named in lower case or as `*`.
const CAPABILITY: &str = "kernel.cap.";
/// Prefix of the right to use the device at a path.
const DEVICE: &str = "kernel.device:";
/// Prefix of the right to read everything below a host path.
pub const HOST_PATH: &str = "host.path:";
/// Prefix of the right to read and write everything below a host path.
pub const HOST_WRITE: &str = "host.write:";
/// Prefix of the right to mount one NFS share, or all shares of a server.
const NFS: &str = "nfs:";

/// Every right that can be granted, with its description. The help of `covey user grant` and the documentation are
/// generated from this table.
pub const RIGHTS: [(&str, &str); 21] = [
    ("jobs:OWNER", "change the jobs of OWNER, and see what they contain: a team has jobs in common"),
    ("read.jobs", "see the environment, commands, logs and versions of all jobs"),
    ("admin.jobs", "change and see all jobs"),
    ("domain:SUFFIX", "serve a domain and all names below it, such as domain:example.org; domain:* for all"),
    ("ports:FROM-TO", "publish the ports in a range, such as ports:8000-8099; ports:8080 for one"),
    ("build", "build images in the cell, in tasks that may create user namespaces"),
    ("band.production", "run jobs in the band production without quota"),
    ("band.monitoring", "run jobs in the band monitoring without quota"),
    ("estimate.off", "reserve the full limits of tasks, whatever they use"),
    ("grace.long", "let tasks take more than 5 minutes to stop"),
    ("privileged", "run privileged containers: this equals root on the node, and includes all kernel rights"),
    ("kernel.host_users", "run containers without a user namespace: root inside is root on the node"),
    ("kernel.host_network", "use the network of nodes, which reaches their loopback and every task"),
    ("kernel.no_seccomp", "run containers without a system call filter"),
    ("kernel.host_namespaces", "share the PID, IPC, UTS or cgroup namespace of a node"),
    ("kernel.cap.NAME", "give containers a capability, such as kernel.cap.net_admin; kernel.cap.* for all"),
    ("kernel.device:/dev/NAME", "use a device of the node"),
    ("host.path:/PATH", "read what is below a path of the node"),
    ("host.write:/PATH", "read and change what is below a path of the node, as root"),
    ("host.low_ports", "publish ports below 1024, like ports:1-1023"),
    ("nfs:SERVER:/PATH", "read and change an NFS share; nfs:SERVER for all shares of the server"),
];

/// The syntax of all rights, for error messages.
pub(crate) fn known_rights() -> String {
    RIGHTS.map(|(right, _)| right).join(", ")
}

pub(crate) fn is_right(text: &str) -> bool {
    let path = |path: &str| {
        path.starts_with('/') && path.len() <= 1024 && path.split('/').all(|part| part != ".." && part != ".")
    };
    let word = |name: &str| {
        !name.is_empty() && name.len() <= 64 && name.bytes().all(|b| b.is_ascii_lowercase() || b == b'_')
    };
    let band = |name: &str| Band::ALL.iter().any(|band| band.is_prod() && band.as_str() == name);
    [ADMIN_JOBS, READ_JOBS, HOST_NETWORK, HOST_USERS, NO_SECCOMP, NO_ESTIMATE, LONG_GRACE].contains(&text)
        || [PRIVILEGED, HOST_NAMESPACES, BUILD].contains(&text)
        || Claim::parse(text).is_some()
        || text.strip_prefix(JOBS).is_some_and(name::is_label)
        || text.strip_prefix(BAND).is_some_and(band)
        || text.strip_prefix(CAPABILITY).is_some_and(|name| name == "*" || word(name))
        || text.strip_prefix(DEVICE).is_some_and(|dev| path(dev) && dev.starts_with("/dev/"))
        || text.strip_prefix(HOST_PATH).is_some_and(path)
        || text.strip_prefix(HOST_WRITE).is_some_and(path)
        || text.strip_prefix(NFS).is_some_and(is_server_or_share)
}

/// Whether a right is about the jobs of other owners, which no API token and no limited task may have.
pub(super) fn reaches_other_owners(right: &str) -> bool {
    right.starts_with(JOBS) || right == ADMIN_JOBS || right == READ_JOBS
}

/// A share must be written in its normal form, because rights are compared as text.
fn is_server_or_share(text: &str) -> bool {
    NfsShare::is_server(text) || NfsShare::parse(text).map(|share| share.to_string()).as_deref() == Some(text)
}

/// The rights that a job's tasks need.
pub fn required_rights(job: &Job) -> BTreeSet<String> {
    let mut needed: BTreeSet<String> =
        job.templates().flat_map(|task| container_rights(&task.container)).collect();
    if job.templates().any(|task| !task.estimate) {
        needed.insert(NO_ESTIMATE.to_string());
    }
    if job.templates().any(|task| task.grace_ms > MAX_GRACE_MS) {
        needed.insert(LONG_GRACE.to_string());
    }
    needed
}

pub(crate) fn container_rights(container: &Container) -> Vec<String> {
    let privileges = &container.privileges;
    let capabilities = privileges.capabilities.iter().map(|name| match name.as_str() {
        "ALL" => format!("{CAPABILITY}*"),
        _ => format!("{CAPABILITY}{}", name.to_ascii_lowercase()),
    });
    let devices = privileges.device_mappings().map(|device| format!("{DEVICE}{}", device.source));
    let binds = container.volumes.iter().filter_map(|volume| match &volume.source {
        Source::Host(path) if volume.write || volume.as_root => Some(format!("{HOST_WRITE}{path}")),
        Source::Host(path) => Some(format!("{HOST_PATH}{path}")),
        Source::Nfs(share) => Some(format!("{NFS}{share}")),
        Source::Name(_) | Source::Shared(_) | Source::Tmpfs(_) | Source::Image(_) => None,
    });
    let root_right = if privileges.privileged { PRIVILEGED } else { HOST_USERS };
    let users = privileges.has_host_users().then(|| root_right.to_string());
    let namespaces = (!privileges.host_namespaces.is_empty()).then(|| HOST_NAMESPACES.to_string());
    let sysctls = (!container.sysctls.is_empty()).then(|| format!("{CAPABILITY}net_admin"));
    let network = container.network.is_host().then(|| HOST_NETWORK.to_string());
    let seccomp = privileges.no_seccomp.then(|| NO_SECCOMP.to_string());
    let build = container.builder.then(|| BUILD.to_string());
    let raises_ulimit = GUARDED_ULIMITS
        .iter()
        .any(|(name, most)| container.ulimits.get(*name).is_some_and(|limit| limit.hard > *most));
    let ulimits = raises_ulimit.then(|| format!("{CAPABILITY}sys_resource"));
    // `new_privileges` and `groups` need no right, because the job could run as the container's root anyway.
    capabilities
        .chain(devices)
        .chain(binds)
        .chain(users)
        .chain(namespaces)
        .chain(network)
        .chain(sysctls)
        .chain(seccomp)
        .chain(build)
        .chain(ulimits)
        .collect()
}

/// Whether one of `rights` includes the needed one.
pub(crate) fn covered(rights: &BTreeSet<String>, needed: &str) -> bool {
    if let Some(needed) = Claim::parse(needed) {
        return rights.iter().filter_map(|right| Claim::parse(right)).any(|claim| claim.includes(&needed));
    }
    // The right to a share does not cover paths below it: a symbolic link there could lead to another export.
    let has_server =
        needed.starts_with(NFS) && needed.split_once(":/").is_some_and(|(server, _)| rights.contains(server));
    rights.contains(needed)
        || (needed.starts_with("kernel.") && rights.contains(PRIVILEGED))
        || has_server
        || (needed.starts_with(CAPABILITY) && rights.contains("kernel.cap.*"))
        || [(HOST_PATH, HOST_PATH), (HOST_PATH, HOST_WRITE), (HOST_WRITE, HOST_WRITE)].iter().any(
            |(asked, given)| {
                let mut above = rights.iter().filter_map(|right| right.strip_prefix(given));
                needed.strip_prefix(asked).is_some_and(|path| above.any(|dir| below(path, dir)))
            },
        )
}

fn below(path: &str, dir: &str) -> bool {
    let path = path.trim_end_matches('/');
    let dir = dir.trim_end_matches('/');
    path.strip_prefix(dir).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

impl Ledger {
    /// Grants rights to a principal, and revokes others.
    pub(crate) fn grant(
        &mut self,
        principal: &Principal,
        give: &BTreeSet<String>,
        take: &BTreeSet<String>,
    ) -> Result<Answer, Refusal> {
        if let Some(bad) = give.iter().find(|right| !is_right(right)) {
            return Err(unknown_right(&excerpt(bad)));
        }
        let Some(record) = self.principals.get_mut(principal) else {
            return Err(unknown_user(&excerpt(&principal.0)));
        };
        let mut rights = record.grants.clone();
        rights.retain(|right| !take.contains(right));
        rights.extend(give.iter().cloned());
        if rights.len() > MAX_RIGHTS {
            return Err(too_many_rights());
        }
        Ok(store(&mut record.grants, rights))
    }

    /// Whether a principal has a right. Admins have every right.
    pub fn has_right(&self, principal: &Principal, right: &str) -> bool {
        if principal.is_task() {
            return self.task_has_right(principal, right);
        }
        if let Some(token) = self.api_token(principal) {
            return self.token_has_right(token, right);
        }
        self.role(principal) == Some(Role::Admin)
            || self.principals.get(principal).is_some_and(|record| covered(&record.grants, right))
    }

    /// The rights that the job's containers need, and the principal lacks.
    pub(crate) fn missing_for_job(&self, principal: &Principal, owner: &str, job: &Job) -> Vec<String> {
        let mut needed = required_rights(job);
        let has_quota = self.quotas.get(owner).is_some_and(|bands| bands.contains_key(&job.band));
        if job.band.is_prod() && !has_quota {
            needed.insert(format!("{BAND}{}", job.band));
        }
        // Band rights follow the owner, so a team member may use the team's bands. A task inherits from its
        // owner only the rights that its job lists.
        let is_own = principal.owner() == owner;
        let owner = Principal(owner.into());
        let owner_may = |right: &String| !is_own && right.starts_with(BAND) && self.has_right(&owner, right);
        needed.into_iter().filter(|right| !self.has_right(principal, right) && !owner_may(right)).collect()
    }

    /// Checks that the principal has every right that the job's containers need.
    ///
    /// # Errors
    /// Returns `denied` with the missing rights and the command that grants them.
    pub fn authorize_job(&self, principal: &Principal, owner: &str, job: &Job) -> Result<(), Refusal> {
        self.check_stack_version(principal, owner, job)?;
        if let Some(listed) = &job.task.container.identity {
            self.authorize_identity(principal, owner, &job.name, listed)
                .map_err(|why| why.of_key("identity"))?;
        }
        self.authorize_band_and_privileges(principal, owner, job)
    }

    /// Like [`Self::authorize_job`], but ignores the job's `identity`.
    pub(super) fn authorize_band_and_privileges(
        &self,
        principal: &Principal,
        owner: &str,
        job: &Job,
    ) -> Result<(), Refusal> {
        let missing = self.missing_for_job(principal, owner, job);
        if missing.is_empty() {
            return Ok(());
        }
        if principal.is_task() || principal.is_api_token() {
            return Err(self.lacks(principal, &format!("the job {}", job.name), &missing));
        }
        let who = &principal.0;
        let message = format!("`{who}` lacks rights that the job {} needs: {}", job.name, missing.join(" "));
        let rights = shell_words(&missing, " ");
        let mut hint = format!("an admin can grant it: covey user grant {who} {rights}");
        if missing == [HOST_NETWORK] {
            hint.insert_str(
                0,
                "remove network = \"host\" and use `publish` for clients outside the cell, or ",
            );
        } else if missing.iter().all(|right| right.starts_with(BAND)) {
            let quota = format!("covey user quota set {owner} {} cpu=… memory=…", job.band);
            hint = format!(
                "an admin can set a quota: {quota}; or grant it without limits: covey user grant {who} {rights}"
            );
        }
        Err(Refusal::denied(message, &hint).with_cause(|cause| cause.rights = missing))
    }
}

pub(super) fn unknown_right(bad: &str) -> Refusal {
    let hint = format!("rights are {}", known_rights());
    Refusal::invalid(format_args!("`{bad}` is not a right")).with_hint(&hint)
}

pub(super) fn unknown_user(name: &str) -> Refusal {
    let message = format_args!("this cell has no user `{}`", name);
    let hint = "an admin can add one: `covey user add NAME`";
    Refusal::not_found(message, hint)
}

pub(super) fn too_many_rights() -> Refusal {
    Refusal::invalid(format_args!("a user can have at most {MAX_RIGHTS} rights"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_nfs_right_covers_one_share_or_one_server() {
        let rights = BTreeSet::from(["nfs:nas:/a".to_string(), "nfs:[fd00::1]".to_string()]);
        assert!(rights.iter().all(|right| is_right(right)));
        assert!(covered(&rights, "nfs:nas:/a"));
        assert!(covered(&rights, "nfs:[fd00::1]:/b"));
        assert!(!covered(&rights, "nfs:nas:/a/link"));
        assert!(!covered(&rights, "nfs:other:/a"));
    }
}
