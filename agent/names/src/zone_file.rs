//! Reads the zone file. Only an index is kept in memory (about 24 bytes per job and 8 per task), and entries
//! are read on demand.

use std::{
    fs::{self, File},
    hash::{BuildHasher, RandomState},
    io::{self, BufRead, BufReader, Read},
    net::Ipv4Addr,
    os::unix::fs::{FileExt, MetadataExt},
    path::{Path, PathBuf},
};

use serde::Deserialize;
use surprise::Surprise;
use sys::syslog;

use crate::zone::{Header, JobEntry, ZONE_FILE, Zone};

/// The maximum size of a zone file. 100,000 tasks take 6 MiB.
const MAX_ZONE_BYTES: u64 = 64 << 20;

/// The zone file, which is reloaded when the agent replaces it.
pub(crate) struct ZoneFile {
    path: PathBuf,
    /// Identifies the file that was read last, even if it was invalid.
    read: FileId,
    zone: OpenZone,
}

/// The inode, the size, and the time of the last change.
type FileId = (u64, u64, (i64, i64));

/// A complete zone. The agent never writes into it: it replaces the file.
pub(crate) struct OpenZone {
    /// Everything but the jobs.
    pub(crate) header: Zone,
    file: File,
    hasher: RandomState,
    /// Sorted by the hash of owner and name.
    jobs: Vec<Line>,
    /// The sorted addresses of services and tasks, each with the start of its job's line.
    addresses: Vec<(Ipv4Addr, u32)>,
}

struct Line {
    hash: u64,
    start: u32,
    length: u32,
}

/// The fields of a line that the index needs.
#[derive(Deserialize)]
struct Key<'a> {
    owner: &'a str,
    name: &'a str,
    address: Ipv4Addr,
    #[serde(default)]
    tasks: Vec<TaskKey>,
}

#[derive(Deserialize)]
struct TaskKey {
    address: Ipv4Addr,
}

impl Zone {
    /// Returns whether `dir` contains a valid zone. A power loss can leave a truncated one.
    pub fn is_readable(dir: &Path) -> bool {
        ZoneFile::open(dir).is_ok()
    }
}

impl ZoneFile {
    pub(crate) fn open(dir: &Path) -> io::Result<ZoneFile> {
        let path = dir.join(ZONE_FILE);
        Ok(ZoneFile { read: file_id(&path)?, zone: OpenZone::open(&path)?, path })
    }

    /// Returns the current zone. If the file is missing or corrupt, keeps using the previous one.
    pub(crate) fn current(&mut self) -> &OpenZone {
        if let Ok(id) = file_id(&self.path)
            && id != self.read
        {
            static UNREADABLE: Surprise = Surprise::new(syslog::warn);
            match OpenZone::open(&self.path) {
                Ok(zone) => self.zone = zone,
                Err(error) => {
                    UNREADABLE.warn(format_args!("cannot read the new zone, so the old one stays: {error}"))
                }
            }
            self.read = id;
        }
        &self.zone
    }
}

fn file_id(path: &Path) -> io::Result<FileId> {
    fs::metadata(path).map(|meta| (meta.ino(), meta.size(), (meta.mtime(), meta.mtime_nsec())))
}

impl OpenZone {
    fn open(path: &Path) -> io::Result<OpenZone> {
        let file = File::open(path)?;
        let size = file.metadata()?.len();
        if size > MAX_ZONE_BYTES {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let mut reader = BufReader::new(file.take(size));
        let mut line = Vec::new();
        let mut start = reader.read_until(b'\n', &mut line)?;
        let header: Header<Zone> = serde_json::from_slice(&line)?;
        // The smallest line has more than 32 bytes.
        let expected = header.jobs.min(size as usize / 32);
        let hasher = RandomState::new();
        let mut jobs = Vec::with_capacity(expected);
        let mut addresses = Vec::with_capacity(expected);
        loop {
            line.clear();
            let length @ 1.. = reader.read_until(b'\n', &mut line)? else { break };
            let key: Key = serde_json::from_slice(&line)?;
            let hash = hasher.hash_one((key.owner, key.name));
            addresses.push((key.address, start as u32));
            addresses.extend(key.tasks.iter().map(|task| (task.address, start as u32)));
            jobs.push(Line { hash, start: start as u32, length: length as u32 });
            start += length;
        }
        if jobs.len() != header.jobs {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        jobs.sort_unstable_by_key(|line| line.hash);
        addresses.sort_unstable();
        addresses.dedup_by_key(|(address, _)| *address);
        addresses.shrink_to_fit();
        let file = reader.into_inner().into_inner();
        Ok(OpenZone { header: header.zone, file, hasher, jobs, addresses })
    }

    pub(crate) fn job(&self, owner: &str, name: &str) -> io::Result<Option<JobEntry>> {
        let hash = self.hasher.hash_one((owner, name));
        let first = self.jobs.partition_point(|line| line.hash < hash);
        for line in self.jobs[first..].iter().take_while(|line| line.hash == hash) {
            let job = self.read(line)?;
            if job.owner == owner && job.name == name {
                return Ok(Some(job));
            }
        }
        Ok(None)
    }

    /// Returns the first job that has this service address, or a task at this address.
    pub(crate) fn job_at(&self, address: Ipv4Addr) -> io::Result<Option<JobEntry>> {
        let found = self.addresses.binary_search_by_key(&address, |(at, _)| *at);
        let line =
            found.ok().and_then(|index| self.jobs.iter().find(|line| line.start == self.addresses[index].1));
        line.map(|line| self.read(line)).transpose()
    }

    fn read(&self, line: &Line) -> io::Result<JobEntry> {
        let mut text = vec![0; line.length as usize];
        self.file.read_exact_at(&mut text, line.start.into())?;
        let mut job: JobEntry = serde_json::from_slice(&text)?;
        // `Zone::write` makes the file read-only if it cannot replace it.
        if !job.ready.is_empty() && self.file.metadata()?.permissions().readonly() {
            job.ready.clear();
        }
        Ok(job)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::zone::TaskEntry;

    /// Agent and responder may be of different versions: new fields are optional.
    const ZONE: &str = r#"{"cell":"prod","suffix":"covey.internal","clients":{"127.77.0.1":"ann"},"jobs":2}
{"owner":"ann","name":"db","address":"240.9.0.2"}
{"owner":"bob","name":"db","address":"240.9.0.1","tasks":[{"index":3,"address":"10.77.0.1","ports":{"http":20000}}]}
"#;

    #[test]
    fn the_format_of_the_file_is_stable() {
        let dir = tempfile::tempdir().unwrap();
        let task = TaskEntry {
            index: 3,
            address: Ipv4Addr::new(10, 77, 0, 1),
            ports: [("http".to_string(), 20_000)].into(),
        };
        let job = |owner: &str, last, tasks| JobEntry {
            owner: owner.into(),
            name: "db".into(),
            address: Ipv4Addr::new(240, 9, 0, last),
            tasks,
            ready: Vec::new(),
            canary: None,
        };
        let zone = Zone {
            cell: "prod".into(),
            suffix: "covey.internal".into(),
            clients: [(Ipv4Addr::new(127, 77, 0, 1), "ann".to_string())].into(),
            internal: [].into(),
            servers: [].into(),
            sites: None,
            stacks: Vec::new(),
            jobs: vec![job("ann", 2, vec![]), job("bob", 1, vec![task])],
        };
        zone.write(dir.path()).unwrap();
        assert_eq!(fs::read_to_string(dir.path().join(ZONE_FILE)).unwrap(), ZONE);

        let mut file = ZoneFile::open(dir.path()).unwrap();
        let found = file.current();
        assert_eq!(found.header.clients, zone.clients);
        assert_eq!(found.job("bob", "db").unwrap().as_ref(), Some(&zone.jobs[1]));
        assert_eq!(found.job("bob", "web").unwrap(), None);
        assert_eq!(found.job_at(Ipv4Addr::new(240, 9, 0, 2)).unwrap().as_ref(), Some(&zone.jobs[0]));
        assert_eq!(found.job_at(Ipv4Addr::new(240, 9, 0, 3)).unwrap(), None);
        assert_eq!(found.job_at(Ipv4Addr::new(10, 77, 0, 1)).unwrap().as_ref(), Some(&zone.jobs[1]));
    }

    #[test]
    fn a_zone_that_could_not_be_replaced_has_no_ready_tasks() {
        let dir = tempfile::tempdir().unwrap();
        let ready = r#""ready":[{"address":"10.77.0.1","version":1,"ports":{"80":20000}}],"tasks""#;
        fs::write(dir.path().join(ZONE_FILE), ZONE.replace(r#""tasks""#, ready)).unwrap();
        let mut file = ZoneFile::open(dir.path()).unwrap();
        assert_eq!(file.current().job("bob", "db").unwrap().unwrap().ready.len(), 1);
        fs::create_dir(dir.path().join("zone.new")).unwrap();
        assert!(Zone::default().write(dir.path()).is_err());
        assert!(file.current().job("bob", "db").unwrap().unwrap().ready.is_empty());
    }

    #[test]
    fn a_write_after_an_interrupted_one_does_not_change_the_open_zone() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(ZONE_FILE);
        let left = dir.path().join("zone.new");
        fs::write(&left, ZONE).unwrap();
        fs::write(&path, ZONE).unwrap();
        let open = OpenZone::open(&left).unwrap();
        Zone { cell: "lab".into(), suffix: "covey".into(), ..Zone::default() }.write(dir.path()).unwrap();
        assert!(open.job("bob", "db").unwrap().is_some() && !left.exists());
        assert_eq!(OpenZone::open(&path).unwrap().job("bob", "db").unwrap(), None);
    }
}
