//! Renames volumes when the ledger says so: they were set aside, or given to another job
//! (PROTOCOL set-aside).

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    panic::resume_unwind,
    path::PathBuf,
    time::Duration,
};

use agent_core::event::Event;
use agent_member::{
    cell::Cell,
    handles::node_handle::NodeHandle,
    journal::{Journal, of_job},
    retry::Retry,
};
use api::EventRecord;
use host::private_files;
use ledger::Ledger;
use model::{ids::NodeId, job::container::Container, volume::VolumeKey};
use oci::container::delete_tree;
use tokio::{
    task::{JoinSet, spawn_blocking},
    time::sleep,
};

use super::{Volumes, subdirectories};

/// How often a rename is tried while a task still uses the volumes.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The loop that carries out this node's renames.
#[derive(Clone)]
pub struct Renamer {
    pub volumes: Volumes,
    /// The directory with the bundles of this node's runs.
    pub bundles: PathBuf,
    pub cell: Cell,
    pub node: NodeHandle,
    pub journal: Journal,
}

enum Outcome {
    Renamed,
    NothingToRename,
    InUse,
}

impl Renamer {
    /// Applies renames as the ledger changes, for the lifetime of the agent. Each owner with pending renames has their
    /// own task, so that a slow pool delays no other owner.
    pub async fn run(self) {
        let mut applied = self.cell.ledger.applied_index();
        let mut tasks: JoinSet<String> = JoinSet::new();
        let mut served: BTreeSet<String> = BTreeSet::new();
        loop {
            applied.mark_unchanged();
            for owner in self.owners_with_renames() {
                if served.insert(owner.clone()) {
                    let renamer = self.clone();
                    tasks.spawn(async move {
                        renamer.serve(&owner).await;
                        owner
                    });
                }
            }
            tokio::select! {
                changed = applied.changed() => {
                    if changed.is_err() {
                        return;
                    }
                }
                Some(ended) = tasks.join_next() => {
                    match ended {
                        Ok(owner) => served.remove(&owner),
                        Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
                        Err(_) => return,
                    };
                }
            }
        }
    }

    fn owners_with_renames(&self) -> BTreeSet<String> {
        let volumes = self.cell.state().volumes.clone();
        volumes.renames_on(self.cell.me()).map(|(from, _)| from.job.owner.clone()).collect()
    }

    /// Applies an owner's renames until the ledger has none left.
    async fn serve(&self, owner: &str) {
        let mut applied = self.cell.ledger.applied_index();
        let mut retry =
            Retry::new(&self.journal, format!("cannot rename the volumes of {owner}"), RETRY_INTERVAL);
        loop {
            applied.mark_unchanged();
            if !self.owners_with_renames().contains(owner) {
                return;
            }
            if let Some(pause) = self.rename_all(owner, &mut retry).await {
                sleep(pause).await;
            } else if applied.changed().await.is_err() {
                return;
            }
        }
    }

    /// Attempts an owner's pending renames. Returns the pause before the next attempt, unless they are all done.
    async fn rename_all(&self, owner: &str, retry: &mut Retry) -> Option<Duration> {
        let renames = self.cell.state().volumes.clone();
        let renames: Vec<_> =
            renames.renames_on(self.cell.me()).filter(|(from, _)| from.job.owner == owner).collect();
        let mut is_done = true;
        let mut failure = None;
        for (from, to) in renames {
            match self.rename(from, to).await {
                Ok(Outcome::NothingToRename) => {}
                Ok(Outcome::InUse) => is_done = false,
                Ok(Outcome::Renamed) => {
                    self.volumes.request_report();
                    let text = format!("the volumes that {from} had on this node are now called {to}");
                    let event = of_job("volume_renamed", &from.job, text);
                    self.journal.add(EventRecord { index: Some(from.index), ..event });
                }
                Err(error) => failure = Some(format!("{from} to {to}: {error}")),
            }
        }
        if let Some(why) = failure {
            return Some(retry.failed(why));
        }
        retry.reset();
        (!is_done).then_some(RETRY_INTERVAL)
    }

    /// Stops the tasks that still use the volumes under their old name, and renames the volumes once those have ended.
    async fn rename(&self, from: &VolumeKey, to: &VolumeKey) -> io::Result<Outcome> {
        let volumes = self.volumes.clone();
        let key = from.clone();
        if !spawn_blocking(move || volumes.has_any(&key)).await? {
            return Ok(Outcome::NothingToRename);
        }
        // The ledger never renames volumes to another owner.
        let starts = self.volumes.block_starts(&from.job.owner).await;
        let key = from.clone();
        let Some(copies) = self.node.read(move |core| core.copies_using(&key)).await else {
            return Ok(Outcome::InUse);
        };
        if !copies.is_empty() {
            self.node.tell(Event::StopHere { copies, reason: format!("its volumes were renamed to {to}") });
            return Ok(Outcome::InUse);
        }
        let volumes = self.volumes.clone();
        let bundles = self.bundles.clone();
        let from = from.clone();
        let to = to.clone();
        let renamed = spawn_blocking(move || {
            let _starts = starts;
            // The module `mirrors` mounts an unused mirror under its new name.
            if volumes.mirrored(&from).is_some() || volumes.are_mounted(&from.job, from.index, None, &bundles)
            {
                return Ok(Outcome::InUse);
            }
            volumes.rename(&from, &to).map(|()| Outcome::Renamed)
        });
        renamed.await?
    }
}

impl Volumes {
    /// Returns whether the index has volumes on this node, or may have some in a pool that is not mounted.
    /// Performs blocking I/O.
    pub fn has_any(&self, key: &VolumeKey) -> bool {
        self.pool(&key.job.owner).is_offline()
            || self.mirrored(key).is_some()
            || !subdirectories(&self.index_dir(&key.job, key.index)).is_empty()
    }

    fn rename(&self, from: &VolumeKey, to: &VolumeKey) -> io::Result<()> {
        let _hold = self.hold_pool(&from.job.owner)?;
        let target = self.index_dir(&to.job, to.index);
        if self.has_any(to) {
            return Err(io::Error::other(format!("{} has volumes already", target.display())));
        }
        self.claim_for_plain(to)?;
        // The target can contain only covey's own files, left by a failed start.
        delete_tree(&target)?;
        private_files::create_directory(&self.job_dir(&to.job))?;
        fs::rename(self.index_dir(&from.job, from.index), target)?;
        [&to.job, &from.job].into_iter().try_for_each(|job| File::open(self.job_dir(job))?.sync_all())
    }

    /// Checks that a task would mount the data that the ledger expects on this node. The placer checks this
    /// too, but a node restarts its tasks without the placer. Performs blocking I/O.
    ///
    /// # Errors
    /// Returns the reason why the task must not start.
    pub(crate) fn check_start(
        &self,
        ledger: &Ledger,
        me: NodeId,
        key: &VolumeKey,
        container: &Container,
    ) -> io::Result<()> {
        if let Some(to) = ledger.volumes.new_name(key, me) {
            return Err(io::Error::other(format!("the volumes on this node are being renamed to {to}")));
        }
        let Some(record) = ledger.volumes.get(key).filter(|record| record.copy.node == me) else {
            return Ok(());
        };
        let expected = container.kept_volumes().filter(|name| record.copy.names.contains(*name));
        let mut paths = expected
            .filter(|name| !container.is_cache(name))
            .map(|name| self.path(&key.job, key.index, name));
        let Some(path) = paths.find(|path| !path.exists()) else { return Ok(()) };
        let message = format!("its volume {} is missing; `covey why` shows what you can do", path.display());
        Err(io::Error::new(io::ErrorKind::NotFound, message))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_rename_never_replaces_volumes() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = Volumes::new(dir.path().into());
        let key = |job| VolumeKey::reported(job, 0).unwrap();
        let data = |job| volumes.path(&key(job).job, 0, "data");
        for job in ["ann/db", "ann/other"] {
            fs::create_dir_all(data(job)).unwrap();
            fs::write(data(job).join("rows"), job).unwrap();
        }
        volumes.rename(&key("ann/db"), &key("ann/other")).unwrap_err();
        volumes.rename(&key("ann/db"), &key("ann/db-old-1")).unwrap();
        let rows = |job| fs::read_to_string(data(job).join("rows")).ok();
        assert_eq!(rows("ann/db"), None);
        assert_eq!(rows("ann/db-old-1").as_deref(), Some("ann/db"));
        assert_eq!(rows("ann/other").as_deref(), Some("ann/other"));
    }
}
