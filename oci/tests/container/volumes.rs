//! Files of the host in containers, and volumes.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::path::Path;

use nix::mount::{MsFlags, mount};
use oci::bundle::{Bind, BindKind, IdMap};
use oci::spec::Tmpfs;
use oci::storage::marks;

use crate::container::world::{IDS, World, read};

fn bind(source: impl AsRef<Path>, target: &str, kind: BindKind) -> Bind {
    Bind { source: source.as_ref().into(), target: target.into(), kind }
}

#[testing::needs(root, tools)]
#[test]
fn a_tmpfs_is_writable_limited_and_executable() {
    let world = World::new();
    let mut run = world.run(
        "tmpfs",
        "stat -c %a /scratch; dd if=/dev/zero of=/scratch/big bs=1024 count=2048; stat -c %s /scratch/big; rm /scratch/big; \
         cat /bin/busybox > /tmp/x; cat /bin/busybox > /deep/down/busybox; chmod +x /deep/down/busybox; \
         /deep/down/busybox echo it runs",
    );
    run.config.user = Some("web".into());
    run.input.tmpfs = vec![
        Tmpfs { target: "/deep/down".into(), bytes: 64 << 20 },
        Tmpfs { target: "/scratch".into(), bytes: 1 << 20 },
    ];
    let (_, said) = run.finish();
    assert!(said.starts_with("1777\n1048576\n"), "{said}");
    assert!(said.contains("No space left on device"), "{said}");
    assert!(said.contains("it runs\n"), "{said}");
}

#[testing::needs(root, tools)]
#[test]
fn a_tmpfs_of_the_job_covers_the_default_one() {
    let world = World::new();
    let mut run = world.run("shared", "stat -f -c '%b of %S' /dev/shm; touch /dev/shm/x && echo writable");
    run.input.tmpfs = vec![Tmpfs { target: "/dev/shm".into(), bytes: 128 << 20 }];
    assert_eq!(run.finish().1, "32768 of 4096\nwritable\n");
}

#[testing::needs(root, tools)]
#[test]
fn a_tmpfs_counts_as_the_containers_memory() {
    let world = World::new();
    let mut run =
        world.program("filled", &["dd", "if=/dev/zero", "of=/scratch/big", "bs=65536", "count=4096"]);
    run.config.limits.memory_bytes = Some(32 << 20);
    run.input.tmpfs = vec![Tmpfs { target: "/scratch".into(), bytes: 1 << 30 }];
    let (record, _) = run.finish();
    assert!(record.oom && record.signal == Some(libc::SIGKILL), "{record:?}");
}

#[testing::needs(root, tools)]
#[test]
fn a_volume_starts_with_the_images_content_and_outlives_the_container() {
    let world = World::new();
    let data = world.layer.join("srv/data");
    std::fs::create_dir_all(data.join("sub")).unwrap();
    std::fs::write(data.join("sub/first"), "from the image\n").unwrap();
    std::fs::hard_link(data.join("sub/first"), data.join("second")).unwrap();
    symlink("/nowhere", data.join("link")).unwrap();
    chown(&data, Some(101), Some(102)).unwrap();
    chown(data.join("sub/first"), Some(101), Some(7)).unwrap();
    std::fs::set_permissions(&data, std::fs::Permissions::from_mode(0o2750)).unwrap();
    std::fs::set_permissions(data.join("sub/first"), std::fs::Permissions::from_mode(0o640)).unwrap();
    // The image may have a symbolic link there.
    symlink("srv/data", world.layer.join("data")).unwrap();

    let volume = world.dir.path().join("volumes/ann/db/0/data");
    let script = "stat -c '%u:%g %a %n' /data/. /data/sub/first; stat -c %h /data/second; readlink /data/link; \
                  cat /data/sub/first; echo more >> /data/sub/first; echo new > /srv/data/new";
    let mut run = world.run("one", script);
    run.config.user = Some("web".into());
    run.config.binds = vec![bind(&volume, "/data", BindKind::Volume)];
    let (_, said) = run.finish();
    let expected = "101:102 2750 /data/.\n101:7 640 /data/sub/first\n2\n/nowhere\nfrom the image\n";
    assert_eq!(said, expected);
    let owner = |name: &str| std::fs::metadata(volume.join(name)).unwrap().uid();
    assert_eq!((owner("."), owner("new")), (101, 101), "ids on disk are the container's");
    assert_eq!(read(data.join("sub/first")), "from the image\n", "the image is not changed");

    // With other ids, or those of the host, the files still have the same owner.
    for (name, idmap) in [("two", Some(IdMap { host: 900_000, size: 65_536 })), ("three", None)] {
        let mut run =
            world.run(name, "cat /data/sub/first /data/new; stat -c %u:%g /data/new; touch /data/by");
        run.config.user = Some("web".into());
        run.config.idmap = idmap;
        run.config.binds = vec![bind(&volume, "/data", BindKind::Volume)];
        assert_eq!(run.finish().1, "from the image\nmore\nnew\n101:102\n", "{name}");
        assert_eq!(owner("by"), 101, "{name}");
        std::fs::remove_file(volume.join("by")).unwrap();
    }
}

#[testing::needs(root, tools)]
#[test]
fn another_user_can_write_to_a_shared_volume_that_root_has_created() {
    let world = World::new();
    let volume = world.dir.path().join("volumes/logs");
    for (name, user) in [("one", None), ("two", Some("web".to_string()))] {
        let mut run = world.run(name, "touch /logs/x && rm /logs/x && echo written");
        run.config.user = user;
        run.config.binds = vec![bind(&volume, "/logs", BindKind::Shared)];
        assert_eq!(run.finish().1, "written\n", "{name}");
    }
}

#[testing::needs(root, tools)]
#[test]
fn a_volume_without_a_directory_in_the_image_belongs_to_the_user() {
    let world = World::new();
    let volume = world.dir.path().join("volumes/new");
    // An interrupted attempt leaves no incomplete volume.
    std::fs::create_dir_all(world.dir.path().join("volumes/.new.new/half")).unwrap();
    let mut run =
        world.run("new", "stat -c '%u:%g %a' /var/lib/db; ls -A /var/lib/db; echo x > /var/lib/db/x");
    run.config.user = Some("web".into());
    run.config.binds = vec![bind(&volume, "/var/lib/db", BindKind::Volume)];
    assert_eq!(run.finish().1, "101:102 755\n");
    assert_eq!(read(volume.join("x")), "x\n");
    let mut run = world.run("file", "true");
    run.config.binds = vec![bind(world.dir.path().join("volumes/odd"), "/etc/passwd", BindKind::Volume)];
    assert_eq!(
        run.fail().to_string(),
        "make the volume /etc/passwd: the image has a file in its place or above it"
    );
}

#[testing::needs(root, tools)]
#[test]
fn a_volume_is_filled_from_an_image_for_as_long_as_it_is_empty() {
    let world = World::new();
    let files = world.layer.join("app/static");
    std::fs::create_dir_all(files.join("css")).unwrap();
    std::fs::write(files.join("css/site.css"), "from the image\n").unwrap();
    chown(&files, Some(1000), Some(1000)).unwrap();
    let volume = world.dir.path().join("volumes/static");
    let run = |name: &str, target: &str, script: &str| {
        let mut run = world.run(name, script);
        run.config.user = Some("web".into());
        run.config.binds = vec![bind(&volume, target, BindKind::Volume)];
        run.finish().1
    };
    assert_eq!(run("front", "/static", "stat -c %u /static; ls -A /static"), "101\n");
    // An interrupted attempt does not count as content.
    std::fs::create_dir_all(volume.join(".covey-fill/css")).unwrap();
    let script = "cd /app/static; stat -c %u .; ls -A; cat css/site.css";
    assert_eq!(run("app", "/app/static", script), "1000\ncss\nfrom the image\n");
    std::fs::rename(volume.join("css"), volume.join("own")).unwrap();
    assert_eq!(run("again", "/app/static", "ls -A /app/static"), "own\n");
}

#[testing::needs(root, tools)]
#[test]
fn an_empty_volume_keeps_the_owner_that_a_container_has_given_it() {
    let world = World::new();
    std::fs::create_dir(world.layer.join("data")).unwrap();
    chown(world.layer.join("data"), Some(999), Some(999)).unwrap();
    let volume = world.dir.path().join("volumes/data");
    let steps =
        [("prepare", "/mnt/v", "chown 7:7 /mnt/v", ""), ("db", "/data", "stat -c %u:%g /data", "7:7\n")];
    for (name, target, script, expected) in steps {
        let mut run = world.run(name, script);
        run.config.binds = vec![bind(&volume, target, BindKind::Volume)];
        assert_eq!(run.finish().1, expected, "{name}");
    }
}

#[testing::needs(root, tools)]
#[test]
fn a_volume_needs_its_setup_until_a_program_has_become_ready_on_it() {
    let world = World::new();
    let volume = world.dir.path().join("volumes/data");
    assert!(marks::needs_setup(&volume));
    let mut run = world.run("failed", "mkdir /data/18; exit 1");
    run.config.binds = vec![bind(&volume, "/data", BindKind::Volume)];
    run.finish();
    assert!(marks::needs_setup(&volume), "a failed start has left a directory");
    marks::finish_setup(&volume);
    assert!(!marks::needs_setup(&volume));
    std::fs::remove_dir(volume.join("18")).unwrap();
    std::fs::create_dir(volume.join("lost+found")).unwrap();
    assert!(marks::needs_setup(&volume), "the user has emptied it");
    marks::finish_setup(&volume);
    assert!(!marks::needs_setup(&volume), "the program does not write to it");
}

#[testing::needs(root, tools)]
#[test]
fn the_hosts_files_are_read_only_and_so_is_all_below() {
    let mut world = World::new();
    world.leave_mounts();
    const NONE: Option<&str> = None;
    let host = world.dir.path().join("host");
    std::fs::create_dir_all(host.join("below")).unwrap();
    mount(Some("x"), &host.join("below"), Some("tmpfs"), MsFlags::empty(), NONE).unwrap();
    for file in ["file", "below/file"] {
        std::fs::write(host.join(file), format!("{file}\n")).unwrap();
        std::fs::set_permissions(host.join(file), std::fs::Permissions::from_mode(0o666)).unwrap();
    }
    for (name, idmap) in [("mapped", Some(IDS)), ("plain", None)] {
        let script = "cat /new/dir/file /new/dir/below/file /etc/one; echo x > /new/dir/file; \
                      echo x > /new/dir/below/file; echo x > /etc/one; ls /sys/class | grep -c net; ls -d /kernel/class/net";
        let mut run = world.run(name, script);
        run.config.idmap = idmap;
        run.config.binds = vec![
            bind(&host, "/new/dir", BindKind::Host),
            bind(host.join("file"), "/etc/one", BindKind::Host),
            bind("/sys", "/kernel", BindKind::Host),
        ];
        let (_, said) = run.finish();
        assert!(said.starts_with("file\nbelow/file\nfile\n1\n/kernel/class/net\n"), "{name}: {said}");
        assert_eq!(said.matches("Read-only file system").count(), 3, "{name}: {said}");
    }
    symlink("/etc", host.join("link")).unwrap();
    let mut run = world.run("link", "true");
    run.config.binds = vec![bind(host.join("link/passwd"), "/x", BindKind::Host)];
    assert!(run.fail().why.contains("symbolic links"));
    let mut run = world.run("missing", "true");
    run.config.binds = vec![bind("/no/such/thing", "/x", BindKind::Host)];
    assert_eq!(run.fail().to_string(), "mount /no/such/thing of the host: it does not exist on this node");
}

#[testing::needs(root, tools)]
#[test]
fn only_a_path_mounted_as_root_shows_the_private_files_of_the_host() {
    let world = World::new();
    let host = world.dir.path().join("host");
    std::fs::create_dir_all(&host).unwrap();
    std::fs::write(host.join("key"), "private\n").unwrap();
    std::fs::set_permissions(host.join("key"), std::fs::Permissions::from_mode(0o600)).unwrap();
    let mut run = world.run("owners", "cat /plain/key /mapped/key; echo x > /mapped/key");
    run.config.idmap = Some(IDS);
    run.config.binds =
        vec![bind(&host, "/plain", BindKind::Host), bind(&host, "/mapped", BindKind::HostAsRoot)];
    let (_, said) = run.finish();
    assert_eq!(said.matches("private").count(), 1, "{said}");
    assert!(said.contains("Permission denied") && said.contains("Read-only file system"), "{said}");
}

#[testing::needs(root, tools)]
#[test]
fn mounts_within_mounts_are_made_in_order() {
    let world = World::new();
    let volume = world.dir.path().join("volumes/v");
    let mut run =
        world.run("nested", "echo a > /data/kept; echo b > /data/cache/lost; cat /data/hosts | wc -l");
    run.input.tmpfs = vec![Tmpfs { target: "/data/cache".into(), bytes: 1 << 20 }];
    run.config.binds =
        vec![bind("/etc/hosts", "/data/hosts", BindKind::Host), bind(&volume, "/data", BindKind::Volume)];
    let lines = read("/etc/hosts").lines().count();
    assert_eq!(run.finish().1, format!("{lines}\n"));
    assert_eq!(read(volume.join("kept")), "a\n");
    assert!(!volume.join("cache/lost").exists());
}

#[testing::needs(root, tools)]
#[test]
fn the_shim_follows_no_links_of_a_volume_that_covers_sys() {
    let world = World::new();
    let dir = tempfile::tempdir().unwrap();
    let [first, second] = ["first", "second"].map(|name| dir.path().join(name));
    std::fs::create_dir_all(first.join("chosen")).unwrap();
    std::fs::create_dir_all(second.join("fs")).unwrap();
    symlink("/sys", first.join("link")).unwrap();
    symlink("/first/chosen", second.join("fs/cgroup")).unwrap();
    let mut run = world.run("covered", "ls /sys /first/chosen/");
    run.config.binds =
        vec![bind(first, "/first", BindKind::Shared), bind(second, "/first/link", BindKind::Shared)];
    assert_eq!(run.finish().1, "/first/chosen/:\n\n/sys:\nfs\n");
}

#[testing::needs(root, tools)]
#[test]
fn a_part_of_a_volume_is_created_and_a_link_does_not_lead_out_of_the_volume() {
    let world = World::new();
    let volume = world.dir.path().join("volumes/ann/db/0/data");
    std::fs::create_dir_all(volume.join("etc")).unwrap();
    std::fs::write(volume.join("etc/passwd"), "of the volume\n").unwrap();
    symlink("/etc", volume.join("link")).unwrap();
    let part = |subpath: &str, read_only| BindKind::VolumePart { subpath: subpath.into(), read_only };
    let mut run =
        world.run("parts", "echo new > /a/file; cat /b/passwd; touch /b/x 2>/dev/null || echo read-only");
    run.config.binds =
        vec![bind(&volume, "/a", part("new/below", false)), bind(&volume, "/b", part("link", true))];
    assert_eq!(run.finish().1, "of the volume\nread-only\n");
    assert_eq!(read(volume.join("new/below/file")), "new\n");
}

#[testing::needs(root, tools)]
#[test]
fn a_volume_is_filled_through_a_link_only_from_the_image_itself() {
    let world = World::new();
    std::fs::create_dir_all(world.layer.join("run/db")).unwrap();
    std::fs::create_dir_all(world.layer.join("var")).unwrap();
    std::fs::write(world.layer.join("run/db/first"), "from the image\n").unwrap();
    symlink("/run", world.layer.join("var/run")).unwrap();
    symlink("/sys/class/net/lo/statistics", world.layer.join("peek")).unwrap();

    let harmless = world.dir.path().join("volumes/harmless");
    let hostile = world.dir.path().join("volumes/hostile");
    let mut run = world.run("links", "cat /var/run/db/first");
    run.config.binds =
        vec![bind(&harmless, "/var/run/db", BindKind::Volume), bind(&hostile, "/peek", BindKind::Volume)];
    assert_eq!(run.finish().1, "from the image\n");
    assert_eq!(read(harmless.join("first")), "from the image\n");
    assert_eq!(std::fs::read_dir(&hostile).unwrap().count(), 0);
}

#[testing::needs(root, tools)]
#[test]
fn filling_a_volume_leaves_out_the_mounts_below_its_path() {
    let world = World::new();
    // This link makes covey mount the container's `/dev` inside the directory that it copies.
    std::fs::create_dir_all(world.layer.join("data/mounted")).unwrap();
    std::fs::write(world.layer.join("data/first"), "from the image\n").unwrap();
    std::fs::remove_dir(world.layer.join("dev")).unwrap();
    symlink("/data/mounted", world.layer.join("dev")).unwrap();

    let volume = world.dir.path().join("volumes/data");
    // The volume is filled before the start fails.
    let mut run = world.program("below", &["/missing"]);
    run.config.binds = vec![bind(&volume, "/data", BindKind::Volume)];
    run.fail();
    assert_eq!(read(volume.join("first")), "from the image\n");
    assert!(!volume.join("mounted").exists());
}

#[testing::needs(root, tools)]
#[test]
fn an_image_cannot_move_sys_away_from_its_masks() {
    let world = World::new();
    std::fs::rename(world.layer.join("sys"), world.layer.join("unmasked")).unwrap();
    symlink("/unmasked", world.layer.join("tmp/hop")).unwrap();
    symlink("/tmp/hop", world.layer.join("sys")).unwrap();
    let mut run = world.run("moved", "ls /unmasked/firmware");
    run.input.tmpfs = vec![Tmpfs { target: "/tmp".into(), bytes: 1 << 20 }];
    assert_eq!(run.fail().why, "it is a symbolic link in the image");
}
