//! The part of the ledger that a worker gets (PROTOCOL need-to-know). It is built from an allowlist, so new
//! ledger fields are excluded by default.

use std::{collections::BTreeSet, sync::Arc};

use model::{
    ids::{JobKey, NodeId, Principal},
    node::PUBLIC_ADDRESS_LABEL,
};
use serde_json::Value;

use super::Entrusted;
use crate::{
    AlertSettings, JobRecord, Ledger, Member, MemberNetwork, PrincipalRecord, Recoveries, Rotation, Sealed,
    SecretKey, SecretRecord, Settings, Upgrade,
    access::grants::{HOST_NETWORK, HOST_PATH, HOST_WRITE},
};

/// The keys of a job's document that a node needs to evaluate the job's metric rules.
const DOCUMENT_KEYS: [&str; 2] = ["name", "alert"];

impl Ledger {
    /// What the worker `node` needs for the tasks that are entrusted to it. Their specifications come with the offers.
    pub fn part_for(&self, node: NodeId) -> Ledger {
        let entrusted = self.entrusted_to(node);
        let running: BTreeSet<&JobKey> = entrusted.tasks.values().map(|task| &task.job).collect();
        let owners: BTreeSet<&String> = running.iter().map(|job| &job.owner).collect();
        let jobs = running.iter().copied().cloned();
        let mut part = Ledger {
            part_of: Some(node),
            cell: self.cell.clone(),
            applied: self.applied,
            level: self.level,
            clock_ms: self.clock_ms,
            activation: self.activation,
            placer: self.placer,
            upgrade: self.upgrade.as_deref().map(|upgrade| Arc::new(Upgrade { by: None, ..upgrade.clone() })),
            rotation: self.rotation.as_deref().map(|it| Arc::new(Rotation { by: None, ..it.clone() })),
            roster: self
                .roster
                .iter()
                .map(|(id, member)| (*id, redacted_member(member, *id == node)))
                .collect(),
            network: self.network.clone(),
            removed: self.removed.clone(),
            removals: self.removals.clone(),
            recoveries: Arc::new(self.last_recovery(node)),
            settings: Settings {
                alerts: Arc::new(self.rules_about(&running)),
                release_key: self.settings.release_key.clone(),
                log_forwarding: self.settings.log_forwarding.clone(),
                ..Settings::default()
            },
            ceilings: owners
                .iter()
                .filter_map(|&owner| Some((owner.clone(), *self.ceilings.get(owner)?)))
                .collect(),
            principals: owners.into_iter().filter_map(|owner| self.host_rights(owner)).collect(),
            jobs: jobs.filter_map(|job| Some((job.clone(), Arc::new(self.outline(&job)?)))).collect(),
            volumes: self.volumes.on_node(node),
            ..Ledger::default()
        };
        for (key, record) in self.secret_versions(&entrusted) {
            part.secrets.insert(&key, record);
        }
        // An empty record says that a removed node was a worker.
        let removed = self.removed.iter().filter(|id| self.entrusted.contains_key(id));
        part.entrusted.extend(removed.map(|id| (*id, Arc::default())));
        part.entrusted.insert(node, entrusted);
        part
    }

    fn outline(&self, job: &JobKey) -> Option<JobRecord> {
        let record = self.jobs.get(job)?;
        let key = |key: &&str| Some((String::from(*key), record.document.get(*key)?.clone()));
        Some(JobRecord {
            uid: record.uid,
            stopped: record.stopped,
            document: Value::Object(DOCUMENT_KEYS.iter().filter_map(key).collect()).into(),
            ..JobRecord::default()
        })
    }

    /// Returns just enough of each secret to detect a change. The worker fetches the value from the placer.
    fn secret_versions(&self, entrusted: &Entrusted) -> Vec<(SecretKey, SecretRecord)> {
        let keys = entrusted.tasks.values().flat_map(|task| {
            task.secrets.iter().map(|name| SecretKey { owner: task.job.owner.clone(), name: name.clone() })
        });
        let version = |key: SecretKey| {
            let SecretRecord { version, index, at_ms, bytes, ref sealed, .. } = **self.secrets.get(&key)?;
            let sealed = Sealed { authority: sealed.authority.clone(), text: String::new() };
            Some((
                key,
                SecretRecord {
                    version,
                    index,
                    at_ms,
                    by: None,
                    bytes,
                    sealed,
                    by_run: false,
                    earlier: Vec::new(),
                },
            ))
        };
        let log_headers = self.settings.log_forwarding.as_ref().and_then(|it| it.headers.clone());
        keys.chain(log_headers).filter_map(version).collect()
    }

    /// The rights of an owner that the node checks when it starts a task, or forwards a port.
    fn host_rights(&self, owner: &str) -> Option<(Principal, PrincipalRecord)> {
        let owner = Principal(owner.into());
        let record = self.principals.get(&owner)?;
        let is_needed =
            |right: &&String| [HOST_PATH, HOST_WRITE, HOST_NETWORK].iter().any(|it| right.starts_with(it));
        let rights = PrincipalRecord {
            grants: record.grants.iter().filter(is_needed).cloned().collect(),
            ..PrincipalRecord::new(record.role, 0, None)
        };
        Some((owner, rights))
    }

    fn rules_about(&self, jobs: &BTreeSet<&JobKey>) -> AlertSettings {
        let mut part = AlertSettings::default();
        for job in jobs {
            let rules =
                self.settings.alerts.rules.get(&job.owner).into_iter().flat_map(|own| own.values().flatten());
            for rule in rules.filter(|rule| rule.job.as_ref() == Some(&job.name)) {
                part.rules
                    .entry(job.owner.clone())
                    .or_default()
                    .insert(rule.name.clone(), Some(rule.clone()));
            }
        }
        part
    }

    /// The cell generation, and whether the node still has to report to it.
    fn last_recovery(&self, node: NodeId) -> Recoveries {
        let mut last = self.recoveries.list.last().cloned();
        if let Some(last) = &mut last {
            (last.digests, last.committed) = Default::default();
        }
        let unheard = self.recoveries.unheard.get(&node).into_iter().copied().collect();
        Recoveries { list: Vec::from_iter(last), unheard, ..Recoveries::default() }
    }
}

/// Returns what a worker may know about a member. A worker sees only its own labels and capacity, and
/// the public addresses that its packet rules need.
fn redacted_member(member: &Member, is_own: bool) -> Member {
    let labels = member.labels.iter().filter(|(key, _)| is_own || key.as_str() == PUBLIC_ADDRESS_LABEL);
    Member {
        name: member.name.clone(),
        admitted: member.admitted,
        addr: member.addr.clone(),
        network: MemberNetwork { routes: Vec::new(), ..member.network.clone() },
        leaving: member.leaving,
        draining: member.draining && is_own,
        labels: labels.map(|(key, value)| (key.clone(), value.clone())).collect(),
        worker: member.worker.as_ref().map(|worker| if is_own { worker.clone() } else { Default::default() }),
        ..Member::default()
    }
}
