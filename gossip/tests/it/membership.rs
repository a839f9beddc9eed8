//! Membership under faults, in virtual time.
//!
//! `cargo nextest run --workspace --no-capture membership::figures` prints the measurements, and `COVEY_SIM_NODES=1000` adds
//! a cell of that size. To repeat one seed of a test, set `COVEY_SIM_SEED=N`.

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use crate::sim::{LAN, Net, Sim, ms};
use gossip::{
    membership::{Health, Input, InvalidMessage, MemberState, Membership, Output},
    peer::Peer,
};

/// The seeds to run: all, or the one in COVEY_SIM_SEED.
pub(crate) fn seeds(all: u64) -> Vec<u64> {
    match std::env::var("COVEY_SIM_SEED") {
        Ok(one) => vec![one.parse().expect("COVEY_SIM_SEED is a number")],
        Err(_) => (0..all).collect(),
    }
}

/// Random faults for a while, then none: all members must find each other again. Returns the hash of everything that
/// happened.
fn faults(seed: u64, nodes: usize) -> u64 {
    let mut sim = Sim::start(seed, LAN, nodes);
    sim.net = Net { lost: sim.below(150) as u64, twice: 50, delay: ms(1 + sim.below(60) as u64) };
    for _ in 0..10 {
        // The first node keeps its address: if the only known member has gone, nothing can be found.
        let node = sim.below(nodes);
        match sim.below(10) {
            0 | 1 => sim.crash(node),
            2 | 3 if !sim.up(node) => sim.boot(node),
            4 | 5 if !sim.up(node) && node > 0 => sim.boot_elsewhere(node),
            4 => {
                sim.crash(node);
                sim.boot(node);
            }
            6 => {
                let other = sim.below(nodes);
                sim.cut(node, other);
            }
            7 => {
                let side: Vec<usize> = (0..nodes).filter(|_| sim.below(2) == 0).collect();
                sim.split(&side);
            }
            8 => sim.heal(),
            9 => sim.pause(node, ms(3000)),
            _ => {}
        }
        let how_long = sim.below(3000) as u64;
        sim.run(ms(how_long));
    }
    sim.heal();
    sim.net = LAN;
    for node in 0..nodes {
        if !sim.up(node) {
            sim.boot(node);
        }
    }
    let healed = sim.until(ms(40_000), Sim::complete);
    assert!(
        healed.is_some(),
        "not complete 40 s after the last fault. Again: COVEY_SIM_SEED={seed} cargo nextest run --workspace membership::\n{}",
        sim.views()
    );
    sim.hash
}

#[test]
fn whatever_happens_all_find_each_other_again() {
    // `make sim` runs this test optimised.
    for seed in seeds(if cfg!(debug_assertions) { 20 } else { 200 }) {
        faults(seed, 5);
    }
}

#[test]
fn the_same_seed_is_the_same_run() {
    for seed in seeds(5) {
        assert_eq!(faults(seed, 4), faults(seed, 4), "seed {seed}");
    }
    assert_ne!(faults(1, 4), faults(2, 4));
}

pub(crate) fn formed(seed: u64, net: Net, nodes: usize) -> (Sim, Duration) {
    let mut sim = Sim::start(seed, net, nodes);
    let took = sim.until(ms(60_000), Sim::complete);
    let took =
        took.unwrap_or_else(|| panic!("seed {seed}: {nodes} nodes have not joined in 60 s\n{}", sim.views()));
    (sim, took)
}

fn seconds(times: &mut [Duration]) -> (f64, f64) {
    times.sort();
    (times[times.len() / 2].as_secs_f64(), times[times.len() - 1].as_secs_f64())
}

#[test]
fn figures_a_death() {
    for nodes in [5, 50] {
        let mut times = Vec::new();
        for seed in seeds(2) {
            let (mut sim, _) = formed(seed, LAN, nodes);
            for _ in 0..8 {
                let victim = sim.below(nodes);
                sim.crash(victim);
                times
                    .push(sim.until(ms(10_000), |sim| sim.all_know_dead(victim)).expect("known within 10 s"));
                sim.boot(victim);
                sim.until(ms(20_000), Sim::complete).expect("all back");
            }
        }
        let (median, worst) = seconds(&mut times);
        println!(
            "{nodes} nodes: all know of a death: median {median:.2} s, worst {worst:.2} s of {}",
            times.len()
        );
        assert!(median <= 1.5 && worst <= 3.0, "median {median} s, worst {worst} s");
    }
}

#[test]
fn a_calm_cell_sends_little_and_still_finds_each_death_in_time() {
    for nodes in [5, 20] {
        for seed in seeds(10) {
            let (mut sim, _) = formed(seed, LAN, nodes);
            sim.run(ms(15_000 + 97 * seed));
            let before = sim.bytes;
            sim.run(ms(20_000));
            let bytes_per_second = (sim.bytes - before) as f64 / 20.0 / nodes as f64;
            assert!(bytes_per_second <= 150.0, "seed {seed}: {bytes_per_second} B/s a node");
            let victim = sim.below(nodes);
            sim.crash(victim);
            let took = sim.until(ms(2_400), |sim| sim.all_know_dead(victim));
            assert!(took.is_some(), "seed {seed}, {nodes} nodes\n{}", sim.views());
        }
    }
}

#[test]
fn a_calm_cell_finds_the_deaths_of_several_neighbours() {
    for seed in seeds(10) {
        let (mut sim, _) = formed(seed, LAN, 12);
        sim.run(ms(15_000 + 97 * seed));
        (4..7).for_each(|node| sim.crash(node));
        let took = sim.until(ms(6_000), |sim| (4..7).all(|node| sim.all_know_dead(node)));
        assert!(took.is_some(), "seed {seed}\n{}", sim.views());
    }
}

#[test]
fn figures_joining_and_standing() {
    let mut sizes = vec![5, 50];
    sizes.extend(
        std::env::var("COVEY_SIM_NODES")
            .ok()
            .map(|n| n.parse::<usize>().expect("COVEY_SIM_NODES is a number")),
    );
    for nodes in sizes {
        let (mut sim, took) = formed(1, Net { lost: 10, ..LAN }, nodes);
        sim.run(ms(20_000));
        let before = sim.bytes;
        let downs = sim.downs.len();
        sim.run(ms(20_000));
        let each = (sim.bytes - before) as f64 / 20.0 / nodes as f64;
        let false_alarms = sim.downs.len() - downs;
        println!(
            "{nodes} nodes, 1 % of datagrams lost: joined in {:.2} s; then {each:.0} B/s a node, {false_alarms} false alarms",
            took.as_secs_f64()
        );
        assert!(took <= ms(20_000), "{took:?}");
        assert!(each <= 350.0, "{each} B/s");
        assert_eq!(false_alarms, 0);
    }
}

#[test]
fn figures_false_alarms() {
    let mut pauses = 0;
    let mut verdicts = 0;
    for seed in seeds(2) {
        let (mut sim, _) = formed(seed, Net { lost: 50, twice: 10, delay: ms(20) }, 50);
        sim.run(ms(5_000));
        let before = sim.downs.len();
        for _ in 0..20 {
            // A busy machine: an agent does not run for a second.
            let slow = sim.below(50);
            sim.pause(slow, ms(1_000));
            sim.run(ms(1_000));
            pauses += 1;
        }
        verdicts += sim.downs[before..].iter().map(|(_, _, whom)| whom).collect::<BTreeSet<_>>().len();
    }
    println!("50 nodes, 5 % of datagrams lost: {verdicts} of {pauses} pauses of 1 s were taken for a death");
    assert!(verdicts <= 1, "{verdicts} of {pauses}");
}

#[test]
fn hundreds_see_each_other() {
    // Without optimisation 300 would take ten seconds.
    let nodes = if cfg!(debug_assertions) { 100 } else { 300 };
    let (_, took) = formed(3, LAN, nodes);
    println!("{nodes} nodes joined in {:.2} s", took.as_secs_f64());
    assert!(took <= ms(20_000), "{took:?}");
}

#[test]
fn a_one_way_cut_kills_nobody() {
    let (mut sim, _) = formed(4, LAN, 5);
    sim.cut(1, 2);
    sim.run(ms(20_000));
    assert_eq!(sim.downs, [], "others could still reach it");
}

#[test]
fn who_stood_still_does_not_blame_the_others() {
    for seed in seeds(10) {
        let (mut sim, _) = formed(seed, LAN, 10);
        sim.run(ms(5_000));
        sim.pause(3, ms(8_000));
        sim.run(ms(8_000));
        let declared: Vec<_> = sim.downs.iter().map(|(_, _, whom)| *whom).collect();
        assert!(
            !declared.is_empty() && declared.iter().all(|whom| *whom == Sim::id(3)),
            "seed {seed}: {declared:?}"
        );
        let before = sim.downs.len();
        sim.until(ms(20_000), Sim::complete).expect("it is taken back");
        assert_eq!(sim.downs.len(), before, "seed {seed}: it declared others dead");
    }
}

#[test]
fn both_sides_of_a_split_go_on_and_find_each_other() {
    let (mut sim, _) = formed(6, LAN, 5);
    sim.split(&[0, 1]);
    sim.run(ms(30_000));
    assert!(sim.all_know_dead(4) || sim.downs.iter().any(|(_, by, whom)| *by == 0 && *whom == Sim::id(4)));
    assert!(!sim.downs.iter().any(|(_, by, whom)| *by == 0 && *whom == Sim::id(1)), "its own side lives");
    sim.heal();
    let took = sim.until(ms(20_000), Sim::complete).expect("one cell again");
    println!("a split of 2 and 3 was whole again after {:.2} s", took.as_secs_f64());
}

#[test]
fn all_off_and_on_again_with_new_addresses() {
    for seed in seeds(10) {
        let (mut sim, _) = formed(seed, LAN, 5);
        (0..5).for_each(|node| sim.crash(node));
        sim.run(ms(5_000));
        // One node keeps its address, which the others remember.
        sim.boot(0);
        (1..5).for_each(|node| sim.boot_elsewhere(node));
        assert!(sim.until(ms(20_000), Sim::complete).is_some(), "seed {seed}\n{}", sim.views());
    }
}

#[test]
fn a_leaver_is_gone_at_once() {
    let (mut sim, _) = formed(8, LAN, 5);
    sim.leave(2);
    let took = sim.until(ms(10_000), |sim| sim.all_know_dead(2)).expect("all were told");
    assert!(took <= ms(1_500), "{took:?}");
}

#[test]
fn what_makes_no_sense_is_named_and_dropped() {
    let addr = |host: u8| SocketAddr::from(([10, 0, 0, host], 7946));
    let one = Peer::new(Sim::id(0), addr(1), 1);
    let two = Peer::new(Sim::id(1), addr(2), 1);
    let mut a = Membership::new(one, 1, ms(0));
    let mut b = Membership::new(two, 2, ms(0));
    let greeting = b.handle(Input::Announce(vec![one.addr]), ms(1));
    let Some(Output::Datagram { bytes, to }) = greeting.first() else { panic!("{greeting:?}") };
    assert_eq!(*to, Peer::unknown_at(one.addr));
    let mut told = |from, bytes: &[u8]| a.handle(Input::Datagram { from, bytes: bytes.to_vec() }, ms(2));

    let forged = told(Sim::id(2), bytes);
    assert_eq!(
        forged,
        [Output::InvalidMessage(InvalidMessage::Forged { from: Sim::id(2), claimed: two.id })]
    );
    for end in 0..bytes.len() {
        let out = told(two.id, &bytes[..end]);
        assert!(
            matches!(out[..], [Output::InvalidMessage(InvalidMessage::Datagram(n, from, _))] if (n, from) == (end, two.id)),
            "{out:?}"
        );
    }
    let long = [bytes.as_slice(), &[0; 2000]].concat();
    assert!(matches!(told(two.id, &long)[..], [Output::InvalidMessage(_)]));
    assert!(told(two.id, bytes).contains(&Output::Up(two)), "and the good one is heard");
    assert!(!told(two.id, bytes).contains(&Output::Up(two)), "once");

    // A copied data directory: the same id, at another address.
    let mut duplicate = Membership::new(Peer { addr: addr(3), ..one }, 3, ms(0));
    let greeting = duplicate.handle(Input::Announce(vec![one.addr]), ms(1));
    let Some(Output::Datagram { bytes, .. }) = greeting.first() else { panic!("{greeting:?}") };
    assert_eq!(told(one.id, bytes), [Output::DuplicateNode(duplicate.me())]);
    assert_eq!(told(one.id, bytes), [], "once");
}

#[test]
fn a_node_whose_later_life_the_others_remember_outlives_it() {
    let addr = |host: u8| SocketAddr::from(([10, 0, 0, host], 7946));
    let old = Peer::new(Sim::id(0), addr(1), 3);
    let two = Peer::new(Sim::id(1), addr(2), 1);
    let later = Peer { epoch: 7, rejoins: 2, addr: addr(3), ..old };
    let mut a = Membership::new(old, 1, ms(0));
    let mut b = Membership::new(two, 2, ms(0));
    let known = |peer, health| vec![MemberState { peer, incarnation: 0, health }];
    b.handle(Input::State(known(later, Health::Alive)), ms(1));

    let out = a.handle(Input::State(b.state()), ms(2));
    assert!(out.contains(&Output::DuplicateNode(later)), "{out:?}");
    assert!(!a.handle(Input::State(b.state()), ms(3)).contains(&Output::DuplicateNode(later)), "told once");
    a.handle(Input::Supersede(Peer { epoch: 1, ..later }), ms(4));
    assert_eq!(a.me(), old, "what is earlier is outlived already");

    a.handle(Input::Supersede(later), ms(5));
    assert_eq!(a.me(), Peer { epoch: 8, ..old });
    let heard = b.handle(Input::State(a.state()), ms(6));
    assert!(heard.contains(&Output::Up(a.me())), "the others take it for the node: {heard:?}");
    // The other one, if it still runs, learns the same about this one.
    let mut duplicate = Membership::new(later, 3, ms(0));
    let out = duplicate.handle(Input::State(b.state()), ms(7));
    assert!(out.contains(&Output::DuplicateNode(a.me())), "{out:?}");
}

#[test]
fn a_worker_cannot_give_another_member_an_address() {
    let addr = |host: u8| SocketAddr::from(([10, 0, 0, host], 7946));
    let [me, voter, worker, new] = [0, 1, 2, 3].map(|n| Peer::new(Sim::id(n), addr(n as u8), 1));
    let alive = |peers: &[Peer]| -> Vec<_> {
        peers.iter().map(|peer| MemberState { peer: *peer, incarnation: 0, health: Health::Alive }).collect()
    };
    let mut node = Membership::new(me, 1, ms(0));
    let mut liar = Membership::new(worker, 2, ms(0));
    node.handle(Input::State(alive(&[voter, worker])), ms(1));
    let forged = Peer { epoch: u64::MAX, addr: addr(99), ..voter };
    liar.handle(Input::State(alive(&[me, forged])), ms(1));
    let sent_to = |to: Peer, out: Vec<Output>| {
        out.into_iter().find_map(|output| match output {
            Output::Datagram { to: receiver, bytes } if receiver.addr == to.addr => Some(bytes),
            _ => None,
        })
    };
    // The response to an announcement lists the members.
    let announcement = sent_to(worker, node.handle(Input::Announce(vec![worker.addr]), ms(2))).unwrap();
    let feed = sent_to(me, liar.handle(Input::Datagram { from: me.id, bytes: announcement }, ms(3))).unwrap();
    node.handle(Input::WorkerDatagram { from: worker.id, bytes: feed.clone() }, ms(4));
    let out = node.handle(Input::WorkerState(alive(&[forged, new])), ms(5));
    assert_eq!(node.members().copied().collect::<BTreeSet<_>>(), [voter, worker].into());

    // A member named by the worker counts only after it has responded.
    let probe = Input::Datagram { from: me.id, bytes: sent_to(new, out).unwrap() };
    let answer = sent_to(me, Membership::new(new, 3, ms(0)).handle(probe, ms(6))).unwrap();
    assert!(
        node.handle(Input::WorkerDatagram { from: new.id, bytes: answer }, ms(7)).contains(&Output::Up(new))
    );
    // A full node is trusted.
    assert!(
        node.handle(Input::Datagram { from: worker.id, bytes: feed }, ms(8)).contains(&Output::Up(forged))
    );
}
