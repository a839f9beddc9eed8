use std::path::PathBuf;

use crate::content;
use crate::digest::Digest;
use crate::layers::Fault;
use crate::reference;

/// Why an image could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{} is neither a file nor a directory: save its content in a file and load that", path.display())]
    NotAFile { path: PathBuf },
    #[error("{} is not an image: it has neither index.json (OCI layout) nor manifest.json (docker save)", path.display())]
    NotAnImage { path: PathBuf },
    #[error("{} is compressed with {program}, and covey reads only gzip and zstd: first run `{program} -d` on it", path.display())]
    Compression { path: PathBuf, program: &'static str },
    #[error("{}: {fault}", path.display())]
    Archive { path: PathBuf, fault: Fault },
    #[error("{}, entry {entry}: {fault}", path.display())]
    ArchiveEntry { path: PathBuf, entry: String, fault: Fault },
    #[error("{}: {file} is incomplete: the archive is truncated", path.display())]
    Truncated { path: PathBuf, file: String },
    #[error("{}: {file}, which {needed_by} names, is missing", path.display())]
    MissingFile { path: PathBuf, file: String, needed_by: String },
    #[error("{}: {file} has {found} bytes, expected {announced}", path.display())]
    Size { path: PathBuf, file: String, announced: u64, found: u64 },
    #[error("{}: {file} has {size} bytes (limit {limit})", path.display())]
    LargeDocument { path: PathBuf, file: String, size: u64, limit: u64 },
    #[error("{}: {file} has the digest {found}", path.display())]
    WrongDigest { path: PathBuf, file: String, found: Digest },
    #[error("{}: {file} cannot be read: {source}", path.display())]
    Document { path: PathBuf, file: String, source: serde_json::Error },
    #[error("{}: OCI layout version {version:?} is not known, only 1.x", path.display())]
    LayoutVersion { path: PathBuf, version: String },
    #[error("{}: {what} {digest} has the media type {media_type:?}, which is not supported", path.display())]
    MediaType { path: PathBuf, what: &'static str, digest: Digest, media_type: String },
    #[error("{}: {manifest} has {layers} layers; Linux mounts at most {limit}", path.display())]
    ManyLayers { path: PathBuf, manifest: Digest, layers: usize, limit: usize },
    #[error("{}: {manifest} has {layers} layers, its config {diff_ids} diff ids", path.display())]
    LayerCount { path: PathBuf, manifest: Digest, layers: usize, diff_ids: usize },
    #[error("{}: the index {digest} is nested too deeply", path.display())]
    Nesting { path: PathBuf, digest: Digest },
    #[error("{}: its indexes reference more than {limit} bytes of documents", path.display())]
    ManyManifests { path: PathBuf, limit: u64 },
    #[error("{}: {image} does not match the node's platform ({wanted}); available: {available}", path.display())]
    NoPlatform { path: PathBuf, image: String, wanted: String, available: String },
    #[error("{}: the image has no name{tag}; give it one with --name NAME:TAG", path.display())]
    NoName { path: PathBuf, tag: String },
    #[error(
        "{}: --name needs a single image, but the file holds {}; omit --name to keep their names",
        path.display(),
        names.join(", ")
    )]
    ManyImages { path: PathBuf, names: Vec<String> },
    #[error("{}: the image's own name is unusable: {source}; give it another with --name NAME:TAG", path.display())]
    Name { path: PathBuf, source: reference::ParseError },
    #[error("{}: it contains no image", path.display())]
    Empty { path: PathBuf },
    #[error(transparent)]
    Content(#[from] content::Error),
}
