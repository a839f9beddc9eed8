use std::io::{BufRead, BufReader, Write as _};
use std::process::{Child, Stdio};

use crate::scenarios::fixture::{Cell, Task};

/// Requests the health of the task at `$0`. Sends a part of the request, waits for a line on stdin, and sends the rest.
const SLOWLY: &str = r#"
    exec 3<>"/dev/tcp/${0%:*}/${0#*:}"
    printf 'GET /healthz HTTP/1.1\r\nHost: x\r\nConnection: close\r\n' >&3
    echo open
    read go
    printf '\r\n' >&3
    head -n 1 <&3
"#;

/// Tasks with private networks can be reached through their host from everywhere, even while their agent is down. After
/// their end, no network devices or published ports remain.
#[testing::needs(root, tools)]
#[test]
fn published_ports_are_reachable_through_the_host() {
    let cell = Cell::new("private-network", 2);
    cell.run("h2", &cell.private_network_job("web", 2, "r1", "http", "${PORT_http}"));
    cell.run("h2", &cell.private_network_job("fixed", 1, "r1", "http=80", "80"));
    let h1 = ["h1".to_owned()];
    let web = cell.wait_running("h2", "web", 2, &h1);
    let fixed = cell.wait_running("h2", "fixed", 1, &h1)[&0].clone();
    assert_ne!(web[&0].port, web[&1].port, "two replicas on one node");

    let tasks: Vec<&Task> = web.values().chain([&fixed]).collect();
    for task in &tasks {
        for (from, to) in [("h2", "10.77.0.1"), ("h1", "10.77.0.1"), ("h1", "127.0.0.1")] {
            assert_eq!(health(&cell, from, "", &format!("{to}:{}", task.port)), "200", "{from} to {to}");
        }
        // From the containers of the other tasks, and from the task's own.
        for other in &tasks {
            let inside = format!("nsenter --net=/proc/{}/ns/net ", other.pid);
            assert_eq!(health(&cell, "h1", &inside, &format!("10.77.0.1:{}", task.port)), "200", "{other:?}");
        }
        let shown =
            cell.covey("h2", &["task", &format!("{}/{}", name_of(task, &fixed), task.index)]).unwrap();
        assert!(shown.contains("  address     10."), "{shown}");
    }

    // The agent is killed in the middle of a request.
    let to = format!("10.77.0.1:{}", web[&0].port);
    let mut slow = cell.exec("h2", "/bin/bash").unwrap();
    let mut slow =
        slow.args(["-ec", SLOWLY, &to]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut output = BufReader::new(slow.stdout.take().unwrap());
    assert_eq!(line(&mut output), "open");
    cell.kill_agent("h1").unwrap();
    assert_eq!(health(&cell, "h2", "", &to), "200", "the kernel forwards without the agent");
    cell.start_agent("h1").unwrap();
    assert_eq!(cell.wait_running("h1", "web", 2, &h1), web);
    go_on(&mut slow);
    assert!(line(&mut output).contains("200"), "the open connection survived");
    assert!(slow.wait().unwrap().success());
    assert_eq!(health(&cell, "h2", "", &to), "200");

    for name in ["web", "fixed"] {
        cell.covey("h2", &["stop", name]).unwrap();
    }
    // The table itself stays for the services of the cell.
    const PORTS: &str = "for table in $(nft list tables | awk '/ ip covey-/ {print $3}'); do nft list map ip $table ports; done";
    cell.wait("no devices or published ports are left on h1", || {
        let left = cell.run_script("h1", &format!("ls /proc/sys/net/ipv4/conf; {PORTS}"));
        match left.lines().any(|line| line.starts_with("cv") || line.contains("elements")) {
            true => Err(left),
            false => Ok(()),
        }
    });
}

fn name_of(task: &Task, fixed: &Task) -> &'static str {
    if task == fixed { "fixed" } else { "web" }
}

/// The HTTP status of `/healthz` at an address, requested from a host; `inside` is a command prefix that enters a
/// namespace there.
fn health(cell: &Cell, from: &str, inside: &str, to: &str) -> String {
    let (address, port) = to.split_once(':').unwrap();
    let ask = format!(
        r#"exec 3<>/dev/tcp/{address}/{port}; printf "GET /healthz HTTP/1.0\r\n\r\n" >&3; read -r _ status _ <&3; echo $status"#
    );
    cell.run_script(from, &format!("{inside}timeout 20 bash -ec '{ask}'")).trim().to_owned()
}

fn line(output: &mut impl BufRead) -> String {
    let mut line = String::new();
    output.read_line(&mut line).unwrap();
    line.trim().to_owned()
}

fn go_on(child: &mut Child) {
    child.stdin.take().unwrap().write_all(b"go\n").unwrap();
}
