//! Which data of a task is outside of its named volumes, and is therefore not copied by a backup or a move.

use agent_images::own_manifest;
use agent_node::storage::volumes::anonymous::mount_points;
use model::{ids::JobKey, job::container::Source, util::text::truncate, volume::VolumeKey};

use super::Backups;

/// The maximum number of paths listed. It is small because the list is stored with each backup.
const MAX_PATHS: usize = 20;
const MAX_LINE_BYTES: usize = 400;

/// Returns the number of the release that the job's stack is on.
pub(super) fn release(backups: &Backups, job: &JobKey) -> Option<u64> {
    let ledger = backups.cell.state();
    let stack = ledger.stacks.get(&ledger.stack_of(job)?)?;
    stack.current().map(|release| release.number)
}

/// Describes the writable paths that survive a restart but are not backed up. Returns an empty list if the
/// job was deleted.
pub(super) fn left_out(backups: &Backups, VolumeKey { job: key, index }: &VolumeKey) -> Vec<String> {
    let Some(record) = backups.cell.state().jobs.get(key).cloned() else { return Vec::new() };
    let Some(spec) = record.job().ok().and_then(|job| job.task_spec(*index, key, &record.images, 0).ok())
    else {
        return Vec::new();
    };
    let volumes = &spec.container.volumes;
    let of_node = volumes.iter().filter_map(|volume| match &volume.source {
        Source::Host(path) if volume.write => Some(format!("{} (the node's path {path})", volume.path)),
        Source::Nfs(share) if !volume.read_only => Some(format!("{} (the NFS share {share})", volume.path)),
        _ => None,
    });
    let manifest = own_manifest(&spec.image, spec.pinned()).ok();
    let image = manifest.and_then(|manifest| backups.containers.storage.images.store().image(&manifest).ok());
    let declared = mount_points(&image.map(|image| image.volumes).unwrap_or_default(), volumes);
    let of_image =
        declared.iter().map(|path| format!("{} (a volume that only the image declares)", path.display()));
    let mut lines: Vec<String> =
        of_node.chain(of_image).map(|line| truncate(line.replace('\n', " "), MAX_LINE_BYTES)).collect();
    if lines.len() > MAX_PATHS {
        let more = lines.split_off(MAX_PATHS).len();
        lines.push(format!("{more} more paths"));
    }
    lines
}
