//! Keeps an API token within its stack (PROTOCOL stack-limit). The checks pass for every other principal.

use std::{collections::BTreeSet, fmt::Display};

use model::{
    error::Refusal,
    ids::{JobKey, Principal},
    job::{Job, name::is_label, network::OWNER_PREFIX},
};

use crate::Ledger;

/// Precedes the job's name in the images that carry the large files of a Compose service.
const FILES_IMAGE_PREFIX: &str = "files.invalid/";

impl Ledger {
    /// Returns the stack to which the principal is limited.
    pub fn stack_limit(&self, principal: &Principal) -> Option<&str> {
        self.api_token(principal)?.stack.as_deref()
    }

    /// Like [`Self::may_read`], but also true for a job in the stack of a token.
    pub fn may_read_job(&self, principal: &Principal, job: &JobKey) -> bool {
        match self.stack_limit(principal) {
            Some(stack) => principal.owner() == job.owner && self.is_in_stack(job, stack),
            None => self.may_read(principal, &job.owner),
        }
    }

    /// Whether the principal may see that a secret exists, and which jobs use it.
    pub fn may_list_secret(&self, principal: &Principal, secret: &JobKey) -> bool {
        match self.stack_limit(principal) {
            Some(stack) => principal.owner() == secret.owner && has_prefix(&secret.name, stack, '.'),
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
        has_prefix(&job.name, stack, '-')
            && self.stack_by_name(&job).is_none_or(|nearest| nearest.len() <= stack.len())
            && self.volumes.of_job(&job).all(|(_, volume)| volume.stack.as_deref() == Some(stack))
    }

    /// Returns the owner's stack with the longest name that a job's name begins with. If there are the stacks `shop`
    /// and `shop-admin`, then `shop-admin-db` is a name of the second.
    fn stack_by_name<'a>(&'a self, job: &'a JobKey) -> Option<&'a str> {
        let of_jobs = self.jobs_of(&job.owner).filter_map(|(_, record)| record.stored().stack());
        let of_volumes = self.volumes.of_owner(&job.owner).filter_map(|(_, volume)| volume.stack.as_deref());
        let tokens = self.tokens.values().filter_map(|record| record.api.as_deref());
        let of_tokens = tokens.filter(|api| api.owner == job.owner).filter_map(|api| api.stack.as_deref());
        let stacks = of_jobs.chain(of_volumes).chain(of_tokens);
        stacks
            .filter(|stack| job.name == *stack || has_prefix(&job.name, stack, '-'))
            .max_by_key(|it| it.len())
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
        named.is_some_and(|named| named != stack) && !used.any(|used| job_of_image(used) == Some(name))
    }

    /// Checks that a job of the principal's owner is within the principal's stack.
    ///
    /// # Errors
    /// Returns `denied` otherwise.
    pub fn check_stack_job(&self, principal: &Principal, job: &JobKey) -> Result<(), Refusal> {
        let Some(stack) = self.stack_limit(principal) else { return Ok(()) };
        if self.is_in_stack(job, stack) {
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
        if is_label(&job.name) && self.is_in_stack(&job, stack) {
            return Ok(());
        }
        let hint = format!("name the image after its job, such as {stack}-web:1");
        Err(self.outside_limit(principal, format!("the image name {image}")).with_hint(&hint))
    }

    pub(super) fn check_stack_secret(&self, principal: &Principal, name: &str) -> Result<(), Refusal> {
        let Some(stack) = self.stack_limit(principal) else { return Ok(()) };
        if has_prefix(name, stack, '.') {
            return Ok(());
        }
        let hint = format!("the secrets of the stack are named {stack}.NAME");
        Err(self.outside_limit(principal, format!("the secret {name}")).with_hint(&hint))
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
        if job.task.container.stack.as_deref() != Some(stack) {
            let hint =
                format!("write stack = \"{stack}\" in a job file, or `name: {stack}` in a Compose file");
            return Err(self.outside_limit(principal, format!("the job {}", job.name)).with_hint(&hint));
        }
        self.check_stack_identity(principal, job)?;
        let key = JobKey { owner: owner.into(), name: job.name.clone() };
        let current = self.jobs.get(&key).and_then(|record| record.job().ok()).unwrap_or_default();
        // Only the proxy reads a route's key or passwords, so a token must not move them into a task.
        for name in task_secrets(job).difference(&task_secrets(&current)) {
            self.check_stack_secret(principal, name)?;
        }
        for name in route_secrets(job).difference(&route_secrets(&current)) {
            self.check_stack_secret(principal, name)?;
        }
        let hint = "the owner can submit the job once; the token may then keep that setting";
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

    /// Returns the refusal for an API token that reaches for `what`, which is beyond its owner or stack.
    pub fn outside_limit(&self, principal: &Principal, what: impl Display) -> Refusal {
        let limit = match self.stack_limit(principal) {
            Some(stack) => format!("the stack {stack}"),
            None => format!("the jobs of `{}`", principal.owner()),
        };
        let message =
            format!("the API token `{}` is limited to {limit}, and may not use {what}", principal.name());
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
