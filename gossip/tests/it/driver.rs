//! Five nodes on loopback, each with its thread and its port.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use gossip::{
    driver::{self, Driver, MembershipEvent, Settings},
    tls::Key,
    transport::{Event, StreamKind},
};
use model::ids::NodeId;

use crate::cell::Cell;

/// Generous, since busy machines are slow. The tests end as soon as they are done.
const TIMEOUT: Duration = Duration::from_secs(60);

struct Host {
    key: Key,
    name: String,
    life: u64,
}

impl Host {
    fn start(&mut self, cell: &Cell, greet: Vec<SocketAddr>) -> Driver {
        self.life += 1;
        let me = cell.credentials(&self.key, &self.name, std::time::SystemTime::now());
        assert_eq!(me.cell, cell.id());
        let listen = "127.0.0.1:0".parse().unwrap();
        driver::start(Settings {
            me,
            listen,
            advertise: None,
            epoch: self.life,
            seed: self.life,
            seeds: greet,
        })
        .unwrap()
    }
}

/// Waits until `driver` sees exactly this number of other members.
async fn sees(driver: &mut Driver, others: usize) {
    let seen = driver.members.wait_for(|members| members.len() == others);
    let waited = tokio::time::timeout(TIMEOUT, seen).await.is_ok();
    assert!(waited, "sees {} others, not {others}", driver.members.borrow().len());
}

fn addr(driver: &Driver) -> SocketAddr {
    driver.transport.local_addr().unwrap()
}

#[tokio::test]
async fn five_find_each_other_miss_one_and_take_it_back() {
    let cell = Cell::new("covey");
    let mut hosts: Vec<Host> =
        (1..=5).map(|n| Host { key: Key::generate().unwrap(), name: format!("n{n}"), life: 0 }).collect();
    let begun = Instant::now();
    let mut drivers = vec![hosts[0].start(&cell, vec![])];
    let first = addr(&drivers[0]);
    for host in &mut hosts[1..] {
        drivers.push(host.start(&cell, vec![first]));
    }
    for driver in &mut drivers {
        sees(driver, 4).await;
    }
    println!("5 nodes see each other after {:.2} s", begun.elapsed().as_secs_f64());

    // Stops without telling the others.
    let last = drivers.pop().unwrap();
    let gone = id(&cell, &hosts[4]);
    let old = addr(&last);
    drop(last);
    let begun = Instant::now();
    for driver in &mut drivers {
        sees(driver, 3).await;
    }
    println!("its death is known to all after {:.2} s", begun.elapsed().as_secs_f64());
    // The driver publishes the members before it sends the event.
    let told = async {
        loop {
            let news = drivers[0].events.recv().await.expect("news");
            if matches!(news, MembershipEvent::Down(peer) if peer.id == gone && peer.addr == old) {
                return;
            }
        }
    };
    tokio::time::timeout(TIMEOUT, told).await.expect("the agent is told");

    // Restarts on another port, with only the addresses that it knew.
    let begun = Instant::now();
    let second = addr(&drivers[1]);
    drivers.push(hosts[4].start(&cell, vec![second]));
    for driver in &mut drivers {
        sees(driver, 4).await;
    }
    println!("it is back everywhere after {:.2} s", begun.elapsed().as_secs_f64());
    let back = drivers[0].members.borrow().get(&gone).copied().unwrap();
    assert_eq!((back.addr, back.epoch), (addr(&drivers[4]), 2));
    assert_ne!(back.addr, old);

    // Streams of the agent, from its own runtime.
    let mut stream = drivers[0].transport.open(back, StreamKind::Request).await.unwrap();
    stream.write(&"hello").await.unwrap();
    let arrived = tokio::time::timeout(TIMEOUT, drivers[4].incoming.recv()).await.unwrap();
    assert!(matches!(arrived, Some(Event::Stream { kind: StreamKind::Request, .. })), "{arrived:?}");

    // Leaves and tells the others.
    let begun = Instant::now();
    let leaver = drivers.pop().unwrap();
    tokio::task::spawn_blocking(move || leaver.leave()).await.unwrap();
    for driver in &mut drivers {
        sees(driver, 3).await;
    }
    println!("who leaves is gone after {:.2} s", begun.elapsed().as_secs_f64());
}

fn id(cell: &Cell, host: &Host) -> NodeId {
    cell.credentials(&host.key, &host.name, std::time::SystemTime::now()).subject.node
}

#[tokio::test]
async fn a_member_is_silent_only_when_its_transport_has_stopped() {
    let cell = Cell::new("covey");
    let host = |name: &str| Host { key: Key::generate().unwrap(), name: name.into(), life: 0 };
    let mut n1 = host("n1").start(&cell, vec![]);
    let n2 = host("n2").start(&cell, vec![addr(&n1)]);
    sees(&mut n1, 1).await;
    let peer = *n1.members.borrow().values().next().unwrap();
    assert!(!n1.transport.is_silent(peer, TIMEOUT).await);
    drop(n2);
    // On a busy machine, `is_silent` may return `false`.
    let silent = async { while !n1.transport.is_silent(peer, Duration::from_millis(100)).await {} };
    tokio::time::timeout(TIMEOUT, silent).await.unwrap();
}

#[test]
fn a_taken_port_is_named() {
    let cell = Cell::new("covey");
    let taken = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let listen = taken.local_addr().unwrap();
    let settings =
        Settings { me: cell.node("n1"), listen, advertise: None, epoch: 1, seed: 1, seeds: vec![] };
    let error = driver::start(settings).err().unwrap().to_string();
    assert!(error.contains(&listen.to_string()), "{error}");
}

#[tokio::test]
async fn a_copy_that_begins_later_hears_that_it_is_one() {
    let cell = Cell::new("covey");
    let mut other = Host { key: Key::generate().unwrap(), name: "n1".into(), life: 0 };
    let mut host = Host { key: Key::generate().unwrap(), name: "n2".into(), life: 0 };
    let mut n1 = other.start(&cell, vec![]);
    let first = addr(&n1);
    let mut n2 = host.start(&cell, vec![first]);
    sees(&mut n1, 1).await;
    // The duplicate has a higher epoch, so the others accept it as the node.
    let mut copy = host.start(&cell, vec![first]);
    let told = async {
        loop {
            match copy.events.recv().await.expect("news") {
                MembershipEvent::DuplicateNode { addr, first } => return (addr, first),
                _ => continue,
            }
        }
    };
    let told = tokio::time::timeout(TIMEOUT, told).await.expect("it hears of the first");
    assert_eq!(told, (addr(&n2), true));
    drop(copy);
    // Then the others see the first one again, with an even greater epoch.
    sees(&mut n1, 1).await;
    sees(&mut n2, 1).await;
    let back = n1.members.wait_for(|all| all.values().any(|peer| peer.addr == addr(&n2)));
    tokio::time::timeout(TIMEOUT, back).await.expect("the first is back").unwrap();
}
