//! Writes a stored image as an OCI archive.

use std::{
    collections::BTreeSet,
    io::{self, Read, Write},
};

use serde_json::json;
use tar::{Builder, EntryType};

use crate::{
    content::Store,
    digest::Digest,
    documents::{Descriptor, MANIFEST, Manifest, blob_name},
    pack::header,
};

/// Writes the image with the manifest `digest`, without a name.
pub fn export(store: &Store, digest: &Digest, to: impl Write) -> io::Result<()> {
    let mut lease = store.lease();
    lease.pin(digest);
    let bytes = store.read_blob("manifest", digest).map_err(io::Error::other)?;
    let manifest: Manifest = serde_json::from_slice(&bytes)?;
    let media_type = manifest.media_type.as_deref().unwrap_or(MANIFEST);
    let descriptor = Descriptor::new(media_type, *digest, bytes.len() as u64);
    let index = json!({"schemaVersion": 2, "manifests": [descriptor]});
    let mut archive = Builder::new(to);
    for (name, document) in [("oci-layout", json!({"imageLayoutVersion": "1.0.0"})), ("index.json", index)] {
        let text = document.to_string();
        archive.append_data(&mut header(EntryType::Regular, text.len() as u64), name, text.as_bytes())?;
    }
    let blobs: BTreeSet<Digest> = manifest.blobs().map(|blob| blob.digest).chain([*digest]).collect();
    for blob in blobs {
        let (file, size) = store.blob(&blob).map_err(io::Error::other)?;
        archive.append_data(&mut header(EntryType::Regular, size), blob_name(&blob), file.take(size))?;
    }
    archive.into_inner()?.flush()
}
