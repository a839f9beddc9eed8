//! Real mirror processes with FUSE, loop devices and ext4, connected over loopback.
#![allow(clippy::unwrap_used)]

mod world;

use std::{
    fs::{self, File},
    io::{Read as _, Write as _},
    net::TcpStream,
    os::unix::fs::{FileExt as _, MetadataExt as _},
    process::Command,
    thread,
};

use mirror::{End, Endpoint};
use model::mirror::PairChange;
use nix::sys::signal::Signal;

use crate::world::{MIB, World, commit, process_status, run, signal, wait_until};

#[testing::needs(root)]
#[test]
fn a_handover_keeps_the_copies_identical_and_allocated() {
    let mut world = World::new().running();
    let data = b"mirrors".repeat(3 << 20);
    commit(world.file("a"), &data).unwrap();
    Command::new("fstrim").arg(world.file("")).output().unwrap();
    world.stop_and_compare();
    for copy in [world.primary(), world.secondary()] {
        assert_eq!(copy.last_end(), Some(End::Stopped));
        assert!(copy.image().metadata().unwrap().blocks() * 512 >= world.bytes);
    }
    assert_eq!(world.primary().stored().unwrap(), world.secondary().stored().unwrap());

    world.change(PairChange::Promote);
    let world = world.running();
    assert!(fs::read(world.file("a")).unwrap() == data);
    world.stop_and_compare();
}

#[testing::needs(root)]
#[test]
fn acknowledged_writes_survive_power_cuts_of_both_copies() {
    let mut world = World::new().dropping_unflushed().running();
    for round in 0..3 {
        let dir = world.file("");
        let name = move |row: usize| format!("{round}-{row}");
        let writer = thread::spawn(move || {
            (0..).take_while(|row| commit(dir.join(name(*row)), b"row").is_ok()).count()
        });
        wait_until("rows are written", || world.file(&name(20)).exists());
        signal(&world.secondary(), Signal::SIGKILL);
        signal(&world.primary(), Signal::SIGKILL);
        let rows = writer.join().unwrap();
        assert_eq!(world.primary().last_end(), None);
        world.unmount();
        world.change(PairChange::Promote);
        world = world.running();
        (0..rows).for_each(|row| assert_eq!(fs::read(world.file(&name(row))).unwrap(), b"row"));
    }
    world.stop_and_compare();
}

#[testing::needs(root)]
#[test]
fn the_test_hook_loses_exactly_what_was_not_flushed() {
    let world = World::new().dropping_unflushed();
    world.start_primary().unwrap();
    let served = File::options().read(true).write(true).open(world.primary().served_file()).unwrap();
    served.write_all_at(b"aaaa", MIB).unwrap();
    served.sync_all().unwrap();
    served.write_all_at(b"bbbb", MIB + 2).unwrap();
    let mut read = [0; 4];
    served.read_exact_at(&mut read, MIB).unwrap();
    assert_eq!(&read, b"aabb");
    signal(&world.primary(), Signal::SIGKILL);
    File::open(world.primary().image()).unwrap().read_exact_at(&mut read, MIB).unwrap();
    assert_eq!(&read, b"aaaa");
}

#[testing::needs(root)]
#[test]
fn a_replaced_primary_is_fenced() {
    let mut world = World::new().running();
    let outdated = world.pair;
    world.secondary().stop().unwrap();
    world.change(PairChange::Promote);
    world.start_primary().unwrap();
    world.primary().stop().unwrap();

    world.pair = outdated;
    let path = world.file("late");
    let writer = thread::spawn(move || commit(path, b"late"));
    world.start_secondary();
    wait_until("the old primary ends", || world.update().is_err());
    assert!(writer.join().unwrap().is_err());
    assert_eq!(world.primary().last_end(), Some(End::Deposed));
}

#[testing::needs(root)]
#[test]
fn a_hung_secondary_holds_flushes_until_the_ledger_knows() {
    let mut world = World::new().running();
    signal(&world.secondary(), Signal::SIGSTOP);
    let path = world.file("a");
    let writer = thread::spawn(move || commit(path, &b"mirrors".repeat(4 << 20)));
    world.wait_for(|status| status.request.is_some());
    assert!(!writer.is_finished());
    assert_eq!(world.grant(), PairChange::MarkOutOfSync);
    writer.join().unwrap().unwrap();

    signal(&world.secondary(), Signal::SIGCONT);
    world.resync();
    for copy in [world.primary(), world.secondary()] {
        let peak_kib = process_status(&copy, "VmHWM:") - process_status(&copy, "RssFile:");
        assert!(peak_kib <= 8 << 10, "{peak_kib} KiB");
    }
    world.stop_and_compare();
}

#[testing::needs(root)]
#[test]
fn an_abort_fails_a_waiting_flush() {
    let world = World::new().running();
    signal(&world.secondary(), Signal::SIGKILL);
    let path = world.file("a");
    let writer = thread::spawn(move || commit(path, b"a"));
    world.wait_for(|status| status.request.is_some());
    world.primary().abort().unwrap();
    assert!(writer.join().unwrap().is_err());
    assert_eq!(world.primary().last_end(), Some(End::Aborted));
    world.unmount();
    world.primary().remove().unwrap();
}

#[testing::needs(root)]
#[test]
#[ignore = "slow: run by make long"]
fn a_flush_does_not_wait_for_an_agent_for_ever() {
    let world = World::new().running();
    signal(&world.secondary(), Signal::SIGKILL);
    assert!(commit(world.file("a"), b"a").is_err());
    assert_eq!(world.primary().last_end(), Some(End::Abandoned));
}

#[testing::needs(root)]
#[test]
fn a_verification_finds_damage_and_a_resync_repairs_it() {
    let mut world = World::new().running();
    assert_eq!(world.differing_blocks(), 0);
    let image = File::options().write(true).open(world.secondary().image()).unwrap();
    image.write_all_at(b"damage", 50 * MIB).unwrap();
    assert_eq!(world.differing_blocks(), 1);
    world.resync();
    world.stop_and_compare();
}

#[testing::needs(root)]
#[test]
fn both_copies_grow_while_mounted_unless_the_disk_is_too_small() {
    let mut world = World::new().running();
    world.bytes = 1 << 60;
    let status = world.update().unwrap();
    assert!(status.problem.unwrap().contains("cannot allocate"));
    assert_eq!(status.bytes, 64 * MIB);

    world.bytes = 80 * MIB;
    assert_eq!(world.update().unwrap().problem, None);
    let cached =
        run(Command::new("stat").args(["--cached=always", "-c%s"]).arg(world.primary().served_file()));
    assert_eq!(cached, world.bytes.to_string());
    run(Command::new("losetup").args(["--set-capacity", &world.loop_device()]));
    assert_eq!(run(Command::new("blockdev").args(["--getsize64", &world.loop_device()])), cached);
    File::options()
        .write(true)
        .open(world.primary().served_file())
        .unwrap()
        .write_all_at(b"new", 70 * MIB)
        .unwrap();
    world.stop_and_compare();
}

#[testing::needs(root)]
#[test]
fn strangers_get_no_access_and_cannot_lock_the_primary_out() {
    let mut world = World::new();
    world.start_primary().unwrap();
    world.start_secondary();
    let endpoint = world.endpoint.unwrap();
    world.endpoint = Some(Endpoint { secret: [0; 32], ..endpoint });
    world.wait_for(|status| {
        status.problem.as_ref().is_some_and(|problem| problem.contains("different secret"))
    });

    let mut reflector = TcpStream::connect(endpoint.address).unwrap();
    reflector.write_all(&[&b"covmirr1"[..], &[0; 32]].concat()).unwrap();
    let mut response = [0; 64];
    reflector.read_exact(&mut response).unwrap();
    reflector.write_all(&response[32..]).unwrap();
    assert_eq!(reflector.read(&mut response).unwrap(), 0);

    let _idle: Vec<_> = (0..100).map(|_| TcpStream::connect(endpoint.address).unwrap()).collect();
    world.endpoint = Some(endpoint);
    world.resync();
    assert!(process_status(&world.secondary(), "Threads:") < 50);
    for copy in [world.primary(), world.secondary()] {
        assert_eq!(process_status(&copy, "CapEff:"), 0);
        assert_eq!(process_status(&copy, "Seccomp:"), 2);
    }
}

#[testing::needs(root)]
#[test]
fn a_primary_starts_once_in_an_epoch_and_never_without_its_disk_image() {
    let mut world = World::new();
    world.start_primary().unwrap();
    assert!(world.primary().allocate(MIB).is_err());
    world.primary().stop().unwrap();
    assert!(world.start_primary().is_err());
    world.change(PairChange::Restart);
    world.start_primary().unwrap();

    fs::remove_file(world.primary().image()).unwrap();
    wait_until("the primary ends", || !world.primary().is_running());
    world.change(PairChange::Restart);
    assert!(world.start_primary().is_err());
    assert!(matches!(world.primary().last_end(), Some(End::DiskError(_))));
    assert!(!world.primary().image().exists());
}

#[testing::needs(root)]
#[test]
fn killing_the_last_process_of_a_host_releases_the_loop_device() {
    let (sender, receiver) = std::sync::mpsc::channel();
    // The thread's mount namespace ends with it, while the unmount cannot finish its flush.
    thread::spawn(move || {
        let world = World::new().running();
        let device = world.loop_device();
        signal(&world.secondary(), Signal::SIGKILL);
        fs::write(world.file("dirty"), b"dirty").unwrap();
        sender.send((world, device)).unwrap();
    });
    let (world, device) = receiver.recv().unwrap();
    let attachment = device.replace("/dev", "/sys/block") + "/diskseq";
    let before = fs::read(&attachment).unwrap();
    world.wait_for(|status| status.request.is_some());
    signal(&world.primary(), Signal::SIGKILL);
    wait_until("the loop device is released", || fs::read(&attachment).unwrap() != before);
}

#[testing::needs(root)]
#[test]
fn a_secondary_whose_files_have_gone_back_in_time_is_resynced() {
    let mut world = World::new().running();
    let image = world.secondary().image();
    let snapshot = fs::read(&image).unwrap();
    commit(world.file("a"), b"newer").unwrap();
    signal(&world.secondary(), Signal::SIGKILL);
    fs::write(&image, snapshot).unwrap();
    world.start_secondary();
    assert_eq!(world.grant(), PairChange::MarkOutOfSync);
    world.resync();
    world.stop_and_compare();
}

#[testing::needs(root)]
#[test]
fn a_copy_with_a_damaged_state_keeps_its_data_and_its_epoch() {
    let mut world = World::new().running();
    commit(world.file("a"), b"kept").unwrap();
    world.stop_and_compare();
    for copy in [world.primary(), world.secondary()] {
        fs::write(copy.path().join("state"), [0xff; 700]).unwrap();
        assert!(!copy.stored().unwrap().consistent);
    }
    world.primary().mark_consistent().unwrap();
    assert_eq!(world.primary().stored().unwrap().epoch, world.pair.epoch);
    world.change(PairChange::Restart);
    let world = world.running();
    assert_eq!(fs::read(world.file("a")).unwrap(), b"kept");
    world.stop_and_compare();
}
