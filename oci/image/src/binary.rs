//! Builds images from a single static executable: covey's own `hello:1`, and those of users (`file`).

mod file;

use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
};

use tar::{EntryType, Header};

use crate::{
    content::{Error, Lease, LocalBuild, Record, Store, sync_dir},
    digest::{Digest, Hasher},
    documents::{CONFIG, Descriptor, ImageConfig, LAYER_TAR, MANIFEST, Manifest, RootFs, RunConfig},
    layout::LoadedImage,
    processor::ARCHITECTURE,
    reference::Reference,
};

pub use self::file::{Error as FileError, image_from_file};

const CHUNK_BYTES: usize = 1 << 20;
/// Part of the build stamp. Increase it whenever the way the image is built changes.
const FORMAT_VERSION: u32 = 1;

/// The input for a single-executable image. The same input gives the same digest on every machine.
#[derive(Debug, Clone)]
pub struct Binary<'a> {
    /// The executable; it must not need other files.
    pub exe: &'a Path,
    /// The executable's name in the image's root directory, which is also the entrypoint: `hello` becomes
    /// `/hello`.
    pub name: &'a str,
    /// Default arguments.
    pub cmd: &'a [&'a str],
}

/// Builds the image, unpacks it and tags it as `reference`. Does nothing if the image exists and the
/// executable has not changed.
pub fn image_from_binary(
    store: &Store,
    binary: &Binary<'_>,
    reference: &Reference,
) -> Result<LoadedImage, Error> {
    let exe = File::open(binary.exe).map_err(Error::io("open the executable", binary.exe))?;
    let meta = exe.metadata().map_err(Error::io("stat the executable", binary.exe))?;
    let stamp = format!(
        "{FORMAT_VERSION} {}:{} {} {}.{:09} {:?} {:?}",
        meta.dev(),
        meta.ino(),
        meta.len(),
        meta.mtime(),
        meta.mtime_nsec(),
        binary.name,
        binary.cmd
    );
    if let Some(image) = cached_image(store, reference, &stamp) {
        return Ok(image);
    }
    let mut lease = store.lease();
    let made = build(store, &mut lease, &Executable { file: exe, len: meta.len(), binary })?;
    let local = LocalBuild { stamp, content: made.content };
    store.write_record(&Record { made: Some(local), ..Record::new(reference, made.digest) })?;
    Ok(LoadedImage { reference: reference.tagged(), digest: made.digest, size: made.size })
}

/// A [`Binary`] that is open.
struct Executable<'a> {
    binary: &'a Binary<'a>,
    file: File,
    len: u64,
}

/// An image that was built, but has no name yet.
struct BuiltImage {
    /// The digest of the manifest.
    digest: Digest,
    size: u64,
    /// The paths of the image's blobs and layer, relative to the store.
    content: Vec<PathBuf>,
}

/// Build the image's blobs and the unpacked layer. The lease pins them.
fn build(store: &Store, lease: &mut Lease, exe: &Executable<'_>) -> Result<BuiltImage, Error> {
    let (layer, layer_dir) = write_layer(store, lease, exe)?;
    let config = ImageConfig {
        architecture: ARCHITECTURE.into(),
        os: "linux".into(),
        config: Some(RunConfig {
            entrypoint: vec![format!("/{}", exe.binary.name)],
            cmd: exe.binary.cmd.iter().map(|arg| (*arg).to_owned()).collect(),
            ..RunConfig::default()
        }),
        rootfs: RootFs { kind: "layers".into(), diff_ids: vec![layer.digest] },
    };
    let config = write_document(store, lease, CONFIG, &config)?;
    let blobs = [layer.digest, config.digest];
    let size = layer.size + config.size;
    let manifest = write_document(store, lease, MANIFEST, &Manifest::new(config, vec![layer]))?;
    let relative = |path: &Path| path.strip_prefix(store.root()).map(Path::to_owned).unwrap_or_default();
    let mut content: Vec<PathBuf> = blobs.iter().map(|blob| relative(&store.blob_path(blob))).collect();
    content.extend([relative(&store.blob_path(&manifest.digest)), relative(&layer_dir)]);
    Ok(BuiltImage { digest: manifest.digest, size: size + manifest.size, content })
}

/// The existing image, if it was built from this version of the file and is complete.
fn cached_image(store: &Store, reference: &Reference, stamp: &str) -> Option<LoadedImage> {
    let record = store.record(reference)?;
    let made = record.made.filter(|made| made.stamp == stamp)?;
    if !made.content.iter().all(|path| store.root().join(path).exists()) {
        return None;
    }
    let size = store.image(&record.digest).ok()?.size;
    Some(LoadedImage { reference: record.reference, digest: record.digest, size })
}

/// Write the layer's blob and the unpacked layer in parallel. The blob is not compressed, so its digest is also the
/// diff id, and is computed only once.
fn write_layer(
    store: &Store,
    lease: &mut Lease,
    exe: &Executable<'_>,
) -> Result<(Descriptor, PathBuf), Error> {
    let mut blob = store.temp();
    let dir = store.temp();
    let ((digest, size), file) = std::thread::scope(|scope| {
        let unpacking = scope.spawn(|| write_unpacked(exe, dir.path()));
        let written = write_archive(exe, blob.path());
        let unpacked = unpacking.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        unpacked.and(written)
    })?;
    let path = store.layer_path(&digest);
    lease.pin(&digest);
    store.adopt_blob(&mut blob, &file, &digest)?;
    match fs::rename(dir.path(), &path) {
        // The same layer exists already; equal names mean equal content.
        Err(_) if path.is_dir() => {}
        renamed => renamed.map_err(Error::io("rename the layer to", &path))?,
    }
    sync_dir(&store.layers())?;
    Ok((Descriptor::new(LAYER_TAR, digest, size), path))
}

fn write_archive(exe: &Executable<'_>, path: &Path) -> Result<((Digest, u64), File), Error> {
    let Executable { binary, len, .. } = *exe;
    let mut header = Header::new_ustar();
    header.set_path(binary.name).map_err(Error::io("set the archive name of the executable", binary.exe))?;
    header.set_entry_type(EntryType::Regular);
    header.set_size(len);
    header.set_mode(0o755);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header.set_cksum();
    let mut file = File::create_new(path).map_err(Error::io("make the file", path))?;
    let mut hasher = Hasher::default();
    let mut write = |bytes: &[u8]| file.write_all(bytes).and_then(|()| hasher.write_all(bytes));
    let written = (|| {
        write(header.as_bytes())?;
        copy(exe, &mut write)?;
        // Fill the last block, and end the archive with two empty blocks.
        write(&vec![0; (512 - len as usize % 512) % 512 + 1024])
    })();
    written.map_err(Error::io("write the layer of the executable", binary.exe))?;
    Ok((hasher.finish(), file))
}

fn write_unpacked(exe: &Executable<'_>, dir: &Path) -> Result<(), Error> {
    DirBuilder::new().mode(0o755).create(dir).map_err(Error::io("make the directory", dir))?;
    let path = dir.join(exe.binary.name);
    let written = (|| {
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o755).open(&path)?;
        copy(exe, &mut |bytes| file.write_all(bytes))?;
        // The umask may have removed some bits.
        file.set_permissions(fs::Permissions::from_mode(0o755))?;
        file.set_modified(std::time::UNIX_EPOCH)?;
        fs::set_permissions(dir, fs::Permissions::from_mode(0o755))?;
        // A layer with its final name is never checked again, so it must survive a power loss.
        file.sync_all()?;
        File::open(dir)?.sync_all()
    })();
    written.map_err(Error::io("write the unpacked executable", &path))
}

fn copy(exe: &Executable<'_>, write: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
    let mut buffer = vec![0; CHUNK_BYTES];
    for offset in (0..exe.len).step_by(CHUNK_BYTES) {
        let chunk = &mut buffer[..CHUNK_BYTES.min((exe.len - offset) as usize)];
        exe.file.read_exact_at(chunk, offset)?;
        write(chunk)?;
    }
    Ok(())
}

fn write_document(
    store: &Store,
    lease: &mut Lease,
    media_type: &'static str,
    document: &impl serde::Serialize,
) -> Result<Descriptor, Error> {
    let bytes =
        serde_json::to_vec(document).map_err(|error| Error::io("encode", media_type)(error.into()))?;
    let digest = Digest::of(&bytes);
    let size = bytes.len() as u64;
    store.insert_blob(lease, media_type, &digest, size, &mut bytes.as_slice(), &mut |_| {})?;
    Ok(Descriptor::new(media_type, digest, size))
}
