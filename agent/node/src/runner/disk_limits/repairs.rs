//! Kills the runs on a failed file system, so that it can be repaired. Their tasks then restart as after a power failure.

use std::{collections::BTreeMap, fs::File, path::PathBuf, sync::Arc, time::Duration};

use agent_core::event::ContainerExit;
use agent_member::journal::Journal;
use host::{sweeps::Sweeps, ticks::tick};
use oci::bundle::Bundle;
use tokio::task::spawn_blocking;

use super::MAINTENANCE_INTERVAL;
use crate::{
    runner::Containers,
    storage::{mirrors, volumes::FailedDir},
};

/// Exists in the bundle of a run that was killed for a repair.
const KILLED_MARKER: &str = "killed-for-repair";

impl Containers {
    /// Repairs failed pools and volumes, each in its own thread. Runs as long as the agent.
    pub(crate) async fn repair_file_systems(self: Arc<Self>, journal: Journal) {
        let sweeps = Sweeps::default();
        let mut known: Vec<PathBuf> = Vec::new();
        loop {
            // A node without pools relies on its self-check, so that an idle agent needs no further timer.
            tokio::select! {
                () = self.storage.volumes.wait_for_pool() => {}
                () = self.storage.volumes.wait_for_repair_request() => {}
            }
            tick(MAINTENANCE_INTERVAL).await;
            let volumes = self.storage.volumes.clone();
            let mut by_path = BTreeMap::new();
            for failed in spawn_blocking(move || volumes.failed_dirs()).await.unwrap_or_default() {
                by_path.insert(failed.dir.path().to_owned(), failed);
            }
            let paths: Vec<PathBuf> = by_path.keys().cloned().collect();
            if paths != known {
                known = paths;
                journal.request_self_check();
            }
            let containers = self.clone();
            let journal = journal.clone();
            sweeps.run(by_path, Duration::ZERO, move |failed: FailedDir| {
                containers.repair_dir(failed, &journal)
            });
        }
    }

    fn repair_dir(&self, failed: FailedDir, journal: &Journal) {
        if self.storage.volumes.repair(&failed, &self.bundles, |bundle| self.kill_for_repair(bundle)) {
            let text = format!("repaired {}, whose file system had failed", failed.name);
            journal.node_for(Some(failed.owner), "file_system_repaired", text);
        }
    }

    fn kill_for_repair(&self, bundle: &Bundle) {
        let run = bundle.dir().file_name().unwrap_or_default().to_string_lossy();
        if let Err(error) = File::create(bundle.dir().join(KILLED_MARKER)) {
            tracing::debug!("{run}: cannot record why it is killed: {error}");
        }
        if let Err(error) = self.tree.kill(&run) {
            tracing::warn!("{run}: {error}");
        }
    }
}

/// The exit of a run that was killed for a repair, which does not count against its task. `None` for other runs.
pub(in crate::runner) fn exit_for_repair(bundle: &Bundle) -> Option<ContainerExit> {
    let reason = if bundle.dir().join(KILLED_MARKER).exists() {
        "killed to repair the file system with its data"
    } else if mirrors::was_killed(bundle) {
        "killed because its mirrored volumes became unavailable on this node"
    } else {
        return None;
    };
    if bundle.has_lost_lease() {
        return None;
    }
    let record = bundle.exit_record().ok()?.filter(|record| record.code != Some(0))?;
    Some(ContainerExit {
        reason: Some(reason.to_owned()),
        log_bytes_lost: record.log_bytes_lost,
        ..ContainerExit::without_record(host::clock::from_kernel_ms(record.finished_at_ms))
    })
}
