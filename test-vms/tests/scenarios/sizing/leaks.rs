//! A program leaks memory beside ten steady tasks, all of them in production. Only the leak may die.

use super::{GIB, MIB, RUN_ONCE, Server, hello_job, list, memory, wait_explained};
use crate::scenarios::fixture::Cell;

/// The number of leaks of each kind in the slow tests.
const ROUNDS: usize = 10;

/// The seconds between two allocations, by round. The request of a slow leak has time to follow its use.
const PAUSES: [&str; 2] = ["0", "0.3"];

/// Makes the server at `$0` allocate memory every `$1` seconds until it dies.
const LEAK: &str = r#"
while exec 3<>"$0" && printf 'GET /alloc?mib=32 HTTP/1.0\r\n\r\n' >&3 && read -r -t 60 <&3; do
  sleep "$1"
done"#;

/// A node with ten steady tasks.
struct SteadyNode<'a> {
    cell: &'a Cell,
    capacity: u64,
    /// A task with a written limit of more than half of the node.
    large: Server<'a>,
    small: Vec<Server<'a>>,
}

impl<'a> SteadyNode<'a> {
    fn start(cell: &'a Cell) -> Self {
        let capacity = memory(&cell.nodes("h1").unwrap()[0], "capacity");
        let large = Server::start(cell, "large", &format!("task.memory = '{}MiB'", capacity / 2 / MIB + 32));
        cell.submit("h1", &hello_job(cell, "written", "count = 4\ntask.memory = '24MiB'"));
        // The `max` lowers the initial request, so that all tasks fit at once.
        cell.submit("h1", &hello_job(cell, "automatic", "count = 5\ntask.memory = { max = '32MiB' }"));
        let mut small = Server::wait_for(cell, "written", 4);
        small.extend(Server::wait_for(cell, "automatic", 5));
        for server in &small {
            server.allocate(8 * MIB);
        }
        Self { cell, capacity, large, small }
    }

    /// Runs leaks that reach their own limit, which is half of the node.
    fn leak_to_the_limit(&self, rounds: usize) {
        for round in 0..rounds {
            let job = format!("limit-{round}");
            self.leak(&job, round, "oom.limit");
            wait_explained(self.cell, &job, &[&format!("covey set {job} task.memory.max=")]);
        }
        self.assert_undisturbed();
    }

    /// Runs leaks that exhaust the node before they reach their limit. The large task then uses more memory than the
    /// leak, so the kernel would kill it by default.
    fn leak_until_the_node_is_full(&self, rounds: usize) {
        self.large.allocate(self.capacity / 2);
        for round in 0..rounds {
            let job = format!("full-{round}");
            self.leak(&job, round, "oom.host");
            // If the kernel was faster than the node, the kill does not count as a failure and the leak starts again.
            self.cell.covey("h1", &["stop", &job]).unwrap();
        }
        self.assert_undisturbed();
    }

    /// Runs one leak, which must die with the exit cause `cause`.
    fn leak(&self, job: &str, round: usize, cause: &str) {
        let leak = Server::start(self.cell, job, &format!("{RUN_ONCE}\nband = 'production'"));
        let mut bash = self.cell.exec("h1", "/bin/bash").unwrap();
        bash.args(["-c", LEAK, &leak.task.bash_socket(), PAUSES[round % PAUSES.len()]]).output().unwrap();
        let exits = || list(self.cell, &["events", "--kind", "exited"]);
        let exit = self.cell.wait(&format!("{job} is killed"), || {
            let events = exits();
            events.iter().find(|event| event["job"] == job).cloned().ok_or(format!("{events:?}"))
        });

        let mut events = exits();
        events.retain(|event| self.steady().any(|server| event["job"] == server.job));
        assert!(events.is_empty(), "{job} has killed a steady task: {events:?}");
        assert_eq!(exit["detail"]["cause"], cause, "{exit}");
        println!("{job}: killed with the cause {cause}");
    }

    fn steady(&self) -> impl Iterator<Item = &Server<'a>> {
        self.small.iter().chain([&self.large])
    }

    fn assert_undisturbed(&self) {
        self.steady().for_each(Server::assert_undisturbed);
    }
}

#[testing::needs(root, tools)]
#[test]
fn only_the_leak_dies_at_its_limit_and_on_a_full_node() {
    let cell = Cell::with_memory("sizing-leak", 1, GIB);
    let node = SteadyNode::start(&cell);
    node.leak_to_the_limit(1);
    node.leak_until_the_node_is_full(1);
}

/// Uses the cgroup version of this machine.
#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn only_the_leak_dies_twenty_times() {
    let cell = Cell::with_memory("sizing-leaks", 1, GIB);
    let node = SteadyNode::start(&cell);
    node.leak_to_the_limit(ROUNDS);
    node.leak_until_the_node_is_full(ROUNDS);
}

#[ignore = "slow: run by make long"]
#[test]
fn on_cgroup_v2_only_the_leak_dies_at_its_limit() {
    let cell = Cell::with_vms("v2-limit", 1);
    SteadyNode::start(&cell).leak_to_the_limit(ROUNDS);
}

#[ignore = "slow: run by make long"]
#[test]
fn on_cgroup_v2_only_the_leak_dies_on_a_full_node() {
    let cell = Cell::with_vms("v2-full", 1);
    SteadyNode::start(&cell).leak_until_the_node_is_full(ROUNDS);
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn the_kernel_spares_larger_tasks_within_their_requests_while_the_agent_is_stopped() {
    let cell = Cell::with_memory("sizing-alone", 1, GIB);
    let [db, cache, leak] = ["db", "cache", "leak"].map(|job| Server::start(&cell, job, ""));
    for (server, bytes) in [(&db, 430 * MIB), (&cache, 250 * MIB)] {
        server.allocate(bytes);
        server.wait_request_above(bytes);
        cell.wait("the OOM score follows the request", || {
            let mut cat = cell.exec("h1", "/bin/cat").unwrap();
            let output = cat.arg(format!("/proc/{}/oom_score_adj", server.task.pid)).output().unwrap();
            let score: u64 = String::from_utf8_lossy(&output.stdout).trim().parse().unwrap();
            if score + bytes * 1000 / GIB <= 600 { Ok(()) } else { Err(score.to_string()) }
        });
    }
    cell.kill_agent("h1").unwrap();
    let mut bash = cell.exec("h1", "/bin/bash").unwrap();
    bash.args(["-c", LEAK, &leak.task.bash_socket(), "0"]).output().unwrap();
    cell.start_agent("h1").unwrap();

    wait_explained(&cell, "leak", &["killed because the node ran out of memory"]);
    db.assert_undisturbed();
    cache.assert_undisturbed();
}
