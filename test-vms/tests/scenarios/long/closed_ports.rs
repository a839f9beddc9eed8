//! A machine outside the cell connects to the ports of tasks, from before their start until all are healthy.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use test_vms::steady_load::enter_network;
use test_vms::threads::in_background;

use crate::scenarios::fixture::Cell;

const TASKS: u64 = 20;
const JOB: &str = r#"name = "web"
[task]
image = "hello:1"
command = ["/hello", "--listen", ":${PORT_http}"]
cpu = "50m"
memory = "16MiB"
ports = ["http"]
health = { http = "/healthz", port = "http" }
"#;

#[derive(Debug, Default)]
struct Attempts {
    /// The port of each connection that was accepted.
    accepted: Vec<u16>,
    refused: usize,
    other: usize,
}

#[test]
#[ignore = "slow: run by make long"]
fn ports_refuse_a_stranger_even_while_their_tasks_start() {
    let cell = Cell::new("long-closed", 1);
    let file = cell.file("web.toml", JOB);
    let run =
        |count: u64| cell.covey("h1", &["run", &file, "--count", &count.to_string(), "--wait"]).unwrap();
    run(1);
    let first = cell.tasks("h1", "web").unwrap()[0].port;
    // A node allocates its ports in ascending order, from 20000 to 31999.
    let port = |n: u64| (20_000 + (first - 20_000 + n) % 12_000) as u16;
    let ports: Vec<u16> = (0..TASKS).map(port).collect();
    // The agent of another cell keeps the stranger's network.
    cell.add_host("h2").unwrap();
    cell.start_agent("h2").unwrap();
    let stranger = cell.agent_pid("h2").unwrap().unwrap_or_default();

    let (closed, _) = ask_during(stranger, &ports, || run(TASKS));
    assert!(closed.accepted.is_empty() && closed.other == 0, "{closed:?}");

    // This shows that the stranger has tried the right ports.
    cell.covey("h1", &["set", "web", "public=true"]).unwrap();
    cell.wait("all ports of the public job accept connections", || {
        match ask_during(stranger, &ports, || ()) {
            (Attempts { refused: 0, other: 0, .. }, ()) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
}

/// Connects to each port again and again from the network of a process, until `act` has returned; then once more.
fn ask_during<T>(pid: i32, ports: &[u16], act: impl FnOnce() -> T) -> (Attempts, T) {
    let ask = |pid, done: &AtomicBool| {
        enter_network(pid).unwrap();
        let mut attempts = Attempts::default();
        let mut is_last = false;
        while !is_last {
            is_last = done.load(Ordering::Relaxed);
            for port in ports {
                let at = SocketAddr::from(([10, 77, 0, 1], *port));
                match TcpStream::connect_timeout(&at, Duration::from_secs(5)) {
                    Ok(_) => attempts.accepted.push(*port),
                    Err(error) if error.kind() == ErrorKind::ConnectionRefused => attempts.refused += 1,
                    Err(_) => attempts.other += 1,
                }
            }
            thread::sleep(Duration::from_millis(1));
        }
        attempts
    };
    let (mut attempts, result) = in_background([pid], ask, act);
    (attempts.remove(0), result)
}
