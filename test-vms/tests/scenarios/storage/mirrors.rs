//! Mirrored volumes (`copies = 2`). Each scenario has three nodes and one task with such a volume, `db/0`.

mod bad_input;
mod connection;
mod database;
mod failed_disk;
mod failover;
mod lifecycle;
mod notes;
mod operations;
mod power_cuts;
mod random_faults;
mod reverts;
mod writers;

use std::{ops::Deref, thread::panicking};

use serde_json::Value;
use test_vms::jobs::items;

use crate::scenarios::fixture::{Cell, Task, names};

const NODES: [&str; 3] = ["h1", "h2", "h3"];

/// The node that has each role.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Roles {
    primary: String,
    secondary: String,
    /// The node without a copy.
    third: String,
}

/// A cell that prints the state of its mirrors if the test fails.
struct MirrorCell(Cell);

impl MirrorCell {
    /// Creates a cell whose mirrors lose their unflushed writes when they are killed, as in a power cut.
    fn lossy(story: &str) -> Self {
        Self(Cell::with_environment(story, 3, "COVEY_TEST_DROP_UNFLUSHED=1\n"))
    }

    /// Creates a cell whose mirrors run as they do in production.
    fn new(story: &str) -> Self {
        Self(Cell::with_namespaces(story, 3))
    }

    /// Runs a `covey` command that must succeed. Spaces separate its arguments.
    fn command(&self, host: &str, words: &str) -> String {
        self.covey(host, &words.split(' ').collect::<Vec<_>>()).unwrap()
    }

    /// Waits until the field `mirror` of `covey volume ls` satisfies a condition.
    fn wait_mirror(&self, host: &str, what: &str, is_right: impl Fn(&Value) -> bool) -> Value {
        self.wait(&format!("{host} lists the volume as {what}"), || {
            let volumes = items(self.json(host, &["volume", "ls"])?);
            let mirror = volumes.iter().find(|volume| volume["job"] == "db").map(|volume| &volume["mirror"]);
            mirror.filter(|mirror| is_right(mirror)).cloned().ok_or(format!("{volumes:?}"))
        })
    }

    fn wait_state(&self, host: &str, state: &str) -> Value {
        self.wait_mirror(host, state, |mirror| mirror["state"] == state)
    }

    /// Waits until all nodes are alive and the copies are in sync.
    fn wait_in_sync(&self) -> Roles {
        self.wait_settled("h1", &names(&NODES));
        let mirror = self.wait_state(&self.placer("h1"), "in_sync");
        let primary = mirror["primary"].as_str().unwrap().to_owned();
        let secondary = mirror["secondary"].as_str().unwrap().to_owned();
        let third = self.others(&[&primary, &secondary]).remove(0);
        Roles { primary, secondary, third }
    }

    fn wait_task_on(&self, node: &str) -> Task {
        self.wait_running(node, "db", 1, &names(&[node])).remove(&0).unwrap()
    }

    /// Asserts that the copies are identical. A comparison that could not finish is repeated.
    fn verify(&self) {
        let result = self.wait("the copies have been compared", || {
            let mut covey = self.exec("h1", "covey")?;
            let output = covey.args(["volume", "verify", "db/0", "--json"]).output().unwrap();
            let mut documents = serde_json::Deserializer::from_slice(&output.stdout)
                .into_iter::<Value>()
                .map_while(Result::ok);
            documents.find(|document| document["identical"].is_boolean()).ok_or(format!("{output:?}"))
        });
        assert_eq!(result["identical"], true, "{result}");
    }

    /// Cuts a node off from the other nodes. Clients can still reach it.
    fn isolate(&self, node: &str) {
        let others: Vec<&str> = NODES.into_iter().filter(|other| *other != node).collect();
        self.cut(&[node], &others, false).unwrap();
    }

    /// A shell pattern for the directories of a host's copies.
    fn copies(&self, host: &str) -> String {
        format!("{}/data/mirrors/*", self.dir(host).display())
    }

    /// A shell pattern for a host's disk image.
    fn disk_image(&self, host: &str) -> String {
        format!("{}/image", self.copies(host))
    }

    /// Where the primary mounts the disk image.
    fn mount_point(&self, host: &str) -> String {
        format!("{}/data/volumes/root/db/0", self.dir(host).display())
    }

    fn wait_no_copy(&self, host: &str) {
        self.wait(&format!("{host} has deleted its copy"), || {
            let left = self.run_script(host, &format!("ls {} || true", self.disk_image(host)));
            if left.is_empty() { Ok(()) } else { Err(left) }
        });
    }

    /// The PID of a host's mirror process, once it runs.
    fn mirror_pid(&self, host: &str) -> i32 {
        self.wait(&format!("a mirror runs on {host}"), || {
            let is_mirror = |line: &[u8]| line.split(|byte| *byte == 0).nth(1) == Some(b"mirror-process");
            let mirror = self.command_lines(host)?.into_iter().find(|(_, line)| is_mirror(line));
            mirror.map(|(pid, _)| pid).ok_or_else(String::new)
        })
    }

    /// The PID of the process that carries a host's mesh traffic, once it runs.
    fn mesh_worker_pid(&self, host: &str) -> i32 {
        self.wait(&format!("the mesh runs on {host}"), || {
            let pids: Vec<String> =
                self.command_lines(host)?.iter().map(|(pid, _)| pid.to_string()).collect();
            let script = format!("cd /proc; cat {}/stat || true", pids.join("/stat "));
            let stats = self.run_script(host, &script);
            let mesh = stats.lines().filter(|stat| stat.contains("(covey-mesh"));
            let mesh: Vec<Vec<&str>> = mesh.map(|stat| stat.split(' ').collect()).collect();
            // The first field is the PID, and the fourth is the parent's PID.
            let worker = mesh.iter().find(|child| mesh.iter().any(|parent| parent[0] == child[3]));
            worker.map(|stat| stat[0].parse().unwrap()).ok_or(format!("{mesh:?}"))
        })
    }

    /// Kills a process of a host, unless it has just ended.
    fn kill(&self, host: &str, pid: i32) {
        self.run_script(host, &format!("kill -9 {pid} || true"));
    }
}

impl Deref for MirrorCell {
    type Target = Cell;
    fn deref(&self) -> &Cell {
        &self.0
    }
}

impl Drop for MirrorCell {
    /// The inner cell adds the events and the agents' logs.
    fn drop(&mut self) {
        if !panicking() {
            return;
        }
        for host in NODES {
            let script = format!(
                "exec 2>&1; for view in 'volume ls --json' 'why db/0' 'logs db/0'; do \
                 timeout 5 covey $view | tail -n 20; done; grep -aHs . {0}/state {0}/end | tr -s ' '; \
                 grep -i mirror {1}/agent.log | tail -n 40",
                self.copies(host),
                self.dir(host).display()
            );
            let Ok(mut shell) = self.exec(host, "sh") else { continue };
            let output = shell.args(["-c", &script]).output().map(|output| output.stdout).unwrap_or_default();
            eprintln!("--- mirrors of {} on {host}\n{}", self.name(), String::from_utf8_lossy(&output));
        }
    }
}
