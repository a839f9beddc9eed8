//! Runs the responder as a process, and queries it as tasks do. Needs root.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod clients;
mod load;
mod world;

use std::{
    fs,
    io::Write as _,
    net::{Ipv4Addr, TcpStream, UdpSocket},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use domain::base::Rtype;
use names::Responder;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use world::{ANN, BOB, World, ask, exe, framed, question, read_framed, shown, zone};

#[testing::needs(root, tools)]
#[test]
fn each_owner_has_its_own_names_and_all_have_those_of_the_world() {
    let world = World::new(&zone(&[("ann", "db"), ("bob", "db"), ("dev", "web")]));
    let cases = [
        (ANN, "db", "240.9.0.1"),
        (BOB, "db", "240.9.0.2"),
        (ANN, "db.bob.prod.covey.internal", "240.9.0.2"),
        (ANN, "db.bob", "240.9.0.2"),
        (ANN, "0.db", "10.77.0.1"),
        (ANN, "gone", "NXDOMAIN"),
        (ANN, "gone.ann.prod.covey.internal", "NXDOMAIN"),
        (ANN, "web.dev", "192.0.2.2"),
        (ANN, "www.example.com", "192.0.2.1"),
        (ANN, "no.example.com", "NXDOMAIN"),
    ];
    for (server, name, expected) in cases {
        assert_eq!(ask(server, name), expected, "{name} asked of {server}");
    }
    // The host's `resolv.conf` is reloaded. A dead server is skipped, and the cell's names resolve without
    // any server.
    let conf = world.dir.path().join("resolv.conf");
    fs::write(&conf, "nameserver 127.0.0.9\nnameserver 127.0.0.53\n").unwrap();
    assert_eq!(ask(ANN, "www.example.com"), "192.0.2.1");
    let silent = UdpSocket::bind("127.0.0.9:53").unwrap();
    assert_eq!(ask(ANN, "web.dev"), "192.0.2.2", "the first server does not answer");
    fs::write(&conf, "nameserver 127.0.0.9\n").unwrap();
    assert_eq!(ask(ANN, "db.bob"), "240.9.0.2", "no server answers");
    drop(silent);
    fs::write(&conf, "nameserver 127.77.0.1\n").unwrap();
    assert_eq!(ask(ANN, "www.example.com"), "SERVFAIL", "it must not ask itself");
    assert_eq!(ask(ANN, "db"), "240.9.0.1");
}

#[testing::needs(root, tools)]
#[test]
fn a_connection_may_have_several_questions() {
    let _world = World::new(&zone(&[("ann", "db")]));
    let mut stream = TcpStream::connect((ANN, 53)).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    let names = ["db", "www.example.com", "gone.ann.prod.covey.internal", "db"];
    let questions = names.iter().zip(0..).map(|(name, id)| framed(&question(id, name, Rtype::A)));
    stream.write_all(&questions.collect::<Vec<_>>().concat()).unwrap();
    let mut answers: Vec<(u16, String)> = (0..names.len())
        .map(|_| read_framed(&mut stream))
        .map(|answer| (u16::from_be_bytes([answer[0], answer[1]]), shown(&answer)))
        .collect();
    answers.sort();
    let answers: Vec<&str> = answers.iter().map(|(_, answer)| answer.as_str()).collect();
    assert_eq!(answers, ["240.9.0.1", "192.0.2.1", "NXDOMAIN", "240.9.0.1"]);
    // Send one byte at a time, while many other connections are idle.
    let silent: Vec<TcpStream> = (0..100).map(|_| TcpStream::connect((BOB, 53)).unwrap()).collect();
    let mut stream = TcpStream::connect((ANN, 53)).unwrap();
    for byte in framed(&question(1, "db", Rtype::A)) {
        stream.write_all(&[byte]).unwrap();
    }
    assert_eq!(shown(&read_framed(&mut stream)), "240.9.0.1");
    drop(silent);
}

#[testing::needs(root, tools)]
#[test]
fn questions_without_an_answer_keep_nobody_else_waiting() {
    let _world = World::new(&zone(&[("ann", "db")]));
    let flood = UdpSocket::bind("0.0.0.0:0").unwrap();
    flood.connect((BOB, 53)).unwrap();
    for id in 0..2000 {
        flood.send(&question(id, "silent.example", Rtype::A)).unwrap();
        flood.send(&[0xff; 40]).unwrap();
    }
    // The kernel may drop a query under this load, so retry as clients do.
    let ask = |name| (0..5).map(|_| ask(ANN, name)).find(|answer| answer.contains('.')).unwrap();
    assert_eq!(ask("db"), "240.9.0.1");
    assert_eq!(ask("www.example.com"), "192.0.2.1");
}

#[testing::needs(root, tools)]
#[test]
fn strangers_get_no_answer() {
    let mut names = zone(&[("ann", "db")]);
    let outside = Ipv4Addr::new(192, 0, 2, 77);
    let world = World::new(&names);
    world::run("ip address add 192.0.2.77/32 dev lo");
    let port = world.responder.port();
    let socket = UdpSocket::bind((outside, 0)).unwrap();
    socket.connect((outside, port)).unwrap();
    socket.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
    let ask = || {
        socket.send(&question(7, "db", Rtype::A)).unwrap();
        let mut buffer = [0; 512];
        socket.recv(&mut buffer).map(|length| shown(&buffer[..length])).ok()
    };
    assert_eq!(ask(), None);
    // A private task is known by its own address.
    names.clients.insert(outside, "ann".into());
    names.write(world.dir.path()).unwrap();
    assert_eq!(ask().as_deref(), Some("240.9.0.1"));
}

#[testing::needs(root, tools)]
#[test]
fn a_damaged_zone_file_changes_nothing() {
    let world = World::new(&zone(&[("ann", "db")]));
    let file = world.dir.path().join("zone");
    let complete = fs::read(&file).unwrap();
    assert_eq!(ask(ANN, "db"), "240.9.0.1");
    let replace = |content: &[u8]| {
        fs::write(world.dir.path().join("other"), content).unwrap();
        fs::rename(world.dir.path().join("other"), &file).unwrap();
    };
    for length in [0, 10, complete.len() / 2, complete.len() - 2] {
        replace(&complete[..length]);
        assert_eq!(ask(ANN, "db"), "240.9.0.1", "{length} bytes");
    }
    replace(b"");
    fs::File::options().write(true).open(&file).unwrap().set_len(1 << 40).unwrap();
    assert_eq!(ask(ANN, "db"), "240.9.0.1", "too large");
    fs::remove_file(&file).unwrap();
    assert_eq!(ask(ANN, "db"), "240.9.0.1", "missing");
    zone(&[("ann", "web"), ("ann", "db")]).write(world.dir.path()).unwrap();
    assert_eq!(ask(ANN, "db"), "240.9.0.2", "the next complete file is used at once");
}

#[testing::needs(root, tools)]
#[test]
fn it_is_found_again_and_started_again() {
    let world = World::new(&zone(&[("ann", "db")]));
    let pid = world.responder.pid();
    let port = world.responder.port();
    let start = || Responder::start(&exe(), world.dir.path(), &[]).unwrap();
    assert_eq!((start().pid(), start().port()), (pid, port), "an agent that starts again finds it");
    let watch = thread::spawn({
        let responder = start();
        move || responder.wait()
    });
    kill(Pid::from_raw(pid), Signal::SIGKILL).unwrap();
    watch.join().unwrap();
    assert!(Responder::find(world.dir.path()).is_none());
    let next = start();
    assert_ne!(next.pid(), pid);
    assert_eq!(next.port(), port, "the packet rules stay right");
    assert_eq!(ask(ANN, "db"), "240.9.0.1");
    let missing = Responder::start(&exe(), &world.dir.path().join("missing"), &[]).unwrap_err();
    assert!(missing.to_string().contains("missing"), "{missing}");
}

#[testing::needs(root, tools)]
#[test]
fn another_version_replaces_it_without_losing_a_question() {
    let world = World::new(&zone(&[("ann", "db")]));
    let versions = [world::copy_of(&exe(), world.dir.path()), exe()];
    let done = AtomicBool::new(false);
    thread::scope(|scope| {
        let asking = scope.spawn(|| {
            let mut count = 0;
            let mut slowest = Duration::ZERO;
            while !done.load(Ordering::Relaxed) {
                let begun = Instant::now();
                assert_eq!(
                    ask(ANN, if count % 2 == 0 { "db" } else { "www.example.com" }),
                    if count % 2 == 0 { "240.9.0.1" } else { "192.0.2.1" }
                );
                count += 1;
                slowest = slowest.max(begun.elapsed());
            }
            println!("{count} questions, the slowest took {slowest:?}");
        });
        for round in 0..10 {
            let before = Responder::find(world.dir.path()).unwrap();
            let after = Responder::start(&versions[round % 2], world.dir.path(), &[]).unwrap();
            assert_ne!(before.pid(), after.pid());
            assert_eq!(before.port(), after.port());
        }
        done.store(true, Ordering::Relaxed);
        asking.join().unwrap();
    });
}

#[testing::needs(root, tools)]
#[test]
fn thousands_of_jobs_need_little_memory() {
    let world = World::new(&zone(&[("ann", "db")]));
    assert_eq!(ask(ANN, "db"), "240.9.0.1");
    let before = world::private_memory(world.responder.pid());
    let names: Vec<String> = (0..5000).map(|number| format!("service-number-{number}")).collect();
    let jobs: Vec<(&str, &str)> = names.iter().map(|name| ("ann", name.as_str())).collect();
    let mut many = zone(&jobs);
    for job in &mut many.jobs {
        let task = job.tasks[0].clone();
        let address = |index| Ipv4Addr::from_bits((job.address.to_bits() << 3) + index);
        job.tasks =
            (0..5).map(|index| names::TaskEntry { index, address: address(index), ..task.clone() }).collect();
    }
    // Reload several times to check that the memory of earlier zones is freed.
    for _ in 0..3 {
        many.write(world.dir.path()).unwrap();
        let begun = Instant::now();
        assert_eq!(ask(ANN, "service-number-4999"), "240.9.19.136");
        println!("first answer after {:?}", begun.elapsed());
    }
    let begun = Instant::now();
    (0..1000).for_each(|_| assert_eq!(ask(ANN, "service-number-17"), "240.9.0.18"));
    println!("one answer: {:?}", begun.elapsed() / 1000);
    let after = world::private_memory(world.responder.pid());
    println!("private memory: {before} kB with one job, {after} kB with 5,000");
    assert!(after - before < 512, "{before} kB with one job, {after} kB with 5,000");
}

#[testing::needs(root, tools)]
#[test]
fn an_internal_client_resolves_only_the_names_of_the_cell() {
    let mut names = zone(&[("ann", "db"), ("bob", "db")]);
    names.internal.insert(ANN);
    let _world = World::new(&names);
    assert_eq!(ask(BOB, "www.example.com"), "192.0.2.1");
    assert_eq!(ask(ANN, "www.example.com"), "SERVFAIL");
    assert_eq!(ask(ANN, "gone"), "SERVFAIL");
    assert_eq!(ask(ANN, "db"), "240.9.0.1");
    assert_eq!(ask(ANN, "db.bob"), "240.9.0.2");
}

#[testing::needs(root, tools)]
#[test]
fn the_responses_of_a_clients_own_servers_reach_no_other_client() {
    let mut zone = zone(&[("ann", "db")]);
    zone.servers.insert(ANN, vec![Ipv4Addr::new(127, 0, 0, 53)]);
    let world = World::new(&zone);
    // Nothing listens at the host's server, so bob could only get an address from the cache.
    fs::write(world.dir.path().join("resolv.conf"), "nameserver 127.0.0.9\n").unwrap();
    assert_eq!(ask(ANN, "db"), "240.9.0.1");
    assert_eq!(ask(ANN, "www.example.com"), "192.0.2.1");
    assert_eq!(ask(BOB, "www.example.com"), "SERVFAIL");
}

#[testing::needs(root, tools)]
#[test]
fn nothing_is_forwarded_for_a_client_that_is_internal_or_has_no_usable_server() {
    let mut zone = zone(&[]);
    zone.servers.insert(ANN, vec![Ipv4Addr::new(127, 0, 0, 53)]);
    zone.internal.insert(ANN);
    zone.servers.insert(BOB, Vec::new());
    let _world = World::new(&zone);
    assert_eq!(ask(ANN, "www.example.com"), "SERVFAIL");
    assert_eq!(ask(BOB, "www.example.com"), "SERVFAIL");
}

#[testing::needs(root, tools)]
#[test]
fn the_responder_is_confined() {
    let world = World::new(&zone(&[("ann", "db")]));
    let status = sys::sandbox::Status::of(world.responder.pid()).unwrap();
    assert!(status.is_confined_to(&[]), "{status:x?}");
}
