//! Blobs that are received in pieces from another store.

use oci_image::{
    content::{Error, ImageBlob, Store},
    digest::Digest,
};

use crate::images::support::{Image, Tar, World};

fn image() -> Image {
    let layer = |text: &str| Tar::default().file("file", text);
    Image::new("web:1").layer(layer("one")).layer(layer("two"))
}

/// Copy the blobs that `to` lacks of the image, `piece` bytes at a time.
fn copy(from: &Store, to: &Store, image: &Digest, piece: usize) {
    let mut lease = to.lease();
    lease.pin(image);
    loop {
        let missing = to.missing_blobs(image).unwrap();
        let Some(part) = missing.first() else { return };
        let bytes = std::fs::read(from.root().join("blobs/sha256").join(part.digest.hex())).unwrap();
        assert_eq!(from.blob_size(&part.digest), Some(bytes.len() as u64));
        assert!(part.size.is_none_or(|size| size == bytes.len() as u64));
        let mut incoming = to.receive_blob(part, bytes.len() as u64).unwrap();
        for bytes in bytes.chunks(piece) {
            incoming.write(bytes).unwrap();
        }
        assert_eq!(to.blob_size(&part.digest), None, "not seen before it is whole");
        to.store_blob(incoming, &mut lease).unwrap();
    }
}

#[testing::needs(root)]
#[test]
fn an_image_goes_from_store_to_store() {
    let from = World::new();
    let to = World::new();
    let loaded = from.load(&image().files()).unwrap().remove(0);
    let manifest = ImageBlob { what: "manifest", digest: loaded.digest, size: None };
    assert_eq!(to.store.missing_blobs(&loaded.digest).unwrap(), [manifest]);
    copy(&from.store, &to.store, &loaded.digest, 100);
    assert_eq!(to.store.image(&loaded.digest).unwrap(), from.store.image(&loaded.digest).unwrap());
    to.store.ensure_unpacked(&loaded.digest).unwrap();
    // An image with neither a name nor a lease is garbage.
    to.store.collect(&[]).unwrap();
    assert_eq!(to.store.missing_blobs(&loaded.digest).unwrap(), [manifest]);
}

#[testing::needs(root)]
#[test]
fn only_requested_blobs_are_accepted() {
    let world = World::new();
    let empty = world.content();
    let wanted = b"what is wanted";
    let part = ImageBlob { what: "layer", digest: Digest::of(wanted), size: Some(14) };
    let mut lease = world.store.lease();
    for (given, size) in
        [(b"something else".as_slice(), 14), (b"what is".as_slice(), 14), (b"what is".as_slice(), 7)]
    {
        let mut incoming = world.store.receive_blob(&part, size).unwrap();
        incoming.write(given).unwrap();
        let error = world.store.store_blob(incoming, &mut lease).unwrap_err();
        assert!(matches!(&error, Error::Mismatch { expected, .. } if *expected == part.digest), "{error}");
    }
    let mut incoming = world.store.receive_blob(&part, 14).unwrap();
    incoming.write(b"what is").unwrap();
    let error = incoming.write(b" wanted and more").unwrap_err().to_string();
    assert!(error.starts_with(&format!("layer: expected {} (14 bytes)", part.digest)), "{error}");
    assert_eq!(incoming.received(), 7);
    incoming.write(b" wanted").unwrap();
    world.store.store_blob(incoming, &mut lease).unwrap();
    assert_eq!(world.store.blob_size(&part.digest), Some(14));
    lease.abandon(&world.store).unwrap();
    assert_eq!(world.content(), empty);
}

#[testing::needs(root)]
#[test]
fn an_older_name_does_not_replace_a_newer_one() {
    let world = World::new();
    let a = world.load(&image().files()).unwrap().remove(0);
    let other = Image::new("other:1").layer(Tar::default().file("file", "other"));
    let b = world.load(&other.files()).unwrap().remove(0);
    let named = || world.store.lookup(&a.reference).unwrap().unwrap();
    let set_ms = named().set_ms;
    assert!(set_ms > 1_600_000_000_000 && !named().built_here, "when it was loaded");
    assert!(!world.store.set_name_at(&a.reference, &b.digest, None, set_ms - 1).unwrap());
    assert_eq!(named().digest, a.digest);
    assert!(world.store.set_name_at(&a.reference, &b.digest, None, set_ms + 1).unwrap());
    assert_eq!((named().digest, named().set_ms), (b.digest, set_ms + 1));
}

/// An interrupted transfer is resumed, even by another store on the same directory, unless its content is
/// wrong.
#[testing::needs(root)]
#[test]
fn an_interrupted_large_blob_is_continued() {
    let world = World::new();
    let wanted: Vec<u8> = (0..3_u32 << 20).map(|n| (n >> 3) as u8).collect();
    let half = 2 << 20;
    let size = wanted.len() as u64;
    let part = ImageBlob { what: "layer", digest: Digest::of(&wanted), size: Some(size) };
    let mut lease = world.store.lease();
    let mut broken = world.store.receive_blob(&part, size).unwrap();
    broken.write(&wanted[..half]).unwrap();
    // A second receiver begins at 0 meanwhile.
    assert_eq!(world.store.receive_blob(&part, size).unwrap().received(), 0);
    drop(broken);
    let again = Store::open(world.store.root()).unwrap();
    let mut incoming = again.receive_blob(&part, size).unwrap();
    assert_eq!(incoming.received(), half as u64);
    let mut wrong = wanted[half..].to_vec();
    wrong[0] ^= 1;
    incoming.write(&wrong).unwrap();
    assert!(matches!(again.store_blob(incoming, &mut lease), Err(Error::Mismatch { .. })));
    let mut incoming = again.receive_blob(&part, size).unwrap();
    assert_eq!(incoming.received(), 0, "nothing of what was wrong is left");
    incoming.write(&wanted[..half]).unwrap();
    drop(incoming);
    // The partial blob is unused but recent, so only a collection of all partial blobs deletes it.
    assert_eq!(again.collect_partial(false).unwrap(), 0);
    let mut incoming = again.receive_blob(&part, size).unwrap();
    assert_eq!(again.collect_partial(true).unwrap(), 0, "it is coming in");
    incoming.write(&wanted[half..]).unwrap();
    again.store_blob(incoming, &mut lease).unwrap();
    assert_eq!(again.blob_size(&part.digest), Some(size));
    let mut incoming = again.receive_blob(&part, size).unwrap();
    incoming.write(&wanted[..half]).unwrap();
    drop(incoming);
    assert_eq!(again.collect_partial(true).unwrap(), half as u64);
}
