//! How agents set up, share, take over, repair and leave a machine.

use std::{net::Ipv4Addr, process::Command, thread};

use super::{cell::*, traffic::*};
use crate::*;

/// Returns the first line of the ruleset, which has the table's handle.
fn table_handle(host: &Host) -> String {
    let listed = host.run(|| Command::new("nft").args(["--handle", "list", "ruleset"]).output()).unwrap();
    String::from_utf8(listed.stdout).unwrap().lines().next().unwrap().to_string()
}

/// Describes everything that an agent may change on a machine.
fn footprint(host: &Host) -> String {
    let routes = host.ip("xfrm policy count\nroute show\naddr show dev lo");
    format!("{routes}{}{}", host.nft("list ruleset"), host.is_set("conf/eth0/forwarding"))
}

/// Puts one element into each set, apart from those of sleepers and those whose elements expire.
fn fill(node: &Node, task: &Host) {
    let block = Ipv4Addr::new(10, 61, 9, 0);
    let stopping = Ipv4Addr::new(10, 61, 1, 99);
    let mut service = db(&[task]);
    service.ports.insert(443, vec![task.port(80)]);
    let mut added = vec![
        PolicyEntry::Worker(block),
        PolicyEntry::Internal(GROUP),
        PolicyEntry::Confined(GROUP),
        PolicyEntry::Exit { group: GROUP, to: Ipv4Addr::new(192, 0, 2, 7) },
        PolicyEntry::Machine(node.uplink()),
        PolicyEntry::HostPort(node.port(5432)),
        PolicyEntry::Fallback { group: GROUP, service: DB, task: task.address },
    ];
    let mut redirects = BTreeMap::new();
    for port in [ALL_PORTS, 80] {
        added.push(permit(at(DB, port)));
        added.push(PolicyEntry::Permit { client: Client::Worker(block), to: task.port(port) });
        redirects.insert(at(stopping, port), Redirect { to: task.port(port), only_balanced: true });
    }
    let public = [None, Some(Ipv4Addr::LOCALHOST)].map(|address| PublicPort {
        port: 8080,
        is_open_here: true,
        udp: false,
        address,
        endpoints: vec![task.port(80)],
    });
    node.update(Update {
        services: vec![service],
        added,
        redirects: Some(redirects),
        public: Some(public.to_vec()),
        ..Update::default()
    });
}

#[testing::needs(root, tools)]
#[test]
fn a_saved_ruleset_can_be_loaded_again_and_removed_rules_and_routes_come_back() {
    let cell = Cell::new();
    let one = cell.node(1);
    let task = one.task(2);
    fill(&one, &task);
    let before = footprint(&one);
    let rules = one.nft("list ruleset");
    let mut monitor = one.agent(|_| Monitor::new());
    let mut repair = || {
        assert!(monitor.take_changes().unwrap());
        let was_missing = one.agent(Networks::restore);
        assert_eq!(footprint(&one), before);
        assert_eq!(task.ask(at(DB, 443)), task.sees(&one));
        wait_until(|| {
            assert!(!one.agent(Networks::restore));
            !monitor.take_changes().unwrap()
        });
        was_missing
    };
    one.nft("flush ruleset");
    assert!(repair());
    one.nft(&format!("flush ruleset\n{rules}"));
    assert_eq!(one.nft("list ruleset"), rules);
    assert!(repair());
    let mesh_down = format!("link set {} down", mesh_device(one.id()));
    for damage in ["route del 240.3.0.0/16", "route del 10.61.0.0/16", &mesh_down] {
        one.ip(damage);
        assert!(!repair(), "{damage}");
    }
    one.ip("addr del 10.61.1.1/32 dev lo");
    assert!(!repair());

    let table = format!("ip covey-{:016x}", one.id());
    for damage in [
        format!("flush table {table}"),
        format!("flush chain {table} guard"),
        format!("add table {table} {{ flags dormant; }}"),
    ] {
        one.nft(&damage);
        assert!(repair(), "{damage}");
    }
    one.ip(&format!("route del {}", task.address));
    assert!(!repair());
    one.set("conf/eth0/forwarding", "0");
    assert!(!repair());
    // Sets are only checked regularly.
    one.nft(&format!("flush set {table} uplinks"));
    assert!(one.agent(Networks::restore));
    assert_eq!(footprint(&one), before);
}

#[testing::needs(root, tools)]
#[test]
fn a_container_comes_and_goes_with_its_link_without_waking_the_monitor() {
    let cell = Cell::new();
    let one = cell.machine(1);
    one.enable().unwrap();
    let mut monitor = one.agent(|_| Monitor::new());
    let task = one.container(2, GROUP);
    assert_eq!(one.networks.address("2"), Some(task.address));
    assert_eq!(one.container_links(), 1);
    drop(task);
    one.networks.detach("2");
    assert_eq!(one.networks.address("2"), None);
    wait_until(|| one.container_links() == 0);
    assert!(!monitor.take_changes().unwrap());
}

#[testing::needs(root, tools)]
#[test]
fn everything_outlives_its_agent_until_the_next_one_sends_a_complete_update() {
    let cell = Cell::new();
    let one = cell.node(1);
    let empty = one.nft("list ruleset");
    let task = one.task(2);
    let _ended = one.task(3);
    fill(&one, &task);
    let open = Connection::open(&task, at(DB, 90), &task.listen(90));
    let handle = table_handle(&one);
    let rules = one.nft("list ruleset");

    let later = one.successor();
    later.agent(|networks| networks.adopt([("2".into(), Attachment { address: task.address, link: 1 })]));
    later.enable().unwrap();
    assert_eq!(later.container_links(), 1);
    assert_eq!(later.networks.address("2"), Some(task.address));
    assert_eq!(later.nft("list ruleset"), rules);
    open.assert_works();

    let new = later.task(4);
    let added = vec![PolicyEntry::Known(DB), permit(at(DB, ALL_PORTS))];
    later.update(Update { is_complete: true, services: vec![db(&[&new])], added, ..Update::default() });
    open.assert_works();
    assert_eq!(task.ask(at(DB, 80)), new.sees(&task));
    later.update(Update { is_complete: true, ..Update::default() });
    assert_eq!(later.nft("list ruleset"), empty);
    // When the base chains were recreated, a busy client had a connection refused in 1 of 200 restarts.
    assert_eq!(table_handle(&later), handle);
}

#[testing::needs(root, tools)]
#[test]
fn the_next_agent_repairs_a_table_that_was_changed() {
    let cell = Cell::new();
    let one = cell.node(1);
    fill(&one, &one.task(2));
    let rules = one.nft("list ruleset");
    let table = format!("ip covey-{:016x}", one.id());
    let chain = format!("chain {table} guard");
    for change in [
        format!("add table {table} {{ flags dormant; }}"),
        format!("add {chain} {{ policy drop; }}"),
        format!("delete {chain}\nadd {chain} {{ type filter hook prerouting priority 7; }}"),
    ] {
        one.nft(&change);
        one.successor().enable().unwrap();
        assert_eq!(one.nft("list ruleset"), rules, "{change}");
    }
}

#[testing::needs(root, tools)]
#[test]
fn the_next_agent_restores_a_table_that_was_removed_during_its_start() {
    let cell = Cell::new();
    let one = cell.node(1);
    fill(&one, &one.task(2));
    let rules = one.nft("list ruleset");
    let next = one.successor();
    // Any call makes the agent read the table.
    next.agent(Networks::dropped_traffic);
    one.nft("flush ruleset");
    next.agent(Networks::restore);
    next.enable().unwrap();
    assert_eq!(one.nft("list ruleset"), rules);
}

#[testing::needs(root, tools)]
#[test]
fn two_agents_share_a_machine_and_the_last_one_leaves_nothing() {
    let cell = Cell::new();
    let one = cell.machine(1);
    let two = Node::new(one.host.clone(), 2);
    let before = footprint(&one);
    let agents = [&one, &two];
    let tasks = agents.map(|node| {
        node.ip(&format!("tuntap add {} mode tun", mesh_device(node.id())));
        node.enable().unwrap();
        node.task(2)
    });
    let [client, server] = &tasks;
    one.serve(20001);
    let mut service = db(&[server]);
    service.ports.insert(443, vec![at(two.topology.address, 20001)]);
    for node in agents {
        node.allow(&[server.address, DB]);
        node.set_service(service.clone());
    }
    assert_eq!(client.ask(server.port(80)), server.sees(client));
    assert_eq!(client.ask(at(DB, 80)), server.sees(client));
    assert_eq!(one.container(3, STRANGERS).ask(server.port(80)), REFUSED);
    for host in [client, server, &one] {
        host.ask(at(DB, 80)).unwrap();
        host.ask_tcp(at(DB, 443)).unwrap();
        host.ask_udp(at(DB, 443)).unwrap();
    }
    one.agent(Networks::disable);
    two.ask(at(DB, 80)).unwrap();
    server.ping(cell.outside.address).unwrap();
    // The node does not come back, so somebody else cleans up.
    two.successor().agent(Networks::disable);
    assert_eq!(agents.map(Node::container_links), [0, 0]);
    assert_eq!(footprint(&one), before);
}

#[testing::needs(root, tools)]
#[test]
fn ranges_that_would_hide_a_network_of_the_machine_are_refused() {
    let cell = Cell::new();
    let one = cell.machine(1);
    for (route, message) in [
        ("10.0.0.0/8", "the cell's range 10.61.0.0/16 overlaps 10.0.0.0/8"),
        ("240.3.4.0/24", "the range 240.3.0.0/16 of service addresses overlaps 240.3.4.0/24"),
    ] {
        one.ip(&format!("route add {route} dev eth0"));
        let before = footprint(&one);
        let error = one.enable().unwrap_err().to_string();
        assert!(error.starts_with(message), "{error}");
        assert!(matches!(one.networks.update(&Update::default()), Err(Error::NotEnabled)));
        assert_eq!(footprint(&one), before);
        one.ip(&format!("route del {route}"));
    }
    // Neither half of a VPN's default route nor a route that appears later is an obstacle.
    one.ip("route add 0.0.0.0/1 dev eth0");
    one.enable().unwrap();
    one.ip("route add 10.0.0.0/8 dev eth0");
    one.successor().enable().unwrap();
}

#[testing::needs(root, tools)]
#[test]
fn a_task_stays_reachable_when_its_node_moves_to_many_new_blocks() {
    let cell = Cell::new();
    let mut one = cell.node(1);
    one.topology.blocks.insert(0, net("10.61.7.0/24"));
    one.enable().unwrap();
    let task = one.task(2);
    one.topology.blocks.pop();
    one.topology.blocks.extend(net("10.62.0.0/19").subnets(24).unwrap());
    one.topology.ranges.push(net("10.62.0.0/16"));
    one.topology.address = Ipv4Addr::new(10, 62, 0, 1);
    one.enable().unwrap();
    assert_eq!(one.ask(task.port(80)), Ok("10.61.7.2 sees 10.62.0.1".into()));
    assert!(!one.ip("addr show dev lo").contains("10.61.1.1"));
}

#[testing::needs(root, tools)]
#[test]
fn many_containers_start_at_once_and_a_restart_takes_over_the_address() {
    let cell = Cell::new();
    let one = cell.node(1);
    thread::scope(|scope| {
        for number in 2..10 {
            let one = &one;
            scope.spawn(move || {
                for port in 80..84 {
                    let task = one.container(number, GROUP);
                    task.serve(port);
                    assert_eq!(one.ask(task.port(port)), task.sees(one));
                    one.networks.detach(&number.to_string());
                }
            });
        }
    });
}
