//! All times are simulated, and given in milliseconds. All homes use the same private addresses.

use super::{
    Nat::{Keep, Lax, Random},
    Site::{DualStack, Home, OnlyIpv6, Open},
    *,
};
use crate::{peers::Reach, router::fragments::SMALL_PACKET_BYTES, status::Rejected};

#[test]
fn nodes_in_a_lan_publish_nothing_and_fall_silent() {
    let mut network = Network::new(&[Home(0, Keep); 12]);
    assert_eq!(network.status(0).reach, None);
    assert_eq!(network.talk(0, 1, 1_000), 100);
    assert_eq!(network.relay(0, 1), None);
    assert!(network.log.iter().all(|flight| flight.sent.bytes[0] <= 5));
    for number in 0..12 {
        assert_eq!(network.status(number).reach, Some(Reach::default()));
        assert_eq!(network.status(number).rejected, Rejected::default());
    }
    network.run(400_000);
    assert!(network.nodes.values().all(|node| node.router.next_tick().is_none()));
}

#[test]
fn a_neighbour_at_home_neither_proves_openness_nor_becomes_a_relay() {
    let mut network = Network::settled(&[Open, Home(1, Keep), Home(1, Keep), Home(2, Random)]);
    assert_eq!(network.status(0).reach, Some(Reach::default()));
    let outer_addresses = vec![SocketAddr::new(network.homes[&1].ip, PORT)];
    let expected = Reach { is_closed: true, outer_addresses, relays: vec![key(0)], has_random_ports: false };
    assert_eq!(network.status(1).reach, Some(expected));
    assert!(network.status(3).reach.unwrap().has_random_ports);
    network.publish();
    network.talk(1, 2, 1_000);
    assert_eq!(network.relay(1, 2), None);
}

#[test]
fn the_two_nearest_open_full_nodes_are_the_relays_and_a_dead_one_is_replaced() {
    let mut network = Network::new(&[Home(0, Keep), Open, Open, Open, Open]);
    network.node(0).file.peers.get_mut(&key(1)).unwrap().is_worker = true;
    network.node(2).delay = 10 * STEP;
    network.publish();
    let relays = |network: &Network| BTreeSet::from_iter(network.status(0).reach.unwrap().relays);
    network.run(4_000);
    assert_eq!(relays(&network), [key(3), key(4)].into());
    network.nodes.remove(&3);
    network.run(6_000);
    assert_eq!(relays(&network), [key(2), key(4)].into());
}

#[test]
fn two_homes_talk_at_once_and_directly_unless_a_router_has_random_ports() {
    for [one, two] in [[Keep, Keep], [Keep, Lax], [Lax, Lax], [Keep, Random], [Random, Random]] {
        for is_published in [false, true] {
            let mut network = Network::settled(&[Open, Home(1, one), Home(2, two)]);
            // In the second round, the routers have forgotten the holes.
            for _ in 0..2 {
                if is_published {
                    network.publish();
                }
                assert!(network.talk(1, 2, 2_000) <= 150, "{one:?} {two:?} {is_published}");
                let relay = (two == Random).then_some(0);
                assert_eq!([network.relay(1, 2), network.relay(2, 1)], [relay; 2], "{one:?} {two:?}");
                network.run(220_000);
            }
        }
    }
}

#[test]
fn homes_without_a_common_relay_find_each_other_before_they_have_published_anything() {
    let mut network = Network::new(&[Home(0, Random), Home(1, Random), Open, Open, Open, Open]);
    network.node(4).delay = 5 * STEP;
    network.node(5).delay = 5 * STEP;
    network.cuts.extend([[1, 2], [1, 3]]);
    network.run(50_000);
    assert!(network.talk(0, 1, 3_000) <= 2_000);
}

#[test]
fn a_path_that_is_cut_in_one_or_both_directions_is_relayed_until_it_heals() {
    for sites in [[Open; 3], [Open, Home(1, Keep), Home(2, Lax)], [Open, Open, Home(2, Random)]] {
        for cuts in [&[[1, 2]][..], &[[2, 1]], &[[1, 2], [2, 1]]] {
            let mut network = Network::settled(&sites);
            network.talk(1, 2, 2_000);
            network.cuts.extend(cuts);
            assert!(network.talk(1, 2, 5_000) <= 2_000);
            assert_eq!([network.relay(1, 2), network.relay(2, 1)], [Some(0); 2]);
            network.cuts.clear();
            assert!(network.talk(1, 2, 7_000) <= 150);
            assert_eq!([network.relay(1, 2), network.relay(2, 1)], [None; 2]);
        }
    }
}

#[test]
fn a_link_that_has_only_ever_worked_in_one_direction_is_relayed() {
    for cut in [[1, 2], [2, 1]] {
        let mut network = Network::new(&[Open; 3]);
        network.cuts.insert(cut);
        assert!(network.talk(1, 2, 4_000) <= 2_000);
    }
}

#[test]
fn the_second_relay_takes_over_from_a_dead_one() {
    let mut network = Network::settled(&[Open, Open, Home(2, Keep), Home(3, Random)]);
    network.talk(2, 3, 5_000);
    let relay = network.relay(2, 3).unwrap();
    network.nodes.remove(&relay);
    assert!(network.talk(2, 3, 5_000) <= 2_000);
    assert_eq!(network.relay(2, 3), Some(1 - relay));
}

#[test]
fn a_routers_new_address_costs_seconds_although_the_old_one_is_published() {
    for earlier_traffic in [0, 5_000] {
        let mut network = Network::settled(&[Open, Home(1, Keep), Home(2, Keep)]);
        network.publish();
        network.talk(1, 2, earlier_traffic);
        let ip = [203, 0, 113, 9].into();
        let home = network.homes.get_mut(&2).unwrap();
        home.ip = ip;
        home.flows.clear();
        assert!(network.talk(1, 2, 8_000) <= 4_000);
        assert_eq!(network.relay(1, 2), None);
        assert_eq!(network.status(2).reach.unwrap().outer_addresses, [SocketAddr::new(ip, PORT)]);
    }
}

#[test]
fn a_dual_stack_relay_connects_nodes_without_a_common_ip_version() {
    for [client, server] in [[1, 2], [2, 1]] {
        let mut network = Network::settled(&[DualStack, Open, OnlyIpv6]);
        network.run(200_000);
        assert!(network.talk(client, server, 3_000) <= 1_000);
        assert_eq!(network.relay(client, server), Some(0));
    }
}

#[test]
fn a_new_worker_continues_on_the_paths_of_the_last() {
    let mut network = Network::settled(&[Open, Home(1, Keep), Home(2, Random)]);
    network.talk(1, 2, 2_000);
    for number in 0..3 {
        network.restart_worker(number);
        assert!(network.talk(1, 2, 2_000) <= 300);
    }
}

#[test]
fn distance_and_loss_change_neither_paths_nor_reach() {
    let mut network = Network::new(&[Open, Home(1, Lax), Home(2, Lax)]);
    network.nodes.values_mut().for_each(|node| node.delay = 15 * STEP);
    network.talk(1, 2, 6_000);
    network.loss_period = 47;
    let reach = network.status(1).reach;
    for _ in 0..70 {
        network.talk(1, 2, 1_000);
        assert_eq!(network.relay(1, 2), None);
        assert_eq!(network.status(1).reach, reach);
    }
    assert_eq!(network.status(1).paths[&key(2)].round_trip_us, Some(300_000));
}

#[test]
fn replayed_and_changed_probes_get_no_response() {
    let mut network = Network::settled(&[Open, Open]);
    let stranger = ([203, 0, 113, 9], PORT).into();
    let probes: Vec<_> = network.log.drain(..).filter(|flight| flight.sender == 1).collect();
    for probe in probes.iter().map(|flight| &flight.sent.bytes) {
        assert_eq!(network.inject(0, stranger, probe), 0);
        assert_eq!(network.inject(1, stranger, probe), 0);
        for position in 0..probe.len() {
            let mut changed = probe.clone();
            changed[position] ^= 1;
            assert_eq!(network.inject(0, stranger, &changed), 0);
            assert_eq!(network.inject(0, stranger, &probe[..position]), 0);
        }
    }
    assert_eq!(network.status(0).rejected.replayed, probes.len() as u64);
}

#[test]
fn a_relay_returns_no_envelope_to_its_sender() {
    let mut network = Network::settled(&[Open, Home(1, Keep), Home(2, Random)]);
    network.talk(1, 2, 1_000);
    let flight =
        network.log.drain(..).rfind(|flight| flight.sender == 1 && flight.sent.bytes[0] == 6).unwrap();
    let mut envelope = flight.sent.bytes;
    envelope[12..20].copy_from_slice(&key(1).id());
    assert_eq!(network.inject(0, flight.from, &envelope), 0);
}

#[test]
fn a_relay_refuses_strangers_spoofers_and_removed_nodes() {
    let mut network = Network::settled(&[Open, Home(1, Keep), Home(2, Random)]);
    network.talk(1, 2, 1_000);
    let flight =
        network.log.drain(..).rfind(|flight| flight.sender == 1 && flight.sent.bytes[0] == 6).unwrap();
    let envelope = flight.sent.bytes;
    assert_eq!(network.inject(0, ([203, 0, 113, 9], PORT).into(), &envelope), 0);
    network.run(1_000);
    // These bytes belong to the ticket, the recipient, and the type of the content.
    for position in [4, 12, 20] {
        let mut changed = envelope.clone();
        changed[position] ^= 0x80;
        assert_eq!(network.inject(0, flight.from, &changed), 0);
    }
    network.node(0).file.peers.remove(&key(1));
    network.publish();
    assert_eq!(network.inject(0, flight.from, &envelope), 0);
    assert_eq!(network.status(0).rejected.not_relayed, 5);
    assert!(network.status(0).active.is_empty(), "a relay needs no session");
}

/// Sends a packet from node 1 to node 2 each 500 ms, and returns in how many pieces each one arrives.
fn pieces<const COUNT: usize>(network: &mut Network, bytes: usize) -> [usize; COUNT] {
    let mut large = packet(1, 2);
    large.resize(bytes, 0);
    large[2..4].copy_from_slice(&(bytes as u16).to_be_bytes());
    std::array::from_fn(|_| {
        let sender = network.nodes.get_mut(&1).unwrap();
        sender.router.send(&large, network.now, &mut sender.output);
        network.run(500);
        mem::take(&mut network.node(2).output.delivered).len()
    })
}

#[test]
fn large_packets_are_split_only_while_the_path_may_drop_them() {
    // In the second network, the path includes a relay.
    for sites in [[Open; 3], [Open, Home(1, Random), Home(2, Random)]] {
        let mut network = Network::settled(&sites);
        network.max_datagram_bytes = 1200;
        assert_eq!(pieces(&mut network, 1280), [2; 8]);
        assert_eq!(pieces(&mut network, SMALL_PACKET_BYTES), [1]);

        network.max_datagram_bytes = usize::MAX;
        assert_eq!(pieces(&mut network, 1280), [2, 1, 1, 1, 1, 1]);

        let is_data = |flight: &&Flight| !flight.sent.bytes.windows(64).any(|part| part == [0; 64]);
        let largest = network.log.iter().filter(is_data).map(|flight| flight.sent.bytes.len()).max().unwrap();
        network.max_datagram_bytes = largest - 1;
        assert_eq!(pieces(&mut network, 1280), [0, 0, 0, 2, 2]);
    }
}

#[test]
fn a_new_route_must_prove_again_that_it_carries_large_packets() {
    let mut network = Network::settled(&[Open; 3]);
    network.talk(1, 2, 1_000);
    assert_eq!(pieces(&mut network, 1280), [2, 1]);
    network.cuts.insert([1, 2]);
    network.talk(1, 2, 3_000);
    assert_eq!(network.relay(1, 2), Some(0));
    assert_eq!(pieces(&mut network, 1280), [2, 1]);
}
