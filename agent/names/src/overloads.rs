//! Counts the queries that the responder rejects under overload, in a file that the agent reads.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, BufReader, Read as _},
    net::Ipv4Addr,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use crate::zone::replace_file;

const FILE: &str = "overloads";
const NEW_FILE: &str = "overloads.new";
const MAX_CLIENTS: usize = 1024;
const MAX_FILE_BYTES: u64 = 64 << 10;
const WRITE_INTERVAL: Duration = Duration::from_secs(1);

/// Returns how many queries of each client the responder in `dir` has rejected since it started. The keys are
/// those of [`crate::Zone::clients`], and 127.0.0.1 stands for all other programs on the node.
///
/// The numbers lag by up to a second. Only the 1,024 most recently rejected clients are listed, so a number
/// can start again from zero, as all do when the responder restarts.
pub fn overloads(dir: &Path) -> BTreeMap<Ipv4Addr, u64> {
    let Ok(file) = File::open(dir.join(FILE)) else { return BTreeMap::new() };
    serde_json::from_reader(BufReader::new(file.take(MAX_FILE_BYTES))).unwrap_or_default()
}

pub(crate) struct Overloads {
    dir: PathBuf,
    clients: BTreeMap<Ipv4Addr, Rejections>,
    changed: bool,
    earliest_write: Instant,
}

struct Rejections {
    count: u64,
    last: Instant,
}

impl Overloads {
    /// Discards the numbers of the previous responder.
    pub(crate) fn new(dir: &Path, now: Instant) -> Overloads {
        // There is usually no file.
        let _ = fs::remove_file(dir.join(FILE));
        Overloads { dir: dir.to_path_buf(), clients: BTreeMap::new(), changed: false, earliest_write: now }
    }

    pub(crate) fn count(&mut self, client: Ipv4Addr, now: Instant) {
        let count = self.clients.get(&client).map_or(0, |it| it.count) + 1;
        self.clients.insert(client, Rejections { count, last: now });
        if self.clients.len() > MAX_CLIENTS
            && let Some((&oldest, _)) = self.clients.iter().min_by_key(|(_, it)| it.last)
        {
            self.clients.remove(&oldest);
        }
        self.changed = true;
    }

    pub(crate) fn next_write(&self) -> Option<Instant> {
        self.changed.then_some(self.earliest_write)
    }

    /// Writes the file if it is due. A failed write is retried a second later.
    pub(crate) fn write_if_due(&mut self, now: Instant) {
        if self.next_write().is_some_and(|due| now >= due) {
            self.changed = self.write().is_err();
            self.earliest_write = now + WRITE_INTERVAL;
        }
    }

    fn write(&self) -> io::Result<()> {
        let counts: BTreeMap<_, _> = self.clients.iter().map(|(client, it)| (client, it.count)).collect();
        let new = self.dir.join(NEW_FILE);
        fs::write(&new, serde_json::to_vec(&counts)?)?;
        replace_file(&new, &self.dir.join(FILE))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_file_is_bounded_and_written_at_most_once_a_second() {
        let dir = tempfile::tempdir().unwrap();
        let now = Instant::now();
        let mut counter = Overloads::new(dir.path(), now);
        for _ in 0..2 {
            counter.count(Ipv4Addr::LOCALHOST, now);
            counter.write_if_due(now);
            assert_eq!(overloads(dir.path()), [(Ipv4Addr::LOCALHOST, 1)].into());
        }
        counter.write_if_due(now + WRITE_INTERVAL);
        assert_eq!(overloads(dir.path()), [(Ipv4Addr::LOCALHOST, 2)].into());
        assert_eq!(counter.next_write(), None);
        (0..1100).for_each(|client| counter.count(Ipv4Addr::from_bits(client), now));
        counter.write_if_due(now + 2 * WRITE_INTERVAL);
        assert_eq!(overloads(dir.path()).len(), MAX_CLIENTS);
        Overloads::new(dir.path(), now);
        assert!(overloads(dir.path()).is_empty());
    }
}
