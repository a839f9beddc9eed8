//! Who may connect to a task: other owners, other stacks, machines outside the cell, workers and removed nodes.

use std::{
    io::{BufReader, ErrorKind},
    net::{IpAddr, SocketAddr, TcpListener, UdpSocket},
};

use test_vms::{https::request, lab, programs::domains::address, threads::in_parallel};

use super::probe::{
    assert_reaches, connect, inside, output_of, server_job, task_of, wait_connected, wait_output,
};
use crate::scenarios::fixture::{Cell, Task};

/// A job with one web server.
struct Server {
    /// The job's name without its owner.
    name: &'static str,
    task: Task,
    service: SocketAddr,
}

impl Server {
    fn find(cell: &Cell, owner: &str, name: &'static str) -> Self {
        let job = format!("{owner}/{name}");
        Self {
            name,
            task: task_of(cell, &job),
            service: SocketAddr::new(cell.service_address("h1", &job), 80),
        }
    }

    fn addresses(&self) -> [SocketAddr; 2] {
        [self.task.http(), self.service]
    }

    #[track_caller]
    fn assert_admits(&self, cell: &Cell, client: &Task) {
        for to in self.addresses() {
            assert_reaches(cell, client.process(), to, self.name);
        }
    }

    /// No attempt may succeed. Attempts time out until the client's node has heard of the server.
    fn assert_refuses(&self, cell: &Cell, client: &Task) {
        for to in self.addresses() {
            cell.wait(&format!("{client:?} is refused at {to}"), || match connect(client.process(), to) {
                Ok(_) => panic!("{client:?} has reached {} at {to}", self.name),
                Err(why) if why.kind() == ErrorKind::ConnectionRefused => Ok(()),
                Err(why) => Err(why.to_string()),
            });
        }
    }
}

#[testing::needs(root, tools)]
#[test]
fn a_task_is_reached_only_by_its_networks_and_by_those_whom_it_allows() {
    let cell = &Cell::with_namespaces("policy", 2);
    cell.covey("h1", &["cell", "set", "lost-after=10m"]).unwrap();
    cell.add_host("h3").unwrap();
    log_in(cell, "ann");
    log_in(cell, "bob");
    let jobs_of_ann = [
        server_job(cell, "db", "node=h1", ""),
        server_job(cell, "vault", "node=h1", "networks = ['back']\ninternal = true"),
        server_job(cell, "app", "node=h2", "networks = ['default', 'back']"),
        server_job(cell, "shop-web", "node=h2", "stack = 'shop'"),
    ];
    run_as(cell, "ann", &jobs_of_ann);
    run_as(cell, "bob", &[server_job(cell, "near", "node=h1", ""), server_job(cell, "api", "node=h2", "")]);
    let db = Server::find(cell, "ann", "db");
    let vault = Server::find(cell, "ann", "vault");
    let app = Server::find(cell, "ann", "app");
    let shop = task_of(cell, "ann/shop-web");
    let near = task_of(cell, "bob/near");
    let api = task_of(cell, "bob/api");

    db.assert_admits(cell, &app.task);
    vault.assert_admits(cell, &app.task);
    app.assert_admits(cell, &vault.task);
    db.assert_refuses(cell, &api);
    for command in ["covey why ann/db", "covey why bob/api"] {
        wait_output(cell, command, &["bob/api was refused at ann/db", r#"add allow = ["bob"] to db"#]);
    }
    wait_output(cell, "covey report events --job bob/api --json", &["connection_refused"]);
    for client in [&near, &shop, &vault.task] {
        db.assert_refuses(cell, client);
    }
    app.assert_refuses(cell, &shop);

    allow_opens_and_closes_a_path(cell, &db, &api, &shop);
    an_internal_task_cannot_leave_the_cell(cell, &vault.task, &db.task);
    a_user_cannot_take_the_ports_of_others(cell, &near);
    a_neighbour_cannot_route_to_tasks(cell, [&db, &app]);
    a_worker_reaches_only_what_its_tasks_may_until_it_is_removed(cell, &near, &db.task);
}

#[testing::needs(root, tools)]
#[test]
fn the_addresses_of_its_machine_do_not_open_a_host_task_to_other_owners() {
    let cell = &Cell::with_namespaces("machines", 2);
    let first = address(cell, "h2", 0).unwrap().ip();
    let second = IpAddr::from([192, 0, 2, 2]);
    cell.run_script("h2", &format!("ip address add {second} dev lo"));
    cell.run_script("h1", &format!("ip route add {second} via {first}"));
    log_in(cell, "bob");
    cell.run("h1", &server_job(cell, "db", "node=h2", "task.network = 'host'"));
    run_as(cell, "bob", &[server_job(cell, "api", "node=h1", "")]);
    let db = task_of(cell, "root/db");
    let api = task_of(cell, "bob/api");
    let sockets = [first, second].map(|address| SocketAddr::new(address, db.port));

    assert!(connect(api.process(), sockets[0]).is_err(), "bob has reached root/db at {first}");
    // h2 has to report its new address first.
    wait_unreachable(cell, &api, sockets[1]);
    cell.wait("`why` shows the refusal", || {
        assert!(sockets.iter().all(|to| connect(api.process(), *to).is_err()));
        let output = output_of(cell, "covey why bob/api");
        if output.contains("bob/api was refused at root/db") { Ok(()) } else { Err(output) }
    });

    cell.covey("h1", &["set", "db", r#"allow=["bob"]"#]).unwrap();
    let _program = inside(cell.holder_pid("h2").unwrap(), || TcpListener::bind("0.0.0.0:9000")).unwrap();
    for to in sockets {
        assert_reaches(cell, api.process(), to, "db");
        assert!(connect(api.process(), SocketAddr::new(to.ip(), 9000)).is_err());
    }
}

/// h1 is the only full node, so its ledger does not come back.
#[testing::needs(root, tools)]
#[test]
fn a_node_that_has_lost_its_ledger_still_checks_workers() {
    let cell = &Cell::with_namespaces("no-ledger", 1);
    cell.add_host("h2").unwrap();
    let token = cell.covey("h1", &["token", "--role", "worker"]).unwrap();
    cell.start_and_join("h2", "h1", token.trim()).unwrap();
    cell.wait_alive("h1", &["h1", "h2"]);
    cell.run("h1", &server_job(cell, "db", "node=h1", ""));
    cell.run("h1", &server_job(cell, "site", "node=h1", "publish = ['8080:80']"));
    let db = task_of(cell, "db");
    let site = task_of(cell, "site");
    let worker = cell.holder_pid("h2").unwrap();
    assert_reaches(cell, worker, site.http(), "site");
    let data = cell.dir("h1").join("data").display().to_string();
    wait_output(cell, &format!("cat {data}/task-addresses.json"), &["site"]);
    // The next agent gets the published port and its task from this file, which is written after a delay.
    let site_address = format!("\"{}\"", site.http().ip());
    wait_output(cell, &format!("cat {data}/services.json"), &["\"port\":8080", site_address.as_str()]);

    wait_output(cell, "ip xfrm policy", &["action block"]);
    cell.kill_agent("h1").unwrap();
    cell.run_script("h1", &format!("truncate -s 8192 {data}/ledger.redb; nft flush ruleset"));
    assert_nothing_arrives(worker, &db, db.http().ip());
    cell.start_agent("h1").unwrap();
    wait_output(cell, "nft list ruleset", &["tcp . 8080"]);
    assert_reaches(cell, worker, site.http(), "site");
    assert_nothing_arrives(worker, &db, db.http().ip());
}

/// The beginning of a shell command that runs `covey` with a user's contexts.
fn covey_as(cell: &Cell, user: &str) -> String {
    format!("XDG_CONFIG_HOME={} covey", lab::directory(cell.name()).join(user).display())
}

fn log_in(cell: &Cell, user: &str) {
    let token = cell.covey("h1", &["token", "--role", "user", "--name", user]).unwrap();
    let node = address(cell, "h1", 7411).unwrap();
    cell.run_script("h1", &format!("{} login --node {node} --token {}", covey_as(cell, user), token.trim()));
}

fn run_as(cell: &Cell, user: &str, files: &[String]) {
    cell.run_script("h1", &format!("{} run {} --wait --timeout 90s", covey_as(cell, user), files.join(" ")));
}

/// Asserts that neither a connection nor a single datagram gets from a process to a task at the address `to`.
fn assert_nothing_arrives(from: i32, task: &Task, to: IpAddr) {
    let receiver = inside(task.process(), || UdpSocket::bind("0.0.0.0:0")).unwrap();
    receiver.set_nonblocking(true).unwrap();
    let sender = inside(from, || UdpSocket::bind("0.0.0.0:0")).unwrap();
    // The sender's own kernel may reject the datagram.
    let _ = sender.send_to(b"intruder", (to, receiver.local_addr().unwrap().port()));
    assert!(
        connect(from, SocketAddr::new(to, task.port)).is_err(),
        "a connection has reached {task:?} at {to}"
    );
    assert!(receiver.recv(&mut [0; 16]).is_err(), "a datagram has reached {task:?} at {to}");
}

fn wait_unreachable(cell: &Cell, client: &Task, to: SocketAddr) {
    cell.wait(&format!("{client:?} no longer reaches {to}"), || match connect(client.process(), to) {
        Ok(_) => Err("connected".to_owned()),
        Err(_) => Ok(()),
    });
}

fn allow_opens_and_closes_a_path(cell: &Cell, db: &Server, of_bob: &Task, of_shop: &Task) {
    cell.covey("h1", &["set", "ann/db", r#"allow=["bob"]"#]).unwrap();
    db.assert_admits(cell, of_bob);
    db.assert_refuses(cell, of_shop);
    let mut open = BufReader::new(wait_connected(cell, of_bob.process(), db.task.http()));
    request(&mut open, "GET /", "db", "").unwrap();

    cell.covey("h1", &["set", "ann/db", r#"allow=["ann/shop"]"#]).unwrap();
    db.assert_admits(cell, of_shop);
    wait_unreachable(cell, of_bob, db.task.http());
    assert!(request(&mut open, "GET /", "db", "").is_err(), "an open connection has outlived its `allow`");
    assert_eq!(task_of(cell, "ann/db").pid, db.task.pid, "`allow` needs no restart");
}

fn an_internal_task_cannot_leave_the_cell(cell: &Cell, internal: &Task, ordinary: &Task) {
    let outside = address(cell, "h3", 9000).unwrap();
    let _listener = inside(cell.holder_pid("h3").unwrap(), || TcpListener::bind(outside)).unwrap();
    wait_connected(cell, ordinary.process(), outside);
    assert!(connect(internal.process(), outside).is_err());
}

/// The thief already listens on port 80. It also takes the port that Ann is about to publish, and the first port
/// of the range from which its node allocates.
fn a_user_cannot_take_the_ports_of_others(cell: &Cell, thief: &Task) {
    let bind = |pid: i32, port: u16| inside(pid, || TcpListener::bind(("0.0.0.0", port))).unwrap();
    let _held = [8080, 20_000].map(|port| bind(thief.process(), port));
    drop(bind(cell.holder_pid("h1").unwrap(), 20_000));
    cell.covey("h1", &["user", "grant", "ann", "ports:8080"]).unwrap();
    run_as(cell, "ann", &[server_job(cell, "site", "node=h1", "publish = ['8080:80']")]);
    for host in ["h1", "h2"] {
        let published = address(cell, host, 8080).unwrap();
        assert_reaches(cell, cell.holder_pid("h3").unwrap(), published, "site");
        assert_reaches(cell, thief.process(), published, "site");
    }

    let on_host = server_job(cell, "thief", "node=h1", "task.network = 'host'");
    let refused = output_of(cell, &format!("{} run {on_host}", covey_as(cell, "bob")));
    assert!(refused.contains("lacks rights") && refused.contains("kernel.host_network"), "{refused}");
}

/// h3 is not a node yet, and uses h1 as its router.
fn a_neighbour_cannot_route_to_tasks(cell: &Cell, servers: [&Server; 2]) {
    let neighbour = cell.holder_pid("h3").unwrap();
    cell.run_script("h3", &format!("ip route add default via {}", address(cell, "h1", 0).unwrap().ip()));
    in_parallel::<_, _, ()>(servers, |server| {
        for to in server.addresses() {
            assert_nothing_arrives(neighbour, &server.task, to.ip());
        }
    });
    cell.run_script("h3", "ip route delete default");
}

fn a_worker_reaches_only_what_its_tasks_may_until_it_is_removed(cell: &Cell, of_bob: &Task, of_ann: &Task) {
    let token = cell.covey("h1", &["token", "--role", "worker"]).unwrap();
    cell.start_and_join("h3", "h1", token.trim()).unwrap();
    cell.wait_alive("h1", &["h1", "h2", "h3"]);
    cell.run("h1", &server_job(cell, "ledgerdb", "node.role!=worker", "publish = ['127.0.0.1:15433:80']"));
    run_as(cell, "bob", &[server_job(cell, "edge", "node.role=worker", "")]);
    let local_port = SocketAddr::from(([127, 0, 0, 1], 15_433));
    wait_connected(cell, cell.holder_pid("h1").unwrap(), local_port);
    assert!(connect(cell.holder_pid("h3").unwrap(), local_port).is_err(), "a worker has opened a local port");
    let edge = task_of(cell, "bob/edge");
    assert_reaches(cell, edge.process(), of_bob.http(), "near");

    // Root on the worker removes the sender's checks. Without its agent, the worker never hears of its removal.
    cell.kill_agent("h3").unwrap();
    cell.run_script("h3", "nft flush ruleset; ip xfrm policy flush");
    let intruders = [edge.process(), cell.holder_pid("h3").unwrap()];
    in_parallel::<_, _, ()>(intruders, |from| assert_nothing_arrives(from, of_ann, of_ann.http().ip()));
    assert_reaches(cell, edge.process(), of_bob.http(), "near");

    cell.covey("h1", &["node", "rm", "h3", "--force"]).unwrap();
    wait_unreachable(cell, &edge, of_bob.http());
    assert_nothing_arrives(edge.process(), of_bob, of_bob.http().ip());
}
