//! Makes sure that no change of a job loses or hides the data in a volume that its image declares.
//!
//! The user has never written such a volume down, so they cannot be expected to carry it through their edits.

use std::collections::{BTreeMap, BTreeSet};

use ledger::{Ledger, Origin};
use model::{
    error::Refusal,
    ids::JobKey,
    job::{
        Job,
        document::{
            StoredJob,
            image_volumes::{self, ImageVolume, Known, Storage, is_added, mounted, normalize},
        },
    },
};
use serde_json::Value;

/// A job that is about to be stored in the ledger.
pub struct SubmittedJob<'a> {
    pub ledger: &'a Ledger,
    pub key: &'a JobKey,
    pub job: &'a Job,
    /// The names of all jobs in the same request.
    pub together: &'a BTreeSet<String>,
}

/// The job whose data a submitted job should find.
struct Earlier {
    name: String,
    has_ended: bool,
    /// The job to which its volumes belong.
    holder: JobKey,
    /// The names of its volumes that hold data, by path.
    volumes: BTreeMap<String, String>,
}

impl SubmittedJob<'_> {
    /// Adds the volumes of the job's images to its document, and returns notes for the user. `declared` has the `VOLUME`
    /// entries of each image.
    ///
    /// # Errors
    /// The job cannot keep the data of such a volume, or would start without data that it has now.
    pub fn add_volumes(
        &self,
        document: &mut Value,
        declared: BTreeMap<String, Vec<String>>,
    ) -> Result<Vec<String>, Refusal> {
        let mut notes = Vec::new();
        // A one-off job replaces no service, and keeps nothing in the volumes that only its image declares.
        if StoredJob::new(document).is_one_off() {
            return Ok(notes);
        }
        let earlier = self.earlier(self.key).or_else(|| self.predecessor(&declared, &mut notes));
        let mut added = earlier.as_ref().map(|earlier| earlier.volumes.clone()).unwrap_or_default();
        added.retain(|_, name| is_added(name));
        for volume in image_volumes::add(document, self.job, &Known { declared, earlier: added }) {
            notes.extend(self.review(&volume, earlier.as_ref())?);
        }
        notes.extend(earlier.iter().flat_map(|earlier| self.renamed_volume_notes(earlier)));
        Ok(notes)
    }

    /// Reports each path at which an empty volume replaces one with data. The user has written both names, so the change
    /// may be intended.
    fn renamed_volume_notes(&self, earlier: &Earlier) -> Vec<String> {
        let job = &self.key.name;
        let holder = self.holder();
        let mut notes = Vec::new();
        for (path, new) in mounted(self.job) {
            if let Some(old) = earlier.volumes.get(&path)
                && *old != new
                && !self.has_data(&holder, &new)
            {
                notes.push(format!(
                    "{job} will get the empty volume `{new}` at {path}; its data stays in the volume `{old}`, \
                     which you can mount again"
                ));
            }
        }
        notes
    }

    fn has_data(&self, holder: &JobKey, name: &str) -> bool {
        self.ledger.volumes.of_job(holder).any(|(_, record)| record.copy.names.contains(name))
    }

    /// The job whose volumes the submitted job will use. After a service has been renamed, they keep their old name until
    /// the placer hands them over.
    fn holder(&self) -> JobKey {
        let container = &self.job.task.container;
        let named = container.volume_key(self.key, 0).job;
        if container.stack.is_none() || self.ledger.volumes.of_job(&named).next().is_some() {
            return named;
        }
        let handed_over = self.ledger.volumes.of_owner(&self.key.owner).find(|(key, record)| {
            key.index == 0
                && record.stack == container.stack
                && container.stack_volumes().any(|name| record.copy.names.contains(name))
        });
        handed_over.map_or(named, |(key, _)| key.job.clone())
    }

    fn earlier(&self, key: &JobKey) -> Option<Earlier> {
        let record = self.ledger.jobs.get(key)?;
        let job = record.job().ok()?;
        let holder = job.task.container.volume_key(key, 0).job;
        let mut volumes = mounted(&job);
        volumes.retain(|_, name| self.has_data(&holder, name) || self.has_data(&self.holder(), name));
        Some(Earlier { name: job.name.clone(), has_ended: record.is_ended(), holder, volumes })
    }

    /// Finds the job of the stack that a new job replaces, and that has data at a path which the new job's image declares.
    /// Adds a note about such data if it is not certain that its job is being replaced.
    fn predecessor(
        &self,
        declared: &BTreeMap<String, Vec<String>>,
        notes: &mut Vec<String>,
    ) -> Option<Earlier> {
        let stack = self.job.task.container.stack.as_deref()?;
        let paths: BTreeSet<String> = declared.values().flatten().filter_map(|it| normalize(it)).collect();
        for (key, record) in self.ledger.jobs_of(&self.key.owner) {
            if record.stored().stack() != Some(stack) || self.together.contains(&key.name) {
                continue;
            }
            let Some(mut earlier) = self.earlier(key) else { continue };
            earlier.volumes.retain(|_, name| is_added(name));
            let Some(path) = earlier.volumes.keys().find(|path| paths.contains(*path)) else { continue };
            // A Compose file is submitted as a whole, so this job is in the stack's last release but not in the new one.
            let is_dropped =
                record.released_with().is_some() && record.origin().is_some_and(Origin::is_compose);
            if is_dropped || earlier.holder == self.holder() {
                return Some(earlier);
            }
            let old = &key.name;
            let new = &self.key.name;
            notes.push(format!(
                "{new} starts without the data that {old} has in {path}; if you have renamed the service, \
                 `covey volume rename` moves its data"
            ));
        }
        None
    }

    /// Checks that the job will reach the volume in which `earlier` keeps the data of the same path.
    fn check_reachable(&self, volume: &ImageVolume, earlier: &Earlier) -> Result<(), Refusal> {
        let ImageVolume { path, name, .. } = volume;
        let job = &self.key.name;
        let old = &earlier.name;
        let holder = &earlier.holder.name;
        let is_renamed = old != job;
        let is_reachable = earlier.holder == self.holder() || !self.has_data(&earlier.holder, name);
        // The placer hands volumes over only after their holder has ended. It does not wait for a job that merely shares them.
        let is_contended = is_renamed && old != holder && !earlier.has_ended;
        let hint = if is_reachable && !is_contended {
            return Ok(());
        } else if is_reachable {
            format!("stop the old service first, and {job} takes the data over: covey stop {old}")
        } else if is_renamed && old == holder {
            format!(
                "to keep the data: covey stop {old} && covey volume rename {old}/0 {job}/0; \
                 to start without it: covey stop {old} && covey rm {old}"
            )
        } else {
            format!(
                "keep sharing volumes as before; or save the data with `covey task cp`, stop the job, \
                 and run `covey volume rm {holder}/0/{name}`"
            )
        };
        let message = format_args!("{job} would start without the data that {old} has in {path}");
        Err(Refusal::invalid(message).with_hint(&hint))
    }

    /// Rejects a volume whose data would be lost or hidden. Otherwise returns what the user should know about it.
    fn review(&self, volume: &ImageVolume, earlier: Option<&Earlier>) -> Result<Option<String>, Refusal> {
        let ImageVolume { path, name, storage } = volume;
        let job = &self.key.name;
        let declares = format!("the image of {job} declares the volume {path}");
        let holder = self.holder();
        let before = earlier.and_then(|earlier| earlier.volumes.get(path));
        if let Some(earlier) = earlier
            && before == Some(name)
            && matches!(storage, Storage::Added | Storage::Named(_))
        {
            self.check_reachable(volume, earlier)?;
        }
        let refuse = |why: &str, hint: &str| Refusal::invalid(format!("{declares}, {why}")).with_hint(hint);
        match storage {
            Storage::Added => match before {
                Some(before) if before == name => Ok(None),
                Some(before) => Err(hidden_data(&holder, path, before)),
                None => Ok(Some(format!(
                    "{declares}, so each task keeps that data in the volume `{name}` and stays on its node; \
                 if you do not need the data, mount a tmpfs there"
                ))),
            },
            Storage::Named(own) if self.has_data(&holder, name) && !self.has_data(&holder, own) => {
                Err(hidden_data(&holder, path, name))
            }
            Storage::Named(_) => Ok(None),
            Storage::Elsewhere => Ok(before.map(|before| {
                format!(
                    "{job} will no longer see its data in {path}, which stays in the unused volume `{before}`"
                )
            })),
            Storage::Temporary => Ok(Some(format!(
                "{declares}, which a batch task keeps only until it ends; to keep the data, mount a named volume there"
            ))),
            Storage::ImpossibleInAlloc => Err(refuse(
                "but a task in an alloc cannot keep data",
                "remove `alloc`; if you do not need the data, mount a `shared` volume or a tmpfs at that path",
            )),
            Storage::ImpossibleWhenAutoscaled => Err(refuse(
                "whose data would be hidden when the service scales down",
                "write a fixed count; if you do not need the data, mount a tmpfs at that path",
            )),
            Storage::ImpossibleWhenShared => Err(refuse(
                "but its tasks share their volumes and cannot each have their own",
                "mount a named volume at that path to share it too, or a tmpfs if you do not need the data",
            )),
        }
    }
}

fn hidden_data(holder: &JobKey, path: &str, name: &str) -> Refusal {
    let job = &holder.name;
    let message = format!(
        "{job} keeps the data of {path} in the volume `{name}`, and would get an empty volume instead"
    );
    let hint = format!(
        "mount the volume `{name}` at that path; to start empty, run `covey volume start-empty {job}/0` while the job is stopped"
    );
    Refusal::invalid(message).with_hint(&hint)
}
