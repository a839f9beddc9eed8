//! `DIR/binaries` holds `DIGEST/covey` for each verified binary, and a record of which one to run.

use std::{
    collections::BTreeSet,
    fmt::Display,
    fs::{self, File, Permissions},
    io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use agent_core::upgrades::choice::Choice;
use agent_member::dir::{self, BINARIES, DirError};
use api::upgrades::MAX_BINARY_BYTES;
use host::private_files;
use oci_image::digest::Digest;
use sys::os::Context as _;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _},
    task::spawn_blocking,
    time::timeout,
};

use super::binary::{BinaryError, Inspected, inspect};

/// A sender must deliver this many bytes within each `CHUNK_TIMEOUT`.
const CHUNK_BYTES: usize = 256 << 10;
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);
/// The binary is world-executable because users in containers run it as their supervisor. Only root can enter
/// its directory.
const BINARY_MODE: u32 = 0o555;

/// The binaries in a data directory. All methods except `receive` block.
#[derive(Debug, Clone)]
pub struct Binaries(PathBuf);

impl Binaries {
    pub(crate) fn new(data: &Path) -> Binaries {
        Binaries(data.join(BINARIES))
    }

    /// Returns whether `exe` is one of the stored binaries.
    pub(super) fn holds(&self, exe: &Path) -> bool {
        exe.starts_with(&self.0)
    }

    /// Returns the path for the binary with this digest. The file may not exist.
    pub(super) fn path(&self, digest: &str) -> io::Result<PathBuf> {
        let digest: Digest = digest.parse().map_err(io::Error::other)?;
        Ok(self.0.join(digest.hex()).join("covey"))
    }

    /// Checks that a stored binary still matches its digest, and returns its path and metadata.
    pub(super) fn verified(&self, digest: &str) -> io::Result<(PathBuf, Inspected)> {
        let path = self.path(digest)?;
        check(&path, digest).map(|found| (path, found))
    }

    fn choice_file(&self) -> PathBuf {
        self.0.join("choice.json")
    }

    pub(super) fn has_choice(&self) -> bool {
        self.choice_file().exists()
    }

    pub(super) fn choice(&self) -> Result<Choice, DirError> {
        let data = self.0.parent().unwrap_or(&self.0);
        Ok(dir::quarantine::read_json(data, &self.choice_file(), "the choice of a binary")?
            .unwrap_or_default())
    }

    pub(super) fn choose(&self, choice: &Choice) -> Result<(), DirError> {
        dir::write_json(&self.choice_file(), choice)
    }

    pub(super) fn change_choice(&self, change: impl FnOnce(&mut Choice)) -> Result<(), DirError> {
        let mut choice = self.choice()?;
        change(&mut choice);
        self.choose(&choice)
    }

    /// Deletes all binaries except the chosen ones, those with the digests `wanted`, and the `spare` newest others.
    pub(super) fn prune(&self, wanted: &[String], spare: usize) {
        let Ok(Choice { current, trial, .. }) = self.choice() else { return };
        let chosen = current.into_iter().chain(trial.map(|trial| trial.binary)).map(|binary| binary.digest);
        let kept: BTreeSet<PathBuf> =
            chosen.chain(wanted.iter().cloned()).filter_map(|digest| self.path(&digest).ok()).collect();
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten().map(|entry| entry.path());
        let mut others: Vec<PathBuf> =
            entries.filter(|path| path.is_dir() && !kept.contains(&path.join("covey"))).collect();
        others.sort_by_cached_key(|path| fs::metadata(path).and_then(|meta| meta.modified()).ok());
        for path in others.iter().rev().skip(spare) {
            // A failed deletion is retried at the next upgrade.
            let _ = fs::remove_dir_all(path);
        }
    }

    /// Reads `bytes` bytes from `from` and stores them if they form a covey binary with the given digest.
    /// Must not be called concurrently.
    pub(super) async fn receive(
        &self,
        from: &mut (impl AsyncRead + Unpin),
        digest: &str,
        bytes: u64,
    ) -> io::Result<()> {
        let path = self.path(digest)?;
        let incoming = self.0.join("incoming");
        if bytes > MAX_BINARY_BYTES {
            return Err(unusable(BinaryError::TooLarge));
        }
        let written = self.write(from, &incoming, bytes).await;
        let digest = digest.to_owned();
        spawn_blocking(move || {
            let stored = written
                .context("cannot receive the binary")
                .and_then(|()| check(&incoming, &digest))
                .and_then(|_| adopt(&incoming, &path).context("cannot store the binary"));
            // The file is usually gone already, and the next upload removes any leftover.
            let _ = fs::remove_file(&incoming);
            stored
        })
        .await?
    }

    async fn write(&self, from: &mut (impl AsyncRead + Unpin), to: &Path, bytes: u64) -> io::Result<()> {
        private_files::create_directory(&self.0)?;
        // Unlink the old file, because a cancelled write may still be in flight. If it remains, `create_new`
        // fails below.
        let _ = tokio::fs::remove_file(to).await;
        let mut file = tokio::fs::File::create_new(to).await?;
        let mut chunk = vec![0; CHUNK_BYTES];
        let mut left = bytes as usize;
        while left > 0 {
            let chunk = &mut chunk[..left.min(CHUNK_BYTES)];
            timeout(CHUNK_TIMEOUT, from.read_exact(chunk)).await??;
            file.write_all(chunk).await?;
            left -= chunk.len();
        }
        file.flush().await?;
        file.sync_all().await
    }
}

fn check(path: &Path, digest: &str) -> io::Result<Inspected> {
    let found = inspect(path).map_err(unusable)?;
    match found.binary.digest == digest {
        true => Ok(found),
        false => Err(unusable(format_args!("has the digest {}, not {digest}", found.binary.digest))),
    }
}

fn unusable(why: impl Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the binary {why}"))
}

fn adopt(incoming: &Path, path: &Path) -> io::Result<()> {
    // Do not replace an identical file, because an agent may be running from it.
    let digest = |path| inspect(path).ok().map(|found| found.binary.digest);
    if path.exists() && digest(path) == digest(incoming) {
        return Ok(());
    }
    private_files::create_directory(path.parent().unwrap_or(path))?;
    fs::set_permissions(incoming, Permissions::from_mode(BINARY_MODE))?;
    fs::rename(incoming, path)?;
    path.ancestors().skip(1).take(3).try_for_each(|directory| File::open(directory)?.sync_all())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn only_the_bytes_of_the_digest_are_stored_and_few_are_kept() {
        let data = tempfile::tempdir().unwrap();
        let binaries = Binaries::new(data.path());
        let file = |version: u8| {
            let stamp = format!("covey build stamp: 2.{version}.0 0001");
            [&b"\x7fELF"[..], &[0; 14], &[62, 0], stamp.as_bytes(), &[0; 64]].concat()
        };
        let digest = |version| Digest::of(&file(version)).to_string();
        let stored = || fs::read_dir(&binaries.0).unwrap().count();
        let bytes = file(1).len() as u64;
        for (sent, digest, why) in [
            (file(2), digest(1), "has the digest"),
            (file(1)[1..].to_vec(), digest(1), "cannot receive"),
            (file(1), "sha256:../..".into(), "hex digits"),
        ] {
            let refused = binaries.receive(&mut &sent[..], &digest, bytes).await.unwrap_err();
            assert!(refused.to_string().contains(why) && stored() == 0, "{refused}");
        }
        for version in 1..=3 {
            binaries.receive(&mut &file(version)[..], &digest(version), bytes).await.unwrap();
        }
        binaries.prune(&[digest(2)], 1);
        assert_eq!(stored(), 2);
        binaries.prune(&[digest(2)], 0);
        assert_eq!((stored(), &*binaries.verified(&digest(2)).unwrap().1.version), (1, "2.2.0"));
    }
}
