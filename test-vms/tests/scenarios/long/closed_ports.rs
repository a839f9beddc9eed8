//! A machine outside the cell connects to the ports of tasks, from before their start until all are healthy.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use test_vms::steady_load::enter_network;
use test_vms::threads::in_background;
use test_vms::{Error, Result};

use super::{Cell, wait};
use crate::report::show_check;

const JOB: &str = r#"name = "web"
[task]
image = "hello:1"
command = ["/hello", "--listen", ":${PORT_http}"]
cpu = "10m"
memory = "16MiB"
ports = ["http"]
health = { http = "/healthz", port = "http" }
"#;

#[derive(Debug, Default)]
struct Attempts {
    accepted: usize,
    refused: usize,
    other: usize,
}

pub(crate) fn run(count: usize) -> Result<bool> {
    let cell = &Cell::up_with_hosts(1)?;
    let file = cell.file("web.toml", JOB)?;
    let run = |count: usize| {
        cell.covey("h1", &["run", &file.to_string_lossy(), "--count", &count.to_string(), "--wait"])
    };
    run(1)?;
    let first = cell.tasks("h1", "web")?.first().and_then(|task| task["ports"]["http"].as_u64());
    // A node allots its ports in ascending order, from 20000 to 31999.
    let port = |n: u64| (20_000 + (first.unwrap_or(20_000) - 20_000 + n) % 12_000) as u16;
    let ports: Vec<u16> = (0..count as u64).map(port).collect();
    // The agent of another cell keeps the stranger's network.
    cell.add_host("h2")?;
    cell.start_agent("h2")?;
    let stranger = cell.agent_pid("h2")?.unwrap_or_default();

    let (closed, started) = ask_during(stranger, &ports, || run(count))?;
    started?;
    let is_closed = closed.accepted + closed.other == 0;
    show_check("not public: every connection is refused", is_closed, &format!("{closed:?}"));
    cell.covey("h1", &["set", "web", "public=true"])?;
    wait("all ports of the public job answer", || match ask_during(stranger, &ports, || ()) {
        Ok((Attempts { refused: 0, other: 0, .. }, ())) => Ok(()),
        other => Err(format!("{other:?}")),
    })?;
    show_check("public: the same ports answer", true, "");
    println!("  docker (known result): a published port is open, also where ufw denies it");
    Ok(is_closed)
}

/// Connects to each port again and again from the network of a process, until `act` has returned; then once more.
fn ask_during<T>(pid: i32, ports: &[u16], act: impl FnOnce() -> T) -> Result<(Attempts, T)> {
    let ask = |pid, done: &AtomicBool| {
        enter_network(pid)?;
        let (mut attempts, mut is_last) = (Attempts::default(), false);
        while !is_last {
            is_last = done.load(Ordering::Relaxed);
            for port in ports {
                let at = SocketAddr::from(([10, 77, 0, 1], *port));
                match TcpStream::connect_timeout(&at, Duration::from_secs(5)) {
                    Ok(_) => attempts.accepted += 1,
                    Err(error) if error.kind() == ErrorKind::ConnectionRefused => attempts.refused += 1,
                    Err(_) => attempts.other += 1,
                }
            }
            thread::sleep(Duration::from_millis(1));
        }
        Ok::<_, Error>(attempts)
    };
    let (mut attempts, result) = in_background([pid], ask, act);
    Ok((attempts.remove(0)?, result))
}
