//! Logs of runs. They are in the run's bundle, and are moved to a directory of their own when the bundle is
//! deleted.

mod retained;
pub mod time_index;

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use agent_core::event::RunId;
use agent_member::dir::{DirError, io_error};
use host::{clock, private_files};
use model::ids::{JobKey, TaskKey};
use serde::{Deserialize, Serialize};
use sys::os::if_found;

pub use self::retained::{DeletedLog, RetainedLogs};

/// The runs that ended longer ago than `after`.
pub(crate) fn older_than(runs: Vec<(RunId, SystemTime)>, after: Duration) -> impl Iterator<Item = RunId> {
    let cutoff_ms = clock::file_cutoff_ms(clock::millis(after));
    runs.into_iter().filter_map(move |(run, ended)| (clock::wall_ms(ended) <= cutoff_ms).then_some(run))
}

/// The size of the files in a directory. A log can be rotated or moved at any time, so errors count as 0.
pub(crate) fn bytes_in(dir: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(dir) else { return 0 };
    entries.filter_map(|entry| Some(entry.ok()?.metadata().ok()?.len())).sum()
}

/// The file beside the log's segments that holds its [`Origin`].
const JOB: &str = "job";

/// Identifies the job that a log belongs to, which the run's ID alone does not reveal.
#[derive(Debug, Serialize, Deserialize)]
pub struct Origin {
    pub job: JobKey,
    /// The version of the job with which the run was started.
    pub version: u64,
}

/// Reads a log's origin. Returns `None` if the log has just been moved or deleted, or if the file is damaged.
pub fn origin(log: &Path) -> Option<Origin> {
    super::read_json(&log.join(JOB))
}

/// Records the job and version that the log belongs to.
pub(crate) fn record_origin(log: &Path, origin: &Origin) -> Result<(), DirError> {
    let path = log.join(JOB);
    let made = serde_json::to_vec(origin).map_err(io::Error::from).and_then(|text| {
        private_files::create_directory(log)?;
        fs::write(&path, text)
    });
    made.map_err(io_error("record the job of the logs in", &path))
}

/// Runs of earlier jobs with this name and of the same index that have logs on this node. Sorted as in
/// `runs_of_task`.
pub fn runs_of_earlier_jobs(
    bundles: &Path,
    kept: &Path,
    key: TaskKey,
    job: &JobKey,
) -> Result<Vec<(RunId, PathBuf)>, DirError> {
    let mut runs = runs_where(bundles, kept, |old| old.index == key.index && old.uid < key.uid)?;
    runs.retain(|(_, log)| origin(log).is_some_and(|origin| origin.job == *job));
    Ok(runs)
}

/// Runs of a task that have logs on this node, the oldest first, with their log directories.
pub fn runs_of_task(bundles: &Path, kept: &Path, key: TaskKey) -> Result<Vec<(RunId, PathBuf)>, DirError> {
    runs_where(bundles, kept, |other| other == key)
}

fn runs_where(
    bundles: &Path,
    kept: &Path,
    wanted: impl Fn(TaskKey) -> bool,
) -> Result<Vec<(RunId, PathBuf)>, DirError> {
    let mut runs = BTreeMap::new();
    // Logs move from `bundles` to `kept`, so scanning in this order misses none. A bundle may still exist
    // after its log has moved.
    for (dir, below) in [(bundles, "log"), (kept, "")] {
        let found = list_runs(dir).map_err(io_error("list the logs in", dir))?;
        let found = found.into_iter().filter(|(run, _)| wanted(run.key));
        let logs = found.map(|(run, _)| (run, dir.join(run.to_string()).join(below)));
        runs.extend(logs.filter(|(_, log)| log.is_dir()));
    }
    Ok(runs.into_iter().collect())
}

/// The runs that have a subdirectory, with its modification time.
pub(crate) fn list_runs(dir: &Path) -> io::Result<Vec<(RunId, SystemTime)>> {
    let Some(entries) = if_found(fs::read_dir(dir))? else { return Ok(Vec::new()) };
    let mut runs = Vec::new();
    for entry in entries {
        let entry = entry?;
        let run = entry.file_name().to_str().and_then(|name| name.parse().ok());
        // Skip entries that were deleted in the meantime.
        if let (Some(run), Ok(meta)) = (run, entry.metadata()) {
            runs.push((run, meta.modified().unwrap_or(SystemTime::UNIX_EPOCH)));
        }
    }
    Ok(runs)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use agent_core::event::RunOutcome;

    use super::*;

    fn run(task: &str, number: u32) -> RunId {
        format!("{task}-1.2.3-{number}").parse().unwrap()
    }

    #[test]
    fn an_earlier_job_of_the_name_is_known_by_its_logs() {
        let temp = tempfile::tempdir().unwrap();
        let bundles = temp.path().join("bundles");
        let kept = temp.path().join("logs");
        let job = |owner: &str| JobKey { owner: owner.into(), name: "web".into() };
        for (task, owner) in
            [("1.5.0", "ann"), ("1.5.1", "ann"), ("1.6.0", "bob"), ("1.7.0", "ann"), ("1.9.0", "ann")]
        {
            let log = bundles.join(run(task, 0).to_string()).join("log");
            fs::create_dir_all(&log).unwrap();
            record_origin(&log, &Origin { job: job(owner), version: 3 }).unwrap();
            RetainedLogs::new(kept.clone()).retain(run(task, 0), &log, RunOutcome::Normal).unwrap();
        }
        // A log whose origin is lost.
        fs::create_dir(kept.join(run("1.4.0", 0).to_string())).unwrap();
        let before = runs_of_earlier_jobs(&bundles, &kept, "1.9.0".parse().unwrap(), &job("ann")).unwrap();
        let before: Vec<RunId> = before.into_iter().map(|(run, _)| run).collect();
        assert_eq!(before, [run("1.5.0", 0), run("1.7.0", 0)]);
        let text = fs::read_to_string(kept.join("1.7.0-1.2.3-0/job")).unwrap();
        assert_eq!(text, r#"{"job":{"owner":"ann","name":"web"},"version":3}"#, "a later release reads it");
    }

    #[test]
    fn the_newest_of_a_task_are_kept_and_all_are_bounded() {
        let temp = tempfile::tempdir().unwrap();
        let bundles = temp.path().join("bundles");
        let kept = temp.path().join("logs");
        let retained = RetainedLogs::new(kept.clone());
        for number in 0..4 {
            let log = bundles.join(run("1.7.0", number).to_string()).join("log");
            fs::create_dir_all(&log).unwrap();
            fs::write(log.join("x"), number.to_string()).unwrap();
            if number < 3 {
                retained.retain(run("1.7.0", number), &log, RunOutcome::Failed).unwrap();
            }
        }
        let of = runs_of_task(&bundles, &kept, "1.7.0".parse().unwrap()).unwrap();
        let texts: Vec<String> =
            of.iter().map(|(_, dir)| fs::read_to_string(dir.join("x")).unwrap()).collect();
        assert_eq!(texts, ["1", "2", "3"], "of bundles that are not gone yet too");

        // After a restart of the agent, many runs end at the same time and delete the same old logs.
        let retained = RetainedLogs::new(kept.clone());
        std::thread::scope(|scope| {
            for thread in 0..8 {
                let retained = &retained;
                let log = temp.path().join(format!("log{thread}"));
                scope.spawn(move || {
                    for task in 0..50 {
                        fs::create_dir_all(&log).unwrap();
                        let run = run(&format!("1.8.{}", task * 8 + thread), 0);
                        retained.retain(run, &log, RunOutcome::Normal).unwrap();
                    }
                });
            }
        });
        assert_eq!(fs::read_dir(&kept).unwrap().count(), 202);
        assert!(kept.join("1.7.0-1.2.3-1").exists(), "the log of a failed run stays");
    }
}
