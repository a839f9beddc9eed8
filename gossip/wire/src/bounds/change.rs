//! The bounds of requests that change the ledger.

use placement::{
    ids::Principal,
    ledger::{MAX_SECRET_BYTES, MAX_WORKER_RESOURCES, grants::MAX_RIGHTS},
};

use super::{
    Checked, MAX_AUTHORITIES, MAX_DIGEST, MAX_HASH, MAX_IMAGE, MAX_JOBS, MAX_LABEL, MAX_NAME, MAX_NODES,
    MAX_RIGHT, MAX_URL, check_labels, each, items, job_documents, list, over, secret_name, text,
};
use crate::{ChangeCall, RunJob, Secret, upgrade::UpgradeCall, worker::WorkerChange};

/// The most volumes that an owner can have on one node.
const MAX_VOLUMES: usize = 1_000;

impl ChangeCall {
    pub(super) fn check(&self) -> Checked {
        match self {
            ChangeCall::CellSet { lost_after_ms: _, host_network: _, node_loss: _, domains } => {
                let placement::ledger::DomainSettings { acme, acme_ca, proxy_image } = domains;
                each(acme, |url| text("acme", url, MAX_URL))?;
                each(acme_ca, |pem| text("acme_ca", pem, MAX_AUTHORITIES))?;
                each(proxy_image, |image| text("proxy_image", image, MAX_IMAGE))
            }
            ChangeCall::SetSecret { secret, value: Secret(value), by_run: _ } => {
                secret_name(secret)?;
                over("value", value.trim_end_matches('=').len() * 3 / 4, "bytes", MAX_SECRET_BYTES)
            }
            ChangeCall::Freeze { for_ms: _ } | ChangeCall::Thaw | ChangeCall::Rotate(_) => Ok(()),
            ChangeCall::RemoveSecret { secret } => secret_name(secret),
            ChangeCall::Volume { job, index: _, change } => {
                job.check()?;
                match change {
                    crate::VolumeChange::StartEmpty => Ok(()),
                    crate::VolumeChange::Rename { job, index: _ } => text("job", job, MAX_NAME),
                    crate::VolumeChange::Deleted { node: _, names } => {
                        list("names", names.iter(), MAX_VOLUMES, MAX_NAME)
                    }
                }
            }
            ChangeCall::Backup(change) => change.check(),
            ChangeCall::SetAlerts { owner, document } => job_documents(std::slice::from_ref(document), owner),
            ChangeCall::RemoveRule { rule } => rule.check(),
            ChangeCall::RemoveReceiver { name } => text("name", name, MAX_NAME),
            ChangeCall::MetricsToken { hash, ttl_ms: _ } => text("hash", hash, MAX_HASH),
            ChangeCall::Stop { job, index: _ }
            | ChangeCall::Delete { job }
            | ChangeCall::Trigger { job }
            | ChangeCall::Restart { job, index: _ }
            | ChangeCall::Scale { job, count: _, read: _ }
            | ChangeCall::Update { job, verb: _ } => job.check(),
            ChangeCall::Run {
                document,
                owner,
                create: _,
                read: _,
                keep_images: _,
                keep_origin: _,
                again: _,
                force: _,
            } => job_documents(std::slice::from_ref(document), owner),
            ChangeCall::RunAll { jobs, owner, again: _, force: _ } => {
                each(owner, |owner| text("owner", owner, MAX_NAME))?;
                items("jobs", jobs.len(), MAX_JOBS)?;
                jobs.iter().try_for_each(RunJob::check)
            }
            ChangeCall::Token { hash, role: _, name, uses: _, ttl_ms: _ } => {
                text("hash", hash, MAX_HASH)?;
                each(name, |name| text("name", name, MAX_NAME))
            }
            ChangeCall::Grant { principal: Principal(name), give, take } => {
                text("principal", name, MAX_NAME)?;
                list("give", give.iter(), MAX_RIGHTS, MAX_RIGHT)?;
                list("take", take.iter(), MAX_RIGHTS, MAX_RIGHT)
            }
            ChangeCall::SetQuota { owner, band: _, limits, until_ms: _, force: _ } => {
                text("owner", owner, MAX_NAME)?;
                list("limits", limits.0.keys(), MAX_RIGHTS, MAX_NAME)
            }
            ChangeCall::RemoveUser { principal: Principal(name), login } => {
                text("principal", name, MAX_NAME)?;
                each(login, |login| text("login", login, MAX_NAME))
            }
            ChangeCall::RemoveQuota { owner: name, band: _ }
            | ChangeCall::SetBounds { owner: name, bounds: _ }
            | ChangeCall::RemoveToken { id: name } => text("name", name, MAX_NAME),
            ChangeCall::Label { node, labels } => {
                text("node", node, MAX_NAME)?;
                check_labels(labels)
            }
            ChangeCall::NodeRemove { node, leaves: _, force: _ }
            | ChangeCall::Drain { node, on: _, leaves: _, deadline_ms: _ } => text("node", node, MAX_NAME),
            ChangeCall::Worker { node, change } => {
                text("node", node, MAX_NAME)?;
                let WorkerChange::Capacity(capacity) = change else { return Ok(()) };
                list("capacity", capacity.0.keys(), MAX_WORKER_RESOURCES, MAX_NAME)
            }
            ChangeCall::Upgrade(call) => call.check(),
            ChangeCall::Resolve { names, verb: _, all: _ } => {
                list("names", names.iter(), MAX_NODES, MAX_LABEL)
            }
        }
    }
}

impl UpgradeCall {
    fn check(&self) -> Checked {
        let placement::ledger::Release { version, level: _, binaries } = match self {
            UpgradeCall::Plan(release) | UpgradeCall::Start { release, source: _ } => release,
            UpgradeCall::Abort | UpgradeCall::Finish => return Ok(()),
        };
        text("version", version, MAX_NAME)?;
        items("binaries", binaries.len(), placement::image::Architecture::ALL.len())?;
        binaries.iter().try_for_each(|placement::ledger::Binary { arch, digest, bytes: _ }| {
            text("arch", arch, MAX_NAME).and_then(|()| text("digest", digest, MAX_DIGEST))
        })
    }
}
