//! Images must not pile up in memory, because flushing them all at once stalls the tasks on the same disk.

use std::fs;

use oci_image::{content::ImageBlob, digest::Digest, layers::Limits};

use crate::images::support::{Tar, World, unpack};

const PIECE_BYTES: usize = 64 << 10;
const PIECES: usize = 500;
const MAX_DIRTY_BYTES: u64 = 8 << 20;

/// Returns how much of the files that `delete` removes had not been sent to the disk yet.
fn dirty_bytes(delete: impl FnOnce()) -> u64 {
    let before = cancelled_write_bytes();
    delete();
    cancelled_write_bytes() - before
}

fn cancelled_write_bytes() -> u64 {
    let counters = fs::read_to_string("/proc/thread-self/io").unwrap();
    let value = counters.lines().find_map(|line| line.strip_prefix("cancelled_write_bytes: "));
    value.unwrap().parse().unwrap()
}

#[test]
fn a_blob_reaches_the_disk_while_it_arrives() {
    let world = World::new();
    let blob = ImageBlob { what: "layer", digest: Digest::of(b"never verified"), size: None };
    let mut incoming = world.store.receive_blob(&blob, (PIECES * PIECE_BYTES) as u64).unwrap();
    for _ in 0..PIECES {
        incoming.write(&[1; PIECE_BYTES]).unwrap();
    }
    let dirty = dirty_bytes(|| incoming.discard());
    assert!(dirty <= MAX_DIRTY_BYTES, "{dirty} bytes were still waiting");
}

#[testing::needs(root)]
#[test]
fn small_files_reach_the_disk_while_their_layer_is_unpacked() {
    let dir = tempfile::tempdir().unwrap();
    let tar = (0..PIECES).fold(Tar::default(), |tar, name| tar.file(&name.to_string(), [1; PIECE_BYTES]));
    let layer = unpack(dir.path(), &tar.bytes(), &[], &Limits::default()).unwrap();
    let dirty = dirty_bytes(|| fs::remove_dir_all(&layer).unwrap());
    assert!(dirty <= MAX_DIRTY_BYTES, "{dirty} bytes were still waiting");
}
