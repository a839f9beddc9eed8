//! tokio as openraft's runtime, but without openraft's RPC timeouts.
//!
//! openraft 0.9 abandons an append after one heartbeat interval, and a vote after the shortest election timeout.
//! Neither is enough for a distant voter or a slow disk, and raising those settings would slow down fail-over
//! on a LAN. So this runtime lengthens the timeouts, and `leadership` applies its own for each voter.

use std::{pin::Pin, time::Duration};

use host::sync::send_if_changed;
use openraft::{AsyncRuntime, OptionalSend, TokioRuntime};
use tokio::sync::watch;

/// No RPC takes longer than this, whatever has been measured.
const MAX_RPC_TIME: Duration = Duration::from_secs(120);

tokio::task_local! {
    /// The switch of the Raft core to which the current task belongs.
    static TICKS: Option<Ticks>;
}

/// Switches a Raft core's ticks on and off. openraft's own switch leaves the timer running, which then causes most
/// wake-ups of an idle agent.
#[derive(Debug, Clone, Default)]
pub(crate) struct Ticks(watch::Sender<bool>);

impl Ticks {
    /// Enables the ticks, and puts the core that `start` creates under the control of this switch.
    pub(crate) fn control<F: Future>(&self, start: F) -> impl Future<Output = F::Output> + use<F> {
        self.enable(true);
        TICKS.scope(Some(self.clone()), start)
    }

    pub(crate) fn enable(&self, on: bool) {
        send_if_changed(&self.0, on);
    }

    fn current() -> Option<Ticks> {
        TICKS.try_with(Clone::clone).ok().flatten()
    }
}

/// Differs from [`TokioRuntime`] in `timeout` and `sleep_until`. Use `timeout_at` for an exact deadline.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct PatientRuntime;

impl AsyncRuntime for PatientRuntime {
    type JoinError = tokio::task::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = tokio::task::JoinHandle<T>;
    type Sleep = Pin<Box<dyn Future<Output = ()> + Send + Sync>>;
    type Instant = tokio::time::Instant;
    type TimeoutError = tokio::time::error::Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = tokio::time::Timeout<T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type OneshotSender<T: OptionalSend> = openraft::async_runtime::TokioOneShotSender<T>;
    type OneshotReceiver<T: OptionalSend> = tokio::sync::oneshot::Receiver<T>;
    type OneshotReceiverError = tokio::sync::oneshot::error::RecvError;

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration.max(MAX_RPC_TIME), future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        TokioRuntime::spawn(TICKS.scope(Ticks::current(), future))
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        Box::pin(TokioRuntime::sleep(duration))
    }

    /// openraft calls this only to wait for its next tick.
    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        let enabled = Ticks::current().map(|ticks| ticks.0.subscribe());
        Box::pin(async move {
            tokio::time::sleep_until(deadline).await;
            if let Some(mut enabled) = enabled {
                // This cannot fail, because the task holds a sender.
                let _ = enabled.wait_for(|on| *on).await;
            }
        })
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn oneshot<T: OptionalSend>() -> (Self::OneshotSender<T>, Self::OneshotReceiver<T>) {
        TokioRuntime::oneshot()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use tokio::time::{Instant, timeout};

    use super::*;

    #[tokio::test]
    async fn a_tick_waits_until_ticks_are_enabled() {
        let ticks = Ticks::default();
        let tick = async { PatientRuntime::sleep_until(Instant::now()).await };
        let mut core = Box::pin(ticks.control(async { PatientRuntime::spawn(tick).await }));
        ticks.enable(false);
        assert!(timeout(Duration::from_millis(20), &mut core).await.is_err());
        ticks.enable(true);
        core.await.unwrap();
    }
}
