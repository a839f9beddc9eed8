#![allow(clippy::unwrap_used)]

use model::{
    job::{container::Container, network::Allowed},
    network::block_of,
};
use wire::service::{ServiceChanges, StackMember};

use super::*;
use crate::network::{
    addresses::TaskAddress,
    services::{OwnTask, fixtures::*, routes::Routes},
};

const PROBE_PORT: u16 = 7411;
/// The service address of ann/db.
const DB: Ipv4Addr = Ipv4Addr::new(240, 1, 0, 7);
/// The group number of the task that `with_client` adds.
const CLIENT: u32 = 2;

fn policy() -> Policy {
    Policy::new("240.1.0.0/16".parse().unwrap(), PROBE_PORT)
}

fn entries(local: &LocalServices, peers: &Arc<Peers>) -> BTreeSet<Entry> {
    policy().update(local, peers, 0).added
}

fn in_stack(network: &str) -> Group {
    Group::of(
        "ann",
        &Container { stack: Some("shop".into()), networks: [network.into()].into(), ..Container::default() },
    )
}

fn task(host: u8, group: Group, number: u32) -> OwnTask {
    OwnTask {
        address: Some(TaskAddress { ip: ip(1, host), group: number }),
        group: Arc::new(group),
        ..own(host)
    }
}

/// A node with one task, at 10.64.1.99, whose job is not listed yet.
fn with_client(group: Group, server: &Service) -> LocalServices {
    let mut known = local(&[], server);
    let job = JobKey { owner: group.owner.clone(), name: "api".into() };
    known.tasks.insert(job, vec![task(99, group, CLIENT)]);
    known
}

fn permit(address: Ipv4Addr) -> Entry {
    Entry::Permit { client: Client::Group(CLIENT), to: SocketAddrV4::new(address, ALL_PORTS) }
}

fn permitted(entries: BTreeSet<Entry>, sender: Client) -> Vec<SocketAddrV4> {
    let target = |entry| match entry {
        Entry::Permit { client, to } if client == sender => Some(to),
        _ => None,
    };
    entries.into_iter().filter_map(target).collect()
}

#[test]
fn a_task_reaches_a_job_that_shares_a_network_with_it_or_allows_it() {
    let reaches = |client: Group, allow: &[&str]| {
        let mut server = service(&[(2, 20)]);
        server.endpoints.clear();
        server.allow = allow.iter().map(|entry| entry.parse().unwrap()).collect();
        let all = entries(&with_client(client, &server), &peers(&[]));
        assert!(all.contains(&Entry::Known(DB)) && all.contains(&Entry::Known(ip(2, 20))));
        assert_eq!(all.contains(&permit(DB)), all.contains(&permit(ip(2, 20))));
        all.contains(&permit(DB))
    };
    assert!(reaches(group("ann"), &[]));
    assert!(!reaches(group("bob"), &[]));
    assert!(!reaches(group("bob"), &["eve", "bob/shop"]));
    assert!(reaches(group("bob"), &["bob"]));
    assert!(reaches(group("bob"), &["*"]));
    assert!(!reaches(in_stack("default"), &[]));
    assert!(reaches(in_stack("default"), &["ann/shop"]));
    assert!(reaches(in_stack("/default"), &[]));
}

#[test]
fn a_task_on_the_host_network_does_not_open_the_other_ports_of_its_node() {
    let known = with_client(group("ann"), &on_host(service(&[(2, 20)]), 20_002));
    let open = permitted(entries(&known, &peers(&[])), Client::Group(CLIENT));
    assert_eq!(open, [at(1, 99, ALL_PORTS), at(2, 1, 20_002), SocketAddrV4::new(DB, ALL_PORTS)]);
}

const DOCKER_BRIDGE: Ipv4Addr = Ipv4Addr::new(172, 17, 0, 1);

fn on_lan(node: u8, port: u16) -> SocketAddrV4 {
    SocketAddrV4::new(Ipv4Addr::new(192, 168, 0, node), port)
}

fn peers_with_addresses() -> Arc<Peers> {
    let mut peers = peers(&[]);
    for (node, peer) in (1..).zip(Arc::make_mut(&mut peers).values_mut()) {
        peer.addresses = [*on_lan(node, 0).ip(), DOCKER_BRIDGE].into();
    }
    peers
}

#[test]
fn a_permit_covers_the_addresses_that_only_the_machine_of_a_host_task_has() {
    let mut peers = peers_with_addresses();
    let claimed = [ip(3, 30), Ipv4Addr::new(240, 1, 0, 8)];
    Arc::make_mut(&mut peers).get_mut(&NodeId(2)).unwrap().addresses.extend(claimed);
    let open = |owner| {
        let all = entries(&with_client(group(owner), &on_host(service(&[(2, 20)]), PG)), &peers);
        assert!(
            all.contains(&Entry::Machine(DOCKER_BRIDGE)) && all.contains(&Entry::HostPort(on_lan(2, PG)))
        );
        Vec::from_iter(permitted(all, Client::Group(CLIENT)).into_iter().filter(|to| to.port() == PG))
    };
    assert_eq!(open("ann"), [at(2, 1, PG), on_lan(2, PG)]);
    assert_eq!(open("bob"), []);
}

#[test]
fn a_new_task_of_any_owner_reaches_the_domains_of_the_proxy() {
    let open = |owner: &str| {
        let job = JobKey { owner: owner.into(), name: "covey-proxy".into() };
        let proxy = Service { job, ..on_host(service(&[(2, 20)]), 20_000) };
        let known = with_client(group("bob"), &proxy);
        let peers = peers_with_addresses();
        let mut policy = policy();
        policy.update(&LocalServices { tasks: BTreeMap::new(), ..known.clone() }, &peers, 0);
        permitted(policy.update(&known, &peers, 0).added, Client::Group(CLIENT))
    };
    let itself = at(1, 99, ALL_PORTS);
    let balanced = |port| SocketAddrV4::new(DB, port);
    assert_eq!(open("root"), [itself, at(2, 1, 80), at(2, 1, 443), balanced(80), balanced(443)]);
    assert_eq!(open("ann"), [itself]);
}

/// PROTOCOL close-before-stop
#[test]
fn the_ports_of_a_proxy_are_closed_only_while_it_stops() {
    let peers = peers_with_addresses();
    let closed = BTreeSet::from([80, 443].map(Entry::ClosedPort));
    let mut policy = policy();
    assert!(policy.update(&with_proxy(Phase::Ready), &peers, 0).added.is_disjoint(&closed));
    assert!(policy.update(&with_proxy(Phase::Leaving), &peers, 1).added.is_superset(&closed));
    assert!(policy.update(&with_proxy(Phase::Unready), &peers, 2).removed.is_superset(&closed));
}

#[test]
fn a_node_opens_only_the_ports_of_its_ready_proxy_to_tasks_and_workers() {
    let mut peers = peers_with_addresses();
    Arc::make_mut(&mut peers).get_mut(&NodeId(3)).unwrap().is_worker = true;
    let open = |phase, client| {
        let mut known = with_proxy(phase);
        known.tasks.extend(with_client(group("bob"), &service(&[])).tasks);
        let mut all = permitted(entries(&known, &peers), client);
        all.retain(|to| [ip(1, 1), *on_lan(1, 0).ip()].contains(to.ip()));
        all
    };
    let tasks = Client::Group(CLIENT);
    assert_eq!(open(Phase::Ready, tasks), [at(1, 1, 80), at(1, 1, 443), on_lan(1, 80), on_lan(1, 443)]);
    assert_eq!(open(Phase::Unready, tasks), []);
    let worker = Client::Worker(block_of(ip(3, 0)));
    assert_eq!(open(Phase::Ready, worker), [at(1, 1, 80), at(1, 1, 443), at(1, 1, PROBE_PORT)]);
    assert_eq!(open(Phase::Unready, worker), [at(1, 1, PROBE_PORT)]);
}

/// The group of a task in ann's copy `trial`.
fn of_copy(allow: &[&str]) -> Group {
    let container = Container {
        stack: Some("trial".into()),
        copy_of: Some("shop".into()),
        copy_allow: allow.iter().map(|text| text.parse().unwrap()).collect(),
        ..Container::default()
    };
    Group::of("ann", &container)
}

#[test]
fn a_copy_reaches_another_job_only_if_it_was_allowed_and_the_job_is_open_to_it() {
    let reaches = |allow: &[&str], server: &Service| {
        entries(&with_client(of_copy(allow), server), &peers(&[])).contains(&permit(DB))
    };
    let open = Service { allow: vec![Allowed::Everyone], ..service(&[]) };
    assert!(!reaches(&[], &open));
    assert!(!reaches(&["outside", "mail", "bob/db"], &open));
    assert!(reaches(&["db"], &open));
    assert!(reaches(&["ann/db"], &service(&[])));
    assert!(!reaches(&["db"], &Service { groups: [in_stack("default")].into(), ..service(&[]) }));
    assert!(reaches(&[], &Service { groups: [of_copy(&[])].into(), ..service(&[]) }));
}

#[test]
fn a_copy_reaches_neither_the_proxy_nor_the_outside() {
    let job = JobKey { owner: "root".into(), name: "covey-proxy".into() };
    let proxy = Service { job, ..on_host(service(&[(2, 20)]), 20_000) };
    let of = |allow: &[&str]| entries(&with_client(of_copy(allow), &proxy), &peers_with_addresses());
    let exit = Entry::Exit { group: CLIENT, to: Ipv4Addr::new(192, 0, 2, 7) };
    assert!(of(&["192.0.2.7"]).is_superset(&[Entry::Internal(CLIENT), Entry::Confined(CLIENT), exit].into()));
    let open = of(&["outside"]);
    assert!(open.contains(&Entry::Confined(CLIENT)) && !open.contains(&Entry::Internal(CLIENT)));
    assert_eq!(permitted(open, Client::Group(CLIENT)), [at(1, 99, ALL_PORTS)]);
}

#[test]
fn a_group_keeps_its_entries_for_a_while_after_its_last_task() {
    let mut policy = policy();
    let mut known = with_client(Group { internal: true, ..group("ann") }, &service(&[]));
    policy.update(&known, &peers(&[]), 0);
    known.tasks.clear();
    assert!(policy.update(&known, &peers(&[]), 5).removed.contains(&Entry::Local(ip(1, 99))));
    assert_eq!(policy.next_ms(), Some(5 + GROUP_LINGER_MS));
    let expired = policy.update(&known, &peers(&[]), 5 + GROUP_LINGER_MS);
    assert_eq!(expired.removed, BTreeSet::from([permit(DB), Entry::Internal(CLIENT)]));
    assert_eq!(policy.next_ms(), None);
}

#[test]
fn a_worker_reaches_published_ports_and_what_its_tasks_may_reach() {
    let mut peers = peers(&[]);
    Arc::make_mut(&mut peers).get_mut(&NodeId(3)).unwrap().is_worker = true;
    let block = block_of(ip(3, 0));
    let open = |server: Service| {
        let all = entries(&local(&[own(10)], &server), &peers);
        assert!(all.contains(&Entry::Worker(block)));
        permitted(all, Client::Worker(block))
    };
    let probe = at(1, 1, PROBE_PORT);
    assert_eq!(open(service(&[(2, 20)])), [probe]);
    assert_eq!(open(service(&[(3, 30)])), [probe, at(1, 10, ALL_PORTS)]);
    let published = vec!["8080:5432".parse().unwrap()];
    assert_eq!(open(Service { published, ..service(&[]) }), [probe, at(1, 10, PG)]);
    let local = Service { published: vec!["127.0.0.1:8080:5432".parse().unwrap()], ..service(&[]) };
    assert_eq!(open(local.clone()), [probe, at(1, 10, PG)]);
    assert_eq!(open(Service { hides_local_ports: true, ..local }), [probe]);
}

#[test]
fn a_task_on_the_host_network_of_a_worker_opens_only_what_its_group_may_reach() {
    let mut peers = peers(&[]);
    Arc::make_mut(&mut peers).get_mut(&NodeId(3)).unwrap().is_worker = true;
    let reaches = |owner: &str| {
        let on_worker = Service {
            job: JobKey { owner: owner.into(), name: "exporter".into() },
            groups: [group(owner)].into(),
            ..on_host(service(&[(3, 30)]), 9100)
        };
        let mut known = local(&[own(10)], &service(&[]));
        known.list = Arc::new([service(&[]), on_worker].into_iter().collect());
        permitted(entries(&known, &peers), Client::Worker(block_of(ip(3, 0)))).contains(&at(1, 10, ALL_PORTS))
    };
    assert!(reaches("ann"));
    assert!(!reaches("bob"));
    assert!(!reaches("root"));
}

fn single_of_stack() -> Box<StackMember> {
    Box::new(StackMember { stack: "shop".into(), is_single: true, ..StackMember::default() })
}

#[test]
fn only_its_own_stack_reaches_a_single_task_that_is_not_ready() {
    let server = Service {
        stack: Some(single_of_stack()),
        groups: [in_stack("default")].into(),
        allow: vec![Allowed::Everyone],
        endpoints: BTreeMap::new(),
        ..service(&[(2, 20)])
    };
    let fallback = Entry::Fallback { group: CLIENT, service: DB, task: ip(2, 20) };
    let falls_back =
        |client, dead: &[u8]| entries(&with_client(client, &server), &peers(dead)).contains(&fallback);
    assert!(falls_back(in_stack("default"), &[]));
    assert!(!falls_back(in_stack("default"), &[2]));
    assert!(!falls_back(group("ann"), &[]));
}

#[test]
fn a_single_task_that_is_stopping_on_another_node_gets_no_new_connections() {
    let server = Service {
        stack: Some(Box::new(StackMember { is_stopping: true, ..*single_of_stack() })),
        groups: [in_stack("default")].into(),
        endpoints: BTreeMap::new(),
        ..service(&[(2, 20)])
    };
    let fallback = Entry::Fallback { group: CLIENT, service: DB, task: ip(2, 20) };
    assert!(!entries(&with_client(in_stack("default"), &server), &peers(&[])).contains(&fallback));
}

#[test]
fn a_stack_waits_a_limited_time_for_its_mirrored_database_to_become_ready() {
    let server = Service {
        stack: Some(Box::new(StackMember { is_mirrored: true, ..*single_of_stack() })),
        groups: [in_stack("default")].into(),
        endpoints: BTreeMap::new(),
        starting: true,
        ..service(&[(2, 20)])
    };
    let known = with_client(in_stack("default"), &server);
    let peers = peers(&[]);
    let mut routes = Routes::default();
    let mut policy = policy();
    let fallback = Entry::Fallback { group: CLIENT, service: DB, task: ip(2, 20) };
    for (now_ms, falls_back) in [(0, false), (19_999, false), (20_000, true)] {
        routes.update(&known, &peers, now_ms);
        policy.hold(routes.held_jobs());
        assert_eq!(policy.update(&known, &peers, now_ms).added.contains(&fallback), falls_back);
    }
}

#[test]
fn restarts_cannot_keep_a_mirrored_service_from_its_stack_for_ever() {
    let stack = Some(Box::new(StackMember { is_mirrored: true, ..*single_of_stack() }));
    let ready = Service { stack, ..service(&[(2, 20)]) };
    let starting = Service { endpoints: BTreeMap::new(), starting: true, ..ready.clone() };
    let mut routes = Routes::default();
    // Each call makes a new entry in the service list, as a restart can.
    let mut is_held = |server: &Service, now_ms| {
        routes.update(&local(&[], server), &peers(&[]), now_ms);
        !routes.held_jobs().is_empty()
    };
    assert!(is_held(&starting, 0));
    assert!(is_held(&starting, 30_000));
    assert!(!is_held(&starting, 60_000));
    assert!(!is_held(&ready, 61_000));
    assert!(is_held(&starting, 62_000));
}

/// A cell that changes at random. It has few addresses, so that they often pass from one job to another.
struct RandomCell {
    state: u64,
    local: LocalServices,
    peers: Arc<Peers>,
}

impl RandomCell {
    /// Draws a number from Knuth's linear congruential generator.
    fn below(&mut self, end: u8) -> u8 {
        self.state = self.state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        ((self.state >> 33) % u64::from(end)) as u8
    }

    fn change(&mut self) {
        let groups =
            [group("ann"), group("bob"), in_stack("front"), Group { internal: true, ..in_stack("back") }];
        let number = self.below(4);
        let group = groups[usize::from(number)].clone();
        let job = JobKey { owner: group.owner.clone(), name: format!("job{}", self.below(3)) };
        match self.below(9) {
            0..3 => {
                let changed = vec![self.service(job, group)];
                Arc::make_mut(&mut self.local.list).apply(ServiceChanges { changed, ..Default::default() });
            }
            3 => Arc::make_mut(&mut self.local.list)
                .apply(ServiceChanges { removed: vec![job], ..Default::default() }),
            4 | 5 => {
                let mut task = task(2 + self.below(4), group, number.into());
                task.phase = [Phase::Unready, Phase::Ready, Phase::Leaving][usize::from(self.below(3))];
                task.address.take_if(|_| self.below(5) == 0);
                self.local.tasks.entry(job).or_default().push(task);
            }
            6 | 7 => _ = self.local.tasks.remove(&job),
            _ => {
                let mut peers = peers(&[self.below(4)]);
                Arc::make_mut(&mut peers).values_mut().for_each(|peer| peer.is_worker = self.below(2) == 0);
                self.peers = peers;
            }
        }
    }

    fn service(&mut self, job: JobKey, group: Group) -> Service {
        let tasks = Vec::from_iter((0..self.below(4)).map(|n| (1 + self.below(3), 2 + n)));
        let service = Service {
            job,
            address: Some(self.below(6).into()),
            stack: group.stack.is_some().then(single_of_stack),
            groups: [group].into(),
            allow: ["bob", "ann/shop", "*"]
                .iter()
                .filter(|_| self.below(5) == 0)
                .map(|entry| entry.parse().unwrap())
                .collect(),
            published: Vec::from_iter((self.below(3) == 0).then(|| "8080:5432".parse().unwrap())),
            ..service(&tasks)
        };
        if self.below(6) == 0 { on_host(service, 20_000) } else { service }
    }
}

#[test]
fn incremental_updates_give_the_same_entries_as_a_new_policy() {
    for seed in 0..30 {
        let mut cell = RandomCell { state: seed, local: local(&[], &service(&[])), peers: peers(&[]) };
        let mut policy = policy();
        let mut written = BTreeSet::new();
        let mut now_ms = 0;
        for step in 0..100 {
            // Without a change, time passes until the lingering groups expire.
            match cell.below(4) {
                0 => now_ms = policy.next_ms().unwrap_or(now_ms),
                changes => (0..changes).for_each(|_| cell.change()),
            }
            let PolicyChanges { added, removed } = policy.update(&cell.local, &cell.peers, now_ms);
            assert!(added.is_disjoint(&written) && removed.is_subset(&written), "seed {seed}, step {step}");
            written.retain(|entry| !removed.contains(entry));
            written.extend(added);
            if policy.next_ms().is_none() {
                assert_eq!(written, entries(&cell.local, &cell.peers), "seed {seed}, step {step}");
            }
        }
    }
}

#[test]
fn a_task_sends_in_the_background_only_while_it_is_preemptible() {
    let background = BTreeSet::from([Entry::Background(ip(1, 99))]);
    let production = with_client(group("ann"), &service(&[]));
    let mut batch = production.clone();
    batch.tasks.values_mut().flatten().for_each(|task| task.is_preemptible = true);
    let mut policy = policy();
    policy.update(&production, &peers(&[]), 0);
    assert_eq!(policy.update(&batch, &peers(&[]), 1).added, background);
    assert_eq!(policy.update(&production, &peers(&[]), 2).removed, background);
}
