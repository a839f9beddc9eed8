//! An agent whose machine's network is not as it expects. Needs root.

use std::{
    io::{Read as _, Write as _},
    net::TcpListener,
    process::Command,
    thread::{self, sleep},
    time::{Duration, Instant},
};

use serde_json::Value;

use crate::support::{
    self, command,
    node::{Node, TIMEOUT},
};

fn ip(args: &str) {
    assert!(Command::new("ip").args(args.split(' ')).status().unwrap().success(), "ip {args}");
}

/// Waits until the node is the placer at this address. While the agent restarts, commands fail.
fn until_placer_at(node: &Node, addr: &str) {
    let began = Instant::now();
    loop {
        let output = node.covey(&["nodes", "--json"]);
        let nodes: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        if nodes["items"][0]["addr"] == addr && nodes["items"][0]["placer"] == true {
            return;
        }
        assert!(began.elapsed() < TIMEOUT, "{output:?}");
        sleep(Duration::from_millis(100));
    }
}

#[testing::needs(root, tools)]
#[test]
fn an_agent_follows_the_address_of_its_machine() {
    support::own_network();
    let dir = tempfile::tempdir().unwrap();
    let agent = support::agent(command(dir.path(), &["agent", "--data"]).arg(dir.path().join("data")));
    let node = Node { dir, agent };
    until_placer_at(&node, "127.0.0.1:7411");

    ip("link add eth0 type veth peer name eth1");
    ip("link set eth1 up");
    ip("link set eth0 up");
    ip("address add 10.9.0.1/24 dev eth0");
    until_placer_at(&node, "10.9.0.1:7411");

    ip("address flush dev eth0");
    ip("address add 10.9.0.2/24 dev eth0");
    until_placer_at(&node, "10.9.0.2:7411");
}

#[testing::needs(root, tools)]
#[test]
fn a_registry_without_tls_is_named_with_the_key_that_allows_it() {
    support::own_network();
    // Registries on 127.0.0.0/8 need no TLS.
    ip("address add 10.9.0.1/32 dev lo");
    let registry = TcpListener::bind("10.9.0.1:5000").unwrap();
    thread::spawn(move || {
        for mut stream in registry.incoming().flatten() {
            let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n");
            // Closing it earlier would reset the connection.
            let _ = stream.read_to_end(&mut Vec::new());
        }
    });
    let node = Node::start("cpu=1,memory=1GiB");
    let pull = node.covey(&["image", "pull", "10.9.0.1:5000/web:1"]);
    let said = String::from_utf8_lossy(&pull.stderr);
    assert!(said.contains(r#"`registry.insecure = ["10.9.0.1:5000"]`"#), "{said}");
}
