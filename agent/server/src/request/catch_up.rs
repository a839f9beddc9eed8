//! Bounds the requests to the placer that strangers can cause with wrong keys.

use std::time::Duration;

use tokio::{
    sync::Mutex,
    time::{Instant, sleep},
};

/// How long a catch-up waits for more requests to serve.
const PAUSE: Duration = Duration::from_millis(50);

/// Lets concurrent requests share one catch-up of the ledger.
#[derive(Default)]
pub(crate) struct SharedCatchUp {
    /// When the last completed catch-up began.
    last_began: Mutex<Option<Instant>>,
}

impl SharedCatchUp {
    /// Waits for a catch-up that begins after this call. Runs `catch_up` only if no other request has run one.
    pub(crate) async fn share(&self, catch_up: impl Future<Output = ()>) {
        let asked = Instant::now();
        let mut last_began = self.last_began.lock().await;
        if last_began.is_some_and(|began| began > asked) {
            return;
        }
        sleep(PAUSE).await;
        let began = Instant::now();
        catch_up.await;
        *last_began = Some(began);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test]
    async fn concurrent_requests_share_a_catch_up_and_a_later_one_gets_its_own() {
        let shared = SharedCatchUp::default();
        let count = Cell::new(0);
        let request = || shared.share(async { count.set(count.get() + 1) });
        tokio::join!(request(), request(), request());
        assert_eq!(count.get(), 1);
        request().await;
        assert_eq!(count.get(), 2);
    }
}
