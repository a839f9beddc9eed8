//! Deletes the volumes of ended jobs after a retention time.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use oci::bundle::BundleConfig;
use placement::{
    ids::JobKey,
    ledger::{JobRecord, Ledger},
};
use serde::{Deserialize, Serialize};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};
use wire::peer_request::{PeerRequest, PeerResponse};

use super::{
    ENDED_FILE, Volumes, encode_component, read_json,
    remove::{DELETED_SUFFIX, delete_removed},
    subdirectories, write_json,
};
use crate::{
    cell::Cell,
    journal::{Journal, of_job},
};

/// How long volumes are kept after their job has ended: the user may run it again.
const MAX_UNUSED_AGE_MS: u64 = 24 * 3_600_000;
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// A placer that has heard a majority so recently is still the placer.
const MAX_QUORUM_AGE_MS: u64 = 1_000;

/// The content of `.ended`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Ended {
    /// For how long the job was seen to be ended, in milliseconds. The wall clock does not count: it may jump by a day.
    unused_ms: u64,
}

/// Runs as long as the agent. `bundles`: the directory with the bundles of this node's runs.
pub(crate) async fn remove_expired(volumes: Volumes, bundles: PathBuf, cell: Cell, journal: Journal) {
    let mut last = Instant::now();
    loop {
        sleep(CHECK_INTERVAL).await;
        let ledger = cell.state();
        // Without a ledger it is not known which jobs are wanted.
        if ledger.cell.is_none() {
            continue;
        }
        let (now, seen) = (Instant::now(), last.elapsed().min(2 * CHECK_INTERVAL));
        last = now;
        let seen_ms = u64::try_from(seen.as_millis()).unwrap_or(0);
        let sweep = |ledger: Arc<Ledger>, seen_ms, delete| {
            let (here, bundles) = (volumes.clone(), bundles.clone());
            spawn_blocking(move || {
                here.remove_expired(&ledger, &mounted_sources(&bundles), (seen_ms, delete))
            })
        };
        let Ok(expired) = sweep(ledger.clone(), seen_ms, false).await else { continue };
        // A node that was cut off may not know that the job was started again.
        if expired.is_empty() || !is_up_to_date(&cell, &ledger).await {
            continue;
        }
        for (job, result) in sweep(ledger, 0, true).await.unwrap_or_default() {
            match result {
                Ok(()) => {
                    let text = format!("the volumes of {job} were removed: it ended more than 24 hours ago");
                    journal.add(of_job("volume_removed", &job, text));
                    volumes.request_report();
                }
                Err(error) => tracing::warn!("cannot remove the volumes of {job}: {error}"),
            }
        }
    }
}

/// Whether a placer that acts now has no newer ledger.
async fn is_up_to_date(cell: &Cell, ledger: &Ledger) -> bool {
    match cell.placer() {
        Some(placer) if placer == cell.me() => {
            cell.ledger.millis_since_quorum_ack().is_some_and(|age| age < MAX_QUORUM_AGE_MS)
        }
        Some(placer) if cell.peers.is_worker_here() => cell
            .standing(placer, ANSWER_TIMEOUT)
            .await
            .is_some_and(|it| it.is_placer && it.applied <= ledger.applied),
        Some(placer) => match cell.peers.ask(placer, &PeerRequest::Diagnose).await {
            Ok(PeerResponse::Diagnosis(node)) => node.is_placer && node.applied <= ledger.applied,
            _ => false,
        },
        None => false,
    }
}

/// The host paths that containers have mounted.
pub(super) fn mounted_sources(bundles: &Path) -> BTreeSet<PathBuf> {
    let sources = |config: BundleConfig| config.binds.into_iter().map(|bind| bind.source);
    crate::runner::bundles_in(bundles).filter_map(|bundle| bundle.config().ok()).flat_map(sources).collect()
}

impl Volumes {
    /// Adds the time that was seen to pass to the marks of volumes whose job has ended. Returns the jobs whose volumes have expired;
    /// with `delete` they are deleted, or could not be.
    fn remove_expired(
        &self,
        ledger: &Ledger,
        mounted: &BTreeSet<PathBuf>,
        (seen_ms, delete): (u64, bool),
    ) -> Vec<(JobKey, io::Result<()>)> {
        let mut expired = Vec::new();
        for (job, dir) in self.jobs() {
            let mark = dir.join(ENDED_FILE);
            // A stack that is stopped keeps its data, as with Compose.
            let keeps = |record: &Arc<JobRecord>| !record.stopped || record.document.get("stack").is_some();
            let wanted = ledger.jobs.get(&job).is_some_and(keeps)
                || ledger.recoveries.held.contains_key(&job.to_string())
                || ledger.is_silent_on_volumes(&job);
            if wanted || mounted.iter().any(|source| source.starts_with(&dir)) {
                let _ = fs::remove_file(&mark);
                continue;
            }
            let _starts = self.starts.blocking_lock();
            // What passed before the mark was made does not count.
            let before = read_json::<Ended>(&mark).map(|ended| ended.unused_ms);
            let unused_ms = before.map_or(0, |unused| unused.saturating_add(seen_ms));
            if unused_ms >= MAX_UNUSED_AGE_MS && delete {
                let gone = dir.with_file_name(format!(".{}{DELETED_SUFFIX}", encode_component(&job.name)));
                expired.push((job, fs::rename(&dir, gone)));
            } else if before != Some(unused_ms)
                && let Err(error) = write_json(&mark, &Ended { unused_ms })
            {
                expired.push((job, Err(error)));
            } else if unused_ms >= MAX_UNUSED_AGE_MS {
                expired.push((job, Ok(())));
            }
        }
        for (owner, dir) in subdirectories(&self.root) {
            if let Err(error) = delete_removed(&dir) {
                tracing::warn!("cannot delete the expired volumes of {owner}: {error}");
            }
        }
        expired
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use placement::{
        ids::{CellId, Generation},
        ledger::{Command, Entry, Expect},
    };
    use serde_json::json;

    use super::*;

    fn job(name: &str) -> JobKey {
        JobKey { owner: "ann".into(), name: name.into() }
    }

    fn apply(ledger: &mut Ledger, command: Command) {
        ledger.apply(ledger.applied + 1, &Entry::new(None, 0, command));
    }

    #[test]
    fn volumes_outlive_their_job_by_a_day() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = Volumes::new(dir.path().into());
        let mut ledger = Ledger::default();
        apply(&mut ledger, Command::CreateCell { cell: CellId("c".into()), name: "c".into(), generation: 1 });
        for name in ["runs", "ended", "unknown"] {
            let document = json!({"name": name, "task": {"image": "hello:1"}});
            if name != "unknown" {
                let (job, images) = (job(name), [("hello:1".to_string(), "sha256:0".to_string())].into());
                apply(
                    &mut ledger,
                    Command::Submit {
                        job,
                        document,
                        images,
                        expect: Expect::Any,
                        again: false,
                        force: false,
                    },
                );
            }
            volumes.mark_used(&job(name), 0, Generation::default()).unwrap();
            fs::create_dir(volumes.path(&job(name), 0, "data")).unwrap();
        }
        let stop = |ledger: &mut Ledger| apply(ledger, Command::Stop { job: job("ended"), index: None });
        let there = || volumes.list().into_keys().collect::<Vec<_>>();
        let all = ["ann/ended", "ann/runs", "ann/unknown"];
        let mounted = BTreeSet::from([volumes.path(&job("unknown"), 0, "data")]);
        stop(&mut ledger);
        let look = |ledger: &Ledger, mounted: &BTreeSet<PathBuf>, seen_ms, delete| {
            volumes.remove_expired(ledger, mounted, (seen_ms, delete))
        };
        for seen_ms in [0, MAX_UNUSED_AGE_MS - 1] {
            assert_eq!(look(&ledger, &mounted, seen_ms, true).len(), 0);
        }
        assert_eq!(there(), all);
        // Before a placer has confirmed it, nothing is deleted.
        assert_eq!(look(&ledger, &mounted, 1, false).len(), 1);
        assert_eq!(there(), all);
        let removed = look(&ledger, &mounted, 0, true);
        assert!(matches!(&removed[..], [(gone, Ok(()))] if *gone == job("ended")), "{removed:?}");
        assert_eq!(there(), [all[1], all[2]]);
        // Its container has ended: now the time starts, however long it was.
        let none = BTreeSet::new();
        assert_eq!(look(&ledger, &none, MAX_UNUSED_AGE_MS, true).len(), 0);
        assert_eq!(look(&ledger, &none, MAX_UNUSED_AGE_MS - 1, true).len(), 0);
        // A run that is about to mount them starts the time again.
        volumes.mark_used(&job("unknown"), 0, Generation::default()).unwrap();
        assert_eq!(look(&ledger, &none, 1, true).len(), 0);
        assert_eq!(look(&ledger, &none, MAX_UNUSED_AGE_MS, true).len(), 1);
        assert_eq!(there(), [all[1]]);
        assert_eq!(fs::read_dir(dir.path().join("ann")).unwrap().count(), 1);
    }
}
