//! Receives an image from a client, who sends only the files that the cell lacks (PROTOCOL push-reuse).
//!
//! Received files stay outside the content store until the image is loaded. So the response to a push does not
//! depend on what other users have stored.

mod received;
mod reuse;

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use api::documents::images::{ArchiveFile, MissingFiles};
use model::{error::Refusal, ids::Principal};
use oci_image::{
    accounts::INODE_BYTES,
    content::Lease,
    digest::Digest,
    layout::{PushedArchive, Upload, UploadedFile},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _},
    task::spawn_blocking,
    time::timeout,
};

use self::received::{ReceivedFile, Sender};
use crate::{Images, invalid};

pub(crate) use self::received::{RESUME_TIMEOUT, ReceivedFiles};

/// A client must send this many bytes within each `CHUNK_TIMEOUT`.
const CHUNK_BYTES: u64 = 256 << 10;
const CHUNK_TIMEOUT: Duration = Duration::from_secs(60);

/// A push in progress. If it is dropped before [`Push::finish`], its complete files are kept for another attempt.
pub struct Push {
    images: Images,
    sender: Sender,
    paths: BTreeMap<String, Digest>,
    /// The sizes of the files that the client must send.
    missing: BTreeMap<Digest, u64>,
    received: BTreeMap<Digest, Arc<ReceivedFile>>,
    /// The stored blobs that the client need not send.
    reused: BTreeMap<Digest, Lease>,
}

impl Images {
    /// Finds out which files the client must send, and fetches the others from the nodes that have them. Fails if the
    /// missing files exceed the tenant's limit.
    pub async fn begin_push(&self, client: &Principal, files: &[ArchiveFile]) -> Result<Push, Refusal> {
        let mut paths = BTreeMap::new();
        let mut missing = BTreeMap::new();
        for file in files {
            let digest: Digest = file.digest.parse().map_err(invalid)?;
            paths.insert(file.path.clone(), digest);
            missing.insert(digest, file.bytes);
        }
        let owner = client.owner().to_owned();
        let since_ms = self.inner.cell.state().reissued_names.get(&owner).map_or(0, |reissue| reissue.at_ms);
        let sender = Sender { owner, since_ms };
        let mut received = self.inner.pushed.of(&sender);
        received.retain(|digest, _| missing.remove(digest).is_some());
        let reused = self.reuse_blobs(client, &missing).await?;
        missing.retain(|digest, _| !reused.contains_key(digest));

        let bytes = missing.values().map(|size| INODE_BYTES.max(*size)).fold(0, u64::saturating_add);
        if let Some(payer) = self.payer()
            && self.inner.store.accounts().used_bytes(&payer.owner).saturating_add(bytes)
                > payer.limit_bytes / 2
        {
            // The files of abandoned pushes must not take the space that this image needs to be unpacked.
            self.inner.pushed.remove(&sender, |digest| !received.contains_key(digest));
        }
        // This only rejects the push early. Each file gets its own reservation when it arrives.
        drop(self.reserve_upload(bytes).await?);
        Ok(Push { images: self.clone(), sender, paths, missing, received, reused })
    }
}

impl Push {
    pub fn missing_files(&self) -> MissingFiles {
        MissingFiles { digests: self.missing.keys().map(ToString::to_string).collect() }
    }

    /// Reads the missing files from the client. Returns the number of bytes read.
    pub async fn receive(&mut self, client: &mut (dyn AsyncRead + Send + Unpin)) -> Result<u64, Refusal> {
        let mut bytes = 0;
        while let Some((digest, size)) = self.missing.pop_first() {
            let reservation = self.images.reserve_upload(INODE_BYTES.max(size)).await?;
            let file = self.receive_file(client, digest, size).await;
            let file = file.map_err(|why| invalid(format!("cannot receive the image: {why}")))?;
            let file = Arc::new(ReceivedFile::new(file, reservation));
            self.images.inner.pushed.insert(&self.sender, digest, file.clone());
            self.received.insert(digest, file);
            bytes += size;
        }
        Ok(bytes)
    }

    async fn receive_file(
        &self,
        client: &mut (dyn AsyncRead + Send + Unpin),
        digest: Digest,
        size: u64,
    ) -> io::Result<UploadedFile> {
        let mut upload = Upload::new(self.images.store(), size)?;
        while upload.missing() > 0 {
            let mut chunk = vec![0; upload.missing().min(CHUNK_BYTES) as usize];
            timeout(CHUNK_TIMEOUT, client.read_exact(&mut chunk)).await??;
            upload = spawn_blocking(move || upload.write(&chunk).map(|()| upload)).await??;
        }
        upload.finish(&digest)
    }

    /// Returns the archive to load. Its files exist for as long as this push does.
    pub fn archive(&self) -> PushedArchive {
        let mut archive = PushedArchive::default();
        for (path, digest) in &self.paths {
            if let Some(received) = self.received.get(digest) {
                archive.add_upload(path, &received.file);
            } else if self.reused.contains_key(digest) {
                archive.add_blob(path, self.images.store(), digest);
            }
        }
        archive
    }

    /// Deletes the received files, once the image has been loaded or rejected.
    pub fn finish(self) {
        self.images.inner.pushed.remove(&self.sender, |digest| self.received.contains_key(digest));
    }
}
