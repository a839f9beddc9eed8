//! The resolvers of the C libraries.

use std::{fs, path::Path, process::Command, thread};

use crate::world::{ANN, GATEWAY, World, run, zone};

/// Prints the IPv4 and IPv6 addresses of a name, as most programs look them up.
const LOOK_UP: &str = r#"
#include <arpa/inet.h>
#include <netdb.h>
#include <stdio.h>
int main(int count, char **args) {
    struct addrinfo hints = { .ai_socktype = SOCK_STREAM }, *found;
    int error = getaddrinfo(args[1], 0, &hints, &found);
    if (error) return puts(gai_strerror(error)), 1;
    for (; found; found = found->ai_next) {
        char text[64];
        getnameinfo(found->ai_addr, found->ai_addrlen, text, sizeof text, 0, 0, NI_NUMERICHOST);
        puts(text);
    }
}
"#;

const CASES: [(&str, &str); 7] = [
    ("db", "240.9.0.1"),
    ("db.bob", "240.9.0.2"),
    ("0.db", "10.77.0.1"),
    ("db.bob.prod.covey.internal", "240.9.0.2"),
    ("www.example.com", "192.0.2.1"),
    ("gone", ""),
    ("gone.ann.prod.covey.internal", ""),
];

#[testing::needs(root, tools)]
#[test]
fn glibc_finds_all_names() {
    let world = World::new(&zone(&[("ann", "db"), ("bob", "db")]));
    for (name, expected) in CASES {
        let (found, text) = world.as_task(ANN, &format!("getent ahosts {name}"));
        assert_eq!(
            (found, text.split(' ').next().unwrap_or_default()),
            (!expected.is_empty(), expected),
            "{name}"
        );
    }
    // Over TCP, both queries arrive in one segment.
    let (_, text) = world.as_task(ANN, "RES_OPTIONS=use-vc getent ahosts www.example.com");
    assert!(text.starts_with("192.0.2.1 "), "{text}");
    assert_peers_resolve_locally(&world, "getent ahosts");
    let _silent = world.manual_upstream("search corp.example");
    let (_, text) = world.as_task(ANN, "getent hosts 10.77.0.1");
    assert!(text.contains(" 0.db.ann.prod.covey.internal"), "{text}");
}

/// Checks that `program` looks up tasks without a query to the host's resolver.
fn assert_peers_resolve_locally(world: &World, program: &str) {
    for ndots in [0, 1, 5] {
        let upstream = world.manual_upstream(&format!("search corp.example\noptions ndots:{ndots}\n"));
        upstream.set_nonblocking(true).unwrap();
        for (name, exists) in [("0.db", true), ("tasks.db", true), ("db-0", true), ("7.db", false)] {
            let (_, text) = world.as_task(ANN, &format!("{program} {name}"));
            assert_eq!(text.starts_with("10.77.0.1"), exists, "{name}, ndots {ndots}: {text}");
            assert!(upstream.recv(&mut [0]).is_err(), "{name} was forwarded with ndots {ndots}");
        }
    }
}

#[testing::needs(root, tools)]
#[test]
fn musl_finds_all_names() {
    let world = World::new(&zone(&[("ann", "db"), ("bob", "db")]));
    let source = world.dir.path().join("look_up.c");
    let program = world.dir.path().join("look_up");
    fs::write(&source, LOOK_UP).unwrap();
    run(&format!("musl-gcc -static -o {} {}", shown(&program), shown(&source)));
    for (name, expected) in CASES {
        let (found, text) = world.as_task(ANN, &format!("{} {name}", shown(&program)));
        assert_eq!(found, !expected.is_empty(), "{name}: {text}");
        assert!(!found || text.trim() == expected, "{name}: {text}");
    }
    assert_peers_resolve_locally(&world, shown(&program));
}

#[testing::needs(root, tools)]
#[test]
fn a_private_task_asks_its_gateway() {
    let mut names = zone(&[("ann", "db"), ("bob", "db")]);
    names.clients.insert("10.128.16.2".parse().unwrap(), "ann".into());
    let world = World::new(&names);
    let mut task = Command::new("unshare").args(["--net", "sleep", "60"]).spawn().unwrap();
    let inside = format!("nsenter --net=/proc/{}/ns/net", task.id());
    // Until `unshare` has made the namespace, the task still has that of the host.
    let namespace = |pid: &str| fs::read_link(format!("/proc/{pid}/ns/net")).unwrap();
    while namespace(&task.id().to_string()) == namespace("thread-self") {
        thread::yield_now();
    }
    run(&format!("ip link add outer type veth peer name inner netns {}", task.id()));
    run(&format!("ip address add {GATEWAY}/24 dev outer"));
    run("ip link set outer up");
    run(&format!("{inside} ip address add 10.128.16.2/24 dev inner"));
    run(&format!("{inside} ip link set inner up"));
    for (name, expected) in
        [("db", "240.9.0.1 "), ("db.bob", "240.9.0.2 "), ("www.example.com", "192.0.2.1 ")]
    {
        for over in ["", "env RES_OPTIONS=use-vc"] {
            let (_, text) = world.as_task(GATEWAY, &format!("{inside} {over} getent ahosts {name}"));
            assert!(text.starts_with(expected), "{name} {over}: {text}");
        }
    }
    task.kill().unwrap();
    task.wait().unwrap();
}

fn shown(path: &Path) -> &str {
    path.to_str().unwrap()
}
