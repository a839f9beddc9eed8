use std::{
    fs,
    process::{Child, Stdio},
};

use crate::scenarios::fixture::{Cell, names};

/// A job that appends its node's name to a file at each start, and `end` at each stop. Stopping blocks while
/// `/data/hold` exists, so a test can inject a fault in the middle of a move.
const DB: &str = r#"name = "db"
band = "batch"
[task]
image = "file:///bin/busybox"
settle = "0s"
grace = "2m"
volumes = [{ name = "data", path = "/data" }]
command = ["/busybox", "sh", "-c", """
stop() { : > /data/stopping; while [ -e /data/hold ]; do /busybox usleep 20000; done; /busybox rm /data/stopping; echo end >> /data/log; exit; }
trap stop TERM; echo ${COVEY_NODE} >> /data/log; /busybox sleep 9999 & wait"""]
"#;

const SIDECAR: &str = r#"name = "sidecar"
band = "batch"
[task]
image = "file:///bin/busybox"
settle = "0s"
grace = "0s"
volumes_of = "db"
volumes = [{ name = "data", path = "/data" }]
command = ["/busybox", "sleep", "9999"]
"#;

/// A cell with the job `db`, and what its log must contain.
struct Site {
    cell: Cell,
    home: String,
    log: Vec<String>,
}

impl Site {
    fn new(cell: Cell, home: &str) -> Site {
        cell.run(home, &cell.file("db.toml", &format!("prefer = ['node={home}']\n{DB}")));
        let site = Site { cell, home: home.into(), log: vec![home.into()] };
        site.wait_log();
        site
    }

    /// Runs a script in the directory of the volume.
    fn in_volume(&self, script: &str) -> String {
        let dir = self.cell.dir(&self.home).join("data/volumes/root/db/0/data");
        self.cell.run_script(&self.home, &format!("cd {}; {script}", dir.display()))
    }

    fn wait_log(&self) {
        let task = self.cell.wait_running(&self.home, "db", 1, &names(&[&self.home])).remove(&0).unwrap();
        self.cell.wait("the task has its data", || {
            let log = fs::read_to_string(format!("/proc/{}/root/data/log", task.pid)).unwrap_or_default();
            if log.split_whitespace().eq(&self.log) { Ok(()) } else { Err(log) }
        });
    }

    /// Waits until the task has stopped once, and runs on this node with everything that it has written.
    fn expect_restart_on(&mut self, node: &str) {
        self.home = node.into();
        self.log.extend(names(&["end", node]));
        self.cell.wait("the task has started again", || {
            let log = self.cell.dir(node).join("data/volumes/root/db/0/data/log");
            let log = self.cell.run_script(node, &format!("cat {} || true", log.display()));
            if log.split_whitespace().eq(&self.log) { Ok(()) } else { Err(log) }
        });
        self.wait_log();
    }

    /// Starts a move, calls `fault` while the task is stopping, and lets the task end. Returns the command.
    fn move_with_fault(&self, via: &str, to: &str, fault: impl FnOnce()) -> Child {
        self.in_volume("touch hold");
        let mut command = self.cell.exec(via, "covey").unwrap();
        let command = command.args(["volume", "move", "db/0", to]).stderr(Stdio::piped()).spawn().unwrap();
        self.cell.wait("the task is stopping", || {
            let files = self.in_volume("ls");
            if files.contains("stopping") { Ok(()) } else { Err(files) }
        });
        fault();
        self.in_volume("rm hold");
        command
    }

    fn wait_no_copy_on(&self, node: &str) {
        let volumes = self.cell.dir(node).join("data/volumes");
        self.cell.wait("the node has no copy", || {
            let left = self.cell.run_script(node, &format!("find {} -name log", volumes.display()));
            if left.is_empty() { Ok(()) } else { Err(left) }
        });
    }
}

#[track_caller]
fn assert_fails_with(command: Child, wanted: &str) {
    let output = command.wait_with_output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr).split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(!output.status.success() && said.contains(wanted), "{said}");
}

#[testing::needs(root, tools)]
#[test]
fn tasks_move_with_their_shared_volume_and_return_if_the_target_is_full() {
    let mut site = Site::new(Cell::new("volume-moves", 3), "h1");
    site.cell.run("h1", &site.cell.file("sidecar.toml", SIDECAR));
    site.cell.covey("h3", &["volume", "move", "sidecar/0", "h2"]).unwrap();
    site.expect_restart_on("h2");
    site.cell.wait_running("h1", "sidecar", 1, &names(&["h2"]));
    site.wait_no_copy_on("h1");

    let command = site.move_with_fault("h2", "h3", || site.cell.fill_disk("h3").unwrap());
    assert_fails_with(command, "the volumes stay on h2");
    site.expect_restart_on("h2");
    site.cell.wait_running("h1", "sidecar", 1, &names(&["h2"]));
    site.wait_no_copy_on("h3");

    // h3 is still full, so only h1 fits.
    site.cell.covey("h1", &["drain", "h2", "--move-volumes", "--wait"]).unwrap();
    site.expect_restart_on("h1");
    site.cell.wait_running("h1", "sidecar", 1, &names(&["h1"]));
    site.wait_no_copy_on("h2");
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn a_task_runs_again_whichever_node_dies_during_its_move() {
    let cell = Cell::new("volume-move-faults", 3);
    let all = cell.hosts().unwrap();
    let placer = cell.placer("h1");
    let [first, second] = <[String; 2]>::try_from(cell.others(&[&placer])).unwrap();
    let mut site = Site::new(cell, &first);
    let boot = |site: &Site, node: &str| {
        site.cell.boot(node, None).unwrap();
        site.cell.wait_settled(&site.home, &all);
    };

    // The placer is also the node that the client talks to.
    let mut command = site.move_with_fault(&placer, &second, || site.cell.crash(&placer).unwrap());
    command.wait().unwrap();
    site.expect_restart_on(&second);
    site.wait_no_copy_on(&first);
    boot(&site, &placer);

    let command = site.move_with_fault(&second, &first, || site.cell.crash(&first).unwrap());
    assert_fails_with(command, &format!("the volumes stay on {second}"));
    site.expect_restart_on(&second);
    boot(&site, &first);
    site.wait_no_copy_on(&first);

    let command = site.move_with_fault(&placer, &first, || site.cell.kill_agent(&second).unwrap());
    site.cell.start_agent(&second).unwrap();
    assert_fails_with(command, &second);
    site.expect_restart_on(&second);
    site.wait_no_copy_on(&first);

    site.cell.wait_settled(&placer, &all);
    site.cell.covey(&placer, &["volume", "move", "db/0", &first]).unwrap();
    site.expect_restart_on(&first);
}
