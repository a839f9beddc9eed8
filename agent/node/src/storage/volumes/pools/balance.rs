//! Keeps the free space of all pools together below the free space of the disk.
//!
//! The ceilings may add up to more than the disk. A pool that is a project then gets a lower limit. A pool in an image
//! has a ballast: a file whose blocks are allocated but never written. It takes space in the pool and none on the disk.
//! A tenant can use only the rest, however fast they write, and also while no agent runs. A lowered ceiling is enforced
//! in the same way.
//!
//! Reading or writing a busy pool can take any time. So no file in a pool is looked up under the shared lock: the division
//! uses the kernel's counters and the recorded size of each ballast. Each ballast is resized by its own thread, and space
//! goes to another pool only after a ballast has really taken it.

use std::{
    collections::BTreeMap,
    fs::File,
    io,
    os::unix::fs::MetadataExt as _,
    panic::{AssertUnwindSafe, catch_unwind},
    path::PathBuf,
    thread,
    time::{Duration, Instant},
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
    sys::statvfs::statvfs,
};
use oci::storage::{
    quota::project::{Amount, Project, promised_outside_pools},
    sized_dir::SizedDir,
};
use oci_image::disk;
use sys::os::{fd_path, if_found};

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
/// After this time, nobody but its owner waits for a resize, and the other pools share the space that is left.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The resizes in progress and their results, by the path of the pool.
#[derive(Debug, Default)]
pub(in crate::storage::volumes) struct Resizes {
    running: BTreeMap<PathBuf, Resize>,
    ballasts: BTreeMap<PathBuf, Ballast>,
}

impl Resizes {
    /// Keeps the reading that began last. Each resize ends with a reading, which so replaces all that overlapped it.
    fn record(&mut self, pool: &SizedDir, ballast: Ballast) {
        if self.ballasts.get(pool.path()).is_none_or(|known| known.read_at <= ballast.read_at) {
            self.ballasts.insert(pool.path().to_owned(), ballast);
        }
    }
}

/// A reading of a ballast's size.
#[derive(Debug, Clone, Copy)]
struct Ballast {
    /// `None` if the pool has no ballast yet.
    bytes: Option<u64>,
    read_at: Instant,
}

/// A pool's counters disagree while its ballast changes, so this record stands in for them.
#[derive(Debug, Clone, Copy)]
struct Resize {
    /// The usage before or after the resize, whichever has more free space.
    usage: Usage,
    inodes: Usage,
    /// A pool gets its first ballast before any task can write to it.
    is_first: bool,
    began: Instant,
}

impl Resize {
    fn is_stalled(&self) -> bool {
        self.began.elapsed() >= STALL_TIMEOUT
    }
}

/// The result of dividing the disk once.
#[derive(Default)]
struct Division {
    full: Vec<FullPool>,
    /// What a pool gets depends on other pools giving up space.
    is_contended: bool,
}

/// A pool that has no space or no inodes left.
pub(crate) struct FullPool {
    pub(crate) owner: String,
    pub(crate) resource: &'static str,
    pub(crate) limit: String,
    /// The option that raises the limit, or `None` if the disk itself is full.
    pub(crate) option: Option<&'static str>,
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

    /// The size of the ballast that leaves the pool `free` bytes.
    fn ballast_for(&self, free: u64) -> u64 {
        let target = (self.ballast + self.free).saturating_sub(free) / STEP_BYTES * STEP_BYTES;
        // Do not write to an idle pool for every small change of the disk's free space.
        let is_close = target.abs_diff(self.ballast) <= (free / 64).min(MAX_KEPT_FREE / 64);
        if is_close { self.ballast } else { target }
    }

    /// Updates an older measurement from the space that the image takes now.
    fn with_on_disk(self, on_disk: u64) -> Usage {
        let written = on_disk.saturating_sub(self.used.max(self.on_disk)).min(self.free);
        Usage { used: self.used + written, free: self.free - written, on_disk, ..self }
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

/// How the free bytes of the disk are divided.
struct Plan {
    share: u64,
    /// The free space that each pool may be given now.
    free: Vec<u64>,
    is_contended: bool,
}

/// Divides `room`. A pool in an image gains only space that no other pool can still write to.
fn plan(room: u64, pools: &[Measured]) -> Plan {
    let mut shared = room;
    let mut adjustable = Vec::new();
    for pool in pools {
        if matches!(pool.control, Control::Resizing { keeps_space: true }) {
            shared = shared.saturating_sub(pool.usage.unwritten() + pool.usage.free);
        } else {
            adjustable.push(pool.usage);
        }
    }
    let share = fair_share(shared, &adjustable);
    let held = |pool: &Measured| match pool.control {
        Control::Quota(_) => pool.usage.wanted().min(share),
        Control::Ballast { .. } | Control::Resizing { .. } => pool.usage.free,
    };
    let taken: u64 = pools.iter().map(|pool| pool.usage.unwritten() + held(pool)).sum();
    let mut spare = room.saturating_sub(taken);
    let mut plan = Plan { share, free: Vec::new(), is_contended: taken > room };
    for pool in pools {
        let due = match pool.control {
            Control::Resizing { .. } => held(pool),
            Control::Ballast { .. } | Control::Quota(_) => pool.usage.wanted().min(share),
        };
        let free = due.min(held(pool).saturating_add(spare));
        spare -= free.saturating_sub(held(pool));
        plan.is_contended |= free < due;
        plan.free.push(free);
    }
    plan
}

/// Creates or resizes a ballast. This blocks for as long as the pool accepts no writes.
fn resize_ballast(pool: &SizedDir, target: u64) -> io::Result<()> {
    // If the pool is unmounted meanwhile, the ballast must not end up on the node's disk.
    let root = File::open(pool.path())?;
    if root.metadata()?.dev() == pool.image().metadata()?.dev() || pool.is_offline() {
        return Err(io::Error::other("the pool is not mounted"));
    }
    let ballast = private_files::open_file(&PathBuf::from(fd_path(&root)).join(BALLAST_FILE))?;
    let now = ballast.metadata()?.len();
    if target <= now {
        return ballast.set_len(target);
    }
    match fallocate(&ballast, FallocateFlags::empty(), now as i64, (target - now) as i64) {
        // The tenant has written meanwhile, and the ballast has taken what was left.
        Ok(()) | Err(Errno::ENOSPC) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// How the free space of a pool is adjusted.
enum Control {
    Ballast { exists: bool },
    Resizing { keeps_space: bool },
    Quota(Project),
}

struct Measured {
    owner: String,
    control: Control,
    usage: Usage,
    inodes: Usage,
}

impl Measured {
    /// Looks up no file in an image, so it never waits for that file system's device.
    fn new(owner: &str, pool: &SizedDir, resizes: &Resizes) -> io::Result<Measured> {
        if let Some(resize) = resizes.running.get(pool.path()) {
            return Ok(Measured {
                owner: owner.to_owned(),
                control: Control::Resizing { keeps_space: resize.is_stalled() && !resize.is_first },
                usage: resize.usage.with_on_disk(pool.image().metadata()?.blocks() * 512),
                inodes: resize.inodes,
            });
        }
        match pool.project() {
            Some(project) => Measured::of_project(owner, pool, project),
            None if pool.has_image() && !pool.is_offline() => {
                let ballast = resizes.ballasts.get(pool.path());
                let ballast = ballast.ok_or_else(|| io::Error::other("the ballast's size is unknown"))?;
                Measured::of_image(owner, pool, ballast.bytes)
            }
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

    fn of_image(owner: &str, pool: &SizedDir, ballast: Option<u64>) -> io::Result<Measured> {
        let control = Control::Ballast { exists: ballast.is_some() };
        let image = pool.image().metadata()?;
        let stat = statvfs(pool.path())?;
        let block = stat.fragment_size() as u64;
        let ballast_bytes = ballast.unwrap_or(0);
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
        Ok(Measured { owner: owner.to_owned(), control, usage, inodes })
    }

    /// An image has inodes of its own.
    fn takes_inodes_of_disk(&self) -> bool {
        matches!(self.control, Control::Quota(_))
    }

    /// The limit of a project: as much as its ceiling allows, but at most `share` more than it uses.
    fn quota(&self, share: Amount) -> Amount {
        Amount {
            bytes: self.usage.ceiling.min(self.usage.used.saturating_add(share.bytes)),
            inodes: self.inodes.ceiling.min(self.inodes.used.saturating_add(share.inodes)),
        }
    }

    /// The record of a resize of the ballast to `target` that begins now.
    fn resize_to(&self, target: u64) -> Resize {
        let released = self.usage.ballast.saturating_sub(target);
        Resize {
            usage: Usage {
                free: self.usage.free + released,
                ballast: self.usage.ballast - released,
                ..self.usage
            },
            inodes: self.inodes,
            is_first: matches!(self.control, Control::Ballast { exists: false }),
            began: Instant::now(),
        }
    }

    fn fullness(&self, share: Amount) -> Option<FullPool> {
        let usage = &self.usage;
        let full =
            |resource, limit, option| Some(FullPool { owner: self.owner.clone(), resource, limit, option });
        let raise = Some("node-disk=SIZE");
        if usage.wanted() < FULL_BYTES {
            full("disk space", format_amount(DISK, usage.ceiling), raise)
        } else if share.bytes < FULL_BYTES {
            full("disk space", "the node's disk has no more room for tenants".to_owned(), None)
        } else if self.inodes.free < FULL_INODES {
            full("files", self.inodes.ceiling.to_string(), raise)
        } else if self.takes_inodes_of_disk() && share.inodes < FULL_INODES {
            full("files", "the node's disk has no more inodes for tenants".to_owned(), None)
        } else {
            None
        }
    }
}

impl Volumes {
    /// Records the size of a pool's ballast, which can change when the pool is mounted or resized. This can wait for
    /// the pool, so it belongs in work for that pool's owner. Does nothing for a directory that is not a pool.
    pub(crate) fn read_ballast(&self, pool: &SizedDir) {
        if pool.path().parent() != Some(&*self.root) || pool.is_offline() {
            return;
        }
        if !pool.has_image() {
            locked(&self.locks.balancing).ballasts.remove(pool.path());
            return;
        }
        let read_at = Instant::now();
        let Ok(file) = if_found(pool.path().join(BALLAST_FILE).metadata()) else { return };
        // If the pool was unmounted meanwhile, the reading is that of the bare mount point.
        if !pool.is_offline() {
            let bytes = file.map(|file| file.len());
            locked(&self.locks.balancing).record(pool, Ballast { bytes, read_at });
        }
    }

    /// Returns what a tenant's pool and their copies of mirrored volumes hold, and may hold. Performs blocking I/O.
    pub(crate) fn pool_use(&self, owner: &str, ceilings: NodeCeilings) -> io::Result<CeilingUse> {
        let pool = self.use_without_mirrors(owner, ceilings)?;
        Ok(CeilingUse { used: pool.used.saturating_add(self.mirror_bytes(owner)), ..pool })
    }

    pub(crate) fn use_without_mirrors(&self, owner: &str, ceilings: NodeCeilings) -> io::Result<CeilingUse> {
        private_files::create_directory(&self.root)?;
        let limit = self.ceiling_bytes(Some(ceilings))?;
        let pool = self.pool(owner);
        if !pool.is_limited() {
            return Ok(CeilingUse { used: 0, limit });
        }
        let resizes = locked(&self.locks.balancing);
        let guard = self.locks.of(pool.path()).try_read_owned();
        let measured = if guard.is_ok() { Measured::new(owner, &pool, &resizes).ok() } else { None };
        let used = match measured {
            Some(measured) => measured.usage.used,
            None => pool.image().metadata().map_or(0, |image| image.blocks() * 512),
        };
        Ok(CeilingUse { used, limit })
    }

    /// Divides the disk's free space among the pools, and returns the pools that are full. Performs blocking I/O.
    pub(crate) fn balance_pools(&self) -> Vec<FullPool> {
        let division = self.divide();
        let has_waited = self.wait_for_responsive_pools();
        if has_waited && division.is_contended { self.divide().full } else { division.full }
    }

    /// Like [`Volumes::balance_pools`], but returns once `pool` has its share. It waits for other pools only if the
    /// disk is short of space, and then for at most `STALL_TIMEOUT`.
    pub(crate) fn balance_for(&self, pool: &SizedDir) {
        self.wait_for_resize(pool);
        self.read_ballast(pool);
        if self.divide().is_contended {
            self.wait_for_responsive_pools();
            self.wait_for_resize(pool);
            self.divide();
        }
        self.wait_for_resize(pool);
    }

    fn wait_for_resize(&self, pool: &SizedDir) {
        while locked(&self.locks.balancing).running.contains_key(pool.path()) {
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Waits until each resize that is in progress now has ended or stalled. Returns whether it had to wait.
    fn wait_for_responsive_pools(&self) -> bool {
        let now = Instant::now();
        let is_awaited = |resize: &Resize| resize.began <= now && !resize.is_stalled();
        let mut has_waited = false;
        while locked(&self.locks.balancing).running.values().any(is_awaited) {
            has_waited = true;
            thread::sleep(POLL_INTERVAL);
        }
        has_waited
    }

    /// Runs `work` in its own thread, and keeps `resize` on record until the work ends.
    fn start_resize(
        &self,
        resizes: &mut Resizes,
        pool: &SizedDir,
        resize: Resize,
        work: impl FnOnce(&SizedDir) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let locks = self.locks.clone();
        let own_pool = pool.clone();
        thread::Builder::new().spawn(move || {
            // A panic has been printed, and must not leave the pool busy forever.
            if let Ok(Err(error)) = catch_unwind(AssertUnwindSafe(|| work(&own_pool))) {
                tracing::debug!("cannot resize the ballast of {}: {error}", own_pool.path().display());
            }
            locked(&locks.balancing).running.remove(own_pool.path());
        })?;
        // The caller holds the lock, so the thread cannot remove the record before this.
        resizes.running.insert(pool.path().to_owned(), resize);
        Ok(())
    }

    /// Sets the limits of projects, and starts to resize the ballasts that need it.
    fn divide(&self) -> Division {
        let mut resizes = locked(&self.locks.balancing);
        let mut guards = Vec::new();
        let mut pools = Vec::new();
        for owner in self.pool_owners() {
            let pool = self.pool(&owner);
            let Ok(guard) = self.locks.of(pool.path()).try_read_owned() else { continue };
            // This fails if the pool is not mounted, and then it cannot take more space.
            let Ok(mut measured) = Measured::new(&owner, &pool, &resizes) else { continue };
            // The record of a resize has the lowered ceiling already. A project with a limit of 0 would be unlimited.
            if !matches!(measured.control, Control::Resizing { .. }) {
                let left = measured.usage.ceiling.saturating_sub(self.mirror_bytes(&owner));
                measured.usage.ceiling = left.max(STEP_BYTES);
            }
            guards.push(guard);
            pools.push(measured);
        }
        let images = pools.iter().filter(|pool| !matches!(pool.control, Control::Quota(_)));
        disk::set_promised(&self.root, images.map(|pool| pool.usage.unwritten()).sum());
        let promised = promised_outside_pools(&self.root);
        // The disk is measured last, so that what is written meanwhile counts twice rather than not at all.
        let Some(size) = disk::size(&self.root) else { return Division::default() };
        let Some(free) = disk::free(&self.root) else { return Division::default() };
        let room = free.saturating_sub((size / KEPT_FREE_DIVISOR).min(MAX_KEPT_FREE));
        let plan = plan(room.saturating_sub(promised), &pools);
        let share = Amount { bytes: plan.share, inodes: self.inode_share(&pools) };
        for ((pool, guard), free) in pools.iter().zip(guards).zip(&plan.free) {
            let target = pool.usage.ballast_for(*free);
            let adjusted = match &pool.control {
                Control::Quota(project) => project.limit_pool(pool.quota(share)),
                Control::Resizing { .. } => Ok(()),
                Control::Ballast { exists: true } if target == pool.usage.ballast => Ok(()),
                Control::Ballast { .. } => {
                    let volumes = self.clone();
                    let work = move |dir: &SizedDir| {
                        let _guard = guard;
                        let resized = resize_ballast(dir, target);
                        volumes.read_ballast(dir);
                        resized
                    };
                    self.start_resize(&mut resizes, &self.pool(&pool.owner), pool.resize_to(target), work)
                }
            };
            if let Err(error) = adjusted {
                tracing::debug!("cannot adjust the free disk space of {}: {error}", pool.owner);
            }
        }
        let full = pools.iter().filter_map(|pool| pool.fullness(share)).collect();
        Division { full, is_contended: plan.is_contended }
    }

    /// Divides the disk's free inodes among the pools that are projects.
    fn inode_share(&self, pools: &[Measured]) -> u64 {
        let Ok(stat) = statvfs(&self.root) else { return u64::MAX };
        let room = stat.files_available().saturating_sub(stat.files() / KEPT_FREE_DIVISOR);
        let projects = pools.iter().filter(|pool| pool.takes_inodes_of_disk());
        let usages: Vec<Usage> = projects.map(|pool| pool.inodes).collect();
        fair_share(room, &usages)
    }

    /// The most data that an owner's pool and mirrors can contain now, in bytes, or `None` if the owner has no pool. The caller
    /// must hold the pool. Performs blocking I/O.
    pub fn pool_capacity(&self, owner: &str) -> Option<u64> {
        let pool = self.pool(owner);
        let resizes = locked(&self.locks.balancing);
        let used = Measured::new(owner, &pool, &resizes).map_or(0, |measured| measured.usage.used);
        ceiling_of(&pool).map(|ceiling| ceiling.max(used.saturating_add(self.mirror_bytes(owner))))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::{fs, sync::mpsc};

    use super::*;

    fn pool(used: u64, on_disk: u64) -> Usage {
        Usage { ceiling: 100, used, free: 100 - used, on_disk, ..Usage::default() }
    }

    #[test]
    fn a_higher_limit_is_not_suggested_if_the_disk_itself_is_full() {
        let option = |used| {
            let usage = Usage::without_ballast(FULL_BYTES, used, used);
            let control = Control::Ballast { exists: true };
            let measured = Measured { owner: "ann".into(), control, usage, inodes: pool(0, 0) };
            measured.fullness(Amount { bytes: 0, inodes: 0 }).unwrap().option
        };
        assert_eq!(option(0), None);
        assert_eq!(option(FULL_BYTES), Some("node-disk=SIZE"));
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

    const IDLE: Control = Control::Ballast { exists: true };

    fn image(free: u64, control: Control) -> Measured {
        let usage = Usage { ceiling: 100, free, ballast: 100 - free, ..Usage::default() };
        Measured { owner: String::new(), control, usage, inodes: Usage::default() }
    }

    #[test]
    fn a_pool_gains_space_only_after_another_has_given_it_up() {
        assert_eq!(plan(100, &[image(90, IDLE), image(0, IDLE)]).free, [50, 10]);
        let shrinking = image(90, Control::Resizing { keeps_space: false });
        assert_eq!(plan(100, &[shrinking, image(0, IDLE)]).free, [90, 10]);
        assert_eq!(plan(100, &[image(50, IDLE), image(10, IDLE)]).free, [50, 50]);
    }

    #[test]
    fn the_other_pools_share_what_a_stalled_pool_leaves() {
        let stalled = image(80, Control::Resizing { keeps_space: true });
        assert_eq!(plan(120, &[stalled, image(40, IDLE), image(100, IDLE)]).free, [80, 20, 20]);
    }

    #[test]
    fn during_a_resize_a_pool_counts_with_all_that_it_may_still_write() {
        assert_eq!(image(50, IDLE).resize_to(90).usage.free, 50);
        let growing = image(50, IDLE).resize_to(20).usage;
        assert_eq!(growing.free, 80);
        assert_eq!(growing.with_on_disk(30).free, 50);
    }

    #[test]
    fn a_slow_reading_of_a_ballast_does_not_replace_a_later_reading() {
        let dir = tempfile::tempdir().unwrap();
        let pool = Volumes::new(dir.path().into()).pool("ann");
        let began = Instant::now();
        let mut resizes = Resizes::default();
        resizes.record(&pool, Ballast { bytes: Some(90), read_at: began + POLL_INTERVAL });
        resizes.record(&pool, Ballast { bytes: Some(50), read_at: began });
        assert_eq!(resizes.ballasts[pool.path()].bytes, Some(90));
    }

    #[test]
    fn a_resize_that_hangs_blocks_neither_the_balancing_nor_another_owner() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = Volumes::new(dir.path().into());
        let eve = volumes.pool("eve");
        fs::create_dir(eve.path()).unwrap();
        fs::write(eve.image(), "").unwrap();
        let resize = image(50, IDLE).resize_to(90);
        let (thaw, thawed) = mpsc::channel::<()>();
        let frozen = move |_: &SizedDir| thawed.recv().map_err(io::Error::other);
        volumes.start_resize(&mut locked(&volumes.locks.balancing), &eve, resize, frozen).unwrap();

        let ann = volumes.pool("ann");
        volumes.start_resize(&mut locked(&volumes.locks.balancing), &ann, resize, |_| Ok(())).unwrap();
        volumes.balance_for(&ann);
        volumes.balance_pools();
        let measured = Measured::new("eve", &eve, &locked(&volumes.locks.balancing)).unwrap();
        assert!(matches!(measured.control, Control::Resizing { keeps_space: true }));

        thaw.send(()).unwrap();
        volumes.balance_for(&eve);
        assert!(locked(&volumes.locks.balancing).running.is_empty());
    }
}
