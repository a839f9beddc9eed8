//! Keeps the work for one owner from delaying the work for others. Each owner has a *lane* with its own queue and
//! its own threads. The runtime's blocking threads are not used, because the ledger needs them for its writes.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex, Weak},
};

use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore},
};

use crate::{own_thread::in_own_thread, sync::locked};

/// One shared value for each key, kept only while it is in use.
#[derive(Debug)]
pub struct PerKey<T>(Mutex<BTreeMap<String, Weak<T>>>);

impl<T> Default for PerKey<T> {
    fn default() -> Self {
        PerKey(Mutex::default())
    }
}

impl<T> PerKey<T> {
    /// Returns the key's value, and creates it if nobody holds one.
    pub fn get(&self, key: &str, create: impl FnOnce() -> T) -> Arc<T> {
        let mut all = locked(&self.0);
        if let Some(known) = all.get(key).and_then(Weak::upgrade) {
            return known;
        }
        all.retain(|_, value| value.strong_count() > 0);
        let value = Arc::new(create());
        all.insert(key.to_owned(), Arc::downgrade(&value));
        value
    }
}

/// Limits one kind of work to `WIDTH` concurrent operations for each key, which is usually an owner.
#[derive(Debug, Default)]
pub struct Lanes<const WIDTH: usize>(PerKey<Semaphore>);

/// A place in a lane. Dropping it lets the next operation in.
#[derive(Debug)]
pub struct Place {
    _permit: Option<OwnedSemaphorePermit>,
}

impl<const WIDTH: usize> Lanes<WIDTH> {
    pub const fn new() -> Self {
        Lanes(PerKey(Mutex::new(BTreeMap::new())))
    }

    /// Waits for a place in the key's lane.
    pub async fn enter(&self, key: &str) -> Place {
        let lane = self.0.get(key, || Semaphore::new(WIDTH));
        // Acquiring fails only if the semaphore is closed, which never happens.
        Place { _permit: lane.acquire_owned().await.ok() }
    }

    /// Runs blocking `work` in the key's lane. If the future is dropped, waiting work never starts, and running
    /// work keeps its place until it ends.
    ///
    /// # Errors
    /// Fails if no thread can be created, or if `work` panics.
    pub async fn run<T: Send + 'static>(
        &self,
        key: &str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let place = self.enter(key).await;
        let runtime = Handle::current();
        let work = move || {
            let _place = place;
            let _runtime = runtime.enter();
            work()
        };
        in_own_thread(work).await
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::{sync::mpsc, time::Duration};

    use tokio::{sync::oneshot, time::timeout};

    use super::*;

    #[tokio::test]
    async fn abandoned_work_keeps_its_place_and_delays_only_its_own_lane() {
        let lanes = Lanes::<1>::new();
        let (start, started) = oneshot::channel::<()>();
        let (release, released) = mpsc::channel::<()>();
        let work = move || {
            drop(start);
            released.recv()
        };
        tokio::select! {
            _ = lanes.run("eve", work) => panic!("the work was not released yet"),
            _ = started => {}
        }
        assert!(timeout(Duration::ZERO, lanes.enter("eve")).await.is_err());
        assert_eq!(lanes.run("ann", || 1).await.unwrap(), 1);
        drop(release);
        assert_eq!(lanes.run("eve", || 2).await.unwrap(), 2);
    }
}
