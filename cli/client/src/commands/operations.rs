//! Watches a stop, a removal or a restore. The cell drives the operation, so an interrupted wait changes nothing.

use std::time::Duration;

use api::{calls, documents::operations::OperationItem};
use model::error::{ErrorCode, Refusal};

use super::{
    stacks::wait::OUTAGE_TIMEOUT,
    waiting::{Step, Waiter},
};
use crate::{args::values::times::DurationArg, failure::Failure, output::printable, session::Session};

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(10);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// An operation that this command has begun.
pub(crate) struct Begun {
    pub(crate) owner: Option<String>,
    pub(crate) id: Option<u64>,
    /// What it is, such as `the removal`.
    pub(crate) what: &'static str,
}

impl Begun {
    /// Waits until the operation is done, or until `is_enough` holds.
    ///
    /// Fails if it ends in another way or is stuck, after `timeout`, or on Ctrl-C.
    pub(crate) async fn watch(
        self,
        timeout: Option<DurationArg>,
        is_enough: fn(&OperationItem) -> bool,
        session: &Session,
    ) -> Result<OperationItem, Failure> {
        let Begun { owner, id, what } = self;
        let waiter =
            Waiter::new(format!("the cell finishes {what}"), "`covey why` shows how far it has come")
                .tolerating_outages(OUTAGE_TIMEOUT);
        let mut last = OperationItem::default();
        let goal = async || -> Result<Step, Failure> {
            match session.read(calls::ListOperations { owner: owner.clone(), id }).await {
                Ok(mut list) => {
                    last = list
                        .items
                        .pop()
                        .ok_or_else(|| Refusal::failed(format!("the cell does not know {what}")))?
                }
                Err(Failure::Refused(why)) if why.code == ErrorCode::NoQuorum => {
                    return Ok(Step::RetryAfter(MAX_POLL_INTERVAL));
                }
                Err(why) => return Err(why),
            }
            if last.is_done()? || is_enough(&last) {
                return Ok(Step::Done);
            }
            waiter.show(printable(&last.progress).into_owned());
            Ok(waiter.back_off(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL))
        };
        if let Some(late) = waiter.until(timeout, goal).await? {
            let progress = printable(&last.progress);
            return Err(
                waiter.unsettled(format!("{what} did not end {late}, and the cell finishes it: {progress}"))
            );
        }
        Ok(last)
    }
}

/// Returns the open operations that cover any of these jobs, each given by its owner and name.
pub(crate) async fn open_on(jobs: &[(String, String)], session: &Session) -> Vec<OperationItem> {
    let mut owners: Vec<&String> = jobs.iter().map(|(owner, _)| owner).collect();
    owners.sort();
    owners.dedup();
    let mut open = Vec::new();
    for owner in owners {
        let list = session.try_read(calls::ListOperations { owner: Some(owner.clone()), id: None }).await;
        let covers_job =
            |it: &OperationItem| jobs.iter().any(|(own, name)| own == owner && it.jobs.contains(name));
        open.extend(list.into_iter().flat_map(|list| list.items).filter(|it| it.is_open() && covers_job(it)));
    }
    open
}
