//! Times a check from a Compose file or an image as Docker does, while the program sets up a new volume.
//!
//! Images rely on Docker's wait before the first check. PostgreSQL and MariaDB begin with a temporary server, which would
//! pass an early check. An early check of RabbitMQ would create its cookie as root, and the server could not read it.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use model::{
    job::{
        Health, Probe,
        container::{Source, Volume},
        document::image_volumes::is_transient,
    },
    task::TaskSpec,
};
use oci::{
    bundle::{Bind, BundleConfig},
    storage::marks,
};
use oci_image::content::Image;

/// Docker's default for `start_interval`.
const DEFAULT_START_INTERVAL_MS: u64 = 5_000;
/// With a longer wait, an `interval` of ten minutes would use up the deadline of the release.
const MAX_WAIT: Duration = Duration::from_secs(120);

/// Returns the mount points of the volumes that a run is likely to set up, if its check was written for Docker. Performs
/// blocking I/O.
pub(crate) fn new_volumes(spec: &TaskSpec, image: &Image, binds: &[Bind]) -> Vec<PathBuf> {
    let has_command = matches!(spec.ready, Some(Health { probe: Probe::Command { .. }, .. }));
    let is_for_docker = spec.container.stack.is_some() || image.healthcheck.is_some();
    if !has_command || !is_for_docker {
        return Vec::new();
    }
    let is_new = |volume: &&Volume| {
        let target = Path::new(&volume.path);
        let needs_setup =
            || binds.iter().any(|bind| bind.target == target && marks::needs_setup(&bind.source));
        match volume.source {
            Source::Name(_) => !volume.read_only && needs_setup(),
            Source::Host(_) => volume.write && needs_setup(),
            // A tmpfs in the place of the image's data is new at each start.
            Source::Tmpfs(_) => {
                !is_transient(&volume.path) && image.volumes.iter().any(|path| Path::new(path) == target)
            }
            Source::Nfs(_) | Source::Shared(_) | Source::Image(_) => false,
        }
    };
    spec.container.volumes.iter().filter(is_new).map(|volume| PathBuf::from(&volume.path)).collect()
}

/// Lets later runs on these volumes be checked at once. Performs blocking I/O.
pub(crate) fn finish(config: &BundleConfig) {
    let new = config.binds.iter().filter(|bind| config.new_volumes.contains(&bind.target));
    new.for_each(|bind| marks::finish_setup(&bind.source));
}

/// How long Docker waits before the next check of a container that has run for `elapsed`, and has not been healthy yet.
pub(crate) fn wait(health: &Health, elapsed: Duration) -> Duration {
    let start_period_left = Duration::from_millis(health.start_ms).saturating_sub(elapsed);
    let start_interval = Duration::from_millis(health.start_interval_ms.unwrap_or(DEFAULT_START_INTERVAL_MS));
    let wait = match start_period_left.is_zero() {
        true => Duration::from_millis(health.interval_ms),
        false => start_interval.min(start_period_left),
    };
    wait.min(MAX_WAIT)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds at which the first four checks run, if each fails at once.
    fn schedule(interval_s: u64, start_s: u64, start_interval_s: Option<u64>) -> [u64; 4] {
        let health = Health {
            probe: Probe::Command { command: Vec::new() },
            interval_ms: interval_s * 1000,
            timeout_ms: 1000,
            failures: 3,
            start_ms: start_s * 1000,
            start_interval_ms: start_interval_s.map(|seconds| seconds * 1000),
        };
        let mut elapsed = Duration::ZERO;
        std::array::from_fn(|_| {
            elapsed += wait(&health, elapsed);
            elapsed.as_secs()
        })
    }

    #[test]
    fn checks_run_when_dockers_would() {
        assert_eq!(schedule(10, 0, None), [10, 20, 30, 40]);
        assert_eq!(schedule(30, 12, None), [5, 10, 12, 42]);
        assert_eq!(schedule(1, 60, None), [5, 10, 15, 20]);
        assert_eq!(schedule(30, 60, Some(2)), [2, 4, 6, 8]);
    }

    #[test]
    fn a_long_interval_does_not_use_up_the_deadline_of_a_release() {
        assert_eq!(schedule(3600, 0, None), [120, 240, 360, 480]);
    }
}
