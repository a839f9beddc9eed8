//! Stock nginx servers sleep and wake. Whether they sleep is read from the kernel, and not from the agents.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use test_vms::programs::domains::address;
use test_vms::threads::in_network;

use super::{CLIENT_TIMEOUT, NGINX, domain_key, get, with_proxy};
use crate::scenarios::fixture::Cell;
use crate::scenarios::long::rounds;
use crate::scenarios::network::probe::{server_job, task_of};
use crate::scenarios::programs::load_recipe;

/// A task in which the scripts below run.
const CLIENT: &str = r#"name = "client"
require = ["node=h1"]
[task]
image = "nginx:1"
command = ["sleep", "infinity"]
"#;
/// Resolves the name `$0`, requests its page, and prints how many microseconds that took.
const FETCH: &str = r#"
begun=${EPOCHREALTIME/./}
exec 3<> "/dev/tcp/$0/80"
printf 'GET / HTTP/1.0\r\n\r\n' >&3
read -r -t 10 _ status _ <&3
echo $((${EPOCHREALTIME/./} - begun))
cat <&3 > /dev/null
test "$status" = 200
"#;
/// Starts nginx without covey's help, and prints the microseconds until its first response.
const OWN_START: &str = r#"
rm -f /var/log/nginx/*
begun=${EPOCHREALTIME/./}
nginx -g 'daemon off;' &
until exec 3<> /dev/tcp/127.0.0.1/80; do kill -0 $!; done 2> /dev/null
printf 'GET / HTTP/1.0\r\n\r\n' >&3
read -r -t 10 <&3
echo $((${EPOCHREALTIME/./} - begun))
kill $!
wait
"#;

/// Six servers go through their cycles side by side: one for each route on the client's node, and one on another node.
/// The cell loses its quorum halfway, so each route wakes a server 30 times with a placer and 30 times without.
#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn nginx_wakes_by_name_port_and_domain_without_losing_a_request_even_without_a_placer() {
    let cell = with_proxy(Cell::with_namespaces("wake", 4));
    let nodes = cell.nodes("h1").unwrap();
    let other_voters = nodes.iter().filter(|node| node["voter"] == true && node["name"] != "h1");
    let majority: Vec<&str> = other_voters.map(|node| node["name"].as_str().unwrap()).take(2).collect();
    let survivors = cell.others(&majority);

    cell.run("h1", &cell.file("client.toml", CLIENT));
    let own_starts = (0..9).map(|_| time_in_client(&cell, OWN_START, "nginx").unwrap());
    print_times("nginx's own start (goal for a wake: 50 ms more)", own_starts.collect());

    let mut servers = Vec::new();
    for (port, host) in (8081..).zip(&survivors) {
        for route in [Route::Name, Route::Port(port), Route::Domain] {
            servers.push(Server::submit(&cell, host, route));
        }
    }
    for server in &servers {
        cell.wait(&format!("{} responds", server.job), || Ok(server.time_request(&cell)?));
    }

    println!("with a placer:");
    run_cycles(&cell, &servers, &survivors);
    for host in majority {
        cell.crash(host).unwrap();
    }
    println!("without a placer:");
    run_cycles(&cell, &servers, &survivors);
    assert!(cell.covey("h1", &["label", "h1", "quorum=true"]).is_err(), "the cell still has a placer");
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn a_connection_that_the_policy_refuses_wakes_nothing() {
    let cell = Cell::with_namespaces("wake-refused", 2);
    let hosts = cell.hosts().unwrap();
    load_recipe(&cell, "nginx");
    cell.run("h1", &cell.file("client.toml", CLIENT));
    let server = Server::submit(&cell, "h2", Route::Name);
    let targets = [task_of(&cell, &server.job).http(), cell.http_address(&server.job)];
    let control = Server::submit(&cell, "h2", Route::Port(8081));
    for host in &hosts {
        let requirement = format!("node={host}");
        cell.run("h1", &server_job(&cell, &format!("stranger-{host}"), &requirement, "networks = ['other']"));
    }
    for job in [&server.job, &control.job] {
        cell.wait_tasks("h1", job, "sleeping", |tasks| tasks.iter().any(|task| task.state == "sleeping"));
    }
    wait_all_asleep(&cell, &hosts);

    for host in &hosts {
        let stranger = task_of(&cell, &format!("stranger-{host}")).process();
        for target in targets {
            assert_refused(stranger, target);
        }
    }
    // Once a later connection has woken its server, the node has dealt with the earlier ones too.
    cell.wait("the other server wakes", || Ok(control.time_request(&cell)?));
    assert_eq!(awake_servers(&cell, &hosts), 1);
    assert_eq!(cell.tasks("h1", &server.job).unwrap()[0].state, "sleeping");
    server.time_request(&cell).unwrap();
}

/// The client is on h1. For each route, one server sleeps on that node, and one on another node.
#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn a_server_that_cannot_wake_on_a_full_disk_loses_no_request() {
    let cell = Cell::with_namespaces("wake-full", 3);
    load_recipe(&cell, "nginx");
    cell.run("h1", &cell.file("client.toml", CLIENT));
    for (port, host) in [(8081, "h2"), (8082, "h1")] {
        let servers =
            [Route::Name, Route::Port(port)].map(|route| Server::submit_with(&cell, "prefer", host, route));
        for server in &servers {
            cell.wait_tasks("h1", &server.job, "sleeping", |tasks| {
                tasks.iter().any(|task| task.state == "sleeping")
            });
        }
        let node_of = |server: &Server| {
            cell.json("h1", &["task", &format!("{}/0", server.job)]).unwrap()["node"].clone()
        };
        assert!(servers.iter().all(|server| node_of(server) == host));
        wait_all_asleep(&cell, &[host.to_owned()]);
        for server in &servers {
            cell.fill_disk(host).unwrap();
            println!("{}: {:.1?}", server.job, server.time_request(&cell).unwrap());
            cell.free_disk(host).unwrap();
        }
    }
    // A server need not have moved, because its node may have freed some space for the next attempt.
    let events = cell.covey("h3", &["report", "events"]).unwrap();
    assert!(events.contains("start_failed"), "the full disks prevented no start\n{events}");
}

fn assert_refused(from: i32, to: SocketAddr) {
    let connected = in_network(from, || Ok(TcpStream::connect_timeout(&to, CLIENT_TIMEOUT))).unwrap();
    assert_eq!(connected.unwrap_err().kind(), ErrorKind::ConnectionRefused, "{to}");
}

/// How a client on h1 reaches a server.
#[derive(Clone, Copy)]
enum Route {
    Name,
    Port(u16),
    Domain,
}

struct Server {
    job: String,
    route: Route,
}

impl Server {
    fn submit(cell: &Cell, host: &str, route: Route) -> Self {
        Self::submit_with(cell, "require", host, route)
    }

    /// `placement` is the key that names the host: `require` or `prefer`.
    fn submit_with(cell: &Cell, placement: &str, host: &str, route: Route) -> Self {
        let job = match route {
            Route::Name => format!("name-{host}"),
            Route::Port(_) => format!("port-{host}"),
            Route::Domain => format!("domain-{host}"),
        };
        let key = match route {
            Route::Name => String::new(),
            Route::Port(port) => format!("publish = ['{port}:80']"),
            Route::Domain => domain_key(&job),
        };
        let text = format!(
            "name = '{job}'\ncount = {{ min = 0, max = 1, idle = '10s' }}\n{placement} = ['node={host}']\n{key}\n{NGINX}"
        );
        cell.submit("h1", &cell.file(&format!("{job}.toml"), &text));
        Self { job, route }
    }

    /// Sends one request without any retry, and returns how long the response took.
    fn time_request(&self, cell: &Cell) -> test_vms::Result<Duration> {
        let server = match self.route {
            Route::Name => return time_in_client(cell, FETCH, &self.job),
            Route::Port(port) => address(cell, "h1", port)?,
            Route::Domain => address(cell, "h1", 80)?,
        };
        let timed = in_network(cell.holder_pid("h1")?, || {
            let begun = Instant::now();
            Ok(get(server, &self.job, "/").map(|()| begun.elapsed()))
        })?;
        timed.map_err(test_vms::Error::context("fetch the page"))
    }
}

/// Runs half of the cycles, and prints the response times of each server.
fn run_cycles(cell: &Cell, servers: &[Server], hosts: &[String]) {
    let mut times: Vec<Vec<Duration>> = vec![Vec::new(); servers.len()];
    for cycle in 1..=rounds(30).div_ceil(2) {
        wait_all_asleep(cell, hosts);
        for (server, times) in servers.iter().zip(&mut times) {
            match server.time_request(cell) {
                Ok(time) => times.push(time),
                Err(why) => panic!("{} lost the request of cycle {cycle}: {why}", server.job),
            }
        }
    }
    for (server, times) in servers.iter().zip(times) {
        print_times(&server.job, times);
    }
}

/// Runs a script that prints a number of microseconds in the task `client/0`.
fn time_in_client(cell: &Cell, script: &str, argument: &str) -> test_vms::Result<Duration> {
    let output = cell.covey("h1", &["exec", "client/0", "--", "bash", "-ec", script, argument])?;
    Ok(Duration::from_micros(output.trim().parse().unwrap()))
}

fn awake_servers(cell: &Cell, hosts: &[String]) -> usize {
    let processes = hosts.iter().flat_map(|host| cell.command_lines(host).unwrap());
    processes.filter(|process| process.1.starts_with(b"nginx: master")).count()
}

fn wait_all_asleep(cell: &Cell, hosts: &[String]) {
    cell.wait("all servers sleep", || match awake_servers(cell, hosts) {
        0 => Ok(()),
        awake => Err(format!("{awake} are awake")),
    });
}

fn print_times(what: &str, mut times: Vec<Duration>) {
    times.sort_unstable();
    let count = times.len();
    println!("{what}: median {:.1?}, slowest {:.1?} of {count}", times[count / 2], times[count - 1]);
}
