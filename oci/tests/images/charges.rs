//! Tests of the limit on a tenant's images.

use oci_image::{
    accounts::Payer,
    content::Store,
    digest::Digest,
    layout::{self, LoadedImage},
};

use crate::images::support::{Image, Tar, World, gzip};

fn payer(owner: &str) -> Payer {
    Payer { owner: owner.into(), limit_bytes: 1 << 20 }
}

fn load(world: &World, owner: &str, layer: Tar) -> Result<LoadedImage, String> {
    let archive = layer.bytes();
    let blob = gzip(&archive);
    let image = Image::new(&format!("{owner}:1")).layer_as(
        archive,
        blob,
        "application/vnd.oci.image.layer.v1.tar+gzip",
    );
    let dir = image.files().write_dir(&world.dir.path().join("layout"));
    let loaded = layout::load_for(Some(&payer(owner)), &world.store, &dir, None, &mut |_, _| {});
    loaded.map(|mut all| all.remove(0)).map_err(|error| error.to_string())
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
        let error = load(&world, "ann", bomb).unwrap_err();
        assert!(error.contains("covey quota bounds ann --node-images"), "{error}");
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
