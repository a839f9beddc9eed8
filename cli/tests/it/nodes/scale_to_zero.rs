//! A real container that falls asleep and is woken. Needs root.

use std::{
    io::{self, Write as _},
    net::TcpStream,
    thread::sleep,
    time::{Duration, Instant},
};

use crate::support::{
    self,
    node::{Node, TIMEOUT},
};

const JOB: &str = r#"
name = "web"
count = { min = 0, max = 1, idle = "10s" }
update = { watch = "0s" }
publish = ["8080:80"]

[task]
image = "hello:1"
command = ["/hello", "--listen", ":80"]
ports = ["http"]
health = { tcp = "http", interval = "1s", timeout = "30s" }
"#;

#[testing::needs(root, tools)]
#[test]
fn an_idle_service_sleeps_despite_its_health_check_and_answers_the_next_connection() {
    support::own_network();
    let node = Node::start("cpu=1,memory=1GiB");
    node.run_job(JOB);
    let began = Instant::now();
    while !node.leftovers().is_empty() {
        // The idle time starts again whenever an overloaded agent misses a sample.
        assert!(began.elapsed() < 2 * TIMEOUT, "{}", node.events("web"));
        sleep(Duration::from_millis(250));
    }
    node.until("web/0", |task| task["state"] == "sleeping");

    // The first attempt must succeed.
    let mut stream = TcpStream::connect("127.0.0.1:8080").unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(b"GET / HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n").unwrap();
    let response = io::read_to_string(&stream).unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}
