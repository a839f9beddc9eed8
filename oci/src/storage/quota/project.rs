//! Directories that are projects: pools, and the volumes and layers that have a size.
//!
//! Projects do not nest. A pool therefore owns a block of ids: the first for its own files, and the others for its
//! *parts*, the sized directories in it. The size of each part is subtracted from the limit of the pool's own files.
//!
//! The file system holds all state. An id is in use for as long as an inode has it, so a deleted file that is still
//! open keeps counting against its pool.
//!
//! The kernel lets no process in a user namespace change a project. On ext4, `CAP_SYS_RESOURCE` overrides the limits,
//! so a process on the node must drop that capability before it writes a tenant's data.

use std::{
    fs::File,
    io::{self, ErrorKind},
    ops::Range,
    path::Path,
};

use oci_image::{disk, project_id::ProjectId};
use parking_lot::Mutex;

use super::{BLOCK, FIRST_PROJECT, Quotas, SET, quotactl, set_project};

/// The ids of sized directories outside of any pool.
const STANDALONE_IDS: Range<u32> = (FIRST_PROJECT / 4)..(FIRST_PROJECT / 2);
const POOL_IDS: Range<u32> = (FIRST_PROJECT / 2)..FIRST_PROJECT;
const IDS_PER_POOL: u32 = 4096;
/// The same ratio as in an image.
const BYTES_PER_INODE: u64 = 8192;
/// A part leaves this much of its pool free, so that its task can still start.
const KEPT_FREE_BYTES: u64 = 2 << 20;
/// A part gets at least this many inodes.
const MIN_INODES: u64 = 64;
/// `Q_GETNEXTQUOTA` reads the first project that has at least the given id.
const GET_NEXT: u32 = 0x0080_0009;

/// Serializes the allocation of ids and the changes of limits. No file data is read or written under this lock.
static CHANGING: Mutex<()> = Mutex::new(());

/// An amount of disk space.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Amount {
    pub bytes: u64,
    pub inodes: u64,
}

impl Amount {
    /// This many bytes, with the usual number of inodes.
    pub fn of_bytes(bytes: u64) -> Amount {
        Amount { bytes, inodes: (bytes / BYTES_PER_INODE).max(MIN_INODES) }
    }

    fn plus(self, other: Amount) -> Amount {
        Amount {
            bytes: self.bytes.saturating_add(other.bytes),
            inodes: self.inodes.saturating_add(other.inodes),
        }
    }

    fn minus(self, other: Amount) -> Amount {
        Amount {
            bytes: self.bytes.saturating_sub(other.bytes),
            inodes: self.inodes.saturating_sub(other.inodes),
        }
    }
}

/// What a pool and its parts use together.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PoolUsage {
    /// What the files take on the disk.
    pub written: Amount,
    /// Also includes the space that is still free in the parts.
    pub committed: Amount,
}

/// The kernel's `struct if_nextdqblk`. `struct if_dqblk` is the same, with padding in place of the id.
#[repr(C)]
#[derive(Debug, Clone, Copy, Default)]
struct Record {
    max_blocks: u64,
    soft_blocks: u64,
    bytes: u64,
    max_inodes: u64,
    soft_inodes: u64,
    inodes: u64,
    grace_times: [u64; 2],
    valid: u32,
    id: u32,
}

const _: () = assert!(size_of::<Record>() == 72);

impl Record {
    fn limit(&self) -> Amount {
        Amount { bytes: self.max_blocks.saturating_mul(BLOCK), inodes: self.max_inodes }
    }

    fn used(&self) -> Amount {
        Amount { bytes: self.bytes, inodes: self.inodes }
    }

    fn free(&self) -> Amount {
        self.limit().minus(self.used())
    }
}

/// The top directory of a project.
#[derive(Debug)]
pub struct Project {
    dir: File,
    id: u32,
}

impl Project {
    /// The project that begins at `path`, if there is one and the file system enforces its limits.
    pub fn at(path: &Path) -> Option<Project> {
        Project::beginning_at(path).filter(|_| Quotas::detect(path).is_some())
    }

    fn beginning_at(path: &Path) -> Option<Project> {
        let dir = File::open(path).ok()?;
        let id = ProjectId::of(&dir).ok()?.id;
        if !STANDALONE_IDS.contains(&id) && !POOL_IDS.contains(&id) {
            return None;
        }
        let above = ProjectId::of(&File::open(path.parent()?).ok()?).ok()?.id;
        (id != above).then_some(Project { dir, id })
    }

    /// Makes an empty directory a pool.
    pub fn create_pool(path: &Path, bytes: u64) -> io::Result<Project> {
        let dir = File::open(path)?;
        let _changing = CHANGING.lock();
        let id = unused_id(&records(&dir, POOL_IDS)?, POOL_IDS, IDS_PER_POOL)?;
        set_limit(&dir, id, Amount::of_bytes(bytes))?;
        set_project(&dir, id)?;
        Ok(Project { dir, id })
    }

    /// Gives an empty directory a size. If the directory is in a pool, the size is taken from that pool.
    pub fn create_sized(path: &Path, bytes: u64) -> io::Result<Project> {
        let dir = File::open(path)?;
        let ids = pool_of(ProjectId::of(&dir)?.id).map_or(STANDALONE_IDS, part_ids);
        let _changing = CHANGING.lock();
        let id = unused_id(&records(&dir, ids.clone())?, ids, 1)?;
        let project = Project { dir, id };
        set_limit(&project.dir, id, project.reserve(path, bytes)?)?;
        project.claim_directory()?;
        Ok(project)
    }

    /// The size of a sized directory in bytes.
    pub fn size(&self) -> io::Result<u64> {
        Ok(record(&self.dir, self.id)?.limit().bytes)
    }

    /// Changes the size of the sized directory at `path`. Its pool regains space at the next [`Project::limit_pool`].
    pub fn resize(&self, path: &Path, bytes: u64) -> io::Result<()> {
        let _changing = CHANGING.lock();
        let old = record(&self.dir, self.id)?.limit();
        let new = match bytes.saturating_sub(old.bytes) {
            0..BLOCK => Amount { bytes, ..old },
            more => old.plus(self.reserve(path, more)?),
        };
        set_limit(&self.dir, self.id, new)
    }

    /// Takes space for a sized directory from its pool, or checks that the disk has it. The caller holds the lock.
    fn reserve(&self, path: &Path, bytes: u64) -> io::Result<Amount> {
        let Some(pool) = pool_of(self.id) else {
            let room = path.parent().and_then(disk::room).unwrap_or(u64::MAX);
            let room = room.saturating_sub(promised_outside_pools(path));
            return if bytes <= room { Ok(Amount::of_bytes(bytes)) } else { Err(no_room(bytes, room)) };
        };
        let own = record(&self.dir, pool)?;
        let taken = part_of(own.free(), bytes)?;
        set_limit(&self.dir, pool, own.limit().minus(taken))?;
        Ok(taken)
    }

    /// Measures a pool.
    pub fn pool_usage(&self) -> io::Result<PoolUsage> {
        Ok(usage_of(self.id, &records(&self.dir, self.id..self.id + IDS_PER_POOL)?))
    }

    /// Limits a pool and its parts together. The parts keep their sizes.
    pub fn limit_pool(&self, total: Amount) -> io::Result<()> {
        let _changing = CHANGING.lock();
        let parts = usage_of(self.id, &records(&self.dir, part_ids(self.id))?);
        set_limit(&self.dir, self.id, total.minus(parts.committed))
    }

    /// Gives the top directory the project of `parent`. The kernel refuses to rename it otherwise, even within `parent`.
    pub(crate) fn yield_directory(&self, parent: &Path) -> io::Result<()> {
        ProjectId::of(&File::open(parent)?)?.assign(&self.dir)
    }

    /// Gives the top directory this project.
    pub(crate) fn claim_directory(&self) -> io::Result<()> {
        set_project(&self.dir, self.id)
    }
}

/// Ends the project that begins at `path`, if any. Its files can no longer grow, and count against their pool until
/// they are deleted. The directory can then be renamed.
pub fn retire(path: &Path) -> io::Result<()> {
    let Some(project) = Project::beginning_at(path) else { return Ok(()) };
    let _changing = CHANGING.lock();
    project.yield_directory(path.parent().unwrap_or(path))?;
    match Quotas::detect(path) {
        Some(_) => set_limit(&project.dir, project.id, Amount::default()),
        None => Ok(()),
    }
}

/// The bytes that sized directories outside of pools may still write to the file system of `path`.
pub fn promised_outside_pools(path: &Path) -> u64 {
    // This fails on a file system without project quotas, which has no such directories.
    let all = File::open(path).and_then(|dir| records(&dir, STANDALONE_IDS)).unwrap_or_default();
    all.iter().map(Record::free).fold(Amount::default(), Amount::plus).bytes
}

fn pool_of(id: u32) -> Option<u32> {
    POOL_IDS.contains(&id).then_some(id - id % IDS_PER_POOL)
}

fn part_ids(pool: u32) -> Range<u32> {
    (pool + 1)..(pool + IDS_PER_POOL)
}

/// Finds the first block of `count` ids that contains none of the sorted `used` projects.
fn unused_id(used: &[Record], ids: Range<u32>, count: u32) -> io::Result<u32> {
    let mut first = ids.start;
    for record in used {
        if (first..first + count).contains(&record.id) {
            first += count;
        }
    }
    if first < ids.end {
        return Ok(first);
    }
    Err(io::Error::other(format!("all {} project ids are in use; remove some volumes", ids.len())))
}

fn usage_of(pool: u32, projects: &[Record]) -> PoolUsage {
    let mut usage = PoolUsage::default();
    for project in projects {
        usage.written = usage.written.plus(project.used());
        usage.committed = usage.committed.plus(project.used());
        if project.id != pool {
            usage.committed = usage.committed.plus(project.free());
        }
    }
    usage
}

/// What a part of `bytes` takes from a pool's `free` space. If inodes are scarce, it gets a proportional share of them.
fn part_of(free: Amount, bytes: u64) -> io::Result<Amount> {
    let room = free.bytes.saturating_sub(KEPT_FREE_BYTES);
    if bytes > room {
        return Err(no_room(bytes, room));
    }
    let share = u128::from(free.inodes) * u128::from(bytes) / u128::from(free.bytes.max(1));
    let inodes = (share as u64).clamp(MIN_INODES, Amount::of_bytes(bytes).inodes);
    if inodes > free.inodes {
        return Err(io::Error::new(ErrorKind::StorageFull, "the owner has reached their limit of files"));
    }
    Ok(Amount { bytes, inodes })
}

pub(crate) fn no_room(bytes: u64, room: u64) -> io::Error {
    let why = format!("it needs {} MiB, but only {} MiB are available", bytes >> 20, room >> 20);
    io::Error::new(ErrorKind::StorageFull, why)
}

/// Reads the projects among `ids` that are in use, in ascending order.
fn records(on: &File, ids: Range<u32>) -> io::Result<Vec<Record>> {
    let mut all = Vec::new();
    let mut next = ids.start;
    while next < ids.end {
        let mut found = Record::default();
        match quotactl(on, GET_NEXT, next, (&raw mut found).cast()) {
            Err(error) if error.kind() == ErrorKind::NotFound => break,
            other => other?,
        }
        if found.id < ids.end && found.inodes > 0 {
            all.push(found);
        }
        next = found.id.saturating_add(1);
    }
    Ok(all)
}

fn record(on: &File, id: u32) -> io::Result<Record> {
    Ok(records(on, id..id + 1)?.pop().unwrap_or_default())
}

fn set_limit(on: &File, id: u32, limit: Amount) -> io::Result<()> {
    // 0 would mean no limit.
    let mut new = Record {
        max_blocks: (limit.bytes / BLOCK).max(1),
        max_inodes: limit.inodes.max(1),
        valid: libc::QIF_LIMITS,
        ..Record::default()
    };
    // Do not write to an idle disk.
    if record(on, id)?.limit() == new.limit() {
        return Ok(());
    }
    quotactl(on, SET, id, (&raw mut new).cast())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn project(id: u32, max_blocks: u64, blocks: u64) -> Record {
        Record { id, max_blocks, bytes: blocks * BLOCK, max_inodes: 10, inodes: 1, ..Record::default() }
    }

    #[test]
    fn a_part_counts_with_its_size_or_with_its_files_if_they_are_larger() {
        let usage = usage_of(8, &[project(8, 500, 3), project(9, 100, 20), project(10, 1, 40)]);
        assert_eq!(usage.written, Amount { bytes: 63 * BLOCK, inodes: 3 });
        assert_eq!(usage.committed, Amount { bytes: 143 * BLOCK, inodes: 21 });
    }

    #[test]
    fn the_ids_of_a_pool_are_not_reused_while_a_part_has_files() {
        let used = [8, 9, 14, 20].map(|id| project(id, 1, 1));
        assert_eq!(unused_id(&used, 8..24, 4).unwrap(), 16);
        assert_eq!(unused_id(&used, 8..24, 1).unwrap(), 10);
        assert!(unused_id(&used, 8..16, 4).is_err());
    }

    #[test]
    fn a_part_takes_no_more_than_its_pool_has() {
        let free = Amount::of_bytes(64 << 20);
        assert_eq!(part_of(free, 16 << 20).unwrap(), Amount::of_bytes(16 << 20));
        assert_eq!(part_of(Amount { inodes: 400, ..free }, 16 << 20).unwrap().inodes, 100);
        assert!(part_of(free, 64 << 20).is_err());
        assert!(part_of(Amount { inodes: 3, ..free }, 16 << 20).is_err());
    }
}
