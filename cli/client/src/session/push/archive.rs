//! Lists and hashes the files of an OCI layout or a Docker archive. Only the node interprets and validates them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, BufReader, Read, Seek as _, SeekFrom, Take},
    path::{Path, PathBuf},
    sync::Arc,
};

use api::documents::images::ArchiveFile;
use flate2::read::MultiGzDecoder;
use oci_image::{digest::Hasher, pack::normalize_path};
use serde_json::Value;
use tar::EntryType;

use super::progress::Progress;

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
const MAX_INDEX_BYTES: u64 = 4 << 20;

/// The files of an image archive, by path.
pub(crate) struct Archive(BTreeMap<String, Content>);

#[derive(Clone)]
pub(super) struct Content {
    digest: String,
    pub(super) bytes: u64,
    location: Location,
}

#[derive(Clone)]
enum Location {
    File(PathBuf),
    InTar { tar: Arc<File>, offset: u64 },
}

impl Content {
    fn hash(reader: impl Read, location: Location, progress: &Progress) -> io::Result<Content> {
        let mut hasher = Hasher::default();
        progress.copy("hashing a layer", reader, &mut hasher)?;
        let (digest, bytes) = hasher.finish();
        Ok(Content { digest: digest.to_string(), bytes, location })
    }

    /// The readers of one archive share their position, so only the latest one may be used.
    pub(super) fn open(&self) -> io::Result<Take<File>> {
        match &self.location {
            Location::File(path) => Ok(File::open(path)?.take(self.bytes)),
            Location::InTar { tar, offset } => {
                let mut file = tar.try_clone()?;
                file.seek(SeekFrom::Start(*offset))?;
                Ok(file.take(self.bytes))
            }
        }
    }
}

impl Archive {
    /// Reads a directory, or a tar file that may be compressed with gzip.
    pub(crate) fn open(path: &Path) -> io::Result<Archive> {
        if path.is_dir() {
            Archive::from_directory(path)
        } else if path.is_file() {
            Archive::from_file(File::open(path)?)
        } else {
            Archive::from_stream(File::open(path)?)
        }
    }

    pub(crate) fn from_stream(stream: impl Read) -> io::Result<Archive> {
        Archive::from_file(spool(stream)?)
    }

    pub(super) fn from_file(mut file: File) -> io::Result<Archive> {
        let mut magic = Vec::new();
        (&file).take(2).read_to_end(&mut magic)?;
        file.rewind()?;
        if magic == GZIP_MAGIC {
            file = spool(MultiGzDecoder::new(file))?;
        }
        let file = Arc::new(file);
        let progress = Progress::new();
        let mut files = BTreeMap::new();
        let mut links = BTreeMap::new();
        let mut tar = tar::Archive::new(BufReader::new(&*file));
        for entry in tar.entries()? {
            // The library's message would quote binary data.
            let entry = entry.map_err(|_| io::Error::other("it is not a valid .tar or .tar.gz file"))?;
            let path = normalize_path(&String::from_utf8_lossy(&entry.path_bytes()));
            let target = String::from_utf8_lossy(&entry.link_name_bytes().unwrap_or_default()).into_owned();
            let kind = entry.header().entry_type();
            match kind {
                EntryType::Regular => {
                    let size = entry.size();
                    let location = Location::InTar { tar: file.clone(), offset: entry.raw_file_position() };
                    let content = Content::hash(entry, location, &progress)?;
                    if content.bytes < size {
                        return Err(io::Error::other("the archive is truncated"));
                    }
                    files.insert(path, content);
                }
                // Docker and Podman write links for repeated layers.
                EntryType::Symlink => {
                    links.insert(path.clone(), normalize_path(&format!("{path}/../{target}")));
                }
                EntryType::Link => {
                    links.insert(path, normalize_path(&target));
                }
                _ => {}
            }
            check_count(files.len() + links.len())?;
        }
        for (path, target) in links {
            if let Some(content) = files.get(&target).cloned() {
                files.insert(path, content);
            }
        }
        Archive::new(files)
    }

    fn from_directory(directory: &Path) -> io::Result<Archive> {
        let mut paths = vec!["index.json".to_owned(), "oci-layout".to_owned()];
        if directory.join("index.json").is_file() {
            for entry in fs::read_dir(directory.join("blobs/sha256"))? {
                paths.push(format!("blobs/sha256/{}", entry?.file_name().to_string_lossy()));
                check_count(paths.len())?;
            }
        }
        let progress = Progress::new();
        let mut files = BTreeMap::new();
        for path in paths {
            let on_disk = directory.join(&path);
            if on_disk.is_file() {
                files.insert(path, Content::hash(File::open(&on_disk)?, Location::File(on_disk), &progress)?);
            }
        }
        Archive::new(files)
    }

    fn new(files: BTreeMap<String, Content>) -> io::Result<Archive> {
        if !files.contains_key("index.json") && !files.contains_key("manifest.json") {
            return Err(io::Error::other(
                "it has neither index.json (OCI layout) nor manifest.json (docker save)",
            ));
        }
        Ok(Archive(files))
    }

    pub(super) fn files(&self) -> Vec<ArchiveFile> {
        let mut files = Vec::new();
        for (path, content) in &self.0 {
            files.push(ArchiveFile {
                path: path.clone(),
                digest: content.digest.clone(),
                bytes: content.bytes,
            });
        }
        files
    }

    pub(super) fn content(&self, digest: &str) -> Option<&Content> {
        self.0.values().find(|content| content.digest == digest)
    }

    /// The total size, in which equal files count once.
    pub(super) fn bytes(&self) -> u64 {
        let sizes: BTreeMap<&String, u64> = self.0.values().map(|file| (&file.digest, file.bytes)).collect();
        sizes.values().sum()
    }

    /// The image names that the archive records.
    pub(crate) fn names(&self) -> BTreeSet<String> {
        let index = self.json("index.json");
        let manifest = self.json("manifest.json");
        let mut names: Vec<&str> = Vec::new();
        for image in manifest.as_array().into_iter().flatten() {
            names.extend(image["RepoTags"].as_array().into_iter().flatten().filter_map(Value::as_str));
        }
        if names.is_empty() {
            for image in index["manifests"].as_array().into_iter().flatten() {
                let full_name = image["annotations"]["io.containerd.image.name"].as_str();
                names
                    .extend(full_name.or(image["annotations"]["org.opencontainers.image.ref.name"].as_str()));
            }
        }
        // A single word is only a tag.
        names.into_iter().filter(|name| name.contains([':', '/'])).map(str::to_owned).collect()
    }

    /// Returns null for a missing or invalid document, which the node reports if it matters.
    fn json(&self, path: &str) -> Value {
        let content = self.0.get(path).filter(|content| content.bytes <= MAX_INDEX_BYTES);
        let text = content.and_then(|content| content.open().and_then(io::read_to_string).ok());
        text.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or(Value::Null)
    }
}

/// Copies a stream into a temporary file, which the system deletes even if this process is killed.
pub(super) fn spool(stream: impl Read) -> io::Result<File> {
    let mut file = tempfile::tempfile()?;
    Progress::new().copy("reading the image", stream, &mut file)?;
    file.rewind()?;
    Ok(file)
}

fn check_count(files: usize) -> io::Result<()> {
    if files > ArchiveFile::MAX_COUNT {
        return Err(io::Error::other(format!("it has too many files (limit {})", ArchiveFile::MAX_COUNT)));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use flate2::{Compression, read::GzEncoder};

    use super::*;

    fn docker_archive() -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        for (path, text) in [("a/layer.tar", "layer"), ("manifest.json", r#"[{"RepoTags": ["app:1"]}]"#)] {
            let mut header = tar::Header::new_gnu();
            header.set_size(text.len() as u64);
            builder.append_data(&mut header, path, text.as_bytes()).unwrap();
        }
        let mut link = tar::Header::new_gnu();
        link.set_entry_type(EntryType::Symlink);
        link.set_size(0);
        builder.append_link(&mut link, "b/layer.tar", "../a/layer.tar").unwrap();
        builder.into_inner().unwrap()
    }

    #[test]
    fn a_compressed_docker_archive_has_its_name_and_its_linked_layers() {
        let plain = docker_archive();
        let archive = Archive::from_stream(GzEncoder::new(plain.as_slice(), Compression::fast())).unwrap();
        assert_eq!(Vec::from_iter(archive.names()), ["app:1"]);
        let files = archive.files();
        assert_eq!(files[1].path, "b/layer.tar");
        let layer = archive.content(&files[1].digest).unwrap().open().unwrap();
        assert_eq!(io::read_to_string(layer).unwrap(), "layer");
    }

    #[test]
    fn a_file_that_is_not_a_complete_image_is_rejected() {
        let error = |bytes: &[u8]| Archive::from_stream(bytes).err().unwrap().to_string();
        assert!(error(&docker_archive()[..514]).contains("truncated"));
        assert!(error(&[b'x'; 1024]).contains("not a valid .tar"));
        assert!(error(&[]).contains("neither index.json"));
    }
}
