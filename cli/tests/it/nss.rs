//! The static binary must not use the machine's NSS modules, because they can crash it.

use std::{fs, net::UdpSocket, path::Path};

use nix::{
    mount::{MsFlags, mount},
    sched::{CloneFlags, unshare},
};

use crate::support::{self, node::TIMEOUT};

/// Replaces files in `/etc` for this thread and the processes that it starts.
fn replace_in_etc(dir: &Path, files: &[(&str, &str)]) {
    const NONE: Option<&str> = None;
    unshare(CloneFlags::CLONE_NEWNS).unwrap();
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE).unwrap();
    for (name, content) in files {
        let source = dir.join(name);
        fs::write(&source, content).unwrap();
        mount(Some(&source), &Path::new("/etc").join(name), NONE, MsFlags::MS_BIND, NONE).unwrap();
    }
}

#[testing::needs(root)]
#[test]
fn a_node_is_found_without_the_modules_of_the_machine() {
    let dir = tempfile::tempdir().unwrap();
    replace_in_etc(dir.path(), &[("nsswitch.conf", "hosts: unusable\n"), ("hosts", "127.0.0.1 n1.test\n")]);
    let node = UdpSocket::bind("127.0.0.1:0").unwrap();
    node.set_read_timeout(Some(TIMEOUT)).unwrap();
    let address = format!("n1.test:{}", node.local_addr().unwrap().port());
    let token = format!("covey1.{}.{}", "ab".repeat(32), "07".repeat(16));

    let args = ["login", "--node", &address, "--token", &token];
    let mut login = support::command(dir.path(), &args).spawn().unwrap();
    let received = node.recv(&mut [0; 1500]);
    login.kill().unwrap();
    login.wait().unwrap();

    received.expect("the client should contact the node");
}
