//! A task is ready as soon as its UDP port is open. Needs root.

use std::{
    fs::{self, File},
    net::{TcpListener, UdpSocket},
    thread,
    time::{Duration, Instant},
};

use nix::sched::{CloneFlags, setns};

use crate::support::node::Node;

#[testing::needs(root, tools)]
#[test]
fn a_udp_port_does_not_delay_readiness() {
    let node = Node::start("cpu=2,memory=1GiB");
    for (name, ports) in [("udp", "[7001]"), ("mixed", "[7001, 7002]")] {
        let begun = Instant::now();
        let file = node.dir.path().join("job.toml");
        let job = format!(
            "name = '{name}'\n[task]\nimage = 'file:///bin/busybox'\ncommand = ['/busybox', 'sleep', '999']\n\
             ports = {ports}\ngrace = '100ms'\n"
        );
        fs::write(&file, job).unwrap();
        assert!(node.covey(&["run", file.to_str().unwrap()]).status.success());
        let task = format!("{name}/0");
        let started = node.until(&task, |task| task["pid"].is_u64());
        assert_eq!(started["condition"], "starting");
        // Busybox has no UDP server, so the test opens the ports in the container's network.
        let network = File::open(format!("/proc/{}/ns/net", started["pid"])).unwrap();
        let open = thread::spawn(move || {
            setns(network, CloneFlags::CLONE_NEWNET).unwrap();
            (UdpSocket::bind("0.0.0.0:7001").unwrap(), TcpListener::bind("0.0.0.0:7002").unwrap())
        });
        let _sockets = open.join().unwrap();
        node.until(&task, |task| task["condition"] == "running");
        assert!(begun.elapsed() < Duration::from_secs(10), "{name} waited for the timeout");
    }
}
