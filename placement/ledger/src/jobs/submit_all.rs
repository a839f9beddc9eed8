//! Submits jobs atomically. They start in the order that `after` defines.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use model::{
    error::Refusal,
    ids::JobKey,
    job::{
        document::StoredJob,
        network::{Allowed, Group},
    },
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    Answer, Expect, JobRecord, Ledger, Origin, UpdateState, context::Context, level::LEVEL_2_1,
    new_release::NewRelease, wording::excerpt,
};

/// The jobs that one entry creates or changes. Either all of them are accepted, or none.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "StoredSubmissions")]
pub struct Submissions {
    pub jobs: Vec<Submission>,
    /// Accept a version even if it was rolled back before.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub again: bool,
    /// Accept a version even if it drops a contract that another job needs.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
    /// Changes only the definitions of the jobs and tasks that are stopped.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keeps_stopped: bool,
    /// Set if the jobs are a whole stack. A submission without it also makes a release, which keeps the stack's source.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub release: Option<Box<NewRelease>>,
    /// The only job is submitted on its own, not as a part of a configuration. It runs again even if it has
    /// succeeded, and neither an origin nor new values of secrets are recorded with it.
    #[serde(skip)]
    pub alone: bool,
}

impl Submissions {
    /// One job on its own.
    pub fn one(
        job: JobKey,
        document: Value,
        images: BTreeMap<String, String>,
        expect: Expect,
    ) -> Submissions {
        let jobs = vec![Submission { job, document, images, expect, origin: None }];
        Submissions { jobs, alone: true, ..Submissions::default() }
    }

    pub(crate) fn job_on_its_own(&self) -> Option<&Submission> {
        self.jobs.first().filter(|_| self.alone && self.jobs.len() == 1 && self.release.is_none())
    }

    pub(crate) fn documents(&self) -> Vec<(&JobKey, &Value)> {
        self.jobs.iter().map(|new| (&new.job, &new.document)).collect()
    }
}

/// The fields of `submit_all`, or those of `submit` (see `entry_format`).
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct StoredSubmissions {
    jobs: Option<Vec<Submission>>,
    #[serde(flatten)]
    one: Option<Submission>,
    again: bool,
    force: bool,
    keeps_stopped: bool,
    release: Option<Box<NewRelease>>,
}

impl TryFrom<StoredSubmissions> for Submissions {
    type Error = &'static str;

    fn try_from(stored: StoredSubmissions) -> Result<Submissions, Self::Error> {
        let StoredSubmissions { jobs, one, again, force, keeps_stopped, release } = stored;
        match (jobs, one) {
            (Some(jobs), _) => Ok(Submissions { jobs, again, force, keeps_stopped, release, alone: false }),
            (None, Some(job)) => {
                Ok(Submissions { jobs: vec![job], again, force, keeps_stopped, release: None, alone: true })
            }
            (None, None) => Err("a submission has neither `jobs` nor a valid job"),
        }
    }
}

/// A new job, or a change of a job.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Submission {
    pub job: JobKey,
    /// The document as submitted, including unknown keys.
    pub document: Value,
    /// The digest of each image at submission: reference → digest.
    pub images: BTreeMap<String, String>,
    pub expect: Expect,
    /// The configuration that the document was rendered from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Origin>,
}

impl Ledger {
    /// Checks the domains, contracts and published ports of new documents against other jobs. `force` skips
    /// the contracts.
    pub(crate) fn check_against_others(
        &self,
        jobs: &[(&JobKey, &Value)],
        force: bool,
    ) -> Result<(), Refusal> {
        self.check_domains(jobs)?;
        if !force {
            check_contracts(self, jobs)?;
        }
        self.check_published(jobs)
    }

    pub(crate) fn submit_all(&mut self, at: &Context<'_>, new: &Submissions) -> Result<Answer, Refusal> {
        let documents = new.documents();
        self.check_against_others(&documents, new.force)?;
        self.check_allowed(&documents)?;
        self.check_volume_sizes(&documents)?;
        self.check_mirrors(&documents)?;
        // A submission can also roll back other jobs.
        let jobs_before = self.jobs.clone();
        let address_before = self.last_service_address;
        self.submit_each(at, new).inspect_err(|_| {
            self.jobs = jobs_before;
            // Voters of covey 2.0.0 use up the address of a rejected job that was submitted on its own.
            if !new.alone || self.level >= LEVEL_2_1 {
                self.last_service_address = address_before;
            }
        })
    }

    /// Stores the jobs. After an error, the caller must restore the previous ones.
    fn submit_each(&mut self, at: &Context<'_>, new: &Submissions) -> Result<Answer, Refusal> {
        let names: BTreeSet<&JobKey> = new.jobs.iter().map(|submission| &submission.job).collect();
        if names.len() < new.jobs.len() {
            return Err(Refusal::invalid("two of the documents are for the same job"));
        }
        let mut changed = false;
        for (part, Submission { job, document, images, expect, origin }) in (at.part..).zip(&new.jobs) {
            let at = &Context { part, ..*at };
            let document = &at.document(document);
            // A migration that has succeeded must not run again just because the jobs submitted with it
            // changed.
            let is_done = |record: &Arc<JobRecord>| {
                record.is_finished()
                    && record.all_succeeded()
                    && !record.is_undone
                    && record.is_made_of(document, images)
            };
            if !new.alone && self.jobs.get(job).is_some_and(is_done) {
                continue;
            }
            // A version that went back with its stack may be fine, so the release as a whole is checked instead.
            let again = new.again || self.has_releases() && document.stored().has_stack();
            match self.submit(at, job, document, images, expect, again) {
                Ok(answer) => changed |= matches!(answer, Answer::Done { changed: true, .. }),
                Err(refusal) if new.alone => return Err(refusal.of_job(&job.name)),
                Err(refusal) => {
                    let message = format!("{}: {}", excerpt(&job.name), refusal.message);
                    return Err(Refusal { message, ..refusal }.of_job(&job.name));
                }
            }
            if !new.alone
                && let Some(record) = self.jobs.get_mut(job)
            {
                // Even an unchanged job now belongs to the file that describes it.
                Arc::make_mut(record).set_origin(origin.as_ref());
            }
        }
        if changed || !new.alone {
            if !self.has_releases() {
                self.join_updates(at, &names);
            }
            self.check_order(new.jobs.iter().map(|submission| &submission.job))?;
            self.choose_ports(names);
        }
        let record = new.job_on_its_own().and_then(|submission| self.jobs.get(&submission.job));
        Ok(record.map_or(Answer::done(changed), |record| record.answer(changed)))
    }

    /// The job for which a sidecar waits, if it exists.
    fn main_job_of(&self, job: &JobKey) -> Option<JobKey> {
        let record = self.jobs.get(job).filter(|record| !record.is_ended())?;
        let name = record.stored().sidecar_of()?;
        let main = JobKey { owner: job.owner.clone(), name: name.into() };
        self.jobs.contains_key(&main).then_some(main)
    }

    /// Checks that the jobs in each `after` exist and do not form a cycle. `jobs` must not contain
    /// duplicates.
    pub(crate) fn check_order<'a>(&self, jobs: impl IntoIterator<Item = &'a JobKey>) -> Result<(), Refusal> {
        // Number the jobs first, because the search may follow 100,000 edges for each of 1,000 jobs.
        let mut keys: Vec<JobKey> = jobs.into_iter().cloned().collect();
        let mut numbers: BTreeMap<JobKey, usize> = keys.iter().cloned().zip(0..).collect();
        let count = keys.len();
        let mut edges = Vec::<Vec<usize>>::new();
        while let Some(key) = keys.get(edges.len()) {
            let mut others = self.jobs.get(key).map(|record| after(key, record)).unwrap_or_default();
            others.extend(self.alloc_set_of(key));
            others.extend(self.main_job_of(key));
            let number = |other| {
                *numbers.entry(other).or_insert_with_key(|other| {
                    keys.push(other.clone());
                    keys.len() - 1
                })
            };
            edges.push(others.into_iter().map(number).collect());
        }
        for (start, job) in keys.iter().enumerate().take(count) {
            let mut seen = vec![false; keys.len()];
            let mut next = Vec::from([start]);
            while let Some(from) = next.pop() {
                for &to in &edges[from] {
                    let key = &keys[from];
                    let other = &keys[to];
                    if to == start {
                        let message =
                            format_args!("job {job} would wait for itself: {key} must start after it");
                        return Err(Refusal::invalid(message)
                            .with_hint("remove one of them from `after` or `sidecar_of`")
                            .of_job(&job.name));
                    }
                    if from == start && !self.jobs.contains_key(other) {
                        let message =
                            format_args!("job {job} must start after {other}, which does not exist");
                        let hint = "submit both together: covey run FILE FILE";
                        return Err(Refusal::invalid(message)
                            .with_hint(hint)
                            .of_job(&job.name)
                            .of_key("after"));
                    }
                    if !std::mem::replace(&mut seen[to], true) {
                        next.push(to);
                    }
                }
            }
        }
        Ok(())
    }
}

/// Returns the jobs in this job's `after`, read directly from the document without parsing the rest.
pub(crate) fn after(job: &JobKey, record: &JobRecord) -> Vec<JobKey> {
    let key = |name: &str| JobKey { owner: job.owner.clone(), name: name.to_string() };
    record.stored().after().map(key).collect()
}

/// Rejects a submission that drops a contract which another job needs. The refusal names that job.
fn check_contracts(ledger: &Ledger, jobs: &[(&JobKey, &Value)]) -> Result<(), Refusal> {
    let mut index = None;
    for &(job, document) in jobs {
        let Some(now) = ledger.jobs.get(job).filter(|record| !record.is_ended()) else { continue };
        let lost = &now.stored().provides() - &StoredJob::new(document).provides();
        if lost.is_empty() {
            continue;
        }
        let [providers, users] = &*index.get_or_insert_with(|| {
            [by_contract(ledger, StoredJob::provides), by_contract(ledger, StoredJob::needs)]
        });
        // Only a job of the same owner can take over, because anyone can claim to provide a contract.
        let replaces = |other: &&JobKey| *other != job && other.owner == job.owner;
        // Anyone can also claim to need a contract, which must not let a stranger block updates.
        let allowed = now.stored().allowed();
        let is_client = |other: &JobKey| {
            other != job && (other.owner == job.owner || is_admitted(ledger, &allowed, other))
        };
        let broken = lost
            .iter()
            .filter(|contract| !providers.get(*contract).is_some_and(|jobs| jobs.iter().any(replaces)))
            .filter_map(|contract| {
                Some((users.get(contract)?.iter().find(|other| is_client(other))?, contract))
            });
        if let Some((other, contract)) = broken.min() {
            let contract = excerpt(contract);
            let message = format_args!("job {other} needs {contract}, which no job would provide any more");
            let hint =
                "provide both for a while: provides = [\"NAME/2\", \"NAME/3\"]; or `covey run FILE --force`";
            return Err(Refusal::conflict(message, hint));
        }
    }
    Ok(())
}

/// Whether one of the entries of an `allow` admits the tasks of `client`.
fn is_admitted(ledger: &Ledger, allowed: &[Allowed], client: &JobKey) -> bool {
    let stack = ledger.jobs.get(client).and_then(|record| record.stored().stack());
    let group = Group { owner: client.owner.clone(), stack: stack.map(String::from), ..Group::default() };
    allowed.iter().any(|entry| entry.admits(&group))
}

/// Groups the active jobs by the contracts that `contracts` returns for them.
fn by_contract<'a>(
    ledger: &'a Ledger,
    contracts: fn(StoredJob<'a>) -> BTreeSet<String>,
) -> BTreeMap<String, Vec<&'a JobKey>> {
    let mut jobs: BTreeMap<String, Vec<&JobKey>> = BTreeMap::new();
    for (job, record) in ledger.jobs.iter().filter(|(_, record)| !record.is_ended()) {
        for contract in contracts(record.stored()) {
            jobs.entry(contract).or_default().push(job);
        }
    }
    jobs
}

/// Returns an update's initial state, which is `Queued` if it must wait for other jobs.
pub(crate) fn first_state(document: &Value) -> UpdateState {
    if StoredJob::new(document).has_after() { UpdateState::Queued } else { UpdateState::Moving }
}
