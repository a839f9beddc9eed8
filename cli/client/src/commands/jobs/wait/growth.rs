//! Mirrored volumes grow while their task runs, so a job may settle before they have their new size.

use std::time::Duration;

use api::{
    JobName, calls,
    documents::{job::JobDetails, mirrors::TaskMirror},
};
use model::job::Job;
use tokio::time::{Instant, sleep};

use crate::{commands::waiting::Waiter, failure::Failure, output::printable, session::Session};

const GROWTH_TIMEOUT: Duration = Duration::from_secs(60);
/// A file system grows after its disk image, so a node may need this long to report that it cannot.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Waits until the job's mirrored volumes have the size that its file asks for, and fails if they do not get it.
pub(super) async fn until_grown(
    name: &JobName,
    mut details: JobDetails,
    session: &Session,
) -> Result<(), Failure> {
    if details.mirrors.is_empty() {
        return Ok(());
    }
    let Ok(job) = Job::from_document(&details.document) else { return Ok(()) };
    let is_too_small = |mirror: &&TaskMirror| {
        let wanted = job.template(mirror.index).container.mirror_bytes();
        mirror.job == job.name && wanted > Some(mirror.status.size_bytes)
    };
    let begun = Instant::now();
    // After an update, the disk image may have grown already, and its file system not yet.
    let mut was_growing = details.versions.len() > 1;
    loop {
        let growing = details.mirrors.iter().find(is_too_small);
        let stuck = details.mirrors.iter().find(|mirror| mirror.status.cannot_grow);
        // A reason that is there at once may be about the previous size.
        let is_certain = begun.elapsed() >= POLL_INTERVAL;
        let late = growing.filter(|_| begun.elapsed() >= GROWTH_TIMEOUT);
        if let Some(mirror) = stuck.filter(|_| is_certain).or(late) {
            let state = mirror.status.summary();
            let message = format!(
                "the volumes of {name}/{} have not grown: they are {}",
                mirror.index,
                printable(&state)
            );
            let hint = format!("`covey why {name}` shows their state; covey keeps trying");
            return Err(Waiter::new(format!("the job {name} continues"), hint).unsettled(message));
        }
        if growing.is_none() && stuck.is_none() && !was_growing {
            return Ok(());
        }
        was_growing = growing.is_some();
        sleep(POLL_INTERVAL).await;
        details = session.read(calls::ShowJob { job: name.clone() }).await?;
    }
}
