//! Limits how much work runs at once, so that no single user can take all of it.

use std::{sync::Arc, time::Duration};

use host::lanes::PerKey;
use model::{error::Refusal, ids::Principal};
use placement::whatif::out_of_time;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

/// One semaphore per principal, kept only while it is in use. All tasks of an owner share one semaphore.
#[derive(Debug, Default)]
pub struct PerPrincipal<const PERMITS: usize>(PerKey<Semaphore>);

impl<const PERMITS: usize> PerPrincipal<PERMITS> {
    /// Returns the semaphore of the principal's account.
    pub fn semaphore(&self, principal: &Principal) -> Arc<Semaphore> {
        self.0.get(&principal.account().0, || Semaphore::new(PERMITS))
    }
}

/// Limits one kind of work to `ALL` concurrent operations in total, and to `EACH` per principal.
pub struct FairTurns<const ALL: usize, const EACH: usize> {
    pub all: Arc<Semaphore>,
    each: PerPrincipal<EACH>,
}

/// A principal's own permit and a shared permit. Dropping them ends the turn.
pub type Turn = [OwnedSemaphorePermit; 2];

impl<const ALL: usize, const EACH: usize> Default for FairTurns<ALL, EACH> {
    fn default() -> Self {
        FairTurns { all: Arc::new(Semaphore::new(ALL)), each: PerPrincipal::default() }
    }
}

impl<const ALL: usize, const EACH: usize> FairTurns<ALL, EACH> {
    /// Acquires only the principal's own permit, ignoring the overall limit.
    pub async fn take_own(&self, principal: &Principal) -> Option<OwnedSemaphorePermit> {
        self.each.semaphore(principal).acquire_owned().await.ok()
    }

    /// Waits first for the principal's own permit, and then for a shared one.
    pub async fn take(&self, principal: &Principal) -> Option<Turn> {
        Some([self.take_own(principal).await?, self.all.clone().acquire_owned().await.ok()?])
    }
}

/// The maximum number of concurrent computations. Each uses a CPU core, and memory for a few copies of the
/// state.
const MAX_COMPUTATIONS: usize = 2;

/// The time limit for waiting for a turn, and again for the computation. The two together are shorter than
/// the client's timeout.
pub const COMPUTE_TIMEOUT: Duration = Duration::from_secs(5);

/// Limits the computations on a node. Each user gets one at a time, so that their queries cannot starve other
/// users.
#[derive(Default)]
pub struct Turns(FairTurns<MAX_COMPUTATIONS, 1>);

impl Turns {
    /// Waits for a turn, and fails after [`COMPUTE_TIMEOUT`].
    pub async fn take(&self, principal: &Principal) -> Result<Turn, Refusal> {
        timeout(COMPUTE_TIMEOUT, self.0.take(principal)).await.ok().flatten().ok_or_else(out_of_time)
    }
}
