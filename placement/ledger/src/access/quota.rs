//! Quotas limit the total resources that an owner's tasks may request in each band. As in Borg, quota is
//! checked at submission rather than at placement, and an admitted job is never checked again (Verma et al.,
//! "Large-scale cluster management at Google with Borg", section 2.5).
//!
//! The check runs when an entry is applied, so two concurrent submissions cannot both take the remaining
//! quota. Only growth is checked: a quota that shrinks or expires stops nothing, and an owner who is over
//! quota can still scale down or roll back.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use model::{
    error::Refusal,
    ids::{JobKey, Principal, base_name},
    job::{Band, Job},
    obstacle::{format_amount, resource_name},
    resources::{CPU, DISK, MEMORY, Resources},
    sizing::INITIAL_REQUEST,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{bounds::check_owner, volume_sizes::volume_sizes};
use crate::{
    Answer, JobRecord, Ledger, UnknownFields,
    answer::{CHANGED, UNCHANGED},
    context::Context,
    wording::excerpt,
};

/// Maximum number of owners with a quota.
const MAX_QUOTAS: usize = 10_000;
/// Maximum number of resources in one quota.
const MAX_RESOURCES: usize = 16;

/// The resources that an owner's tasks may request in a band. Unlisted resources are unlimited.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Quota {
    pub limits: Resources,
    /// When the quota expires, in milliseconds since 1970. No growth is admitted after that.
    pub until_ms: Option<u64>,
    /// Whether an admin set the quota even though it overcommits the cell.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forced: bool,
    pub set_ms: u64,
    pub by: Option<Principal>,
    /// The quotas that this one replaced, if any.
    pub earlier: Option<EarlierQuotas>,
    /// Fields written by a later version of covey. Preserved.
    #[serde(flatten)]
    pub unknown_fields: UnknownFields,
}

/// A summary of the quotas that the current one replaced. Rollbacks are checked against it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EarlierQuotas {
    /// When the first quota was set, in milliseconds since 1970.
    pub since_ms: u64,
    pub highest: Resources,
}

impl Quota {
    /// Summarises this quota together with those that it replaced.
    fn with_history(&self) -> EarlierQuotas {
        let mut highest = self.limits.clone();
        let Some(earlier) = &self.earlier else { return EarlierQuotas { since_ms: self.set_ms, highest } };
        highest.0.iter_mut().for_each(|(name, limit)| *limit = earlier.highest.get(name).max(*limit));
        EarlierQuotas { since_ms: earlier.since_ms, highest }
    }

    pub(super) fn has_expired(&self, now_ms: u64) -> bool {
        self.until_ms.is_some_and(|until| until <= now_ms)
    }
}

/// The arguments of a command that sets a quota.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NewQuota {
    pub limits: Resources,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until_ms: Option<u64>,
    /// Set the quota even if it overcommits the cell.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
    /// The total capacity of all nodes. The placer supplies it, because the ledger does not store it.
    pub capacity: Resources,
}

impl JobRecord {
    /// Returns the indexes that count against the quota, in a cell with this many members.
    pub(super) fn charged_indexes(&self, members: usize) -> BTreeSet<u32> {
        match self.schedule {
            Some(_) if !self.stopped => (0..self.count()).collect(),
            None if self.is_system() && !self.stopped => (0..members as u32).collect(),
            _ => self.desired_indexes().collect(),
        }
    }

    /// Sums the requests of all tasks that should run, by band. A system job counts once for each of the
    /// `members`.
    ///
    /// During an update, each index is charged for the larger of its two versions. Otherwise other jobs could
    /// take the quota that the new version frees, and this job could not roll back.
    pub fn demand(&self, members: usize) -> BTreeMap<Band, Resources> {
        // For a job in an alloc set, that set is charged instead.
        let jobs: Vec<Arc<Job>> = self.versions_in_use().filter(|job| job.alloc.is_none()).collect();
        let desired = self.charged_indexes(members);
        let special = jobs.iter().flat_map(|job| job.overrides.keys());
        let special: BTreeSet<u32> = special.copied().filter(|index| desired.contains(index)).collect();
        let mut demand: BTreeMap<Band, Resources> = BTreeMap::new();
        let mut add = |index: Option<u32>, times: u64| {
            let mut of_index = self.earlier_limits.clone();
            for job in &jobs {
                let task = index.map_or(&job.task, |index| job.template(index));
                let greatest = of_index.entry(job.band).or_default();
                let mut request = self.charged_request(task);
                // With `volumes_of`, the other job is charged.
                if task.container.volumes_of.is_none() {
                    let copies = if task.container.mirror_bytes().is_some() { 2 } else { 1 };
                    volume_sizes(task).into_values().for_each(|size| request.increase(DISK, size * copies));
                }
                for (name, amount) in &request.0 {
                    greatest.set(name, greatest.get(name).max(*amount));
                }
            }
            for (band, limit) in of_index {
                let sum = demand.entry(band).or_default();
                limit.0.iter().for_each(|(name, amount)| sum.increase(name, amount.saturating_mul(times)));
            }
        };
        special.iter().for_each(|index| add(Some(*index), 1));
        add(None, (desired.len() - special.len()) as u64);
        demand
    }
}

impl Ledger {
    /// Whether an owner has jobs that have not ended.
    pub(crate) fn has_live_jobs(&self, owner: &str) -> bool {
        self.jobs_of(owner).any(|(_, record)| !record.is_ended())
    }

    /// Returns the resources that an owner's tasks request, by band. A schedule is charged for one run, or
    /// for its active runs if they request more.
    pub fn demand(&self, owner: &str) -> BTreeMap<Band, Resources> {
        self.add_demand(BTreeMap::new(), self.jobs_of(owner))
    }

    /// Computes an owner's demand from the index. The result is empty if the owner has no quota.
    fn judged_demand(&mut self, owner: &str) -> BTreeMap<Band, Resources> {
        if !self.quotas.contains_key(owner) {
            return BTreeMap::new();
        }
        let index = self.index_with_demand(owner);
        self.add_demand(
            index.demand(),
            index.dependent.keys().filter_map(|key| Some((key, self.jobs.get(key)?))),
        )
    }

    fn add_demand<'a>(
        &self,
        mut sum: BTreeMap<Band, Resources>,
        jobs: impl Iterator<Item = (&'a JobKey, &'a Arc<JobRecord>)>,
    ) -> BTreeMap<Band, Resources> {
        // The resources charged to each schedule that its runs have not used yet. A schedule sorts before its
        // runs.
        let mut held: BTreeMap<(&str, Band), Resources> = BTreeMap::new();
        for (key, record) in jobs.filter(|(_, record)| !record.is_ended()) {
            for (band, mut demand) in record.demand(self.roster.len()) {
                if record.schedule.is_some() {
                    held.insert((&key.name, band), demand.clone());
                } else if let Some(held) = held.get_mut(&(base_name(&key.name), band)) {
                    let before = held.clone();
                    held.sub(&demand);
                    demand.sub(&before);
                }
                sum.entry(band).or_default().add(&demand);
            }
        }
        sum
    }

    /// Applies a change to these jobs, and undoes it if an owner's usage grows beyond their quota or bounds.
    pub(crate) fn within_quota(
        &mut self,
        jobs: &[&JobKey],
        change: impl FnOnce(&mut Ledger) -> Result<Answer, Refusal>,
    ) -> Result<Answer, Refusal> {
        let owners: BTreeSet<&String> = jobs.iter().map(|job| &job.owner).collect();
        self.update_index();
        let before: Vec<_> = owners
            .into_iter()
            .map(|owner| (owner, self.share_of(owner), self.judged_demand(owner)))
            .collect();
        let records: Vec<_> = jobs.iter().map(|job| (*job, self.jobs.get(*job).cloned())).collect();
        let jobs_before = self.jobs.clone();
        let stacks_before = self.stacks.clone();
        let followed_before = self.followed.clone();
        let secrets_before = self.secrets.clone();
        let answer = change(self)?;
        for (job, before, _) in self.jobs.clone().changes_since(&jobs_before) {
            before.iter().for_each(|before| self.keep_earlier_limits(job, before));
        }
        for (owner, was, asked) in before {
            let asks = self.judged_demand(owner);
            let checked = self
                .check_bounds(owner, was)
                .and_then(|()| self.check_allocs(&records))
                .and_then(|()| self.check_quota(owner, &asked, &asks, None));
            if let Err(refusal) = checked {
                self.jobs = jobs_before;
                self.stacks = stacks_before;
                self.followed = followed_before;
                self.secrets = secrets_before;
                return Err(refusal);
            }
        }
        Ok(answer)
    }

    /// Keeps charging the old version's limits until the placer reports that all its tasks are replaced. A
    /// task keeps running the old version while the new one fits on no node, so lowering limits or changing
    /// the band must not free quota yet. An open update from the old version already accounts for this.
    fn keep_earlier_limits(&mut self, key: &JobKey, before: &JobRecord) {
        let (Some(quotas), Some(record)) = (self.quotas.get(&key.owner), self.jobs.get_mut(key)) else {
            return;
        };
        let is_new_version = record.uid == before.uid && record.version != before.version;
        let is_counted = record.open_update().is_some_and(|update| update.from == before.version);
        if !is_new_version || is_counted || before.schedule.is_some() {
            return;
        }
        let (Ok(old), Ok(new)) = (before.job(), record.job()) else { return };
        let Some(quota) = quotas.get(&old.band).filter(|_| old.alloc.is_none()) else { return };
        let special = old.overrides.keys().chain(new.overrides.keys());
        let special = special.map(|index| (old.template(*index), new.template(*index)));
        for (was, is) in special.chain([(&old.task, &new.task)]) {
            let was = before.charged_request(was);
            let is = record.charged_request(is);
            for name in quota.limits.0.keys() {
                if new.band != old.band || new.alloc.is_some() || is.get(name) < was.get(name) {
                    let highest = Arc::make_mut(record).earlier_limits.entry(old.band).or_default();
                    highest.set(name, highest.get(name).max(was.get(name)));
                }
            }
        }
    }

    /// Checks the quota for one owner's jobs, given their records after a rollback. A quota that was set,
    /// reduced or expired since the version was submitted does not block the rollback. However, an owner
    /// cannot free quota, spend it on another job, and then reclaim it by rolling back.
    pub(crate) fn check_rollback(&self, jobs: &[(&JobKey, &JobRecord)]) -> Result<(), Refusal> {
        let Some((job, _)) = jobs.first() else { return Ok(()) };
        if !self.quotas.contains_key(&job.owner) {
            return Ok(());
        }
        let before = self.demand(&job.owner);
        let mut after = before.clone();
        let mut submitted_ms = None;
        for &(job, next) in jobs {
            let present = self.jobs.get(job).into_iter().flat_map(|record| record.demand(self.roster.len()));
            present.for_each(|(band, demand)| after.entry(band).or_default().sub(&demand));
            next.demand(self.roster.len())
                .into_iter()
                .for_each(|(band, demand)| after.entry(band).or_default().add(&demand));
            submitted_ms = submitted_ms.max(next.version_record(next.version).map(|known| known.at_ms));
        }
        self.check_quota(&job.owner, &before, &after, submitted_ms)
    }

    /// Rejects demand that grows beyond the quota. For a rollback, `back_to_ms` is when the target version
    /// was submitted.
    pub(crate) fn check_quota(
        &self,
        owner: &str,
        before: &BTreeMap<Band, Resources>,
        after: &BTreeMap<Band, Resources>,
        back_to_ms: Option<u64>,
    ) -> Result<(), Refusal> {
        let none = Resources::default();
        for (band, quota) in self.quotas.get(owner).into_iter().flatten() {
            let before = before.get(band).unwrap_or(&none);
            let after = after.get(band).unwrap_or(&none);
            let expired = quota.has_expired(self.clock_ms);
            let so_far = quota.with_history();
            for (name, limit) in &quota.limits.0 {
                let was = before.get(name);
                let wants = after.get(name);
                let most = match back_to_ms {
                    Some(ms) if ms < so_far.since_ms => u64::MAX,
                    Some(_) => so_far.highest.get(name),
                    None if expired => 0,
                    None => *limit,
                };
                if wants <= was || wants <= most {
                    continue;
                }
                let show = |amount| format_amount(name, amount);
                let more = show(wants.saturating_sub(was));
                let left = match expired {
                    true => String::from("it has expired"),
                    false => format!("{} of {} are left", show(limit.saturating_sub(was)), show(*limit)),
                };
                let message = format!(
                    "{}: this asks for {more} more of the {band} quota of `{owner}`, and {left}",
                    resource_name(name)
                );
                let mut hint = format!(
                    "an admin can raise it to {}: `covey user quota set {owner} {band} …`, with all its limits",
                    show(wants)
                );
                if *band != Band::Free {
                    hint.push_str("; `band = \"free\"` needs no quota");
                }
                if name == DISK {
                    hint.push_str("; a volume with `copies = 2` counts twice");
                }
                if self.has_unmeasured_job(owner, *band, name) {
                    let initial = show(INITIAL_REQUEST.get(name));
                    hint = format!(
                        "a task without a limit counts as {initial} until it has been measured, so a lower limit may fit; or {hint}"
                    );
                }
                return Err(Refusal::over_quota(message, &hint));
            }
        }
        Ok(())
    }

    /// Sets an owner's quota in a band. Production and monitoring quotas promise capacity, so their sum must
    /// not exceed the cell's capacity unless forced.
    pub(crate) fn set_quota(
        &mut self,
        at: &Context<'_>,
        owner: &str,
        band: Band,
        new: &NewQuota,
    ) -> Result<Answer, Refusal> {
        check_owner(owner)?;
        if band == Band::Free && new.limits.0.keys().any(|name| [CPU, MEMORY].contains(&name.as_str())) {
            let hint = "free tasks use only spare capacity; their quota can limit `disk` and other resources";
            return Err(Refusal::invalid("the band free needs no quota for CPU and memory").with_hint(hint));
        }
        if new.limits.is_empty() || new.limits.0.len() > MAX_RESOURCES {
            let message = format_args!("a quota must name 1 to {MAX_RESOURCES} resources");
            return Err(Refusal::invalid(message).with_hint("for instance cpu=20 memory=64GiB"));
        }
        if new.until_ms.is_some_and(|until| until <= self.clock_ms) {
            return Err(Refusal::invalid("this quota would end in the past"));
        }
        if self.quotas.len() >= MAX_QUOTAS && !self.quotas.contains_key(owner) {
            return Err(Refusal::invalid(format_args!(
                "a cell can have at most {MAX_QUOTAS} owners with quota"
            )));
        }
        let is_unknown =
            |name: &&String| ![CPU, MEMORY, DISK].contains(&name.as_str()) && new.capacity.get(name) == 0;
        if let Some(name) = new.limits.0.keys().find(is_unknown).filter(|_| !new.force) {
            let message = format!("no node has the resource `{}`", excerpt(name).escape_debug());
            return Err(Refusal::invalid(message).with_hint("write cpu, memory or disk; or add --force"));
        }
        let short = band.is_prod().then(|| self.promised_without(owner, band)).and_then(|mut promised| {
            promised.add(&new.limits);
            let named =
                |name: &&String| new.limits.get(name) > 0 && promised.get(name) > new.capacity.get(name);
            let name = new.limits.0.keys().find(named)?;
            Some((name.clone(), promised.get(name), new.capacity.get(name)))
        });
        if let Some((name, promised, capacity)) = short.as_ref().filter(|_| !new.force) {
            let message = format!(
                "{}: with this, {} are promised to production, and the cell has {}",
                resource_name(name),
                format_amount(name, *promised),
                format_amount(name, *capacity)
            );
            let hint = "set a smaller quota, or use --force: then jobs within their quota may have to wait";
            return Err(Refusal::conflict(message, hint));
        }
        let mut quota = Quota {
            earlier: None,
            limits: new.limits.clone(),
            until_ms: new.until_ms,
            forced: short.is_some(),
            set_ms: at.ms,
            by: at.by.cloned(),
            unknown_fields: UnknownFields::new(),
        };
        let bands = self.quotas.entry(owner.into()).or_default();
        let same = bands.get(&band).is_some_and(|known| {
            Quota { set_ms: known.set_ms, earlier: known.earlier.clone(), ..quota.clone() } == *known
        });
        if same {
            return Ok(UNCHANGED);
        }
        quota.earlier = bands.get(&band).map(Quota::with_history);
        bands.insert(band, quota);
        Ok(CHANGED)
    }

    pub(crate) fn remove_quota(&mut self, owner: &str, band: Band) -> Result<Answer, Refusal> {
        let bands = self.quotas.get_mut(owner);
        if bands.and_then(|bands| bands.remove(&band)).is_none() {
            let message = format!("`{}` has no {band} quota", excerpt(owner).escape_debug());
            return Err(Refusal::not_found(message, "`covey user quota ls` lists them"));
        }
        self.quotas.retain(|_, bands| !bands.is_empty());
        Ok(CHANGED)
    }

    /// Returns the sum of all unexpired production and monitoring quotas.
    pub fn promised(&self) -> Resources {
        let prod = self.quotas.values().flatten().filter(|(band, _)| band.is_prod());
        prod.filter(|(_, quota)| !quota.has_expired(self.clock_ms)).map(|(_, quota)| &quota.limits).sum()
    }

    fn promised_without(&self, owner: &str, band: Band) -> Resources {
        let mut sum = self.promised();
        let own = self.quotas.get(owner).and_then(|bands| bands.get(&band));
        if let Some(own) = own.filter(|quota| !quota.has_expired(self.clock_ms)) {
            sum.sub(&own.limits);
        }
        sum
    }
}
