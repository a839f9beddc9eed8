//! The sequential model of one job. Jobs are independent, so each has its own history.

/// A job as a client reads it. Mark and revision identify what was read, since no two submissions have the same mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Job {
    pub(super) mark: u64,
    pub(super) count: u64,
    pub(super) version: u64,
    pub(super) revision: u64,
    pub(super) stopped: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Request {
    Read,
    /// Creates the job, or changes it if it is still as it was `read`.
    Submit {
        mark: u64,
        count: u64,
        read: Option<Job>,
    },
    Scale {
        count: u64,
        read: Job,
    },
    Stop,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Job(Job),
    Done { version: u64, changed: bool },
    Conflict,
    NotFound,
}

/// Returns the job's state after a request, and the response.
pub(super) fn apply(before: Option<Job>, request: Request) -> (Option<Job>, Answer) {
    let done = |job: Job| (Some(job), Answer::Done { version: job.version, changed: Some(job) != before });
    let is_as = |read: Job| before.is_some_and(|job| (job.mark, job.revision) == (read.mark, read.revision));
    match (request, before) {
        (Request::Read | Request::Stop, None) => (None, Answer::NotFound),
        (Request::Read, Some(job)) => (before, Answer::Job(job)),
        (Request::Stop, Some(job)) => done(Job { stopped: true, ..job }),
        (Request::Submit { read: Some(read), .. } | Request::Scale { read, .. }, _) if !is_as(read) => {
            (before, Answer::Conflict)
        }
        (Request::Submit { mark, count, .. }, None | Some(Job { stopped: true, .. })) => {
            let version = before.map_or(1, |job| job.version + u64::from(mark != job.mark));
            done(Job { mark, count, version, revision: 1, stopped: false })
        }
        (Request::Submit { mark, count, read: Some(_) }, Some(job)) => {
            done(Job { mark, count, version: job.version + 1, revision: job.revision + 1, ..job })
        }
        (Request::Scale { count, .. }, Some(job)) if !job.stopped => {
            done(Job { count, revision: job.revision + u64::from(count != job.count), ..job })
        }
        (Request::Submit { .. } | Request::Scale { .. }, _) => (before, Answer::Conflict),
    }
}
