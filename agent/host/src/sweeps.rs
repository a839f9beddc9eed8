//! Runs recurring work on directories, such as measuring or deleting files, with one thread for each directory. One
//! owner's millions of files then delay neither the other owners nor the loop that asks for the work.

use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, mpsc},
    thread,
    time::Duration,
};

use crate::sync::locked;

type Work = Box<dyn FnOnce() + Send>;

/// One kind of recurring work. Clones share their threads.
#[derive(Clone, Default)]
pub struct Sweeps {
    /// The directories that have a thread, each with the work that the thread does next.
    busy: Arc<Mutex<BTreeMap<PathBuf, Option<Work>>>>,
}

impl Sweeps {
    /// Calls `sweep` with the input of each directory, and blocks until those calls return or `timeout` has passed.
    ///
    /// If a directory is still busy with an earlier round, its call follows later and is not waited for. A newer round
    /// replaces a call that has not begun, so each round must cover everything that is left to do.
    pub fn run<T: Send + 'static>(
        &self,
        inputs: BTreeMap<PathBuf, T>,
        timeout: Duration,
        sweep: impl FnOnce(T) + Clone + Send + 'static,
    ) {
        let (running, finished) = mpsc::channel::<()>();
        for (dir, input) in inputs {
            let sweep = sweep.clone();
            let work: Work = Box::new(move || sweep(input));
            if locked(&self.busy).insert(dir.clone(), Some(work)).is_some() {
                continue;
            }
            let sweeps = self.clone();
            let own_dir = dir.clone();
            let running = running.clone();
            let spawned = thread::Builder::new().spawn(move || {
                while let Some(work) = sweeps.take_work(&own_dir) {
                    // A panic has been printed, and must not leave the directory busy forever.
                    let _ = catch_unwind(AssertUnwindSafe(work));
                }
                drop(running);
            });
            if let Err(error) = spawned {
                tracing::warn!("cannot start a thread for {}: {error}", dir.display());
                locked(&self.busy).remove(&dir);
            }
        }
        drop(running);
        // Nothing is ever sent. The channel closes when the last thread ends.
        let _ = finished.recv_timeout(timeout);
    }

    /// Returns the next work for a directory, or marks the directory as idle.
    fn take_work(&self, dir: &Path) -> Option<Work> {
        let mut busy = locked(&self.busy);
        let work = busy.get_mut(dir)?.take();
        if work.is_none() {
            busy.remove(dir);
        }
        work
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn a_busy_directory_delays_no_other_and_catches_up_with_the_newest_round() {
        let sweeps = Sweeps::default();
        let barrier = Arc::new(Barrier::new(2));
        let slow = BTreeMap::from([(PathBuf::from("eve"), barrier.clone())]);
        sweeps.run(slow, Duration::ZERO, |barrier: Arc<Barrier>| {
            barrier.wait();
            barrier.wait();
        });
        barrier.wait();

        let (sender, swept) = mpsc::channel::<String>();
        for round in 1..=2 {
            let inputs = ["ann", "eve"].map(|owner| (PathBuf::from(owner), format!("{owner} {round}")));
            let sender = sender.clone();
            sweeps.run(BTreeMap::from(inputs), Duration::MAX, move |text| sender.send(text).unwrap());
        }
        assert_eq!(swept.try_iter().collect::<Vec<_>>(), ["ann 1", "ann 2"]);
        barrier.wait();
        assert_eq!(swept.recv().unwrap(), "eve 2");
    }
}
