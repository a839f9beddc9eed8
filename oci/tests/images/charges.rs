//! Tests of the images of tenants: their limit, their verification and their cancellation.

use oci_image::{
    accounts::Payer,
    cancellation::{CancelOnDrop, Cancellation},
    content::Store,
    digest::Digest,
    layout::{self, LoadedImage},
};

use crate::images::support::{Image, Tar, World, gzip};

fn payer(owner: &str) -> Payer {
    Payer { owner: owner.into(), limit_bytes: 1 << 20 }
}

fn load(world: &World, owner: &str, layer: Tar) -> Result<LoadedImage, Box<dyn std::error::Error>> {
    let archive = layer.bytes();
    let blob = gzip(&archive);
    let image = Image::new(&format!("{owner}:1")).layer_as(
        archive,
        blob,
        "application/vnd.oci.image.layer.v1.tar+gzip",
    );
    let dir = image.files().write_dir(&world.dir.path().join("layout"));
    let loaded =
        layout::load_for(Some(&payer(owner)), &Cancellation::NEVER, &world.store, &dir, None, &mut |_, _| {});
    Ok(loaded?.remove(0))
}

#[testing::needs(root)]
#[test]
fn a_bomb_of_bytes_or_inodes_stops_at_the_tenants_limit_and_leaves_nothing() {
    let zeros = Tar::default().file("zeros", vec![0_u8; 2 << 20]);
    let files = (0..100).fold(Tar::default(), |tar, n| tar.file(&format!("f{n}"), ""));
    let directories =
        (0..3).fold(Tar::default(), |tar, n| tar.file(&format!("{n}/{}f", "d/".repeat(40)), ""));
    for bomb in [zeros, files, directories] {
        let world = World::new();
        let error = load(&world, "ann", bomb).unwrap_err().to_string();
        assert!(error.contains("covey user quota set ann node-images"), "{error}");
        assert_eq!(world.store.accounts().used_bytes("ann"), 0);
        assert!(world.store.stored_images().unwrap().is_empty());
    }
}

#[testing::needs(root)]
#[test]
fn a_tenant_pays_for_an_image_across_restarts_until_it_is_removed() {
    let layer = |byte: u8| Tar::default().file("data", vec![byte; 500 << 10]);
    let mut world = World::new();
    let first = load(&world, "ann", layer(1)).unwrap();
    world.store = Store::open(world.store.root()).unwrap();
    load(&world, "ann", layer(2)).unwrap_err();
    load(&world, "bob", layer(3)).unwrap();
    world.store.remove(&first.reference).unwrap();
    world.store.collect(&[]).unwrap();
    load(&world, "ann", layer(2)).unwrap();
}

#[test]
fn downloads_of_a_tenant_count_together_before_they_arrive() {
    let world = World::new();
    let charge = |content: &[u8]| world.store.charge_blob(&payer("ann"), &Digest::of(content), 600 << 10);
    let mut lease = world.store.lease();
    lease.pin(&Digest::of(b"first"));
    charge(b"first").unwrap();
    world.store.collect(&[]).unwrap();
    charge(b"second").unwrap_err();
    lease.abandon(&world.store).unwrap();
    charge(b"second").unwrap();
}

#[testing::needs(root)]
#[test]
fn a_load_that_is_cancelled_while_it_copies_or_unpacks_stops_and_leaves_nothing() {
    // The first half of the progress is copying, and the second half is unpacking.
    for percent in [10, 60] {
        let world = World::new();
        let image = Image::new("large:1").layer(Tar::default().file("data", vec![1_u8; 2 << 20]));
        let dir = image.files().write_dir(&world.dir.path().join("layout"));
        let empty = world.content();
        let waiting = CancelOnDrop::default();
        let cancellation = waiting.cancellation();
        let mut waiting = Some(waiting);
        let mut reached = 0;
        let loaded = layout::load_for(None, &cancellation, &world.store, &dir, None, &mut |done, total| {
            reached = done * 100 / total;
            if reached >= percent {
                drop(waiting.take());
            }
        });
        let error = loaded.unwrap_err().to_string();
        assert!(error.contains("cancelled"), "{error}");
        assert!(reached < percent + 30, "{reached}");
        assert_eq!(world.content(), empty);
    }
}

#[testing::needs(root)]
#[test]
fn a_tenant_gets_a_stored_layer_only_by_sending_its_content() {
    let world = World::new();
    let layer = Tar::default().file("code", "secret");
    let honest = Image::new("app:1").layer(layer.clone()).files();
    world.load(&honest).unwrap();
    let layer = layer.bytes();
    let mut forged = honest.clone();
    let (_, content) = forged.0.iter_mut().find(|(_, content)| *content == layer).unwrap();
    content.fill(0);
    for (files, is_accepted) in [(forged, false), (honest, true)] {
        let dir = files.write_dir(&world.dir.path().join("layout"));
        let loaded = layout::load_for(
            Some(&payer("eve")),
            &Cancellation::NEVER,
            &world.store,
            &dir,
            None,
            &mut |_, _| {},
        );
        assert_eq!(loaded.is_ok(), is_accepted, "{loaded:?}");
    }
    assert_eq!(world.store.accounts().used_bytes("eve"), 0);
}
