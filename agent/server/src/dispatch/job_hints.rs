//! Adds a hint to the "no such job" error of any command. The ledger cannot do this, because all voters must
//! store the same refusal regardless of their version.

use ledger::Ledger;
use model::{error::Refusal, ids::JobKey, util::text::nearest};

/// If `refusal` says that `job` does not exist, sets its hint to what `user` may have meant.
pub(super) fn add_hint(refusal: &mut Refusal, ledger: &Ledger, job: &JobKey, user: &str) {
    if *refusal != Refusal::no_job(job) {
        return;
    }
    let name = &job.name;
    let names: Vec<&str> = ledger.jobs_of(&job.owner).map(|(key, _)| key.name.as_str()).collect();
    // The jobs of a Compose file are named STACK-SERVICE.
    let stack = format!("{name}-");
    let service = format!("-{name}");
    let in_stack = || names.iter().copied().find(|job| job.starts_with(&stack) || job.ends_with(&service));
    let similar = nearest(name, &names)
        .or_else(in_stack)
        .map(|name| JobKey { owner: job.owner.clone(), name: name.into() });
    let of_another = || ledger.jobs.keys().find(|other| other.name == *name).cloned();
    let is_node = || ledger.roster.values().any(|node| node.name == *name);
    refusal.hint = Some(match similar.or_else(of_another).filter(|meant| meant != job) {
        _ if is_node() => {
            format!("{name} is a node: see `covey node ls` and `covey report events --about {name}`")
        }
        Some(meant) if meant.owner == user => {
            format!("did you mean {}? `covey ps` lists all jobs", meant.name)
        }
        Some(meant) => format!("did you mean {meant}? `covey ps` lists all jobs"),
        None => "`covey ps --all` lists all jobs; the job of another user is OWNER/NAME".into(),
    });
}
