//! `DIR/reserve`: space that an agent frees when it starts on a full disk. It is for the small files that are written
//! at each start. The databases have their own reserves, see `host::reserved_file`.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use nix::{fcntl::posix_fallocate, sys::statvfs::statvfs};
use tokio::{task::spawn_blocking, time::sleep};

/// The size of the whole reserve, in bytes.
const RESERVE_BYTES: u64 = 8 << 20;
/// The space that one start needs, in bytes. The reserve covers several starts on a full disk.
const BYTES_PER_START: u64 = 2 << 20;
/// The reserve takes at most 1/`MAX_SHARE` of the free space, so that it does not fill a small disk itself.
const MAX_SHARE: u64 = 4;
/// ext4 reports up to this many blocks as free although not even root can write to them.
const EXT4_OWN_BLOCKS: u64 = 4096;
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

fn path(dir: &Path) -> PathBuf {
    dir.join("reserve")
}

/// If the disk has too little space for a start, frees part of the reserve and returns a warning.
pub fn release(dir: &Path) -> Option<String> {
    let free = free_bytes(dir)?;
    if free >= BYTES_PER_START {
        return None;
    }
    let size = fs::metadata(path(dir)).map_or(0, |reserve| reserve.len());
    let freed = File::options().write(true).open(path(dir)).and_then(|file| {
        file.set_len(size.saturating_sub(BYTES_PER_START))?;
        file.sync_all()
    });
    let what = match freed {
        Ok(()) if size > 0 => "the agent uses its reserve",
        _ => "the agent has no reserve left",
    };
    Some(format!("the disk of {} is full: free some space there; {what}", dir.display()))
}

/// Refills the reserve whenever the disk has enough space. Runs for the lifetime of the agent.
pub async fn refill_periodically(dir: PathBuf) {
    loop {
        let here = dir.clone();
        match spawn_blocking(move || refill(&here)).await {
            Ok(Err(error)) => tracing::debug!("cannot refill the disk reserve in {}: {error}", dir.display()),
            // The runtime is shutting down.
            Err(_) => return,
            Ok(Ok(())) => {}
        }
        sleep(CHECK_INTERVAL).await;
    }
}

fn refill(dir: &Path) -> io::Result<()> {
    let file = host::private_files::open_file(&path(dir))?;
    let missing = RESERVE_BYTES.saturating_sub(file.metadata()?.len());
    if missing > 0 && free_bytes(dir).is_some_and(|free| free / MAX_SHARE >= missing) {
        posix_fallocate(&file, 0, RESERVE_BYTES as i64)?;
    }
    Ok(())
}

/// Returns the number of bytes that root can still write.
fn free_bytes(dir: &Path) -> Option<u64> {
    let disk = statvfs(dir).ok()?;
    let blocks = disk.blocks_free().saturating_sub(EXT4_OWN_BLOCKS).max(disk.blocks_available());
    Some(blocks.saturating_mul(disk.fragment_size()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use nix::mount::{MntFlags, MsFlags, mount, umount2};

    use super::*;

    #[testing::needs(root)]
    #[test]
    fn the_reserve_pays_for_several_starts_on_a_full_disk() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        mount(Some("tmpfs"), dir, Some("tmpfs"), MsFlags::empty(), Some("size=40m")).unwrap();
        let size = || fs::metadata(path(dir)).map_or(0, |reserve| reserve.len());
        let freed = || release(dir).map(|_| free_bytes(dir).unwrap());
        assert_eq!((freed(), size()), (None, 0));
        refill(dir).unwrap();
        assert_eq!((freed(), size()), (None, RESERVE_BYTES));
        let fill = |name: &str| io::copy(&mut io::repeat(0), &mut File::create(dir.join(name)).unwrap());
        for start in 1..=RESERVE_BYTES / BYTES_PER_START {
            assert!(fill(&format!("hog{start}")).is_err());
            assert_eq!((freed(), size()), (Some(BYTES_PER_START), RESERVE_BYTES - start * BYTES_PER_START));
            refill(dir).unwrap();
        }
        assert!(fill("last").is_err());
        assert!(release(dir).unwrap().contains("no reserve left"));
        umount2(dir, MntFlags::MNT_DETACH).unwrap();
    }
}
