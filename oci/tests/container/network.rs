//! Containers with private networks, on a simulated host: a network namespace made for the test.

use std::{
    io::Read as _,
    net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpStream},
    os::unix::fs::PermissionsExt as _,
    time::{Duration, Instant},
};

use nix::sched::{CloneFlags, unshare};
use oci::container;
use oci_network::{
    Namespace, NamespacePool, Networks, NodeAccess, PublicPort, Topology, Update,
    files::{EtcFiles, NetworkMode},
};

use crate::container::world::{IDS, Run, World};

/// The links of the container, without the tunnels that some kernels create in every namespace.
const LINKS: &str = "ls /sys/class/net | grep -E '^(lo|eth.*|cv.*)$'";

fn in_namespace(run: &mut Run<'_>, namespace: &Namespace) {
    run.input.network = Some(namespace.path());
}

/// Connects to a port once it has a listener, and reads the response.
fn hear(port: u16) -> String {
    let deadline = Instant::now() + Duration::from_secs(30);
    let to = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    loop {
        let mut said = String::new();
        let stream = TcpStream::connect_timeout(&to, Duration::from_secs(5));
        if stream.and_then(|mut stream| stream.read_to_string(&mut said)).is_ok() && !said.is_empty() {
            return said;
        }
        assert!(Instant::now() < deadline, "nobody answers on {port}");
        std::thread::yield_now();
    }
}

#[testing::needs(root, tools)]
#[test]
fn with_none_there_is_only_a_loopback() {
    let world = World::new();
    let spares = NamespacePool::default();
    for (name, idmap) in [("mapped", Some(IDS)), ("host", None)] {
        let namespace = spares.take().unwrap();
        spares.refill().unwrap();
        let script = format!(
            "{LINKS}; busybox nc -l -p 80 -e echo heard & until busybox nc 127.0.0.1 80 2>/dev/null; do :; done; \
             busybox nc 192.0.2.1 80; echo end"
        );
        let mut run = world.run(name, &script);
        run.config.idmap = idmap;
        in_namespace(&mut run, &namespace);
        let running = run.start();
        drop(namespace);
        running.wait_for("end");
        let said = running.output();
        assert!(said.starts_with("lo\nheard\n"), "{said}");
        assert!(said.contains("Network is unreachable"), "{said}");
        container::remove(&running.bundle).unwrap();
    }
}

#[testing::needs(root, tools)]
#[test]
fn a_private_network_is_published_and_goes_with_the_container() {
    unshare(CloneFlags::CLONE_NEWNET).unwrap();
    let up = std::process::Command::new("ip").args(["link", "set", "lo", "up"]).status();
    assert!(up.unwrap().success());
    let world = World::new();
    let topology = Topology {
        address: Ipv4Addr::new(10, 61, 0, 1),
        blocks: vec!["10.61.0.0/24".parse().unwrap()],
        ranges: vec!["10.61.0.0/16".parse().unwrap()],
        services: "240.3.0.0/16".parse().unwrap(),
        resolver: None,
    };
    let networks = Networks::new(7, NodeAccess::default());
    networks.enable(&topology).unwrap();
    let mut namespace = Namespace::create().unwrap();
    let address = Ipv4Addr::new(10, 61, 0, 2);
    let port = PublicPort {
        port: 20000,
        is_open_here: true,
        udp: false,
        address: None,
        endpoints: vec![SocketAddrV4::new(address, 80)],
    };
    networks.update(&Update { public: Some(vec![port]), ..Update::default() }).unwrap();
    let attachment = networks.attach("web", &mut namespace, address, 1).unwrap();
    let script = format!(
        "{LINKS}; cat /proc/net/route | wc -l; ls /proc/sys/net/ipv4/conf | grep -c cv; \
         while :; do busybox nc -l -p 80 -e echo from $(hostname); done"
    );
    let mut run = world.run("web", &script);
    run.config.user = Some("web".into());
    run.config.network = Some(attachment.clone());
    in_namespace(&mut run, &namespace);
    let running = run.start();
    drop(namespace);
    // Port 80 without being root, in a user namespace.
    assert_eq!(hear(20000), "from box\n");
    assert_eq!(running.output(), "eth0\nlo\n3\n0\n");
    assert_eq!(running.bundle.config().unwrap().network, Some(attachment));

    // The next agent finds the attachment in the bundle, and connections survive.
    let later = Networks::new(7, NodeAccess::default());
    let found = running.bundle.config().unwrap().network.unwrap();
    later.adopt([("web".into(), found)]).unwrap();
    later.enable(&topology).unwrap();
    assert_eq!(hear(20000), "from box\n");

    container::remove(&running.bundle).unwrap();
    later.detach("web");
    // The kernel removes the link together with the namespace, in the background.
    let deadline = Instant::now() + Duration::from_secs(60);
    while std::fs::read_to_string("/proc/thread-self/net/dev").unwrap().contains("cv") {
        assert!(Instant::now() < deadline, "the link has outlived its container");
        std::thread::sleep(Duration::from_millis(10));
    }
    let to = SocketAddr::from((Ipv4Addr::LOCALHOST, 20000));
    assert!(TcpStream::connect_timeout(&to, Duration::from_secs(5)).is_err());
}

#[testing::needs(root, tools)]
#[test]
fn a_container_has_its_own_names() {
    let world = World::new();
    // The container's root has no access to the directories above the bundle.
    let closed = std::fs::Permissions::from_mode(0o700);
    std::fs::set_permissions(world.dir.path(), closed).unwrap();
    let etc = EtcFiles::new(
        world.dir.path().join("names/etc"),
        "box",
        NetworkMode::Private(Ipv4Addr::new(10, 1, 2, 3)),
        None,
    );
    let script = "cat /etc/hostname /etc/hosts; wc -l < /etc/resolv.conf; echo added >> /etc/hosts; tail -n1 /etc/hosts";
    let mut run = world.run("names", script);
    run.input.etc = etc.mounts.clone();
    let resolv_conf = world.layer.join("etc/resolv.conf");
    std::os::unix::fs::symlink("../run/systemd/nowhere", resolv_conf).unwrap();
    let bundle = run.bundle();
    etc.write().unwrap();
    let running = run.start_in(bundle);
    running.wait_for("added");
    let expected = "box\n127.0.0.1 localhost\n::1 localhost ip6-localhost ip6-loopback\n10.1.2.3 box\n";
    let said = running.output();
    assert!(said.starts_with(expected), "{said}");
    assert!(said.ends_with("added\n"), "{said}");
    assert!(!std::fs::read_to_string(&etc.mounts[1].0).unwrap().contains("added"));
    container::remove(&running.bundle).unwrap();
}

#[testing::needs(root, tools)]
#[test]
fn sys_admin_can_mount_over_the_names_but_not_unmount_them() {
    let world = World::new();
    let etc = EtcFiles::new(world.dir.path().join("admin/etc"), "box", NetworkMode::None, None);
    let script = "busybox umount /etc/hostname 2>/dev/null; cat /etc/hostname; echo other > /other; \
                  mount --bind /other /etc/hostname; cat /etc/hostname; busybox umount /etc/hostname; cat /etc/hostname; echo end";
    let mut run = world.run("admin", script);
    run.input.etc = etc.mounts.clone();
    run.input.capabilities = vec![oci::spec::capability("SYS_ADMIN").unwrap()];
    let bundle = run.bundle();
    etc.write().unwrap();
    let running = run.start_in(bundle);
    running.wait_for("end");
    assert_eq!(running.output(), "box\nother\nbox\nend\n");
    container::remove(&running.bundle).unwrap();
}

/// The shim mounts them as root of the host.
#[testing::needs(root, tools)]
#[test]
fn links_and_fifos_of_an_image_do_not_lead_its_names_elsewhere() {
    let world = World::new();
    let outside = world.dir.path().join("outside");
    std::fs::write(world.layer.join("inside"), "").unwrap();
    for name in ["hostname", "hosts", "resolv.conf"] {
        let _ = std::fs::remove_file(world.layer.join("etc").join(name));
    }
    std::os::unix::fs::symlink("../../../../inside", world.layer.join("etc/hostname")).unwrap();
    std::os::unix::fs::symlink(&outside, world.layer.join("etc/hosts")).unwrap();
    nix::unistd::mkfifo(&world.layer.join("etc/resolv.conf"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    let etc =
        EtcFiles::new(world.dir.path().join("links/etc"), "box", NetworkMode::None, Some("dns\n".into()));
    let script = "cat /inside /etc/resolv.conf; grep -c ' /etc/resolv.conf ro,nosuid,nodev,noexec' /proc/self/mountinfo; echo end";
    let mut run = world.run("links", script);
    run.input.etc = etc.mounts.clone();
    let bundle = run.bundle();
    etc.write().unwrap();
    let running = run.start_in(bundle);
    running.wait_for("end");
    assert_eq!(running.output(), "box\ndns\n1\nend\n");
    assert!(!outside.exists());
    container::remove(&running.bundle).unwrap();
}

#[testing::needs(root, tools)]
#[test]
fn a_missing_network_namespace_fails_the_start() {
    let world = World::new();
    let mut run = world.program("late", &["true"]);
    in_namespace(&mut run, &Namespace::create().unwrap());
    let failure = run.fail();
    assert!(failure.what.starts_with("join the network namespace /proc/"), "{failure}");
}
