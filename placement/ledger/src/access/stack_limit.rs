//! Keeps an API token or a task within its stack (PROTOCOL stack-limit). The checks pass for every other principal.

use std::{collections::BTreeSet, fmt::Display};

use model::{
    error::Refusal,
    ids::{JobKey, Principal, STACK_LIMIT},
    job::{Job, name::is_label, network::OWNER_PREFIX},
};

use super::grants::reaches_other_owners;
use crate::{
    Ledger, followed::FOLLOWER_SUFFIX, level::LEVEL_2_1, stack_copy::name_in_copy, wording::excerpt,
};

/// Precedes the job's name in the images that carry the large files of a Compose service.
const FILES_IMAGE_PREFIX: &str = "files.invalid/";

impl Ledger {
    /// Returns the stack to which the principal is limited. A task keeps the limit with which it has started, so that
    /// no change of its job sets it free.
    pub fn stack_limit<'a>(&'a self, principal: &'a Principal) -> Option<&'a str> {
        match principal.task() {
            Some(task) => task.stack.or_else(|| self.job_with_identity(principal)?.stored().stack_limit()),
            None => self.api_token(principal)?.stack.as_deref(),
        }
    }

    /// Whether the rules for API tokens apply to the principal: it is one, or a task that is limited to a stack.
    pub fn acts_as_token(&self, principal: &Principal) -> bool {
        principal.is_api_token() || self.is_limited_task(principal)
    }

    pub(crate) fn is_limited_task(&self, principal: &Principal) -> bool {
        principal.is_task() && self.stack_limit(principal).is_some()
    }

    /// Checks the entry `stack:NAME` in the identity of the job `name`, if it has one.
    pub(super) fn check_listed_limit(&self, name: &str, listed: &BTreeSet<String>) -> Result<(), Refusal> {
        let mut stacks = listed.iter().filter_map(|entry| entry.strip_prefix(STACK_LIMIT));
        let Some(stack) = stacks.next() else { return Ok(()) };
        let why = if self.level < LEVEL_2_1 {
            "that needs `covey cell upgrade --finish`"
        } else if !is_label(stack) {
            "that is not a valid name"
        } else if stacks.next().is_some() {
            "it also names another stack"
        } else if listed.iter().any(|right| reaches_other_owners(right)) {
            "it also lists a right to the jobs of other owners"
        } else {
            return Ok(());
        };
        let stack = excerpt(stack);
        Err(Refusal::invalid(format!("the identity of the job {name} is limited to `{stack}`, but {why}")))
    }

    /// Returns the stacks that a limited principal may use: its own, and then the rehearsals of that.
    fn stacks_within<'a>(
        &'a self,
        principal: &'a Principal,
        stack: &'a str,
    ) -> impl Iterator<Item = &'a str> {
        std::iter::once(stack).chain(self.rehearsals_of(principal.owner(), stack))
    }

    /// Whether the principal's limit, if it has one, includes a stack of its owner.
    pub fn is_stack_within_limit(&self, principal: &Principal, name: &str) -> bool {
        let limit = self.stack_limit(principal);
        limit.is_none_or(|stack| self.stacks_within(principal, stack).any(|within| within == name))
    }

    fn is_job_within(&self, principal: &Principal, job: &JobKey, stack: &str) -> bool {
        principal.owner() == job.owner
            && self.stacks_within(principal, stack).any(|within| self.is_in_stack(job, within))
    }

    fn is_secret_within(&self, principal: &Principal, name: &str, stack: &str) -> bool {
        self.stacks_within(principal, stack).any(|within| has_prefix(name, within, '.'))
    }

    /// Like [`Self::may_read`], but also true for a job in the stack of a token.
    pub fn may_read_job(&self, principal: &Principal, job: &JobKey) -> bool {
        match self.stack_limit(principal) {
            Some(stack) => self.is_job_within(principal, job, stack),
            None => self.may_read(principal, &job.owner),
        }
    }

    /// Whether the principal may see that a secret exists, and which jobs use it.
    pub fn may_list_secret(&self, principal: &Principal, secret: &JobKey) -> bool {
        match self.stack_limit(principal) {
            Some(stack) => {
                principal.owner() == secret.owner && self.is_secret_within(principal, &secret.name, stack)
            }
            None => self.may_read(principal, &secret.owner),
        }
    }

    /// Whether the principal may list and run an owner's images, which all of that owner's stacks share.
    pub fn may_use_images_of(&self, principal: &Principal, owner: &str) -> bool {
        self.acts_for(principal, owner) || self.may_read(principal, owner)
    }

    /// A job that does not exist belongs to the stack that its name begins with, unless it has left volumes elsewhere.
    fn is_in_stack(&self, job: &JobKey, stack: &str) -> bool {
        let job = job.base();
        if let Some(record) = self.jobs.get(&job) {
            return record.stored().stack() == Some(stack);
        }
        if let Some(copy) = self.copy_with_job(&job) {
            return copy.name == stack;
        }
        has_prefix(&job.name, stack, '-')
            && !job.name.ends_with(FOLLOWER_SUFFIX)
            && self.stack_by_name(&job).is_none_or(|nearest| nearest.len() <= stack.len())
            && self.volumes.of_job(&job).all(|(_, volume)| volume.stack.as_deref() == Some(stack))
    }

    /// Returns the owner's stack with the longest name that a job's name begins with. If there are the stacks `shop`
    /// and `shop-admin`, then `shop-admin-db` is a name of the second.
    fn stack_by_name<'a>(&'a self, job: &'a JobKey) -> Option<&'a str> {
        self.stack_names(&job.owner)
            .filter(|stack| job.name == *stack || has_prefix(&job.name, stack, '-'))
            .max_by_key(|it| it.len())
    }

    /// Returns the names of an owner's stacks, with repetitions. A copy, and a stack to which a token or a task is
    /// limited, may have no jobs yet.
    pub(crate) fn stack_names<'a>(&'a self, owner: &'a str) -> impl Iterator<Item = &'a str> {
        let documents = self.jobs_of(owner).map(|(_, record)| record.stored());
        let of_jobs = documents.flat_map(|job| job.stack().into_iter().chain(job.stack_limit()));
        let of_volumes = self.volumes.of_owner(owner).filter_map(|(_, volume)| volume.stack.as_deref());
        let copies = self.stacks_of(owner).filter(|(_, stack)| stack.copy.is_some());
        let tokens = self.tokens.values().filter_map(|record| record.api.as_deref());
        let of_tokens = tokens.filter(move |api| api.owner == owner).filter_map(|api| api.stack.as_deref());
        of_jobs.chain(of_volumes).chain(copies.map(|(key, _)| key.name.as_str())).chain(of_tokens)
    }

    /// Whether an image is named after a job of another stack than the principal's, and no job of theirs uses it.
    pub fn is_image_of_other_stack(&self, principal: &Principal, image: &str) -> bool {
        let Some(stack) = self.stack_limit(principal) else { return false };
        let Some(name) = job_of_image(image) else { return false };
        let job = JobKey { owner: principal.owner().into(), name: name.into() };
        let named = match self.jobs.get(&job) {
            Some(record) => record.stored().stack(),
            None => self.stack_by_name(&job),
        };
        let own = self.jobs_of(&job.owner).filter(|(_, record)| record.stored().stack() == Some(stack));
        let mut used = own.flat_map(|(_, record)| record.images.keys());
        named.is_some_and(|named| !self.is_stack_within_limit(principal, named))
            && !used.any(|used| job_of_image(used) == Some(name))
    }

    /// Checks that a job of the principal's owner is within the principal's stack.
    ///
    /// # Errors
    /// Returns `denied` otherwise.
    pub fn check_stack_job(&self, principal: &Principal, job: &JobKey) -> Result<(), Refusal> {
        let Some(stack) = self.stack_limit(principal) else { return Ok(()) };
        if self.is_job_within(principal, job, stack) {
            return Ok(());
        }
        let hint = format!(
            "its jobs have stack = \"{stack}\", and new ones are named {stack}-NAME, but not after another stack"
        );
        Err(self.outside_limit(principal, format!("the job {job}")).with_hint(&hint))
    }

    /// Checks that an uploaded image is named after a job of the stack, so that it replaces no image of another stack.
    ///
    /// # Errors
    /// Returns `denied` otherwise.
    pub fn check_stack_image(&self, principal: &Principal, image: &str) -> Result<(), Refusal> {
        let Some(stack) = self.stack_limit(principal) else { return Ok(()) };
        let name = match image.strip_prefix(FILES_IMAGE_PREFIX) {
            Some(path) => path.split('/').next(),
            None => image.split(':').next().filter(|_| !image.contains('/')),
        };
        let job = JobKey { owner: principal.owner().into(), name: name.unwrap_or_default().into() };
        if is_label(&job.name) && self.is_job_within(principal, &job, stack) {
            return Ok(());
        }
        let hint = format!("name the image after its job, such as {stack}-web:1");
        Err(self.outside_limit(principal, format!("the image name {image}")).with_hint(&hint))
    }

    pub(super) fn check_stack_secret(&self, principal: &Principal, name: &str) -> Result<(), Refusal> {
        let Some(stack) = self.stack_limit(principal) else { return Ok(()) };
        if self.is_secret_within(principal, name, stack) {
            return Ok(());
        }
        Err(self.outside_secret(principal, name, stack))
    }

    fn outside_secret(&self, principal: &Principal, name: &str, stack: &str) -> Refusal {
        let hint = format!("the secrets of the stack are named {stack}.NAME");
        self.outside_limit(principal, format!("the secret {name}")).with_hint(&hint)
    }

    /// Rejects a job with an identity, whose tasks can change all jobs of the owner.
    pub(super) fn check_stack_identity(&self, principal: &Principal, job: &Job) -> Result<(), Refusal> {
        if job.task.container.identity.is_some() && self.stack_limit(principal).is_some() {
            return Err(self.outside_limit(principal, format!("the `identity` of the job {}", job.name)));
        }
        Ok(())
    }

    /// Checks a version that is about to run. It may keep the secrets, networks and domains that the job already has.
    pub(super) fn check_stack_version(
        &self,
        principal: &Principal,
        owner: &str,
        job: &Job,
    ) -> Result<(), Refusal> {
        let Some(stack) = self.stack_limit(principal) else { return Ok(()) };
        let named = job.task.container.stack.as_deref();
        let Some(named) = named.filter(|named| self.is_stack_within_limit(principal, named)) else {
            let hint =
                format!("write stack = \"{stack}\" in a job file, or `name: {stack}` in a Compose file");
            return Err(self.outside_limit(principal, format!("the job {}", job.name)).with_hint(&hint));
        };
        self.check_stack_identity(principal, job)?;
        let key = JobKey { owner: owner.into(), name: job.name.clone() };
        let current = self.jobs.get(&key).and_then(|record| record.job().ok()).unwrap_or_default();
        // A job of a rehearsal may read the same secrets as its original.
        let own_stack = key.sibling(stack);
        let mut members = self.members(&own_stack);
        let original =
            members.find(|(it, _)| named != stack && name_in_copy(&it.name, stack, named) == job.name);
        let original = original.and_then(|(_, record)| record.job().ok()).unwrap_or_default();
        let kept = &task_secrets(&current) | &task_secrets(&original);
        // Only the proxy reads a route's key or passwords, so a token must not move them into a task.
        let mut added = &task_secrets(job) - &kept;
        added.extend(&route_secrets(job) - &route_secrets(&current));
        if let Some(name) =
            added.iter().find(|name| !has_prefix(name, stack, '.') && !has_prefix(name, named, '.'))
        {
            return Err(self.outside_secret(principal, name, stack));
        }
        let hint = "the owner can submit the job once; later versions may then keep that setting";
        let mut networks = job.task.container.networks.difference(&current.task.container.networks);
        if let Some(network) = networks.find(|network| network.starts_with(OWNER_PREFIX)) {
            return Err(self.outside_limit(principal, format!("the network {network}")).with_hint(hint));
        }
        if let Some(domain) = self.domain_of_other_stack(&key, job, &current, stack) {
            return Err(self.outside_limit(principal, format!("the domain {domain}")).with_hint(hint));
        }
        Ok(())
    }

    /// Returns a domain that the owner uses outside the stack, and that a new route of `job` overlaps.
    fn domain_of_other_stack(&self, key: &JobKey, job: &Job, current: &Job, stack: &str) -> Option<String> {
        if job.domain == current.domain {
            return None;
        }
        let mut others = self.routes();
        others.retain(|other| other.job.owner == key.owner && !self.is_in_stack(&other.job, stack));
        for route in job.domain.iter().filter(|route| !current.domain.contains(route)) {
            // A preview is confined to its own hosts, which usually lie below the original's domain.
            let is_of_preview =
                |other: &JobKey| self.preview(&key.sibling(stack)).is_some() || self.is_in_preview(other);
            let mut overlapping = others.iter().filter(|other| other.overlaps_domain(&route.name));
            if let Some(other) = overlapping.find(|it| it.route.name == route.name || !is_of_preview(&it.job))
            {
                return Some(other.route.name.clone());
            }
        }
        None
    }

    /// Returns the refusal for an API token or a task that reaches for `what`, which is beyond its owner or stack.
    pub fn outside_limit(&self, principal: &Principal, what: impl Display) -> Refusal {
        let limit = match self.stack_limit(principal) {
            Some(stack) => format!("the stack {stack}"),
            None => format!("the jobs of `{}`", principal.owner()),
        };
        let kind = if principal.is_task() { "task" } else { "API token" };
        let message =
            format!("the {kind} `{}` is limited to {limit}, and may not use {what}", principal.name());
        Refusal::denied(message, "run the command as a user")
    }
}

fn has_prefix(name: &str, stack: &str, separator: char) -> bool {
    name.strip_prefix(stack).is_some_and(|rest| rest.starts_with(separator))
}

/// Returns the job after which an image may be named. That needs the form `STACK-NAME`, so that a stack called
/// `redis` does not claim the public image of that name.
fn job_of_image(image: &str) -> Option<&str> {
    let name = image.rsplit(".user.invalid/").next().filter(|name| !name.contains('/'))?;
    name.split([':', '@']).next().filter(|name| name.contains('-'))
}

fn task_secrets(job: &Job) -> BTreeSet<&str> {
    job.templates().flat_map(|task| task.container.files.secret_names()).collect()
}

fn route_secrets(job: &Job) -> BTreeSet<&str> {
    job.domain.iter().flat_map(|route| route.secret_names()).collect()
}
