//! PostgreSQL with data checksums on a mirrored volume, and the checks of its data.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    process::Command,
    time::{Duration, Instant},
};

use serde_json::json;
use test_vms::{
    image::{ImageBuilder, ImageLayout},
    programs::{packages::base, servers::postgres_layer},
    threads::in_network,
};

use super::{
    MirrorCell, NODES, Roles,
    connection::Connection,
    writers::{Commit, Writers},
};
use crate::scenarios::{fixture::stdout_of, programs::load};

/// A host without an agent.
const CLIENT_HOST: &str = "h9";
const PORT: u16 = 5432;
const COMMIT_INTERVAL: Duration = Duration::from_millis(20);
const VM_COMMIT_INTERVAL: Duration = Duration::from_millis(200);

pub(super) fn image() -> ImageLayout {
    let root = tempfile::tempdir().unwrap();
    let mut build = Command::new("sh");
    build.args(["-ec", include_str!("image.sh"), "sh"]).arg(base()).arg(postgres_layer()).arg(root.path());
    stdout_of(&mut build);
    let config = json!({
        "Entrypoint": ["/bin/start"],
        "User": "postgres",
        "StopSignal": "SIGINT",
        "Env": ["PATH=/bin", "PGDATA=/data/pg", "PGHOST=127.0.0.1"],
    });
    ImageBuilder::new("postgres:small", config).dir(root.path()).finish()
}

/// The server uses its node's network, so that clients can reach it after the cell has given the node up.
fn job(more_args: &str) -> String {
    format!(
        r#"name = "db"
[task]
image = "postgres:small"
args = ["--max_wal_size=16MB", "--min_wal_size=4MB", {more_args}]
network = "host"
cpu = "1000m"
memory = "256MiB"
settle = "0s"
volumes = [{{ name = "data", path = "/data", copies = 2, size = "160MiB" }}]
"#
    )
}

pub(super) struct Database {
    pub(super) writers: Writers,
    pub(super) cell: MirrorCell,
}

impl Database {
    pub(super) fn start(cell: MirrorCell) -> Self {
        Self::start_job(cell, &job(""))
    }

    /// After a crash, this server flushes its file system once instead of each of its thousand files.
    pub(super) fn with_quick_recovery(cell: MirrorCell) -> Self {
        Self::start_job(cell, &job("'--recovery_init_sync_method=syncfs'"))
    }

    fn start_job(cell: MirrorCell, job: &str) -> Self {
        load(&cell, &image());
        cell.create_host(CLIENT_HOST, false).unwrap();
        cell.run("h1", &cell.file("db.toml", job));
        let database = Self { writers: Writers::default(), cell };
        let cell = &database.cell;
        // Nothing creates the table later, so the clients cannot commit to a database that has started empty.
        let schema = "create table if not exists rows (id bigint primary key)";
        cell.wait("the table exists", || Ok(database.sql(&cell.wait_in_sync().primary, schema)?));
        let interval = if cell.state().unwrap().vms { VM_COMMIT_INTERVAL } else { COMMIT_INTERVAL };
        for node in NODES {
            database.writers.start(
                node,
                database.address(node),
                cell.holder_pid(CLIENT_HOST).unwrap(),
                interval,
            );
        }
        database
    }

    fn address(&self, node: &str) -> SocketAddr {
        SocketAddr::from((self.cell.state().unwrap().hosts[node].addr, PORT))
    }

    pub(super) fn sql(&self, node: &str, statements: &str) -> test_vms::Result<Vec<String>> {
        let address = self.address(node);
        let stream = in_network(self.cell.holder_pid(CLIENT_HOST)?, || Ok(Connection::connect(address)))?;
        let rows =
            stream.and_then(Connection::log_in).and_then(|mut connection| connection.query(statements));
        rows.map_err(test_vms::Error::context("query the database"))
    }

    pub(super) fn crash(&self, node: &str) {
        self.cell.crash(node).unwrap();
        self.writers.disconnect(node);
    }

    /// The first commit on one of `nodes` that was sent after `since`.
    pub(super) fn first_commit(&self, nodes: &[&str], since: Instant) -> Option<Commit> {
        let history = self.writers.history();
        let recent =
            &history.commits[history.commits.partition_point(|commit| commit.acknowledged <= since)..];
        recent.iter().find(|commit| commit.sent > since && nodes.contains(&commit.server.node)).cloned()
    }

    pub(super) fn wait_commit(&self, nodes: &[&str], since: Instant) -> Commit {
        self.cell.wait(&format!("a client commits on {nodes:?}"), || {
            let commit = self.first_commit(nodes, since);
            commit.ok_or_else(|| format!("last error: {:?}", self.writers.history().errors.last()))
        })
    }

    /// Waits until the clients commit. Asserts that the table has every acknowledged row, and that there never were two
    /// writers.
    pub(super) fn check_rows(&self) {
        let lost: Vec<Commit> = self.cell.wait("the rows can be read", || {
            let node = self.wait_commit(&NODES, Instant::now()).server.node;
            let commits = self.writers.history().commits.clone();
            let rows = self.sql(node, "select string_agg(id::text, ' ') from rows")?.concat();
            let rows: BTreeSet<u64> = rows.split_whitespace().map(|row| row.parse().unwrap()).collect();
            Ok(commits.into_iter().filter(|commit| !rows.contains(&commit.row)).collect())
        });
        assert!(lost.is_empty(), "{} acknowledged rows are lost; the first is {:?}", lost.len(), lost[0]);
        self.writers.history().assert_one_writer();
    }

    /// Checks the rows, and waits until the database could survive another failure.
    pub(super) fn settle(&self) -> Roles {
        self.cell.wait("the primary commits and the copies are in sync", || {
            self.check_rows();
            let roles = self.cell.wait_in_sync();
            let commit = self.wait_commit(&NODES, Instant::now());
            if commit.server.node == roles.primary {
                Ok(roles)
            } else {
                Err(format!("{roles:?}, {commit:?}"))
            }
        })
    }

    /// Checks the rows, the tables and indexes, and the file systems of both copies. This stops the database.
    pub(super) fn finish(&self) {
        let roles = self.settle();
        self.cell.wait_task_on(&roles.primary);
        self.cell
            .command(&roles.primary, "exec db/0 -- pg_amcheck --install-missing --heapallindexed postgres");
        self.cell.verify();
        self.cell.command(&roles.primary, "stop db --wait");
        self.cell.run_script(&roles.primary, &format!("sync -f {}", self.cell.mount_point(&roles.primary)));
        for node in [&roles.primary, &roles.secondary] {
            // The disk image is still in use, so its journal must be replayed in a scratch file.
            let script = format!(
                "cp --sparse=always {} /srv/image; e2fsck -p -E journal_only /srv/image; \
                 e2fsck -fn /srv/image; rm /srv/image",
                self.cell.disk_image(node)
            );
            self.cell.run_script(node, &script);
        }
        let rows = self.writers.history().commits.len();
        println!("all {rows} acknowledged rows are there; pg_amcheck, e2fsck and volume verify are clean");
    }
}
