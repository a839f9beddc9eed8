//! The steps that this node performs on the volumes of an index.

mod fill;

use std::{io::ErrorKind, path::Path, sync::Arc};

use agent_member::journal::of_job;
use agent_node::{
    health::probe,
    machine,
    storage::volumes::{Hold, relative_path},
};
use api::{EventRecord, backups::FilesRequest, documents::backups::Backup};
use backup::{Outcome, Request, Restore, Save, Work};
use host::private_files;
use model::{
    error::{ErrorCode, Refusal},
    ids::{Generation, Principal, TaskKey},
    job::backup::{BackupPolicy, DEFAULT_MAX_PAUSE_MS},
    mirror::MirrorId,
    obstacle::format_amount,
    resources::DISK,
    volume::VolumeKey,
};
use oci::container::delete_tree;
use tracing::{Instrument, debug_span};
use wire::backups::{BackupResponse, Step};

use super::{
    Backups, Cancel, Claim, contents, detached, document,
    dump::{self, Dump},
    on_disk, owned, process, store, unexpected,
};
use crate::errors::{blocking, failed};

/// The timeout for the `before_backup` command.
const COMMAND_TIMEOUT_MS: u64 = 3_600_000;

/// The origin of the dumps of a task without volumes.
const NO_ORIGIN: &str = "none";

/// The path of an index's repository in the store.
pub fn repository(VolumeKey { job, index }: &VolumeKey) -> String {
    format!("volumes/{}", relative_path(job, *index))
}

/// Performs one step on this node. `by` is `None` for a scheduled backup.
pub(super) async fn run(
    backups: &Backups,
    index: VolumeKey,
    step: Step,
    by: Option<Principal>,
) -> Result<BackupResponse, Refusal> {
    if let Step::CheckRoom { bytes } = step {
        check_room(backups, bytes).await?;
    }
    if let Step::Discard { generation } = step {
        return discard(backups, index, generation).await.map(BackupResponse::InUse);
    }
    if step == Step::Measure {
        let backup = document(fill::measure(backups, &index).await?);
        return Ok(BackupResponse::Copied { backup, warning: None });
    }
    if matches!(step, Step::Look | Step::CheckRoom { .. }) {
        return is_in_use(backups, &index).await.map(BackupResponse::InUse);
    }
    let claim = match step {
        // The tasks are stopped by now, so giving up for a scheduled backup would cause an outage for nothing.
        Step::Restore { .. } | Step::Fill(_) => backups.wait_for_claim(&repository(&index)).await?,
        _ => backups.claim(&repository(&index))?,
    };
    run_claimed(backups, claim, index, step, by).await
}

/// Runs a step that uses the index's repository, which the caller has claimed.
pub(super) async fn run_claimed(
    backups: &Backups,
    claim: Claim,
    index: VolumeKey,
    step: Step,
    by: Option<Principal>,
) -> Result<BackupResponse, Refusal> {
    // The data that a restore discards must not become the newest backup.
    if matches!(step, Step::Save) {
        backups.cell.state().check_volumes_are_free(&index.job)?;
    }
    let span = debug_span!("backup", volume = %index, user = by.as_ref().map(|user| user.0.as_str()));
    let run_step = |backups: Arc<Backups>, cancel: Cancel| async move {
        tracing::debug!("the step begins");
        let _claim = claim;
        let local = LocalStep { backups, index, by, cancel };
        if let Step::Files(request) = step {
            return local.files(request).await;
        }
        let is_restore = matches!(step, Step::Restore { .. } | Step::Fill(_));
        let held = match is_restore {
            true => hold_for_arrival(&local.backups, &local.index).await,
            false => hold_contents(&local.backups, &local.index).await,
        };
        let _hold = held.inspect_err(|why| local.record(&step, &Err(why.clone())))?;
        // A backup is staged outside the owner's pool, so that a full pool can still be backed up.
        let work = match is_restore {
            true => local.backups.volumes.arrival_dir(&local.index.job, &repository(&local.index)),
            false => local.backups.volumes.work_dir(&repository(&local.index)),
        };
        let done = local.step(&step, &work).await;
        // The error is logged, and leftovers are deleted at the agent's next start.
        let _ = blocking(move || delete_tree(&work)).await.inspect_err(|why| tracing::warn!("{why}"));
        local.record(&step, &done);
        local.report_pause(&done);
        done
    };
    detached(backups, |backups, cancel| run_step(backups, cancel).instrument(span)).await
}

/// Deletes the copy of a failed move. Returns true instead if a task has used the copy, or is about to.
async fn discard(backups: &Backups, volume_key: VolumeKey, generation: Generation) -> Result<bool, Refusal> {
    let quiet = backups.volumes.block_starts(&volume_key.job.owner).await;
    if is_in_use(backups, &volume_key).await? {
        return Ok(true);
    }
    on_disk(backups, &volume_key, move |volumes, key| {
        // Move the guard into this thread, which continues even if the request is cancelled.
        let _quiet = quiet;
        volumes.discard_moved(&key.job, key.index, generation)
    })
    .await
}

/// Refuses volumes that would make this node evict tasks for disk space.
async fn check_room(backups: &Backups, bytes: u64) -> Result<(), Refusal> {
    let volumes = backups.volumes.work_dir("");
    let disk = blocking(move || Ok(volumes.ancestors().find_map(machine::disk))).await?;
    let Some(room) = disk.map(|disk| disk.free.saturating_sub(disk.min_free())).filter(|room| *room < bytes)
    else {
        return Ok(());
    };
    let name = backups.cell.own_name();
    let [bytes, room] = [bytes, room].map(|it| format_amount(DISK, it));
    let message = format_args!("the volumes need {bytes}, but the disk of {name} has room for {room}");
    Err(Refusal::conflict(message, "free some space there, or name another node"))
}

/// Whether a task here uses the volumes, from its acceptance until its container is removed.
pub(super) async fn is_in_use(backups: &Backups, key: &VolumeKey) -> Result<bool, Refusal> {
    let VolumeKey { job, index } = key.clone();
    let owner = job.clone();
    let user = backups.node.read(move |core| core.uses_volume(&owner, index, None)).await;
    let volumes = backups.volumes.clone();
    let bundles = backups.containers.bundles.clone();
    // The bundles of ended runs stay on a disk that has failed.
    let keeps_bundles = backups.cell.ledger.has_given_up_disk();
    let is_mounted = move || Ok(!keeps_bundles && volumes.are_mounted(&job, index, None, &bundles));
    Ok(user.ok_or_else(|| failed("the agent is shutting down"))?.is_some() || blocking(is_mounted).await?)
}

/// The refusal of a restore because a task on the node named `node` uses the volumes.
pub(super) fn in_use(key: &VolumeKey, node: &str) -> Refusal {
    let hint = format!("`covey stop {key}` ends the task");
    Refusal::conflict(format_args!("a task on {node} uses the volumes of {key}"), &hint)
}

/// The refusal of a restore that would overwrite existing volumes.
pub(super) fn already_exists(VolumeKey { job, index }: &VolumeKey, node: &str) -> Refusal {
    let hint = "--replace discards their data; `covey volume backup` saves it first";
    Refusal::conflict(format_args!("{job}/{index} has volumes on {node}"), hint)
}

/// Keeps the volumes of an index mounted, so that they are never copied as if they were empty.
pub(super) async fn hold_contents(backups: &Backups, key: &VolumeKey) -> Result<Hold, Refusal> {
    on_disk(backups, key, |volumes, key| volumes.hold(&key.job, key.index)).await
}

/// Provides the pool into which a tenant's volumes are restored or moved.
pub(super) async fn hold_for_arrival(backups: &Backups, key: &VolumeKey) -> Result<Hold, Refusal> {
    let bundles = backups.containers.bundles.clone();
    // Workers reject restores and moves (PROTOCOL worker-allowlist), so this is the whole ledger.
    let ceilings = backups.cell.state().node_ceilings(&key.job.owner);
    on_disk(backups, key, move |volumes, key| volumes.provide_pool(&key.job.owner, ceilings, &bundles)).await
}

/// Creates an empty directory, deleting any previous contents.
pub(super) async fn empty_dir(dir: &Path) -> Result<(), Refusal> {
    let dir = dir.to_owned();
    blocking(move || delete_tree(&dir).and_then(|()| private_files::create_directory(&dir))).await
}

struct LocalStep {
    backups: Arc<Backups>,
    index: VolumeKey,
    by: Option<Principal>,
    cancel: Cancel,
}

impl LocalStep {
    async fn step(&self, step: &Step, work: &Path) -> Result<BackupResponse, Refusal> {
        let Outcome { backups, warning } = match step {
            Step::Fill(fill) => self.fill(fill, work).await?,
            Step::Look | Step::Measure | Step::CheckRoom { .. } | Step::Discard { .. } | Step::Files(_) => {
                return is_in_use(&self.backups, &self.index).await.map(BackupResponse::InUse);
            }
            Step::Save => self.save(work).await?,
            Step::Restore { backup, generation, replace } => {
                self.check_replaceable(*replace).await?;
                let into = work.join("new");
                let store = store::open(&self.backups).await?;
                empty_dir(&into).await?;
                let (source, backup) =
                    match owned::locate(&self.backups, &self.index, backup.as_deref()).await? {
                        Some(found) => (found.repository, Some(found.backup.id)),
                        None => (repository(&self.index), backup.clone()),
                    };
                let restore = Restore { backup, into: into.clone() };
                let outcome = self.process(store, source, Work::Restore(restore)).await?;
                self.replace(&into, *generation, *replace).await?;
                outcome
            }
        };
        Ok(BackupResponse::Copied {
            backup: document(backups.into_iter().next().ok_or_else(unexpected)?),
            warning,
        })
    }

    async fn files(&self, request: FilesRequest) -> Result<BackupResponse, Refusal> {
        let done = on_disk(&self.backups, &self.index, move |volumes, VolumeKey { job, index }| {
            Ok(match request {
                FilesRequest::List { volume, path } => volumes.list_files(job, *index, &volume, &path),
                FilesRequest::Delete { volume, paths } => volumes.delete_files(job, *index, &volume, &paths),
            })
        });
        done.await?.map(BackupResponse::Files).map_err(|why| match why.kind() {
            ErrorKind::NotFound => Refusal::new(ErrorCode::NotFound, why, None),
            ErrorKind::InvalidInput | ErrorKind::NotADirectory => Refusal::new(ErrorCode::Invalid, why, None),
            _ => failed(format_args!("on {}: {why}", self.backups.cell.own_name())),
        })
    }

    async fn origin(&self) -> Result<Option<String>, Refusal> {
        let me = self.backups.cell.me();
        on_disk(&self.backups, &self.index, move |volumes, key| Ok(volumes.origin(&key.job, key.index, me)))
            .await
    }

    async fn process(
        &self,
        store: backup::Store,
        repository: String,
        work: Work,
    ) -> Result<Outcome, Refusal> {
        let turns = if self.by.is_some() { &self.backups.commands } else { &self.backups.scheduled };
        let request = Request { store, repository, work };
        process::run(&self.backups, turns, request, &self.cancel).await
    }

    async fn save(&self, work: &Path) -> Result<Outcome, Refusal> {
        let backups = &*self.backups;
        let VolumeKey { job, index } = &self.index;
        let host = backups.cell.own_name();
        let dump = Dump::find(backups, &self.index).await;
        let misses_dump = dump.is_none() && dump::command_of(backups, &self.index).is_some();
        let nothing =
            || Refusal::new(ErrorCode::NotFound, format!("{job}/{index} has no volumes on {host}"), None);
        let origin = self.origin().await?.or(dump.is_some().then(|| NO_ORIGIN.into())).ok_or_else(nothing)?;
        let store = store::open(backups).await?;
        let record = backups.cell.state().jobs.get(job).cloned();
        let max_pause_ms = record.as_ref().map_or(DEFAULT_MAX_PAUSE_MS, |record| record.max_pause_ms());
        let policy = record.as_ref().and_then(|record| record.job().ok()).map(|job| job.backup.clone());
        // If the job was deleted, we do not know how many backups to keep.
        let keep = policy.as_ref().map(|policy| policy.keep);
        let BackupPolicy { before, .. } = policy.unwrap_or_default();
        if let Some(record) = record.filter(|_| !before.is_empty()) {
            self.cancel.or(self.run_before(TaskKey { uid: record.uid, index: *index }, before)).await??;
        }
        empty_dir(work).await?;
        let source = backups.volumes.index_dir(job, *index);
        let left_out = contents::left_out(backups, &self.index);
        let allowance = self.allowance(&store).await?;
        let limit = allowance.as_ref().map(|allowance| format!("{} MiB", allowance.bytes >> 20));
        let owner_id = backups.cell.state().owner_id(&job.owner);
        let save = Save {
            source,
            stage: work.into(),
            host,
            origin,
            owner_id,
            release: contents::release(backups, job),
            keep,
            max_pause_ms,
            left_out,
            allowance,
            time_offset_ms: host::clock::kernel_offset_ms(),
        };
        let mut saved = match dump {
            Some(dump) => {
                let request = Work::Dump(Save { left_out: Vec::new(), ..save });
                let process = Box::pin(self.process(store, repository(&self.index), request));
                dump.store(backups, work, process).await
            }
            None => self.process(store, repository(&self.index), Work::Save(save)).await,
        };
        if misses_dump && let Ok(outcome) = &mut saved {
            outcome.warning.get_or_insert_with(|| "no dump was made, because the task is not running".into());
        }
        backups.journal.forget_older_tenant_limit(&job.owner, "backup space", limit.as_deref().unwrap_or(""));
        if let (Err(refusal), Some(limit)) = (&saved, limit)
            && refusal.code == ErrorCode::OverQuota
        {
            backups.journal.tenant_limit(&job.owner, "backup space", limit, Some("backups=SIZE"));
        }
        saved
    }

    /// Returns the limit on all backups of the owner, if they are a tenant.
    async fn allowance(&self, store: &backup::Store) -> Result<Option<backup::Allowance>, Refusal> {
        let ceilings = self.backups.cell.state().ceilings_of(&self.index.job.owner);
        let Some(ceilings) = ceilings else { return Ok(None) };
        let url = store.url.clone();
        // A bucket has no size.
        let store_bytes =
            self.cancel.or(blocking(move || Ok(oci_image::disk::size(Path::new(&url))))).await??;
        let default = model::ceilings::default_backup_bytes(store_bytes.filter(|bytes| *bytes > 0));
        // The path of a repository ends with the job and the index.
        let directory = repository(&self.index).rsplitn(3, '/').last().unwrap_or_default().to_owned();
        let volumes = self.backups.volumes.clone();
        let owner = self.index.job.owner.clone();
        let stage_bytes = blocking(move || Ok(volumes.pool_capacity(&owner))).await?;
        Ok(Some(backup::Allowance {
            directory,
            bytes: ceilings.backup_bytes.unwrap_or(default),
            stage_bytes,
        }))
    }

    /// Runs `before_backup`, if the task runs.
    async fn run_before(&self, task: TaskKey, command: Vec<String>) -> Result<(), Refusal> {
        let Backups { node, containers, .. } = &*self.backups;
        let Some((run, _)) = node.read(move |core| core.running_container(task)).await.flatten() else {
            return Ok(());
        };
        let bundle = containers.bundle(run);
        let ran = probe::run_command(containers.exe.clone(), bundle, command, COMMAND_TIMEOUT_MS).await;
        ran.map_err(|why| failed(format_args!("before_backup has failed: {why}")))
    }

    /// The mirror of the volumes, if this node has its primary.
    fn primary_here(&self) -> Option<MirrorId> {
        let ledger = self.backups.cell.state();
        let mirror = ledger.volumes.get(&self.index)?.mirror.as_ref()?;
        (mirror.pair.primary == self.backups.cell.me()).then_some(mirror.id)
    }

    async fn check_replaceable(&self, replace: bool) -> Result<(), Refusal> {
        if is_in_use(&self.backups, &self.index).await? {
            return Err(in_use(&self.index, &self.backups.cell.own_name()));
        }
        if !replace && (self.primary_here().is_some() || self.origin().await?.is_some()) {
            return Err(already_exists(&self.index, &self.backups.cell.own_name()));
        }
        Ok(())
    }

    /// Installs the volumes in `new`. Those that it lacks stay as they are.
    async fn replace(&self, new: &Path, generation: Generation, replace: bool) -> Result<(), Refusal> {
        let Backups { cell, volumes, containers, .. } = &*self.backups;
        if replace {
            self.copy_missing(new).await?;
            // A late request of an earlier placer must not replace data that tasks have used since.
            cell.catch_up().await;
            if !cell.state().is_being_restored(&self.index) {
                let message = format!("no restore of {} is open", self.index);
                return Err(Refusal::conflict(message, "repeat the command"));
            }
        }
        // Whoever has cancelled the request does not expect volumes to appear afterwards.
        self.cancel.or(async {}).await?;
        // The caller must not conclude from such an error that the old data is still there.
        let undecided = |why: String| Refusal::new(ErrorCode::Internal, why, None);
        let volumes = volumes.clone();
        let VolumeKey { job, index } = self.index.clone();
        let new = new.to_owned();
        if let Some(id) = self.primary_here() {
            self.check_replaceable(replace).await?;
            let replaced = containers.mirrors.replace_with_restored(self.index.clone(), id, new, generation);
            return replaced.await.map_err(|why| undecided(why.to_string()));
        }
        let _quiet = volumes.block_starts(&job.owner).await;
        self.check_replaceable(replace).await?;
        let replaced =
            move || volumes.replace(&job, index, &new, generation).map(|()| volumes.request_report());
        blocking(replaced).await.map_err(|why| undecided(why.message))
    }

    /// Adds the present volumes that `new` lacks, unless this node has only an outdated copy.
    async fn copy_missing(&self, new: &Path) -> Result<(), Refusal> {
        let recorded = self.backups.cell.state().volumes.get(&self.index).map(|record| record.copy.clone());
        if recorded.as_ref().is_some_and(|copy| copy.node != self.backups.cell.me()) {
            return Ok(());
        }
        let names = recorded.map(|copy| copy.names).unwrap_or_default();
        let new = new.to_owned();
        on_disk(&self.backups, &self.index, move |volumes, key| volumes.copy_missing(key, names, &new)).await
    }

    /// Makes a backup that needed too long a pause a problem of the job.
    fn report_pause(&self, done: &Result<BackupResponse, Refusal>) {
        let Backups { cell, journal, statuses, .. } = &*self.backups;
        let VolumeKey { job, index } = &self.index;
        let revision = cell.state().jobs.get(job).map(|record| record.revision);
        if let (Err(why), Some(revision)) = (done, revision)
            && why.code == ErrorCode::LongPause
        {
            statuses.refused(
                Some((job.clone(), *index)),
                revision,
                why.message.clone(),
                host::clock::now().wall_ms,
            );
            journal.request_self_check();
        }
    }

    fn record(&self, step: &Step, done: &Result<BackupResponse, Refusal>) {
        let VolumeKey { job, index } = &self.index;
        let mut event = match (step, done) {
            (Step::Save, Ok(BackupResponse::Copied { backup, warning })) => {
                self.backups.statuses.succeeded(&Some((job.clone(), *index)));
                let mut text = match backup.is_dump {
                    true => format!("dump {:.8} was made", backup.id),
                    false => format!("backup {:.8} of {} was made", backup.id, backup.names.join(", ")),
                };
                text.extend(backup.pause_ms.map(|ms| format!(", with a pause of {ms} ms")));
                if !backup.left_out.is_empty() {
                    text += &format!("; it leaves out {}", backup.left_out.join(", "));
                }
                text.extend(warning.iter().map(|warning| format!("; {warning}")));
                let mut event = of_job("backed_up", job, text);
                event.detail.extend([
                    ("bytes".into(), backup.bytes.into()),
                    ("pause_ms".into(), backup.pause_ms.into()),
                ]);
                event
            }
            (Step::Save, Err(why)) => of_job("backup_failed", job, format!("no backup was made: {why}")),
            (Step::Restore { .. }, Ok(BackupResponse::Copied { backup, .. })) => {
                let Backup { time, id, .. } = backup;
                let text = format!("its volumes were restored to their state at {time} (backup {id:.8})");
                of_job("volume_restored", job, text)
            }
            (Step::Fill(fill), Ok(BackupResponse::Copied { backup, .. })) => {
                let text = format!("its volumes got the data that {} had at {}", fill.source, backup.time);
                of_job("volume_restored", job, text)
            }
            _ => return,
        };
        event.by = self.by.as_ref().map(|by| by.name().into());
        self.backups.journal.add(EventRecord { index: Some(*index), ..event });
    }
}
