//! An index over all jobs, so that applying an entry reads only the jobs that it changes. The index is
//! derived from the jobs and is not persisted.
//!
//! Code that changes jobs does not need to notify the index, which detects the changes whenever it is used.

use std::{cmp::Reverse, collections::BTreeMap, fmt, sync::Arc};

use model::{
    ids::{JobKey, Uid},
    job::Band,
    resources::Resources,
    util::shared_map::SharedMap,
};

use super::submit_all::after;
use crate::{JobRecord, Ledger, Share, jobs::share::RECORD_BYTES};

/// A cache inside a `Ledger`. All instances compare equal, so the cache never affects ledger equality.
#[derive(Clone, Default)]
pub struct JobIndex {
    /// The jobs as of the last update of the index.
    jobs: SharedMap<JobKey, Arc<JobRecord>>,
    pub by_uid: SharedMap<Uid, JobKey>,
    /// Reference counts of the service addresses in use. `awaited` likewise counts the jobs that an `after`
    /// names.
    pub(crate) addresses: SharedMap<u16, u32>,
    pub(crate) awaited: SharedMap<JobKey, u32>,
    pub(crate) with_domain: SharedMap<JobKey, ()>,
    /// The jobs that define alert rules, excluding stopped jobs and scheduled runs.
    pub(crate) with_alerts: SharedMap<JobKey, ()>,
    owners: SharedMap<String, OwnerIndex>,
}

/// Orders ended jobs, newest first. The last part is the job's name.
pub(crate) type Age = (Reverse<(u64, Uid)>, String);

#[derive(Clone, Default)]
pub(crate) struct OwnerIndex {
    /// The owner's usage, excluding the tasks of system jobs, whose number depends on the roster.
    share: Share,
    system_jobs: u64,
    pub(crate) ended: SharedMap<Age, ()>,
    /// The ended jobs that have not shrunk to summaries, with the bytes that shrinking would save.
    pub(crate) complete: SharedMap<Age, u64>,
    /// Those of `complete` that are kept for `covey start`.
    pub(crate) startable: SharedMap<Age, u64>,
    /// The active jobs whose demand depends on other jobs or on the roster: schedules, scheduled runs and
    /// system jobs.
    pub(crate) dependent: SharedMap<JobKey, ()>,
    /// The demand of the jobs outside `dependent`, by band and resource. It is computed only once a quota
    /// needs it, because that requires parsing the jobs.
    demand: Option<BTreeMap<(Band, String), u128>>,
}

impl JobIndex {
    /// Returns an owner's index, which is empty if they have no jobs.
    pub(crate) fn owner(&self, owner: &str) -> OwnerIndex {
        self.owners.get(&owner.into()).cloned().unwrap_or_default()
    }

    fn update(&mut self, jobs: &SharedMap<JobKey, Arc<JobRecord>>) {
        let before = std::mem::replace(&mut self.jobs, jobs.clone());
        let changes = jobs.changes_since(&before);
        // Removals first: another job may have taken over the uid.
        for (key, old, _) in &changes {
            old.iter().for_each(|old| self.count(key, old, -1));
        }
        for (key, _, new) in &changes {
            new.iter().for_each(|new| self.count(key, new, 1));
        }
        for (key, ..) in changes.iter().filter(|(.., new)| new.is_none()) {
            let owner = self.owners.get(&key.owner);
            if owner.is_some_and(|owner| owner.share.jobs == 0 && owner.ended.is_empty()) {
                self.owners.remove(&key.owner);
            }
        }
    }

    /// Adds a job (`sign` is 1), or removes it (-1).
    fn count(&mut self, key: &JobKey, record: &JobRecord, sign: i32) {
        set(&mut self.by_uid, record.uid, key.clone(), sign);
        record.service_address.into_iter().for_each(|number| count_use(&mut self.addresses, number, sign));
        after(key, record).into_iter().for_each(|other| count_use(&mut self.awaited, other, sign));
        if record.stored().has_routes() {
            set(&mut self.with_domain, key.clone(), (), sign);
        }
        if record.stored().has_alerts() && !record.stopped && record.run.is_none() {
            set(&mut self.with_alerts, key.clone(), (), sign);
        }
        if !self.owners.contains_key(&key.owner) {
            self.owners.insert(key.owner.clone(), OwnerIndex::default());
        }
        if let Some(owner) = self.owners.get_mut(&key.owner) {
            owner.count(key, record, sign);
        }
    }
}

impl OwnerIndex {
    pub(crate) fn share(&self, members: usize) -> Share {
        Share { tasks: self.share.tasks + self.system_jobs * members as u64, ..self.share }
    }

    fn count(&mut self, key: &JobKey, record: &JobRecord, sign: i32) {
        let add =
            |sum: &mut u64, amount: u64| *sum = sum.wrapping_add_signed(i64::from(sign) * amount as i64);
        if record.is_ended() {
            add(&mut self.share.ledger_bytes, RECORD_BYTES);
            let age = (Reverse((record.changed_ms, record.uid)), key.name.clone());
            if record.summary.is_none() {
                let bytes = record.bytes() + record.index_bytes() - RECORD_BYTES;
                set(&mut self.complete, age.clone(), bytes, sign);
                if record.stays_startable() {
                    set(&mut self.startable, age.clone(), bytes, sign);
                }
            }
            return set(&mut self.ended, age, (), sign);
        }
        add(&mut self.share.jobs, 1);
        add(&mut self.share.ledger_bytes, record.bytes());
        match record.is_system() {
            true => add(&mut self.system_jobs, 1),
            false => add(&mut self.share.tasks, record.count().into()),
        }
        if is_dependent(record) {
            set(&mut self.dependent, key.clone(), (), sign);
        } else {
            self.count_demand(record, sign);
        }
    }

    fn count_demand(&mut self, record: &JobRecord, sign: i32) {
        let Some(sums) = &mut self.demand else { return };
        for (band, demand) in record.demand(0) {
            for (name, amount) in demand.0 {
                let sum = sums.entry((band, name)).or_default();
                *sum = sum.wrapping_add_signed(i128::from(sign) * i128::from(amount));
            }
        }
        sums.retain(|_, sum| *sum > 0);
    }

    /// The demand of the jobs that are not in `dependent`.
    pub(crate) fn demand(&self) -> BTreeMap<Band, Resources> {
        let mut demand: BTreeMap<Band, Resources> = BTreeMap::new();
        for ((band, name), sum) in self.demand.iter().flatten() {
            demand.entry(*band).or_default().set(name, u64::try_from(*sum).unwrap_or(u64::MAX));
        }
        demand
    }
}

impl Ledger {
    /// Returns an up-to-date index. The cost depends only on the jobs that changed since the last
    /// `Ledger::update_index`.
    pub(crate) fn index(&self) -> JobIndex {
        let mut index = self.index.clone();
        index.update(&self.jobs);
        index
    }

    pub(crate) fn update_index(&mut self) -> &JobIndex {
        self.index.update(&self.jobs);
        &self.index
    }

    /// Returns an owner's index including their demand, which is maintained incrementally from then on.
    pub(crate) fn index_with_demand(&mut self, owner: &str) -> OwnerIndex {
        let mut index = self.update_index().owner(owner);
        if index.demand.is_none() && index.share.jobs > 0 {
            index.demand = Some(BTreeMap::new());
            let jobs = self.jobs_of(owner).filter(|(_, record)| !record.is_ended() && !is_dependent(record));
            jobs.for_each(|(_, record)| index.count_demand(record, 1));
            self.index.owners.insert(owner.into(), index.clone());
        }
        index
    }
}

fn is_dependent(record: &JobRecord) -> bool {
    record.schedule.is_some() || record.run.is_some() || record.is_system()
}

fn set<K: Ord + Clone, V: Clone>(map: &mut SharedMap<K, V>, key: K, value: V, sign: i32) {
    drop(if sign > 0 { map.insert(key, value) } else { map.remove(&key) });
}

fn count_use<K: Ord + Clone>(uses: &mut SharedMap<K, u32>, key: K, sign: i32) {
    match uses.get(&key).unwrap_or(&0).saturating_add_signed(sign) {
        0 => uses.remove(&key),
        count => uses.insert(key, count),
    };
}

impl PartialEq for JobIndex {
    fn eq(&self, _: &JobIndex) -> bool {
        true
    }
}

impl fmt::Debug for JobIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}
