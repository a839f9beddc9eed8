//! Capabilities and devices that a container can be granted.

use oci::bundle::{Bind, BindKind};
use oci::cgroup::{Band, Device, DeviceAccess};
use oci::spec::{HostPrivileges, capability};
use oci_spec::runtime::LinuxNamespaceType;

use crate::container::world::{IDS, World};

#[testing::needs(root, tools)]
#[test]
fn a_granted_capability_works_for_any_user_and_no_other_does() {
    let world = World::new();
    let usual = 0xa004_25fb_u64;
    let net_admin = 1 << 12;
    for (user, expected) in [(None, usual | net_admin), (Some("web"), net_admin)] {
        let mut run = world.run("caps", "grep -E 'CapEff|CapBnd' /proc/self/status");
        run.config.user = user.map(Into::into);
        run.input.capabilities = vec![capability("NET_ADMIN").unwrap()];
        let bounding = usual | net_admin;
        let (_, said) = run.finish();
        assert_eq!(said, format!("CapEff:\t{expected:016x}\nCapBnd:\t{bounding:016x}\n"), "{user:?}");
        std::fs::remove_dir_all(world.dir.path().join("caps")).unwrap();
    }
    assert_eq!(capability("CAP_SYS_TIME"), capability("SYS_TIME"));
    let error = capability("MAKE_COFFEE").unwrap_err();
    assert_eq!(error.to_string(), "Linux has no capability `MAKE_COFFEE`");
}

#[testing::needs(root, tools)]
#[test]
fn a_granted_capability_opens_the_calls_it_is_for() {
    let world = World::new();
    let calls = ["probe", "mount", "sethostname", "clone-user", "keyctl", "reboot", "unshare"];
    let mut run = world.program("admin", &calls);
    run.input.capabilities = vec![capability("SYS_ADMIN").unwrap()];
    let said = run.finish().1;
    assert_eq!(said, "mount ok\nsethostname ok\nclone-user ok\nkeyctl 1\nreboot 1\nunshare ok\n");
}

/// The kernel's log: forbidden by default, and present on every machine.
#[testing::needs(root, tools)]
#[test]
fn a_granted_device_belongs_to_the_user() {
    let world = World::new();
    let node = world.dir.path().join("kmsg");
    let kind = nix::sys::stat::SFlag::S_IFCHR;
    let mode = nix::sys::stat::Mode::from_bits_truncate(0o600);
    nix::sys::stat::mknod(&node, kind, mode, libc::makedev(1, 11)).unwrap();
    let device = Device::from_path(&node).unwrap().unwrap();
    assert_eq!(device, Device { block: false, major: 1, minor: Some(11), access: DeviceAccess::ALL });
    assert_eq!(Device::from_path(world.dir.path()).unwrap(), None);

    let script = "stat -c '%u %t:%T' /dev/own/log; exec 3>/dev/own/log && echo open; test -e /dev/own/more || echo alone";
    for (name, idmap, allowed) in [
        ("mapped", Some(IDS), true),
        ("host", None, true),
        ("denied", Some(IDS), false),
        ("out", None, false),
    ] {
        let mut run = world.run(name, script);
        run.config.user = Some("web".into());
        run.config.idmap = idmap;
        run.config.cgroup = world.tree.placement_with_devices(Band::Batch, name);
        run.config.cgroup.allow_devices(if allowed { std::slice::from_ref(&device) } else { &[] }).unwrap();
        let target = "/dev/own/log".into();
        run.config.binds = vec![Bind { source: node.clone(), target, kind: BindKind::Device }];
        let running = run.start();
        running.wait();
        let said = running.output();
        oci::container::remove(&running.bundle).unwrap();
        assert!(said.starts_with("101 1:b\n"), "{name}: {said}");
        assert_eq!(said.contains("open"), allowed, "{name}: {said}");
    }
    assert_eq!(world.tree.list(), [], "nothing of it is left");
    // The next container without grants has no access either.
    let mut run = world.run("plain", script);
    run.config.binds = vec![Bind { source: node, target: "/dev/own/log".into(), kind: BindKind::Device }];
    assert!(!run.finish().1.contains("open"));
    let mut run = world.run("nothing", "true");
    let source = "/dev/no-such-device".into();
    let target = "/dev/x".into();
    run.config.binds = vec![Bind { source, target, kind: BindKind::Device }];
    let said = run.fail().to_string();
    assert_eq!(said, "create the device /dev/no-such-device: it does not exist on this node");
}

#[testing::needs(root, tools)]
#[test]
fn a_privileged_container_has_the_hosts_capabilities_and_devices_and_writable_cgroups() {
    let world = World::new();
    let own = std::fs::read_to_string("/proc/self/status").unwrap();
    let capabilities = own.lines().find(|line| line.starts_with("CapEff")).unwrap();
    let script = "grep CapEff /proc/self/status; true 3>/dev/kmsg && test -c /dev/kmsg && echo opened; cat /proc/mounts";
    for (name, cgroup2) in [("detected", false), ("unified", true)] {
        let mut run = world.run(name, script);
        run.host.cgroup2 |= cgroup2;
        run.config.idmap = None;
        run.config.cgroup = world.tree.placement_with_devices(Band::Batch, name);
        run.config.cgroup.allow_all_devices().unwrap();
        run.confinement.privileged = Some(HostPrivileges::detect().unwrap());
        let running = run.start();
        running.wait();
        let said = running.output();
        oci::container::remove(&running.bundle).unwrap();
        assert!(said.starts_with(&format!("{capabilities}\nopened\n")), "{said}");
        assert!(said.contains(" /sys sysfs rw,") && said.contains(" /sys/fs/cgroup "), "{said}");
        assert!(!said.contains(" /proc/"), "nothing is masked: {said}");
        assert!(!said.lines().any(|line| line.contains(" /sys") && line.contains(" ro,")), "{said}");
    }
}

#[testing::needs(root, tools)]
#[test]
fn removing_a_container_in_the_hosts_pid_namespace_kills_what_it_left_behind() {
    let world = World::new();
    let mut run = world.run("orphan", "sleep 1000 &");
    run.config.idmap = None;
    run.confinement.host_namespaces = vec![LinuxNamespaceType::Pid];
    let cgroup = run.config.cgroup.clone();
    let running = run.start();
    running.wait();
    assert!(!cgroup.processes().is_empty());
    oci::container::remove(&running.bundle).unwrap();
    assert!(cgroup.processes().is_empty());
}
