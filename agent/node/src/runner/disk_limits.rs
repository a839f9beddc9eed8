//! Puts what a run writes into its owner's pool and into volumes with a size, and maintains the pools.

pub(super) mod repairs;

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    sync::Arc,
    time::Duration,
};

use agent_core::event::{RunId, StartRun, about_task, of_cell};
use agent_member::journal::Journal;
use host::{sweeps::Sweeps, ticks::tick};
use model::{job::container::Source, task::TaskSpec};
use oci::{
    bundle::Bundle,
    container::delete_tree,
    storage::quota::project::{Project, retire},
};
use sys::os::if_found;
use tokio::task::spawn_blocking;

use super::{
    Containers,
    prepare::{Failure, layer_quota, transient},
};
use crate::{machine::is_disk_full, storage::volumes::Hold};

const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(2);

/// Where a starting run will write. It must exist until the run's bundle is complete.
pub(super) struct WritableSpace {
    pub(super) is_pooled: bool,
    /// The run is a volume shell in a full pool. Its layer is outside the pool, so it must not be writable.
    pub(super) is_read_only: bool,
    /// Set if the run's volumes are mirrored.
    mirror: Option<Hold>,
    _hold: Hold,
}

impl Containers {
    /// Provides the pool of a run's owner, and directs the anonymous and shared volumes of a tenant's run into it.
    pub(super) fn writable_space(&self, start: &StartRun) -> Result<WritableSpace, Failure> {
        let owner = &start.spec.job.owner;
        let volumes = &self.storage.volumes;
        // The ceilings in the spec date from when the task was placed, but a worker knows no others.
        let ceilings = match start.spec.storage_ceilings() {
            Some(_) if !self.cell.peers.is_worker_here() => self.cell.state().node_ceilings(owner),
            offered => offered,
        };
        let failed =
            |error: io::Error| transient(format!("cannot provide the disk space of {owner}: {error}"));
        volumes.pool(owner).check_not_failed().map_err(failed)?;
        let hold = volumes.provide_pool(owner, ceilings, &self.bundles).map_err(failed)?;
        let mut is_read_only = false;
        if ceilings.is_some() {
            let pool = volumes.pool(owner);
            if is_disk_full(pool.path()) {
                self.delete_ended_layers(owner).map_err(failed)?;
                volumes.balance_for(&pool);
                is_read_only = start.spec.container.shell.is_some() && is_disk_full(pool.path());
                // A project's limit would not stop the directories that the agent creates for the run.
                if !is_read_only && pool.project().is_some() && is_disk_full(pool.path()) {
                    return Err(failed(io::ErrorKind::QuotaExceeded.into()));
                }
            }
            let dir = volumes.anonymous_dir(owner);
            for copy in [start.run.copy()].into_iter().chain(start.alloc.map(|(alloc, _)| alloc)) {
                self.storage.anonymous.redirect(copy, &dir).map_err(failed)?;
            }
        }
        let is_pooled = ceilings.is_some() && !is_read_only;
        Ok(WritableSpace { is_pooled, is_read_only, mirror: self.hold_mirror(start)?, _hold: hold })
    }

    /// Holds the run's volumes if they are mirrored. They may have been unmounted since the start waited for them.
    fn hold_mirror(&self, start: &StartRun) -> Result<Option<Hold>, Failure> {
        let container = &start.spec.container;
        if container.kept_volumes().next().is_none() {
            return Ok(None);
        }
        let volumes = &self.storage.volumes;
        let key = container.volume_key(&start.spec.job, start.run.key.index);
        let recorded =
            self.cell.state().volumes.get(&key).and_then(|record| Some(record.mirror.as_ref()?.id));
        if recorded.is_none() && container.mirror_bytes().is_none() {
            return volumes.claim_for_plain(&key).map(|()| None).map_err(transient);
        }
        let hold = volumes.hold_index(&key).map_err(transient)?;
        if !volumes.mirrored(&key).is_some_and(|local| local.is_mounted && Some(local.id) == recorded) {
            return Err(transient("its mirrored volumes are no longer mounted on this node"));
        }
        Ok(Some(hold))
    }

    /// Applies the sizes of a run's volumes. The returned lock keeps other runs from rebuilding these volumes, until
    /// the run's bundle shows that they are in use. The shim takes the same lock.
    pub(super) fn size_volumes(
        &self,
        start: &StartRun,
        space: &WritableSpace,
    ) -> Result<Option<File>, Failure> {
        let container = &start.spec.container;
        // Mirrored volumes share the size of their disk image.
        if container.kept_volumes().next().is_none() || space.mirror.is_some() {
            return Ok(None);
        }
        let volumes = &self.storage.volumes;
        let (job, index) = container.volume_holder(&start.spec.job, start.run.key.index);
        let lock = File::open(volumes.index_dir(&job, index)).map_err(transient)?;
        lock.lock().map_err(transient)?;
        if volumes.is_mirror_dir(&container.volume_key(&start.spec.job, start.run.key.index)) {
            return Err(transient("its volumes are being converted to mirrored volumes"));
        }
        for volume in &container.volumes {
            let Source::Name(name) = &volume.source else { continue };
            let applied = volumes.apply_size(&job, index, name, volume.size, &self.bundles);
            let warning = applied
                .map_err(|error| transient(format!("cannot give the volume {name} its size: {error}")))?;
            volumes.record_sizing(&job, index, name, warning.is_some());
            if let Some(warning) = warning {
                let event = of_cell("volume_size_failed", format!("{warning}; the next start tries again"));
                self.files.journal.add(about_task(&start.spec.job, start.run.copy(), event));
            }
        }
        Ok(Some(lock))
    }

    /// Creates the writable layer of a new bundle in its owner's pool.
    pub(super) fn create_pooled_layer(&self, start: &StartRun, bundle: &Bundle) -> Result<(), Failure> {
        let layer = self.storage.volumes.layers_dir(&start.spec.job.owner).join(start.run.to_string());
        let limit = || {
            if let Some(bytes) = layer_quota(&start.spec)
                && self.storage.volumes.pool(&start.spec.job.owner).project().is_some()
                && let Err(error) = Project::create_sized(&layer, bytes)
            {
                tracing::debug!("{}: its layer shares the pool's limit, and is measured: {error}", start.run);
            }
        };
        bundle
            .place_layer(&layer, limit)
            .map_err(|error| transient(format!("cannot create the writable layer: {error}")))
    }

    /// Applies a changed `disk` to a writable layer that has a project. `unpooled` is the project in the bundle's configuration.
    pub(super) fn resize_layer(
        &self,
        bundle: &Bundle,
        unpooled: Option<u32>,
        spec: &TaskSpec,
    ) -> io::Result<()> {
        let layer = bundle.layer();
        if let Some(project) = Project::at(&layer) {
            // A project without a limit would escape its pool, so the layer keeps its size if `disk` is removed.
            return layer_quota(spec).map_or(Ok(()), |bytes| project.resize(&layer, bytes));
        }
        match (&self.quotas, unpooled) {
            (Some(quotas), Some(project)) => quotas.set_limit(project, layer_quota(spec)),
            _ => Ok(()),
        }
    }

    /// Names a full pool as the cause of a failed start.
    pub(super) fn blame_full_pool(&self, owner: &str, why: &str) -> Option<Failure> {
        let pool = self.storage.volumes.pool(owner);
        (pool.is_limited() && !pool.has_failed() && !pool.is_offline() && is_disk_full(pool.path()))
            .then(|| transient(format!("{owner} has no disk space left on this node: {why}")))
    }

    /// Deletes the layers in a pool that no run has any more. In a full pool, it also deletes the retained ones,
    /// because the owner could otherwise start nothing.
    fn delete_ended_layers(&self, owner: &str) -> io::Result<()> {
        let layers = self.storage.volumes.layers_dir(owner);
        let is_full = is_disk_full(&layers);
        for entry in fs::read_dir(&layers).into_iter().flatten().flatten() {
            let Ok(run) = entry.file_name().to_string_lossy().parse::<RunId>() else { continue };
            // A layer is created after its bundle, and is retained before its bundle is deleted.
            if !self.bundle(run).dir().try_exists()?
                && self.storage.retained.give_up_layer(&entry.path(), &self.bundles, is_full)?
            {
                // A layer that was kept for another run still has its project.
                if let Err(error) = retire(&entry.path()) {
                    tracing::warn!("{run}: cannot return its unused disk space to its pool: {error}");
                }
                // Another thread may be deleting the same layer.
                if_found(delete_tree(&entry.path()))?;
            }
        }
        Ok(())
    }

    /// Divides the disk among the pools, and reports those that are full. Runs as long as the agent.
    pub(crate) async fn balance_pools(self: Arc<Self>, journal: Journal) {
        loop {
            self.storage.volumes.wait_for_pool().await;
            tick(MAINTENANCE_INTERVAL).await;
            let volumes = self.storage.volumes.clone();
            for full in spawn_blocking(move || volumes.balance_pools()).await.unwrap_or_default() {
                journal.tenant_limit(&full.owner, full.resource, &full.limit, full.option);
            }
            self.storage.volumes.refresh_stale_list();
        }
    }

    /// Applies new ceilings, and deletes what is no longer needed. This can be slow, so it is separate from the
    /// balancing, and each pool has its own thread. Runs as long as the agent.
    pub(crate) async fn maintain_pools(self: Arc<Self>, journal: Journal) {
        let sweeps = Sweeps::default();
        loop {
            self.storage.volumes.wait_for_pool().await;
            tick(MAINTENANCE_INTERVAL).await;
            let containers = self.clone();
            let sweeps = sweeps.clone();
            let journal = journal.clone();
            let round = spawn_blocking(move || {
                let mut owners = BTreeMap::new();
                for owner in containers.storage.volumes.pool_owners() {
                    owners.insert(containers.storage.volumes.layers_dir(&owner), owner);
                }
                sweeps.run(owners, Duration::ZERO, move |owner: String| {
                    let pool = containers.storage.volumes.pool(&owner);
                    let failure = containers.maintain_pool(&owner).err();
                    let failure = failure.map(|error| format!("in {}: {error}", pool.path().display()));
                    journal.warn_while(&format!("cannot maintain the disk space of {owner}"), failure);
                });
            });
            // The next round repeats one that was interrupted.
            drop(round.await);
        }
    }

    fn maintain_pool(&self, owner: &str) -> io::Result<()> {
        let volumes = &self.storage.volumes;
        let pool = volumes.pool(owner);
        if pool.is_offline() || pool.has_failed() {
            return Ok(());
        }
        // Neither step may keep the other from running.
        let deleted = self.delete_ended_layers(owner);
        if !self.cell.peers.is_worker_here() {
            let ceilings = self.cell.state().node_ceilings(owner);
            if volumes.follow_ceiling(owner, ceilings, &self.bundles)? {
                // Until now, the pool was reported as full at its old ceiling.
                self.files.journal.forget_tenant_limits(owner);
            }
        }
        deleted?;
        volumes.delete_pool_if_empty(owner)
    }
}
