use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};

use test_vms::steady_load::{Connections, Load, Outcome, SteadyLoad, enter_network};

use crate::scenarios::fixture::{Cell, Task};

/// Requests per second for each client.
const RATE: u32 = 100;

/// Programs find jobs by name, from and to both kinds of networks. They lose no request while the tasks are replaced, drained
/// and restarted, and no connection when a node loses power.
#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn requests_by_name_survive_every_change() {
    let cell = Cell::with_namespaces("names", 3);
    let [web, own, one] = [
        cell.host_network_job("web", 3, ""),
        private_job(&cell, "own", 3, ""),
        private_job(&cell, "one", 1, ""),
    ];
    for file in [&web, &own, &one] {
        cell.run("h1", file);
    }
    // Clients in a task that stays.
    cell.run("h1", &private_job(&cell, "client", 1, "require = [\"rack=r1\"]"));
    let client = cell.wait_running("h1", "client", 1, &["h1".to_owned()])[&0].clone();
    let host = cell.agent_pid("h1").unwrap().unwrap();

    for job in ["web", "own"] {
        for task in cell.tasks("h1", job).unwrap() {
            cell.wait("the node knows the last job", || expect_200(get(&cell, &task, "client")));
            for name in ["web", "own", "own.root", "web.root.CELL.covey.internal"] {
                let name = name.replace("CELL", cell.name());
                assert_eq!(get(&cell, &task, &name), "200", "{name} from {task:?}");
            }
        }
    }
    let servers =
        ["web", "own"].map(|job| SocketAddr::new(look_up(&cell, &client, job).parse().unwrap(), 80));
    let start = |inside, servers: &[SocketAddr], connections| {
        let inside = Some(inside);
        let servers = servers.to_vec();
        let per_second = RATE;
        SteadyLoad::start(&Load { inside, servers, per_second, connections })
    };
    let loads = [host, client.process()].map(|inside| start(inside, &servers, Connections::New));
    let kept = start(host, &servers, Connections::Kept);
    for (job, file) in [("web", &web), ("own", &own)] {
        release(&cell, file);
        cell.covey("h1", &["restart", job]).unwrap();
        cell.wait_tasks("h1", job, "all restarted", |tasks| tasks.iter().all(|task| task.restarts > 0));
    }
    cell.covey("h1", &["drain", "h2"]).unwrap();
    cell.covey("h1", &["undrain", "h2"]).unwrap();
    for load in loads.into_iter().chain([kept]).map(SteadyLoad::stop) {
        assert!(load.failed.is_empty() && load.requests > 0, "{load:?}");
    }

    // A job of one task: clients wait until the next one is ready.
    let address = SocketAddr::new(look_up(&cell, &client, "one").parse().unwrap(), 80);
    let load = start(host, &[address], Connections::New);
    release(&cell, &one);
    let load = load.stop();
    assert!(load.failed.is_empty(), "{load:?}");

    let load = start(host, &servers, Connections::New);
    cell.crash("h3").unwrap();
    for job in ["web", "own"] {
        cell.wait_running("h1", job, 3, &["h1".to_owned(), "h2".to_owned()]);
    }
    assert_connected(&load.stop());
}

/// A node without tasks stops its fork server and its DNS responder, and starts them again for the next task.
#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn names_work_again_after_a_node_was_without_tasks() {
    let cell = Cell::new("names-vacant", 1);
    cell.run("h1", &cell.web_job("first", 1));
    cell.covey("h1", &["rm", "--force", "first"]).unwrap();
    let is_helper =
        |line: &[u8]| matches!(line.split(|byte| *byte == 0).nth(1), Some(b"dns-responder" | b"shim"));
    cell.wait("the helpers have exited", || {
        let left = cell.command_lines("h1").unwrap().iter().filter(|(_, line)| is_helper(line)).count();
        if left == 0 { Ok(()) } else { Err(format!("{left} are running")) }
    });

    cell.run("h1", &cell.web_job("web", 1));
    let tasks = cell.wait_running("h1", "web", 1, &["h1".to_owned()]);
    cell.wait("the name works", || expect_200(get(&cell, &tasks[&0], "web")));
}

/// Names work while the agent is down, in both parts of a divided cell, and after another program has removed all packet
/// rules or the process that resolves names has ended.
#[testing::needs(root, tools)]
#[test]
fn names_need_neither_agent_nor_placer() {
    let cell = Cell::new("names-alone", 3);
    let all = cell.hosts().unwrap();
    cell.run("h1", &cell.web_job("web", 3));
    let tasks = cell.wait_running("h1", "web", 3, &all);
    let on = |host: &str| tasks.values().find(|task| task.node == host).unwrap();
    // A node receives the list of services concurrently with its tasks, not before them.
    for host in &all {
        cell.wait("the name works", || expect_200(get(&cell, on(host), "web")));
    }
    let address = look_up(&cell, on("h1"), "web");

    cell.kill_agent("h1").unwrap();
    assert_eq!(
        (look_up(&cell, on("h1"), "web"), get(&cell, on("h1"), "web")),
        (address.clone(), "200".into())
    );
    cell.start_agent("h1").unwrap();
    assert_eq!(
        (look_up(&cell, on("h1"), "web"), get(&cell, on("h1"), "web")),
        (address.clone(), "200".into())
    );

    cell.run_script("h1", "nft flush ruleset");
    cell.wait("the packet rules are back", || expect_200(get(&cell, on("h1"), "web")));
    let responder =
        |(_, line): &(i32, Vec<u8>)| line.split(|byte| *byte == 0).nth(1) == Some(b"dns-responder");
    let (pid, _) = cell.command_lines("h1").unwrap().into_iter().find(responder).unwrap();
    cell.run_script("h1", &format!("kill -9 {pid}"));
    cell.wait("another process resolves names", || expect_200(get(&cell, on("h1"), "web")));

    // The placer is alone.
    let placer = cell.placer("h1");
    let others = cell.others(&[&placer]);
    let server = SocketAddr::new(address.parse().unwrap(), 80);
    let loads = [&placer, &others[0]].map(|host| {
        let inside = cell.agent_pid(host).unwrap();
        let connections = Connections::New;
        SteadyLoad::start(&Load { inside, servers: vec![server], per_second: RATE, connections })
    });
    cell.cut(&[&placer], &[&others[0], &others[1]], false).unwrap();
    cell.wait_running(&others[0], "web", 3, &others);
    for host in &all {
        assert_eq!(get(&cell, on(host), "web"), "200", "on {host}");
    }
    loads.map(SteadyLoad::stop).iter().for_each(assert_connected);
    cell.heal().unwrap();
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn the_stored_list_catches_up_with_a_large_service_that_has_grown() {
    let cell = Cell::new("names-stored", 1);
    let read = format!("cat {} || true", cell.dir("h1").join("data/services.json").display());
    for count in [9, 14] {
        cell.run("h1", &cell.web_job("web", count));
        cell.wait("all endpoints are stored", || {
            let stored = cell.run_script("h1", &read);
            // Each task is listed as a member and as an endpoint.
            if stored.matches("\"node\"").count() == 2 * count as usize { Ok(()) } else { Err(stored) }
        });
    }
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn connections_of_a_lost_node_end_with_its_machine_and_not_with_its_agent() {
    let cell = Cell::new("names-agent", 3);
    cell.run("h1", &cell.web_job("web", 3));
    let tasks = cell.wait_running("h1", "web", 3, &cell.hosts().unwrap());
    let client = tasks.values().find(|task| task.node == "h3").unwrap();
    cell.run("h1", &private_job(&cell, "db", 1, "require = [\"rack=r1\"]"));
    let server = cell.wait_running("h1", "db", 1, &["h1".to_owned()])[&0].pid;
    cell.wait("the name works", || expect_200(get(&cell, client, "db")));
    let address = look_up(&cell, client, "db");
    let inside = cell.agent_pid("h3").unwrap().unwrap();
    let connect = move || enter_network(inside).map(|()| TcpStream::connect((address, 80)).unwrap()).unwrap();
    let stream = std::thread::spawn(connect).join().unwrap();
    let mut lines = BufReader::new(&stream).lines().map(Result::unwrap);
    let mut request = || {
        (&stream).write_all(b"GET / HTTP/1.1\r\nHost: db\r\n\r\n").unwrap();
        assert!(lines.any(|line| line.contains("HTTP/1.1 200")));
    };
    request();

    cell.kill_agent("h3").unwrap();
    cell.wait_running("h1", "web", 3, &cell.others(&["h3"]));
    request();
    // Gives h1 time to act on the loss.
    cell.run("h1", &private_job(&cell, "later", 1, "require = [\"rack=r1\"]"));
    request();

    let peer = format!(":{:04X} ", stream.local_addr().unwrap().port());
    let table = |name| std::fs::read_to_string(format!("/proc/{server}/net/{name}")).unwrap_or_default();
    let is_open = || (table("tcp") + &table("tcp6")).contains(&peer);
    assert!(is_open());
    cell.cut(&["h3"], &["h1", "h2"], false).unwrap();
    cell.wait("the server's socket is gone", || if is_open() { Err(peer.clone()) } else { Ok(()) });
}

/// Writes a job file for web servers that listen on port 3000. Clients of the job's name use port 80.
pub(crate) fn private_job(cell: &Cell, name: &str, count: u32, keys: &str) -> String {
    let text = format!(
        r#"name = "{name}"
count = {count}
{keys}
[task]
image = "hello:1"
command = ["/hello", "--listen", ":3000"]
cpu = "50m"
memory = "16MiB"
ports = ["http=80:3000"]
health = {{ http = "/healthz", port = "http", interval = "1s", timeout = "5s" }}
"#
    );
    cell.file(&format!("{name}.toml"), &text)
}

/// A node that cannot write its DNS file still routes connections to running tasks.
#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn connections_follow_tasks_while_the_disk_is_full() {
    connections_follow_tasks("names-disk", |cell| cell.fill_disk("h3").unwrap());
}

/// Connections are still routed to running tasks if writing the DNS file hangs. The file is replaced by a
/// pipe that nobody reads.
#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn connections_follow_tasks_while_a_write_hangs() {
    connections_follow_tasks("names-hang", |cell| {
        let file = cell.dir("h3").join("data/names/zone.new");
        cell.run_script(
            "h3",
            &format!("for try in 1 2 3 4 5; do mkfifo {} && exit; sleep 0.1; done; exit 1", file.display()),
        );
    });
}

fn connections_follow_tasks(name: &str, break_h3: impl Fn(&Cell)) {
    let cell = Cell::new(name, 3);
    cell.run("h1", &private_job(&cell, "web", 1, "require = [\"rack=r1\"]"));
    cell.run("h1", &private_job(&cell, "client", 1, "band = \"production\"\nrequire = [\"rack=r3\"]"));
    let client = cell.wait_running("h1", "client", 1, &["h3".to_owned()])[&0].clone();
    cell.wait("the name works", || expect_200(get(&cell, &client, "web")));
    break_h3(&cell);
    release(&cell, &private_job(&cell, "web", 1, "require = [\"rack=r2\"]"));
    // The old node would forward the connections.
    cell.wait("h3 has heard of the new task", || {
        let list = cell.json("h3", &["endpoints", "web"]).map_err(|why| why.to_string())?;
        if list["items"][0]["node"] == "h2" { Ok(()) } else { Err(list.to_string()) }
    });
    cell.crash("h1").unwrap();
    cell.wait("the name leads to the new task", || expect_200(get(&cell, &client, "web")));
}

/// Submits a new version of a job, which replaces all tasks.
fn release(cell: &Cell, file: &str) {
    cell.covey("h1", &["run", file, "--set", "task.env.RELEASE=2", "--wait", "--timeout", "90s"]).unwrap();
}

/// Resolves a name as a program in the task does, with the C library.
pub(crate) fn look_up(cell: &Cell, task: &Task, name: &str) -> String {
    let found = in_task(cell, task, &format!("getent ahostsv4 {name}"));
    found.split(' ').next().unwrap().to_owned()
}

/// The status of a request to a job by its name, from the network of a task.
fn get(cell: &Cell, task: &Task, name: &str) -> String {
    in_task(
        cell,
        task,
        &format!("curl -s -m 10 -o /dev/null -w '%{{http_code}}' http://{name}/healthz || true"),
    )
}

/// Runs a shell script with the network and the `resolv.conf` of a task, but with the programs of the host.
pub(crate) fn in_task(cell: &Cell, task: &Task, script: &str) -> String {
    // A file of another mount namespace cannot be mounted.
    let inside = "cat /proc/$0/root/etc/resolv.conf > /run/resolv.conf; mount --bind /run/resolv.conf /etc/resolv.conf";
    let enter = format!(
        "nsenter --net=/proc/{0}/ns/net unshare --mount sh -ec '{inside}; eval \"$1\"' {0}",
        task.pid
    );
    let script = format!("{enter} \"{script}\"");
    cell.run_script(&task.node, &script).trim().to_owned()
}

fn expect_200(status: String) -> Result<(), String> {
    if status == "200" { Ok(()) } else { Err(status) }
}

/// Asserts that every request connected. Requests in flight on a lost node get no response.
fn assert_connected(load: &Outcome) {
    assert!(load.failed.iter().all(|request| request.connected) && load.requests > 0, "{load:?}");
}
