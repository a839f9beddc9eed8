//! Turns what a client sends with a stack into the part of a ledger entry that makes it a release. Runs on the placer.

use std::collections::{BTreeMap, BTreeSet};

use agent_member::secrets;
use api::calls::ReleaseInputs;
use ledger::{
    Ledger,
    stacks::{NewRelease, NewSecret, ReleaseKind, StackKey, variables_secret},
};
use model::{error::Refusal, ids::JobKey};

use super::{check_change, history::History};
use crate::{
    jobs::secrets::{check_new_value, check_not_reserved, record_secret_change},
    request::context::Context,
};

/// Checks and encrypts the secrets and variables. `dropped` has the services that the files no longer describe.
pub(crate) fn new_release(
    cx: &Context<'_>,
    owner: &str,
    inputs: &ReleaseInputs,
    dropped: &[String],
) -> Result<NewRelease, Refusal> {
    let key = StackKey { owner: owner.into(), name: inputs.stack.clone() };
    check_change(cx, &key)?;
    let ledger = cx.ledger();
    let mut sealed = Vec::new();
    for (name, value) in &inputs.secrets {
        let value =
            value.decode().ok_or_else(|| Refusal::invalid(format!("the secret {name} is not base64")))?;
        check_not_reserved(&key.sibling(name))?;
        check_new_value(&ledger, &key.sibling(name), &value)?;
        sealed.push(seal(cx, key.sibling(name), &value)?);
    }

    let mut variables = inputs.variables.clone();
    for variable in variables.values_mut() {
        variable.by.get_or_insert_with(|| cx.stamp.principal.name().to_owned());
    }
    let stack = ledger.stacks.get(&key).cloned().unwrap_or_default();
    let used: BTreeSet<u64> = stack.releases.iter().filter_map(|release| release.variables).collect();
    let stored = History::open(cx.identity, &ledger, &key)?;
    let mut history = stored.clone();
    history.replace(&inputs.replaced_variables, &variables);
    let set = history.add(variables, &used);
    if history != stored {
        history.shrink(&[set, stored.set_of(stack.last_done())])?;
        sealed.push(seal(cx, variables_secret(&key), &history.encode()?)?);
    }

    let removed = dropped.iter().filter(|name| inputs.prune && !inputs.replaced.contains(*name));
    Ok(NewRelease {
        stack: inputs.stack.clone(),
        read: inputs.read,
        kind: inputs.kind,
        message: inputs.message.clone(),
        commit: inputs.commit.clone(),
        source: inputs.source.clone(),
        variables: Some(set),
        edits: inputs.edits.clone(),
        secrets: sealed,
        removed: removed.cloned().collect(),
        replaced: inputs.replaced.clone(),
    })
}

/// Encrypts the variables of the original's current release for its copy. Returns `None` if there are none.
pub(crate) fn variables_for_copy(
    cx: &Context<'_>,
    original: &StackKey,
    copy: &StackKey,
) -> Result<Option<NewSecret>, Refusal> {
    check_change(cx, original)?;
    let ledger = cx.ledger();
    let stored = History::open(cx.identity, &ledger, original)?;
    let variables = stored.in_effect(stored.set_of(ledger.stacks.get(original).and_then(|it| it.current())));
    if variables.is_empty() {
        return Ok(None);
    }
    let mut history = History::default();
    history.add(variables, &BTreeSet::new());
    seal(cx, variables_secret(copy), &history.encode()?).map(Some)
}

fn seal(cx: &Context<'_>, secret: JobKey, value: &[u8]) -> Result<NewSecret, Refusal> {
    let sealed = secrets::seal_if_changed(cx.cell, cx.identity, &secret, value)?;
    Ok(NewSecret { name: secret.name, sealed, bytes: value.len() as u64 })
}

/// Gives a job's image names the digests that they had for this job in the release `images_of`. Another job may have had
/// another digest for the same name.
pub(crate) fn with_earlier_digests(
    mut digests: BTreeMap<String, String>,
    ledger: &Ledger,
    job: &JobKey,
    inputs: Option<&ReleaseInputs>,
) -> BTreeMap<String, String> {
    let earlier = inputs.and_then(|inputs| {
        let stack = ledger.stacks.get(&job.sibling(&inputs.stack))?;
        let release = stack.release(inputs.images_of?)?;
        let is_rollback = matches!(inputs.kind, ReleaseKind::Rollback { .. });
        if !is_rollback && ledger.keeps_newer_image(job, stack, release) {
            return Some(&ledger.jobs.get(job)?.images);
        }
        Some(&stack.definition(release, &job.name)?.images)
    });
    for (name, digest) in &mut digests {
        if let Some(kept) = earlier.and_then(|images| images.get(name)) {
            digest.clone_from(kept);
        }
    }
    digests
}

/// Records an event for each secret that a committed release has changed, and returns notes for the user.
pub(crate) fn record_new_secrets(
    cx: &Context<'_>,
    before: &Ledger,
    owner: &str,
    inputs: &ReleaseInputs,
) -> Vec<String> {
    let now = cx.ledger();
    let mut notes = Vec::new();
    for name in inputs.secrets.keys() {
        let key = JobKey { owner: owner.into(), name: name.clone() };
        if before.secrets.get(&key).map(|it| it.index) != now.secrets.get(&key).map(|it| it.index) {
            record_secret_change(cx, key, true);
            notes.push(format!("the secret {name} has a new value"));
        }
    }
    notes
}
