//! A JVM, and PostgreSQL under pgbench, with default settings and without limits.

use std::{
    fs,
    thread::sleep,
    time::{Duration, UNIX_EPOCH},
};

use test_vms::programs::{servers::postgres_image, sizing::java_image};

use super::{GIB, MIB, RUN_ONCE, Server, assert_undisturbed, list, memory};
use crate::scenarios::{
    fixture::{Cell, Task, names},
    programs::load,
};

const JAVA: &str = "name = 'java'\n[task]\nimage = 'java:1'\nports = ['http']\n";

const POSTGRES: &str = r#"
name: pg
services:
  db:
    image: postgres:17
    volumes: ["data:/var/lib/postgresql/data"]
    healthcheck: { test: pg_isready -h 127.0.0.1 -U postgres, interval: 2s }
  bench:
    image: postgres:17
    environment: { PGHOST: db, PGUSER: postgres }
    entrypoint:
      - bash
      - -ec
      - until pg_isready; do sleep 1; done; pgbench -i -s 10; exec pgbench -c 8 -R 200 -T 3600
    tmpfs: [/var/lib/postgresql/data]
    depends_on: { db: { condition: service_healthy } }
volumes:
  data:
"#;

/// An agent's file with which a request is first lowered after 10 s, and then every 25 s.
const SCALED_TIMES: &str = "[estimate]\nhold = '10s'\nhorizon = '600s'\n";
/// How long requests need to settle with [`SCALED_TIMES`].
const WARM_UP: Duration = Duration::from_secs(35);
/// How often a node measures its tasks.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
const SAMPLES: u64 = 15;
const MAX_UNUSED_PERCENT: f64 = 25.0;
/// How long the programs run without an agent.
const OUTAGE: Duration = Duration::from_secs(10);

struct Programs<'a> {
    cell: &'a Cell,
    java: Server<'a>,
    db: Task,
    bench: Task,
}

impl<'a> Programs<'a> {
    /// Starts the programs, and waits until pgbench commits transactions.
    fn start(cell: &'a Cell) -> Self {
        load(cell, &java_image());
        load(cell, &postgres_image());
        cell.submit("h1", &cell.file("java.toml", JAVA));
        cell.run("h1", &cell.file("compose.yaml", POSTGRES));
        let task_of = |job: &str| cell.wait_running("h1", job, 1, &names(&["h1"])).remove(&0).unwrap();
        let java = Server::wait_for(cell, "java", 1).remove(0);
        java.allocate(150 * MIB);
        let programs = Self { cell, java, db: task_of("pg-db"), bench: task_of("pg-bench") };
        programs.wait_transaction("true");
        programs
    }

    /// Waits until pgbench's history has a row that satisfies an SQL condition.
    fn wait_transaction(&self, condition: &str) {
        let query = format!("select exists (select from pgbench_history where {condition})");
        self.cell.wait(&query, || {
            let psql = ["exec", "pg-db/0", "--", "psql", "-U", "postgres", "-qtA", "-c", &query];
            let exists = self.cell.covey("h1", &psql)?;
            if exists.trim() == "t" { Ok(()) } else { Err(exists) }
        });
    }

    fn assert_undisturbed(&self) {
        self.java.assert_undisturbed();
        assert_undisturbed(self.cell, "pg-db", &self.db);
        assert_undisturbed(self.cell, "pg-bench", &self.bench);
    }
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn real_programs_grow_without_a_kill_also_while_the_agent_is_stopped() {
    let cell = Cell::with_lab("sizing-real", 1, |config| config.limits.disk_bytes = 4 * GIB);
    let programs = Programs::start(&cell);
    let eat = Server::start(&cell, "eat", RUN_ONCE);
    eat.allocate(200 * MIB);
    eat.wait_request_above(200 * MIB);

    cell.kill_agent("h1").unwrap();
    programs.java.allocate(200 * MIB);
    eat.allocate(200 * MIB);
    let from = UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
    sleep(OUTAGE);
    let to = from + OUTAGE.as_secs_f64();
    cell.start_agent("h1").unwrap();

    programs.wait_transaction(&format!("mtime between to_timestamp({from}) and to_timestamp({to})"));
    programs.java.wait_request_above(350 * MIB);
    eat.wait_request_above(400 * MIB);
    eat.assert_undisturbed();
    eat.finish();
    programs.assert_undisturbed();
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn steady_programs_leave_at_most_a_quarter_of_their_memory_request_unused() {
    let agent_file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&agent_file, SCALED_TIMES).unwrap();
    let cell = Cell::with_lab("sizing-slack", 1, |config| {
        config.limits.disk_bytes = 4 * GIB;
        config.agent_config = Some(agent_file.path().to_owned());
    });
    let programs = Programs::start(&cell);
    sleep(WARM_UP);

    let mut samples = Vec::new();
    for _ in 0..SAMPLES {
        samples.extend(list(&cell, &["tasks"]));
        sleep(SAMPLE_INTERVAL);
    }
    let report = |jobs: &[&str]| {
        let mean_mib = |field: &str| {
            let of_jobs = samples.iter().filter(|task| jobs.iter().any(|job| task["job"] == *job));
            of_jobs.map(|task| memory(task, field)).sum::<u64>() as f64 / (SAMPLES * MIB) as f64
        };
        let used = mean_mib("usage");
        let requested = mean_mib("request");
        let unused_percent = 100.0 * (1.0 - used / requested);
        println!("{}: {used:.1} of {requested:.1} MiB used, {unused_percent:.1} % unused", jobs.join(" + "));
        unused_percent
    };
    let jobs = ["java", "pg-db", "pg-bench"];
    for job in jobs {
        report(&[job]);
    }
    let unused_percent = report(&jobs);
    assert!((0.0..=MAX_UNUSED_PERCENT).contains(&unused_percent), "{unused_percent:.1} % unused");
    programs.assert_undisturbed();
}
