//! Delays, routers and IPv6.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::time::{Duration, Instant};

use test_vms::lab::{Nat, Router, Uplink};
use test_vms::threads::in_network;

use crate::lab::fixture::{TIMEOUT, TestLab};

fn bind(lab: &TestLab, host: &str) -> UdpSocket {
    let address = lab.state().unwrap().hosts[host].own_address();
    let socket =
        in_network(lab.holder_pid(host).unwrap(), || Ok(UdpSocket::bind((address, 0)).unwrap())).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket
}

/// Sends a datagram there and back, and asserts that no other one arrives first. Returns the source that the server saw.
fn echo(client: &UdpSocket, server: &UdpSocket) -> IpAddr {
    let mut buffer = [0; 4];
    client.send_to(b"ping", server.local_addr().unwrap()).unwrap();
    let (_, source) = server.recv_from(&mut buffer).unwrap();
    assert_eq!(&buffer, b"ping");
    server.send_to(b"pong", source).unwrap();
    client.recv(&mut buffer).unwrap();
    source.ip()
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn a_delay_applies_in_both_directions_and_survives_a_power_loss() {
    let lab = TestLab::up("delay", 2);
    let assert_delayed = || {
        let client = bind(&lab, "h1");
        let server = bind(&lab, "h2");
        // The first exchange also resolves the addresses.
        echo(&client, &server);
        let begun = Instant::now();
        echo(&client, &server);
        assert!(begun.elapsed() >= Duration::from_millis(100), "{:?}", begun.elapsed());
    };
    lab.set_delay("h2", 50).unwrap();
    assert_delayed();
    lab.crash("h2").unwrap();
    lab.power_on("h2", None).unwrap();
    assert_delayed();
    lab.set_delay("h2", 0).unwrap();
    lab.assert_reaches("h1", "h2");
    lab.cut(&["h1"], &["h2"], false).unwrap();
    lab.assert_unreachable("h1", "h2");
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn a_router_hides_its_host_behind_an_address_that_can_change() {
    let lab = TestLab::up("router", 1);
    lab.create_host_with("h2", false, Uplink::Nat(Router::of("h2", Nat::Ordinary).unwrap())).unwrap();
    let server = bind(&lab, "h1");
    let client = bind(&lab, "h2");
    client.set_ttl(2).unwrap();
    client.send_to(b"lost", server.local_addr().unwrap()).unwrap();
    client.set_ttl(64).unwrap();
    assert_eq!(echo(&client, &server), Ipv4Addr::new(10, 77, 0, 2));

    let outer = Ipv4Addr::new(10, 77, 1, 2);
    lab.set_outer_address("h2", outer).unwrap();
    assert_eq!(echo(&bind(&lab, "h2"), &server), outer);
    drop(client);
    lab.crash("h2").unwrap();
    lab.power_on("h2", None).unwrap();
    assert_eq!(echo(&bind(&lab, "h2"), &server), outer);
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn hosts_can_have_only_ipv6() {
    let mut config = TestLab::config("only-ipv6", 2);
    config.uplink = Uplink::Ipv6Only;
    let lab = TestLab::with_config(&config);
    assert_eq!(echo(&bind(&lab, "h2"), &bind(&lab, "h1")).to_string(), "fd77::2");
    assert_eq!(lab.run("h2", "ip -4 addr show dev eth0"), "");
}
