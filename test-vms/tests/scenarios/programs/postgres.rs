//! PostgreSQL from a Compose file, with three clients that write numbered rows. After each fault of its node, every acknowledged row
//! must be there and `initdb` must have run only once, without anybody typing a command.

use std::{
    collections::BTreeSet,
    thread::sleep,
    time::{Duration, Instant},
};

use test_vms::programs::servers::postgres_image;

use super::{load, wait_reported};
use crate::scenarios::fixture::Cell;

const COMPOSE: &str = r#"
name: pg
services:
  db:
    image: postgres:17
    environment: { POSTGRES_PASSWORD: pw }
    volumes: ["data:/var/lib/postgresql/data"]
    healthcheck: { test: pg_isready -h 127.0.0.1 -U postgres, interval: 2s }
  writer:
    image: postgres:17
    entrypoint: [bash, /writer.sh]
    init: true
    tmpfs: [/var/lib/postgresql/data]
    volumes: ["./writer.sh:/writer.sh:ro"]
    deploy: { replicas: 3 }
    depends_on: { db: { condition: service_healthy } }
volumes:
  data:
"#;

/// Prints each row that the server has acknowledged, with the identifier that `initdb` gave to the server's data. Like a
/// framework's migration, it creates the table if that is missing, so an empty database would go unnoticed by the client.
const WRITER: &str = r#"
me=$COVEY_INDEX-$(date +%s%N)
for ((n = 1; ; n++)); do
  PGCONNECT_TIMEOUT=3 timeout 5 psql -h db -U postgres -qtA \
    -c "create table if not exists rows (name text, at timestamptz default clock_timestamp())" \
    -c "insert into rows values ('$me-$n') returning 'ack ' || name || ' ' || (select system_identifier from pg_control_system())"
  sleep 0.2
done 2>/dev/null
"#;

struct Database {
    cell: Cell,
    /// The rows that the writers have printed so far.
    acknowledged: BTreeSet<String>,
    /// The identifiers of the servers that have acknowledged them.
    servers: BTreeSet<String>,
}

impl Database {
    fn start(story: &str) -> Database {
        let cell = Cell::new(story, 3);
        load(&cell, &postgres_image());
        cell.file("writer.sh", WRITER);
        cell.run("h1", &cell.file("compose.yaml", COMPOSE));
        let mut database = Database { cell, acknowledged: BTreeSet::new(), servers: BTreeSet::new() };
        database.check("the start");
        database
    }

    /// The node on which the database runs.
    fn node(&self) -> String {
        let hosts = self.cell.hosts().unwrap();
        self.cell.wait_running("h1", "pg-db", 1, &hosts).remove(&0).unwrap().node
    }

    fn sql(&self, statement: &str) -> test_vms::Result<String> {
        let command = ["exec", "pg-db/0", "--", "psql", "-U", "postgres", "-qtA", "-c", statement];
        self.cell.covey("h1", &command)
    }

    /// Reads the writers' logs. Returns the rows that were not known before.
    fn read_acknowledgements(&mut self) -> BTreeSet<String> {
        let mut new = BTreeSet::new();
        for index in 0..3 {
            for previous in [&[][..], &["--previous"]] {
                let task = format!("pg-writer/{index}");
                let log = self.cell.covey("h1", &[&["logs", &task], previous].concat()).unwrap_or_default();
                for (row, server) in log.lines().filter_map(|line| line.strip_prefix("ack ")?.split_once(' '))
                {
                    self.servers.insert(server.to_owned());
                    new.extend(self.acknowledged.insert(row.to_owned()).then(|| row.to_owned()));
                }
            }
        }
        new
    }

    /// Waits until all three clients write again, and compares the table with what they were told.
    fn check(&mut self, fault: &str) {
        let hosts = self.cell.hosts().unwrap();
        self.cell.wait_settled("h1", &hosts);
        self.read_acknowledgements();
        let mut writing = BTreeSet::new();
        let deadline = Instant::now() + Duration::from_secs(120);
        while writing.len() < 3 {
            assert!(Instant::now() < deadline, "after {fault}, only the clients {writing:?} write");
            sleep(Duration::from_millis(500));
            writing.extend(self.read_acknowledgements().iter().filter_map(|row| row.chars().next()));
        }
        assert_eq!(self.servers.len(), 1, "after {fault}, initdb has run again");
        let rows = self.cell.wait("the rows can be read", || Ok(self.sql("select name from rows")?));
        let rows: BTreeSet<String> = rows.lines().map(str::to_owned).collect();
        let lost: Vec<_> = self.acknowledged.difference(&rows).collect();
        assert!(lost.is_empty(), "after {fault}, these acknowledged rows are lost: {lost:?}");
        let copies: Vec<String> = hosts.iter().flat_map(|host| self.data_directories(host)).collect();
        assert_eq!(copies.len(), 1, "after {fault}: {copies:?}");
        println!("after {fault}: all {} acknowledged rows are there", self.acknowledged.len());
    }

    /// The directories on a host's disk that `initdb` has filled, whatever covey calls them.
    fn data_directories(&self, host: &str) -> Vec<String> {
        let script =
            format!("ls {}/data/volumes/root/*/0/data/PG_VERSION || true", self.cell.dir(host).display());
        self.cell.run_script(host, &script).lines().map(str::to_owned).collect()
    }

    /// Applies a fault to the database's node. The fault lasts for `length`, and at least until the cell has given the node up.
    fn suffer(
        &mut self,
        fault: &str,
        length: Duration,
        begin: impl Fn(&Cell, &str),
        end: impl Fn(&Cell, &str),
    ) {
        let node = self.node();
        self.read_acknowledgements();
        let begun = Instant::now();
        begin(&self.cell, &node);
        wait_reported(&self.cell, &self.cell.others(&[&node])[0]);
        sleep(length.saturating_sub(begun.elapsed()));
        end(&self.cell, &node);
        self.check(fault);
    }

    /// Runs a `covey` command, and returns the longest time in which no client could write, in seconds.
    fn interruption(&mut self, command: &[&str]) -> f64 {
        let begun = self.sql("select clock_timestamp()").unwrap();
        let hosts = self.cell.hosts().unwrap();
        let before = self.cell.wait_running("h1", "pg-db", 1, &hosts)[&0].pid;
        self.cell.covey("h1", command).unwrap();
        self.cell.wait_tasks(
            "h1",
            "pg-db",
            "another run",
            |tasks| matches!(tasks, [task] if task.state == "running" && task.pid != before),
        );
        self.check(&command.join(" "));
        let gaps = "select at, at - lag(at) over (order by at) as gap from rows";
        let longest =
            format!("select extract(epoch from max(gap)) from ({gaps}) gaps where at > '{}'", begun.trim());
        self.sql(&longest).unwrap().trim().parse().unwrap()
    }

    fn crash(&mut self, length: Duration) {
        let crash = |cell: &Cell, node: &str| cell.crash(node).unwrap();
        self.suffer("a crash", length, crash, |cell, node| cell.boot(node, None).unwrap());
    }
}

fn cut_off(cell: &Cell, node: &str) {
    let others = cell.others(&[node]);
    cell.cut(&[node], &others.iter().map(String::as_str).collect::<Vec<_>>(), false).unwrap();
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn postgres_keeps_its_rows_through_a_crash() {
    Database::start("pg-crash").crash(Duration::ZERO);
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn postgres_keeps_its_rows_through_every_fault_of_its_node() {
    let mut database = Database::start("pg-faults");
    let hosts = database.cell.hosts().unwrap();
    let server = |database: &Database| database.cell.wait_running("h1", "pg-db", 1, &hosts)[&0].pid;
    database.crash(Duration::from_secs(20));

    database.cell.reboot(&database.node(), Duration::from_secs(8)).unwrap();
    database.check("a reboot");

    // In these three faults the server is only unreachable, so it must keep running.
    let before = server(&database);
    cut_off(&database.cell, &database.node());
    sleep(Duration::from_secs(3));
    database.cell.heal().unwrap();
    database.check("a short cut");
    database.suffer("a long cut", Duration::from_secs(20), cut_off, |cell, _| cell.heal().unwrap());
    let kill = |cell: &Cell, node: &str| cell.kill_agent(node).unwrap();
    database
        .suffer("a dead agent", Duration::from_secs(15), kill, |cell, node| cell.start_agent(node).unwrap());
    assert_eq!(server(&database), before);

    let drained = database.node();
    database.cell.covey("h1", &["drain", &drained, "--move-volumes", "--wait"]).unwrap();
    assert_ne!(database.node(), drained);
    database.check("a drain");
    database.cell.covey("h1", &["undrain", &drained]).unwrap();

    // The database's node comes last, so the new placer has never heard of it.
    let last = database.node();
    let others = database.cell.others(&[&last]);
    hosts.iter().for_each(|host| database.cell.crash(host).unwrap());
    others.iter().for_each(|host| database.cell.boot(host, None).unwrap());
    wait_reported(&database.cell, &others[0]);
    database.cell.boot(&last, None).unwrap();
    database.check("a power loss of all nodes");
}

/// Prints how long the clients were interrupted. A move should take at most three seconds longer than a
/// restart.
#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn postgres_keeps_its_rows_when_300_mib_move_under_load() {
    let mut database = Database::start("pg-move");
    let rows = "select n, repeat(md5(n::text), 31) as text from generate_series(1, 270000) n";
    database.sql(&format!("create table bulk as {rows}")).unwrap();
    database.sql("checkpoint").unwrap();
    assert_eq!(database.sql("select pg_table_size('bulk') > 300 * 1024 * 1024").unwrap().trim(), "t");
    let checksum = "select sum(hashtext(n || text)) from bulk";
    let before = database.sql(checksum).unwrap();

    let restart = database.interruption(&["restart", "pg-db"]);
    let target = database.cell.others(&[&database.node()]).remove(0);
    let moved = database.interruption(&["volume", "move", "pg-db/0", &target]);
    assert_eq!(database.node(), target);
    assert_eq!(database.sql(checksum).unwrap(), before);
    println!(
        "the clients were interrupted for {restart:.1} s by a restart, and for {moved:.1} s by the move"
    );
}

/// The files never mention the data directory. Only the image declares it.
#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn postgres_without_a_volume_keeps_its_rows_through_edits_of_its_file() {
    let cell = Cell::new("pg-edits", 3);
    load(&cell, &postgres_image());
    let run = |service: &str, volumes: &str| {
        let text = format!(
            "name: pg\nvolumes: {{ dump: , logs: }}\nservices:\n  \
             app: {{ image: 'hello:1', volumes: ['logs:/logs'] }}\n  \
             {service}: {{ image: 'postgres:17', environment: {{ POSTGRES_PASSWORD: pw }}, volumes: [{volumes}] }}\n"
        );
        let command = ["run", &cell.file("compose.yaml", &text), "--prune", "--wait"];
        cell.covey("h1", &command).map_err(|why| why.to_string())
    };
    let sql = |task: &str, statement: &str| {
        let command = ["exec", task, "--", "psql", "-h", "127.0.0.1", "-U", "postgres", "-qtAc", statement];
        cell.wait(statement, || cell.covey("h1", &command).map_err(|why| why.to_string()))
    };
    let has_rows = |task: &str| assert_eq!(sql(task, "select count(*) from rows").trim(), "1000");
    run("db", "").unwrap();
    sql("pg-db/0", "create table rows as select generate_series(1, 1000)");

    let shares = run("db", "'logs:/logs'").unwrap_err();
    assert!(shares.contains("both have data"), "{shares}");
    let renamed = run("main", "").unwrap_err();
    assert!(renamed.contains("covey stop pg-db && covey volume rename pg-db/0 pg-main/0"), "{renamed}");
    cell.covey("h1", &["stop", "pg-db"]).unwrap();
    cell.covey("h1", &["volume", "rename", "pg-db/0", "pg-main/0"]).unwrap();
    run("main", "").unwrap();
    has_rows("pg-main/0");

    // With a volume of the stack, a rename needs no command.
    run("main", "'dump:/dump'").unwrap();
    has_rows("pg-main/0");
    run("primary", "'dump:/dump'").unwrap();
    has_rows("pg-primary/0");

    let node = cell.wait_running("h1", "pg-primary", 1, &cell.hosts().unwrap()).remove(&0).unwrap().node;
    cell.reboot(&node, Duration::from_secs(5)).unwrap();
    has_rows("pg-primary/0");
}
