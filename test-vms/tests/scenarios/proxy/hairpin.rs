//! Tasks reach their own cell's domains and published ports.

use std::net::{TcpListener, TcpStream};

use test_vms::{
    programs::domains::{address, load_caddy},
    threads::in_network,
};

use crate::scenarios::{
    fixture::{Cell, Task},
    network::names::{in_task, private_job},
};

/// The public address of h2. Nothing in the lab routes it, like a router that lacks hairpin NAT.
const NAT_ADDRESS: &str = "203.0.113.5";

/// Responds with the client's address as the proxy saw it. Its network keeps the clients from connecting directly.
const WIKI: &str = r#"name = "wiki"
band = "batch"
domain = [{ name = "wiki.internal", tls = "off" }]
publish = ["8080:80"]
networks = ["wiki"]
require = ["node=h1"]
[task]
image = "caddy:2.11.4-alpine"
command = ["caddy", "run", "--config", "/Caddyfile"]
grace = "1s"
ports = ["http"]
ready = { tcp = "http" }
files = [{ path = "/Caddyfile", content = """
{
  admin off
}
:80 {
  respond "client={header.X-Forwarded-For}"
}
""" }]
"#;

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn tasks_reach_domains_and_published_ports_from_every_node() {
    let cell = Cell::with_namespaces("hairpin", 2);
    load_caddy(&cell).unwrap();
    cell.add_host("h3").unwrap();
    let token = cell.covey("h1", &["token", "--role", "worker"]).unwrap();
    cell.start_and_join("h3", "h1", token.trim()).unwrap();
    cell.wait_alive("h1", &["h1", "h2", "h3"]);
    assert!(cell.refused("h1", &["label", "h2", "public.address=example.org"]).contains("IPv4"));
    cell.covey("h1", &["label", "h2", "public=true", &format!("public.address={NAT_ADDRESS}")]).unwrap();
    // These networks contain the addresses of the tasks, which the proxy must still not trust.
    cell.covey("h1", &["cell", "set", "trusted-proxies=10.0.0.0/8,172.16.0.0/12,100.64.0.0/10"]).unwrap();
    cell.submit("h1", &cell.file("wiki.toml", WIKI));
    let of_node = address(&cell, "h2", 9000).unwrap();
    let _program =
        in_network(cell.holder_pid("h2").unwrap(), || Ok(TcpListener::bind(of_node).unwrap())).unwrap();

    let mut clients = Vec::new();
    for (job, requirement) in [("inner", "node=h1"), ("beside", "node=h2"), ("edge", "node.role=worker")] {
        let keys = format!("require = ['{requirement}']\nnetworks = ['clients']");
        cell.submit("h1", &private_job(&cell, job, 1, &keys));
        clients.extend(cell.wait_running("h1", job, 1, &cell.hosts().unwrap()).into_values());
    }
    let check = |client: &Task| {
        let itself = format!("client={}", client.http().ip());
        wait_for(&cell, client, "-H X-Forwarded-For:192.0.2.1 http://wiki.internal/", &itself);
        for node in [of_node.ip().to_string(), NAT_ADDRESS.to_owned()] {
            wait_for(&cell, client, &format!("-H Host:wiki.internal http://{node}/"), &itself);
            wait_for(&cell, client, &format!("http://{node}:8080/"), "client=");
        }
        let connection = in_network(client.process(), || Ok(TcpStream::connect(of_node))).unwrap();
        assert!(connection.is_err(), "{client:?} reaches a program of the node");
    };
    clients.iter().for_each(check);

    cell.kill_agent("h1").unwrap();
    check(&clients[0]);
    cell.start_agent("h1").unwrap();
}

/// Waits until curl, with these arguments and in the network of a task, gets the expected body.
fn wait_for(cell: &Cell, client: &Task, arguments: &str, expected: &str) {
    cell.wait(&format!("`curl {arguments}` on {} prints {expected}", client.node), || {
        let body = in_task(cell, client, &format!("curl -sS -m 10 {arguments} 2>&1 || true"));
        if body.trim() == expected { Ok(()) } else { Err(body) }
    });
}
