//! Makes a release from what the cell has stored. The node that receives the call prepares the jobs as a client would, and
//! submits them to the placer.

pub(super) mod edit;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use agent_images::Images;
use api::{
    JobDocument, JobName, ReadVersion,
    calls::{self, ReleaseInputs, RunJob},
    documents::{
        change::SubmittedAll,
        sources::{StackVariables, Variables},
    },
};
use compose::{Facts, ImageFacts, NEEDS_CLIENT_HINT, OtherJob};
use jobtext::{
    changes::{describe_edit, keep_edits},
    source::{Recorded, Rejected},
    stack::{held_volumes, invalid_jobs},
    words::reword_refusal,
};
use ledger::{
    JobRecord, Ledger, Origin, Role,
    stacks::{Release, ReleaseKind, ReleaseState, Source, Stack, StackKey, name_in_copy},
};
use model::{error::Refusal, ids::JobKey, image::Pinned};
use serde_json::Value;

use super::{decode, number_of_latest};
use crate::{
    jobs::{lifecycle::check_returning_images, submit::NewJobs},
    request::{change, context::Context, encoded::Encoded, gather},
    storage::images::store,
};

/// Whether a stack has a source.
pub(super) fn is_possible(ledger: &Ledger, key: &StackKey) -> bool {
    ledger.stacks.get(key).and_then(|stack| stack.current()).is_some_and(|it| it.source.is_some())
}

pub(super) fn unknown(key: &StackKey, number: u64) -> Refusal {
    let hint = format!("`covey stack history {key}` lists the releases");
    Refusal::not_found(format!("{key} has no release {number}"), &hint)
}

fn needs_client(message: String) -> Refusal {
    Refusal::invalid(message).with_hint(NEEDS_CLIENT_HINT)
}

fn needs_build(job: &compose::Job) -> Rejected {
    let message = format!("the image of {} would have to be built", job.name);
    Rejected::at(job.place_of_image(), needs_client(message))
}

/// Returns the stack to the release with this number, or else to the last one that worked before the current one.
pub(super) async fn roll_back(
    cx: Context<'_>,
    images: &Images,
    key: StackKey,
    number: Option<u64>,
) -> Result<Encoded<SubmittedAll>, Refusal> {
    if let Some(number) = number {
        cx.ledger()
            .stacks
            .get(&key)
            .and_then(|stack| stack.release(number))
            .ok_or_else(|| unknown(&key, number))?;
    }
    let mut draft = Draft::new(cx, images, key, |stack| match (number, stack.latest()?.state) {
        (Some(number), _) => stack.release(number).cloned(),
        (None, ReleaseState::Running | ReleaseState::Failed) => stack.last_done().cloned(),
        (None, _) => stack.previous().cloned(),
    })?;
    draft.inputs.kind = ReleaseKind::Rollback { to: draft.base.number };
    draft.spare_steps();
    if number.is_none() {
        draft.spare_data();
    }

    let variables = draft.read_variables().await?;
    let replaced = variables.replaced.join(", ");
    draft.inputs.variables = variables.into_values();
    let documents = if replaced.is_empty() || draft.inputs.source.is_none() {
        let definitions = draft.base.jobs.keys().filter_map(|name| draft.stack.definition(&draft.base, name));
        definitions.map(|definition| JobDocument::from(definition.document.value())).collect()
    } else {
        draft.notes.push(format!("no rollback undoes `covey env`, so these stay as they are: {replaced}"));
        let facts = volume_facts(&draft.cx, &draft.ledger, &draft.key).await?;
        let source = draft.recorded()?;
        let converted = draft.convert(&source, facts).await?;
        draft.complete(&converted).await?
    };
    for (job, _) in draft.ledger.members(&draft.key) {
        let is_wanted = draft.base.jobs.contains_key(&job.name)
            || documents.iter().any(|document| document.json()["name"] == job.name.as_str());
        if !is_wanted && !draft.spared.contains(&job.name) {
            draft
                .notes
                .push(format!("{} is stopped, because that release lacks it; volumes are kept", job.name));
            draft.inputs.replaced.insert(job.name.clone());
        }
    }
    draft.check_images().await?;
    draft.submit(documents).await
}

/// Checks that [`copy`] has a source to convert.
pub(crate) fn check_can_copy(ledger: &Ledger, original: &StackKey) -> Result<(), Refusal> {
    let source = ledger.stacks.get(original).and_then(|stack| stack.source(stack.current()?));
    if source.map(decode).transpose()?.is_some_and(|recorded| !recorded.needs_client) {
        return Ok(());
    }
    let message = format!("the cell cannot repeat the current release of {original} from its Compose files");
    let hint = "this needs a whole stack from `covey up`, without $PWD or large mounts; \
                `covey up --stack NAME --data-from STACK` works for any stack";
    Err(Refusal::conflict(message, hint))
}

/// Makes the first release of a copy from the current release of its original, with the same images.
pub(crate) async fn copy(
    cx: Context<'_>,
    images: &Images,
    original: StackKey,
    key: StackKey,
) -> Result<Encoded<SubmittedAll>, Refusal> {
    let rename = |job: &str| name_in_copy(job, &original.name, &key.name);
    let mut draft = Draft::new(cx, images, original.clone(), |stack| stack.current().cloned())?;
    draft.inputs.variables = draft.read_variables().await?.into_values();
    draft.inputs.edits = draft.ledger.edits_since(&original, &draft.stack, &draft.base);
    let mut source = draft.recorded()?;
    source.project.clone_from(&key.name);
    source.images_of.get_or_insert_with(|| original.name.clone());
    source.forget_seeds();
    for edit in source.overrides.iter_mut().chain(&mut draft.inputs.edits) {
        edit.job = rename(&edit.job);
    }
    let facts = facts_of_copy(volume_facts(&draft.cx, &draft.ledger, &original).await?, &original, &key);
    let json = serde_json::to_string(&source).map_err(Refusal::failed)?.into();
    draft.inputs.source = draft.inputs.source.take().map(|old| Source { json, ..old });
    draft.inputs.message = Some(format!("a copy of release {} of {}", draft.base.number, original.name));
    draft.inputs.stack.clone_from(&key.name);
    draft.inputs.read = Some(0);
    draft.inputs.images_of = None;
    draft.key = key.clone();

    let converted = draft.convert(&source, facts).await?;
    let released: BTreeSet<String> = draft.base.jobs.keys().map(|job| rename(job)).collect();
    draft
        .spared
        .extend(converted.jobs.iter().map(|job| job.name.clone()).filter(|job| !released.contains(job)));
    let documents = draft.complete(&converted).await?;
    // Without its record, the stack would not be confined.
    if draft.cx.ledger().stack_copy(&key).is_none() {
        return Err(Refusal::conflict(format!("the copy {key} was removed"), "repeat the command"));
    }
    draft.submit(documents).await.map_err(|why| reword_refusal(why, &converted.jobs))
}

/// Gives a copy the volumes and the tasks of its original. Its volumes are filled already, so the tasks lose their seeds.
fn facts_of_copy(mut facts: Facts, original: &StackKey, copy: &StackKey) -> Facts {
    let rename = |job: &str| name_in_copy(job, &original.name, &copy.name);
    facts.volumes.retain(|held| facts.deployed_tasks.contains_key(&held.job));
    for held in &mut facts.volumes {
        held.job = rename(&held.job);
        held.stack = Some(copy.name.clone());
    }
    for (job, mut task) in std::mem::take(&mut facts.deployed_tasks) {
        if let Some(volumes) = task.get_mut("volumes").and_then(Value::as_array_mut) {
            volumes.retain(|it| it["path"].as_str().is_none_or(|path| !path.starts_with(compose::FILL)));
        }
        facts.deployed_tasks.insert(rename(&job), task);
    }
    facts
}

/// Returns what the converter needs to know about the stack's volumes and present tasks.
pub(super) async fn volume_facts(
    cx: &Context<'_>,
    ledger: &Ledger,
    key: &StackKey,
) -> Result<Facts, Refusal> {
    let volumes = gather::read(cx, calls::ListVolumes {}).await?.decode()?.items;
    let mut deployed_tasks = BTreeMap::new();
    for (job, record) in ledger.jobs_of(&key.owner) {
        if record.stored().stack() == Some(key.name.as_str()) {
            deployed_tasks.insert(job.name.clone(), record.document["task"].clone());
        }
    }
    Ok(Facts { deployed_tasks, volumes: held_volumes(volumes, &key.owner), ..Facts::default() })
}

pub(super) async fn convert(
    source: &Recorded,
    variables: &Variables,
    facts: &Facts,
) -> Result<compose::Stack, Rejected> {
    let source = source.clone();
    let variables = variables.clone();
    let facts = facts.clone();
    Ok(web::parse_in_thread(move || source.convert(&variables, &facts)).await??)
}

/// A release that is being prepared.
struct Draft<'a> {
    cx: Context<'a>,
    images: &'a Images,
    ledger: Arc<Ledger>,
    key: StackKey,
    stack: Arc<Stack>,
    /// The release from which the new one is made. It is empty, and has the number 0, if the stack is new.
    base: Release,
    inputs: ReleaseInputs,
    /// The digests of the base's and the present images, and of the other images that were resolved so far.
    digests: BTreeMap<String, String>,
    /// The jobs that stay as they are.
    spared: BTreeSet<String>,
    /// The jobs that the new files no longer describe. They are stopped as with `--prune`.
    dropped: Vec<String>,
    /// The origin of the jobs if the stack is new.
    first_origin: Option<Origin>,
    notes: Vec<String>,
}

impl<'a> Draft<'a> {
    fn new(
        cx: Context<'a>,
        images: &'a Images,
        key: StackKey,
        choose_base: impl FnOnce(&Stack) -> Option<Release>,
    ) -> Result<Self, Refusal> {
        let ledger = cx.ledger();
        let stack = ledger.stacks.get(&key).cloned().unwrap_or_default();
        let Some(base) = choose_base(&stack) else {
            let hint = format!("`covey stack history {key}` lists the releases");
            return Err(Refusal::conflict(format!("{key} has no earlier release that was done"), &hint));
        };
        let inputs = ReleaseInputs {
            stack: key.name.clone(),
            read: Some(number_of_latest(&stack)),
            commit: base.commit.clone(),
            source: stack.source(&base).cloned(),
            edits: base.edits.clone(),
            images_of: Some(base.number),
            ..ReleaseInputs::default()
        };
        let definitions = base.jobs.keys().filter_map(|name| stack.definition(&base, name));
        let present = ledger.members(&key).flat_map(|(_, record)| record.images.clone());
        let digests = present.chain(definitions.flat_map(|definition| definition.images.clone())).collect();
        Ok(Draft {
            cx,
            images,
            ledger,
            key,
            stack,
            base,
            inputs,
            digests,
            spared: BTreeSet::new(),
            dropped: Vec::new(),
            first_origin: None,
            notes: Vec::new(),
        })
    }

    /// Leaves the steps out of a rollback, and names those that have changed since the base.
    fn spare_steps(&mut self) {
        for (job, record) in self.ledger.jobs_of(&self.key.owner) {
            if !record.runs_once() || record.stored().stack() != Some(self.key.name.as_str()) {
                continue;
            }
            self.spared.insert(job.name.clone());
            let latest = self.stack.latest().and_then(|latest| latest.jobs.get(&job.name));
            let earlier = self.base.jobs.get(&job.name).map(|it| &it.definition);
            if latest.is_some_and(|latest| Some(&latest.definition) != earlier) {
                self.notes.push(format!("the step {} is neither undone nor repeated", job.name));
            }
        }
    }

    /// Leaves out the services whose new image may have converted their data (PROTOCOL no-downgrade).
    fn spare_data(&mut self) {
        self.inputs.edits = self.ledger.edits_since(&self.key, &self.stack, &self.base);
        for name in self.base.jobs.keys() {
            if self.ledger.keeps_newer_image(&self.key.sibling(name), &self.stack, &self.base) {
                self.spared.insert(name.clone());
                self.notes.push(format!(
                    "{name} stays on its new image, which may have converted its data; `covey rollback {} {}` goes back anyway",
                    self.key, self.base.number
                ));
            }
        }
        for (old, new) in self.ledger.renames_with_new_images(&self.key, &self.stack, &self.base) {
            self.notes.push(format!(
                "{new} does not return to {old}, because its new image may have converted the data; `covey rollback {} {}` goes back anyway",
                self.key, self.base.number
            ));
            self.spared.extend([old, new]);
        }
    }

    /// Checks that the images to which a rollback returns still exist, before any task stops.
    async fn check_images(&self) -> Result<(), Refusal> {
        let builds = self.inputs.source.as_ref().map(|source| &source.builds);
        for name in self.base.jobs.keys().filter(|name| !self.spared.contains(*name)) {
            let Some(definition) = self.stack.definition(&self.base, name) else { continue };
            let job = self.key.sibling(name);
            check_returning_images(&self.ledger, self.images, &job, &definition.images, builds).await?;
        }
        Ok(())
    }

    /// Asks the placer for the base's variables, because this node may not have the key.
    async fn read_variables(&self) -> Result<StackVariables, Refusal> {
        let call = calls::ListVariables {
            stack: full_name(&self.key),
            release: (self.base.number > 0).then_some(self.base.number),
            show_env: true,
        };
        gather::read(&self.cx, call).await?.decode()
    }

    fn recorded(&self) -> Result<Recorded, Refusal> {
        let recorded = self.inputs.source.as_ref().map(decode).transpose()?;
        recorded.filter(|recorded| !recorded.needs_client).ok_or_else(|| {
            let why =
                "its copy does not give the deployed jobs, as after `covey up SERVICE`, or with $PWD or large mounts";
            needs_client(format!("the cell cannot convert the Compose files of {}: {why}", self.key))
        })
    }

    /// Whether a service's `image` replaces its `build`. In a stack that builds, that name may be somebody else's image.
    fn skips_build(&self, job: &compose::Job) -> bool {
        let has_builds = self.inputs.source.as_ref().is_some_and(|source| !source.builds.is_empty());
        job.build.is_some() && job.names_image && !has_builds
    }

    /// Converts the source twice: first to learn which images it needs, and then with what those images declare.
    async fn convert(&mut self, source: &Recorded, mut facts: Facts) -> Result<compose::Stack, Rejected> {
        let outline = convert(source, &self.inputs.variables, &facts).await?;
        outline.check_external_volumes()?;
        for job in &outline.jobs {
            if job.build.is_some() && !self.skips_build(job) && !self.digests.contains_key(&job.image) {
                return Err(needs_build(job));
            }
            let at_image = |why: Refusal| match job.build {
                Some(_) => Rejected::at(job.place_of_image(), why.with_hint(NEEDS_CLIENT_HINT)),
                None => Rejected::at(job.place_of_image(), why),
            };
            let digest = self.pin(&job.image).await.map_err(at_image)?;
            if job.image.starts_with("file://") {
                continue;
            }
            let image = store::config(&self.cx, self.images, &job.image, Pinned(&digest)).await?;
            let ports = image.exposed_ports.iter().filter_map(|port| port.split('/').next()?.parse().ok());
            let declared =
                ImageFacts { ports: ports.collect(), volumes: image.volumes.iter().cloned().collect() };
            facts.images.insert(job.image.clone(), declared);
        }
        if outline.has_node_paths() {
            facts.other_jobs = self.jobs_of_other_stacks().await?;
        }
        let stack = convert(source, &self.inputs.variables, &facts).await?;
        let errors = invalid_jobs(&stack, |_| true);
        if !errors.is_empty() {
            return Err(errors.into());
        }
        for old in &stack.predecessors {
            if old.has_only_paths
                || self.ledger.jobs.get(&self.key.sibling(&old.job)).is_some_and(|it| !it.is_ended())
            {
                let message = format!("{} has the data that {} would take over", old.job, old.successor);
                return Err(Refusal::conflict(message, "deploy the files with `covey up --prune`")
                    .of_job(&old.successor)
                    .into());
            }
        }
        Ok(stack)
    }

    async fn jobs_of_other_stacks(&self) -> Result<Vec<OtherJob>, Refusal> {
        let is_other = |(job, record): (&JobKey, &Arc<JobRecord>)| {
            let stack =
                record.released_with().filter(|stack| *stack != self.key.name && !record.is_ended())?;
            Some((full_name(job), stack.to_owned()))
        };
        let names: Vec<(JobName, String)> =
            self.ledger.jobs_of(&self.key.owner).filter_map(is_other).collect();
        let mut others = Vec::new();
        for (job, stack) in names {
            let name = job.name.clone();
            let details = gather::read(&self.cx, calls::ShowJob { job }).await?.decode()?;
            let node = details.tasks.into_iter().find_map(|task| task.node);
            others.push(OtherJob { name, stack, document: details.document, node });
        }
        Ok(others)
    }

    /// Returns the digest of an image. A name that the base does not have is resolved with the caller's rights.
    async fn pin(&mut self, name: &str) -> Result<String, Refusal> {
        if let Some(digest) = self.digests.get(name) {
            return Ok(digest.clone());
        }
        if name.starts_with("file://") {
            return Err(needs_client(format!("the image {name} would have to be made from a file")));
        }
        if self.ledger.role(&self.cx.stamp.principal) != Some(Role::Admin) {
            self.images.check_registry(&self.cx.stamp.principal, name, false).await?;
        }
        let resolved = store::resolve(&self.cx, self.images, name).await;
        let digest =
            resolved.map_err(|why| Refusal { message: format!("image `{name}`: {}", why.message), ..why })?;
        self.digests.insert(name.to_owned(), digest.clone());
        Ok(digest)
    }

    /// Returns the documents of converted jobs, with the stack's edits and with what their images declare.
    async fn complete(&mut self, stack: &compose::Stack) -> Result<Vec<JobDocument>, Refusal> {
        let mut values: Vec<Value> = stack.jobs.iter().map(|job| job.document.clone()).collect();
        self.inputs.edits = keep_edits(&self.inputs.edits, &mut values, true);
        self.notes.extend(self.inputs.edits.iter().map(|edit| format!("keeping {}", describe_edit(edit))));
        let mut documents: Vec<JobDocument> = values.into_iter().map(JobDocument::from).collect();
        let mut names = BTreeSet::new();
        for document in &documents {
            names.extend(document.job()?.images().into_iter().map(str::to_owned));
        }
        for name in &names {
            self.pin(name).await?;
        }
        self.cx.forwarded.images = Some(self.digests.clone());
        let jobs = NewJobs {
            left_out: &[],
            documents: documents.iter_mut().collect(),
            owner: Some(&self.key.owner),
            keep_images: true,
        };
        let notes = jobs.prepare(&mut self.cx, self.images).await?;
        self.notes.extend(notes);
        Ok(documents)
    }

    async fn submit(mut self, documents: Vec<JobDocument>) -> Result<Encoded<SubmittedAll>, Refusal> {
        let call = self.submission(documents)?;
        let Draft { cx, notes, .. } = self;
        let response = change::submit(cx, call).await?;
        response.map(|done| SubmittedAll { notes: [notes, done.notes].concat(), ..done })
    }

    /// Returns the call that makes the release.
    fn submission(&mut self, documents: Vec<JobDocument>) -> Result<calls::RunAll, Refusal> {
        let Draft { cx, ledger, key, inputs, digests, spared, dropped, first_origin, notes, .. } = self;
        let key: &StackKey = key;
        let ledger: &Ledger = ledger;
        // The first release of a copy comes from the files of its original.
        let original = ledger.stack_copy(key).map(|copy| key.sibling(&copy.original));
        let stack_origin = std::iter::once(key)
            .chain(&original)
            .find_map(|stack| ledger.members(stack).find_map(|(_, record)| record.origin().cloned()))
            .or(first_origin.take());
        let mut jobs = Vec::new();
        for document in documents {
            let name = document.job()?.name.clone();
            let record = ledger.jobs.get(&key.sibling(&name));
            if record.is_some_and(|record| record.stored().stack() != Some(key.name.as_str())) {
                let message = format!("the job {name} exists, and does not belong to {key}");
                return Err(
                    Refusal::conflict(message, "rename the service, or remove that job").of_job(&name)
                );
            }
            if !spared.contains(&name) {
                let active = record.filter(|record| !record.stopped);
                let read =
                    active.map(|it| ReadVersion { uid: it.uid, version: it.version, revision: it.revision });
                let origin = record.map_or_else(|| stack_origin.clone(), |record| record.origin().cloned());
                jobs.push(RunJob { document, read, origin });
            }
        }
        if jobs.is_empty() {
            return Err(Refusal::conflict(format!("no job of {key} can change"), &notes.join("; ")));
        }
        cx.forwarded.images = Some(digests.clone());
        let members = ledger.members(key).map(|(job, _)| job.name.clone());
        Ok(calls::RunAll {
            again: true,
            left_out: members.filter(|name| !dropped.contains(name)).collect(),
            release: Some(Box::new(ReleaseInputs { prune: !dropped.is_empty(), ..inputs.clone() })),
            ..calls::RunAll::new(jobs, Some(key.owner.clone()))
        })
    }
}

pub(crate) fn full_name(key: &JobKey) -> JobName {
    JobName { owner: Some(key.owner.clone()), name: key.name.clone() }
}
