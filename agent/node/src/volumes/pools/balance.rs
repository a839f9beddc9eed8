//! Keeps the free space of all pools together below the free space of the disk.
//!
//! The ceilings may add up to more than the disk. A pool that is a project then gets a lower limit. A pool in an image
//! has a ballast: a file whose blocks are allocated but never written. It takes space in the pool and none on the disk.
//! A tenant can use only the rest, however fast they write, and also while no agent runs. A lowered ceiling is enforced
//! in the same way.

use std::{
    fs::File,
    io,
    os::{fd::AsRawFd as _, unix::fs::MetadataExt as _},
};

use host::{private_files, sync::locked};
use model::{
    ceilings::{CeilingUse, NodeCeilings},
    obstacle::format_amount,
    resources::DISK,
};
use nix::{
    errno::Errno,
    fcntl::{FallocateFlags, fallocate},
    sys::statvfs::{fstatvfs, statvfs},
};
use oci::{
    quota::project::{Amount, Project, promised_outside_pools},
    sized_dir::SizedDir,
};
use oci_image::disk;

use super::{Volumes, ceiling_of};

pub(super) const BALLAST_FILE: &str = ".ballast";
/// Tenants leave the disk's size divided by this free, up to `MAX_KEPT_FREE`.
const KEPT_FREE_DIVISOR: u64 = 10;
const MAX_KEPT_FREE: u64 = 4 << 30;
/// A pool with fewer free bytes or inodes than these counts as full.
const FULL_BYTES: u64 = 1 << 20;
const FULL_INODES: u64 = 16;
/// The ballast is changed in multiples of this many bytes.
const STEP_BYTES: u64 = 64 << 10;

/// A pool that has no space or no inodes left.
pub(crate) struct FullPool {
    pub(crate) owner: String,
    pub(crate) resource: &'static str,
    pub(crate) limit: String,
}

/// The bytes or the inodes of a pool. `used` excludes the ballast.
#[derive(Debug, Clone, Copy, Default)]
struct Usage {
    ceiling: u64,
    used: u64,
    free: u64,
    ballast: u64,
    /// What the pool takes on the disk. `used` is larger if the tenant has allocated blocks without writing them.
    on_disk: u64,
}

impl Usage {
    fn without_ballast(ceiling: u64, used: u64, on_disk: u64) -> Usage {
        Usage { ceiling, used, free: ceiling.saturating_sub(used), ballast: 0, on_disk }
    }

    /// What the tenant has allocated, but not written yet.
    fn unwritten(&self) -> u64 {
        self.used.saturating_sub(self.on_disk)
    }

    /// The free space that the pool would have on an empty disk.
    fn wanted(&self) -> u64 {
        self.ceiling.saturating_sub(self.used).min(self.free + self.ballast)
    }
}

/// Returns the most free space that any pool may have, so that all pools together can write at most `room` more bytes.
fn fair_share(room: u64, pools: &[Usage]) -> u64 {
    let promised: u64 = pools.iter().map(Usage::unwritten).sum();
    let mut left = room.saturating_sub(promised);
    let mut wishes: Vec<u64> = pools.iter().map(Usage::wanted).collect();
    wishes.sort_unstable();
    for (served, wish) in wishes.iter().enumerate() {
        let share = left / (wishes.len() - served) as u64;
        if *wish > share {
            return share;
        }
        left -= wish;
    }
    u64::MAX
}

/// How the free space of a pool is adjusted.
enum Control {
    Ballast(File),
    Quota(Project),
}

struct Measured {
    owner: String,
    control: Control,
    usage: Usage,
    inodes: Usage,
}

impl Measured {
    fn new(owner: &str, pool: &SizedDir) -> io::Result<Measured> {
        match pool.project() {
            Some(project) => Measured::of_project(owner, pool, project),
            None if pool.has_image() && !pool.is_offline() => Measured::of_image(owner, pool),
            None => Err(io::Error::other("the pool is not available")),
        }
    }

    fn of_project(owner: &str, pool: &SizedDir, project: Project) -> io::Result<Measured> {
        let ceiling = ceiling_of(pool).ok_or_else(|| io::Error::other("the pool's ceiling is unknown"))?;
        let ceiling = Amount::of_bytes(ceiling);
        let now = project.pool_usage()?;
        Ok(Measured {
            owner: owner.to_owned(),
            control: Control::Quota(project),
            usage: Usage::without_ballast(ceiling.bytes, now.committed.bytes, now.written.bytes),
            inodes: Usage::without_ballast(ceiling.inodes, now.committed.inodes, now.written.inodes),
        })
    }

    fn of_image(owner: &str, pool: &SizedDir) -> io::Result<Measured> {
        let ballast = private_files::open_file(&pool.path().join(BALLAST_FILE))?;
        let image = pool.image().metadata()?;
        let stat = fstatvfs(&ballast)?;
        let block = stat.fragment_size() as u64;
        let ballast_bytes = ballast.metadata()?.len();
        let taken = stat.blocks().saturating_sub(stat.blocks_free()) as u64 * block;
        let usage = Usage {
            ceiling: ceiling_of(pool).unwrap_or(image.len()),
            used: taken.saturating_sub(ballast_bytes),
            free: stat.blocks_available() as u64 * block,
            ballast: ballast_bytes,
            on_disk: image.blocks() * 512,
        };
        let files = stat.files() as u64;
        let inodes = Usage::without_ballast(files, files.saturating_sub(stat.files_available() as u64), 0);
        Ok(Measured { owner: owner.to_owned(), control: Control::Ballast(ballast), usage, inodes })
    }

    /// An image has inodes of its own.
    fn takes_inodes_of_disk(&self) -> bool {
        matches!(self.control, Control::Quota(_))
    }

    /// Leaves the pool as much free space as its ceiling allows, but at most `share`.
    fn limit(&self, share: Amount) -> io::Result<()> {
        match &self.control {
            Control::Ballast(ballast) => self.leave_free(ballast, self.usage.wanted().min(share.bytes)),
            Control::Quota(project) => project.limit_pool(Amount {
                bytes: self.usage.ceiling.min(self.usage.used.saturating_add(share.bytes)),
                inodes: self.inodes.ceiling.min(self.inodes.used.saturating_add(share.inodes)),
            }),
        }
    }

    /// Resizes the ballast so that the pool has `free` bytes left.
    fn leave_free(&self, ballast: &File, free: u64) -> io::Result<()> {
        let now = self.usage.ballast;
        let target = (now + self.usage.free).saturating_sub(free) / STEP_BYTES * STEP_BYTES;
        // Do not write to an idle pool for every small change of the disk's free space.
        if target.abs_diff(now) <= (free / 64).min(MAX_KEPT_FREE / 64) {
            return Ok(());
        }
        if target < now {
            return ballast.set_len(target);
        }
        match fallocate(ballast.as_raw_fd(), FallocateFlags::empty(), now as i64, (target - now) as i64) {
            // The tenant has written meanwhile, and the ballast has taken what was left.
            Ok(()) | Err(Errno::ENOSPC) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn fullness(&self, share: Amount) -> Option<FullPool> {
        let usage = &self.usage;
        let full = |resource, limit| Some(FullPool { owner: self.owner.clone(), resource, limit });
        if usage.wanted() < FULL_BYTES {
            full("disk space", format_amount(DISK, usage.ceiling))
        } else if share.bytes < FULL_BYTES {
            full("disk space", "the node's disk has no more room for tenants".to_owned())
        } else if self.inodes.free < FULL_INODES {
            full("files", self.inodes.ceiling.to_string())
        } else if self.takes_inodes_of_disk() && share.inodes < FULL_INODES {
            full("files", "the node's disk has no more inodes for tenants".to_owned())
        } else {
            None
        }
    }
}

impl Volumes {
    /// Returns what a tenant's pool holds and may hold. Performs blocking I/O.
    pub(crate) fn pool_use(&self, owner: &str, ceilings: NodeCeilings) -> io::Result<CeilingUse> {
        private_files::create_directory(&self.root)?;
        let limit = self.ceiling_bytes(Some(ceilings))?;
        let pool = self.pool(owner);
        if !pool.is_limited() {
            return Ok(CeilingUse { used: 0, limit });
        }
        let _balancing = locked(&self.locks.balancing);
        let guard = self.locks.of(pool.path()).try_read_owned();
        let measured = if guard.is_ok() { Measured::new(owner, &pool).ok() } else { None };
        let used = match measured {
            Some(measured) => measured.usage.used,
            None => pool.image().metadata().map_or(0, |image| image.blocks() * 512),
        };
        Ok(CeilingUse { used, limit })
    }

    /// Divides the disk's free space among the pools, and returns the pools that are full. Performs blocking I/O.
    pub(crate) fn balance_pools(&self) -> Vec<FullPool> {
        let _balancing = locked(&self.locks.balancing);
        let mut guards = Vec::new();
        let mut pools = Vec::new();
        for owner in self.pool_owners() {
            let pool = self.pool(&owner);
            let Ok(guard) = self.locks.of(pool.path()).try_read_owned() else { continue };
            guards.push(guard);
            // This fails if the pool is not mounted or has become read-only, and then it cannot take more space.
            pools.extend(Measured::new(&owner, &pool).ok());
        }
        let images = pools.iter().filter(|pool| matches!(pool.control, Control::Ballast(_)));
        disk::set_promised(&self.root, images.map(|pool| pool.usage.unwritten()).sum());
        let promised = promised_outside_pools(&self.root);
        // The disk is measured last, so that what is written meanwhile counts twice rather than not at all.
        let Some(size) = disk::size(&self.root) else { return Vec::new() };
        let Some(free) = disk::free(&self.root) else { return Vec::new() };
        let room = free.saturating_sub((size / KEPT_FREE_DIVISOR).min(MAX_KEPT_FREE));
        let usages: Vec<Usage> = pools.iter().map(|pool| pool.usage).collect();
        let share = Amount {
            bytes: fair_share(room.saturating_sub(promised), &usages),
            inodes: self.inode_share(&pools),
        };
        for pool in &pools {
            if let Err(error) = pool.limit(share) {
                tracing::debug!("cannot adjust the free disk space of {}: {error}", pool.owner);
            }
        }
        pools.iter().filter_map(|pool| pool.fullness(share)).collect()
    }

    /// Divides the disk's free inodes among the pools that are projects.
    fn inode_share(&self, pools: &[Measured]) -> u64 {
        let Ok(stat) = statvfs(&self.root) else { return u64::MAX };
        let room = stat.files_available().saturating_sub(stat.files() / KEPT_FREE_DIVISOR);
        let projects = pools.iter().filter(|pool| pool.takes_inodes_of_disk());
        let usages: Vec<Usage> = projects.map(|pool| pool.inodes).collect();
        fair_share(room, &usages)
    }

    /// The most data that an owner's pool can contain now, in bytes, or `None` if the owner has no pool. The caller
    /// must hold the pool. Performs blocking I/O.
    pub fn pool_capacity(&self, owner: &str) -> Option<u64> {
        let pool = self.pool(owner);
        let used = Measured::new(owner, &pool).map_or(0, |measured| measured.usage.used);
        ceiling_of(&pool).map(|ceiling| ceiling.max(used))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pool(used: u64, on_disk: u64) -> Usage {
        Usage { ceiling: 100, used, free: 100 - used, on_disk, ..Usage::default() }
    }

    #[test]
    fn pools_together_get_no_more_than_the_disk_has() {
        assert_eq!(fair_share(300, &[pool(0, 0); 3]), u64::MAX);
        assert_eq!(fair_share(300, &[pool(0, 0); 6]), 50);
        assert_eq!(fair_share(100, &[pool(0, 0), pool(90, 90)]), 90);
    }

    #[test]
    fn blocks_that_are_allocated_but_not_written_count_as_taken() {
        assert_eq!(fair_share(130, &[pool(100, 0), pool(0, 0)]), 30);
        assert_eq!(fair_share(50, &[pool(100, 0), pool(0, 0)]), 0);
    }

    #[test]
    fn a_pool_above_its_lowered_ceiling_gets_nothing_more() {
        assert_eq!(Usage { ceiling: 10, ..pool(40, 40) }.wanted(), 0);
    }
}
