//! Allows only one transfer of a blob at a time. Two images may need the same blob, and a new fetch may
//! follow a cancelled one.

use std::sync::{Arc, Weak};

use oci_image::digest::Digest;
use tokio::{
    sync::{Mutex, OwnedMutexGuard},
    task::{JoinError, spawn_blocking},
};

use crate::{Images, locked};

/// Held during the transfer of a blob.
pub(super) struct BlobLock(Arc<OwnedMutexGuard<()>>);

impl BlobLock {
    /// Runs blocking work on the blob's file. Such work continues when its transfer is cancelled, so it holds the lock too.
    /// Otherwise the next transfer would find the partial blob in use, and begin at byte 0.
    pub(super) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        let guard = self.0.clone();
        // The result may own the file, so it is dropped first.
        spawn_blocking(move || (work(), guard)).await.map(|(result, _)| result)
    }
}

impl Images {
    /// Waits until no other transfer uses the blob.
    pub(super) async fn lock_blob(&self, blob: Digest) -> BlobLock {
        let lock: Arc<Mutex<()>> = {
            let mut locks = locked(&self.0.blob_locks);
            locks.retain(|_, lock| lock.strong_count() > 0);
            let lock = locks.get(&blob).and_then(Weak::upgrade).unwrap_or_default();
            locks.insert(blob, Arc::downgrade(&lock));
            lock
        };
        BlobLock(Arc::new(lock.lock_owned().await))
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn a_cancelled_transfer_holds_the_lock_until_its_write_ends() {
        let mutex = Arc::new(Mutex::new(()));
        let lock = BlobLock(Arc::new(mutex.clone().lock_owned().await));
        let (begin, begun) = oneshot::channel();
        let (end, ended) = oneshot::channel::<()>();
        let write = move || (begin.send(()), ended.blocking_recv());
        let transfer = tokio::spawn(async move { lock.blocking(write).await });
        assert!(begun.await.is_ok());
        transfer.abort();
        assert!(transfer.await.is_err_and(|error| error.is_cancelled()));
        assert!(mutex.try_lock().is_err());
        drop(end);
        drop(mutex.lock().await);
    }
}
