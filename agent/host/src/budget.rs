//! Runs computations whose cost a user controls, such as matching their regular expressions. A computation stops
//! when its CPU time is used up, or when nobody waits for its result any more.

use std::{
    thread,
    time::{Duration, Instant},
};

use model::error::Refusal;
use nix::time::{ClockId, clock_gettime};
use tokio::sync::oneshot;

use crate::lanes::Lanes;

/// The CPU time of one computation for a tenant.
const MAX_TENANT_CPU: Duration = Duration::from_secs(1);
/// A tenant's lane rests for this multiple of a computation's CPU time, so the lane uses at most a quarter of a core.
const REST_FACTOR: u32 = 3;

/// The owner for whom a computation runs.
#[derive(Debug, Clone, Copy)]
pub struct Payer<'a> {
    pub owner: &'a str,
    /// Only tenants have a limit of CPU time.
    pub is_tenant: bool,
}

/// Tells a running computation whether it may go on.
pub struct Budget<'a> {
    limit: Duration,
    begun: Instant,
    is_abandoned: &'a dyn Fn() -> bool,
}

impl Budget<'_> {
    /// The CPU time that the computation has used. Each computation has a new thread.
    pub fn spent(&self) -> Duration {
        clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map_or_else(|_| self.begun.elapsed(), Duration::from)
    }

    /// The computation must call this between its steps.
    ///
    /// # Errors
    /// Says why the computation must stop. All later calls fail too.
    pub fn check(&self) -> Result<(), Refusal> {
        if (self.is_abandoned)() {
            return Err(Refusal::failed("the evaluation was cancelled"));
        }
        // The elapsed time is checked first, because reading it needs no system call.
        if self.begun.elapsed() > self.limit && self.spent() > self.limit {
            let seconds = self.limit.as_secs();
            return Err(Refusal::failed(format!("the evaluation needs more than {seconds} s of CPU time")));
        }
        Ok(())
    }
}

/// Runs `work` in the payer's lane. Dropping the future cancels the work.
///
/// # Errors
/// Fails if no thread can be created, or if `work` panics.
pub async fn compute<T: Send + 'static>(
    lanes: &Lanes<1>,
    payer: Payer<'_>,
    work: impl FnOnce(&Budget<'_>) -> T + Send + 'static,
) -> Result<T, Refusal> {
    let place = lanes.enter(payer.owner).await;
    let is_tenant = payer.is_tenant;
    let (sender, result) = oneshot::channel::<T>();
    let run = move || {
        let _place = place;
        let limit = if is_tenant { MAX_TENANT_CPU } else { Duration::MAX };
        let is_abandoned = || sender.is_closed();
        let budget = Budget { limit, begun: Instant::now(), is_abandoned: &is_abandoned };
        let value = work(&budget);
        let spent = budget.spent();
        // The caller may have left.
        let _ = sender.send(value);
        if is_tenant {
            thread::sleep(spent * REST_FACTOR);
        }
    };
    let started = thread::Builder::new().spawn(run);
    started.map_err(|why| Refusal::failed(format!("cannot start a thread: {why}")))?;
    result.await.map_err(|_| Refusal::failed("the evaluation was interrupted"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn spin(budget: &Budget<'_>) -> String {
        loop {
            if let Err(why) = budget.check() {
                return why.message;
            }
        }
    }

    #[tokio::test]
    async fn an_endless_computation_of_a_tenant_ends_with_its_budget() {
        let why = compute(&Lanes::new(), Payer { owner: "eve", is_tenant: true }, spin).await.unwrap();
        assert_eq!(why, "the evaluation needs more than 1 s of CPU time");
    }

    #[tokio::test]
    async fn an_endless_computation_ends_when_its_caller_leaves() {
        let lanes = Lanes::new();
        let root = Payer { owner: "root", is_tenant: false };
        let (start, started) = oneshot::channel::<()>();
        let endless = compute(&lanes, root, move |budget| {
            drop(start);
            spin(budget)
        });
        tokio::select! {
            _ = endless => panic!("the computation has no limit"),
            _ = started => {}
        }
        assert_eq!(compute(&lanes, root, |_| 1).await, Ok(1));
    }
}
