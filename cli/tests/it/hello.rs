//! The product's `hello`. The other tests run the lab's program in the image `hello:1`.

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpStream,
    os::unix::process::CommandExt as _,
    process::{Command, Stdio},
};

use nix::sys::signal::Signal;

use crate::support::{binary, kill};

fn hello(args: &[&str]) -> Command {
    let mut command = Command::new(binary());
    command.arg0("/hello").args(args).env_clear().stdout(Stdio::piped());
    command.envs([("COVEY_JOB", "web"), ("COVEY_INDEX", "0"), ("COVEY_NODE", "n1")]);
    command
}

fn get(address: &str, path: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

#[test]
fn hello_serves_its_routes_until_it_is_terminated() {
    let mut server = hello(&["--listen", "localhost:0"]).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(server.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    let address = line.split(' ').find_map(|word| word.strip_prefix("listen=")).unwrap();
    let [root, health, metrics, fork] = ["/", "/healthz", "/metrics", "/fork"].map(|path| get(address, path));
    kill(&server, Signal::SIGTERM);
    assert!(server.wait().unwrap().success());

    assert!(root.ends_with("\r\nhello from web/0 on n1\n"), "{root}");
    assert!(health.starts_with("HTTP/1.1 200"), "{health}");
    assert!(metrics.ends_with("\nhttp_requests_total{code=\"200\"} 1\n"), "{metrics}");
    assert!(fork.starts_with("HTTP/1.1 404"), "{fork}");
}

#[test]
fn hello_can_stand_in_for_a_batch_task() {
    let output = hello(&["--exit-after", "1"]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}
