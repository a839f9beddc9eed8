//! Failures of tasks and nodes with real containers: each is reported with what was attempted, on what, why it failed
//! and what to do, and leaves nothing behind. Needs root and Debian's busybox-static.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Output},
    thread::sleep,
    time::{Duration, Instant},
};

use crate::{
    nodes::disk::Disk,
    support::{
        self, kill,
        node::{Node, TIMEOUT, get},
    },
};
use nix::{
    mount::{MntFlags, MsFlags, mount, umount2},
    sys::signal::{self, Signal},
    unistd::Pid,
};
use serde_json::{Value, json};

const CAPACITY: &str = "cpu=2,memory=1GiB";
const WEB: &str = "name = \"web\"\n[task]\nimage = \"hello:1\"\nsettle = \"0s\"\nports = [\"http\"]\n";

fn said(output: &Output) -> String {
    String::from_utf8([&output.stdout[..], &output.stderr].concat()).unwrap()
}

fn refused(output: &Output, what: &[&str]) {
    let said = said(output);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(what.iter().all(|what| said.contains(what)), "{said}");
}

fn pid_of(value: &Value) -> Pid {
    Pid::from_raw(i32::try_from(value.as_i64().unwrap()).unwrap())
}

#[testing::needs(root, tools)]
#[test]
fn a_task_that_cannot_start_is_reported_and_leaves_nothing() {
    let node = Node::start(CAPACITY);
    let fails = |keys: &str, why: &str, hint: &str| {
        let run = node.run(&format!("name = \"bad\"\nkind = \"batch\"\n[task]\n{keys}\n"));
        refused(&run, &[why]);
        let asked = said(&node.covey(&["why", "bad"]));
        assert!(asked.contains(why) && asked.contains(hint), "{asked}");
        node.stop_job("bad");
    };
    fails(
        "image = \"hello:1\"\ncommand = [\"/nope\"]",
        "run /nope: no such file /nope in the image",
        "check the job's command",
    );
    fails(
        "image = \"hello:1\"\nuser = \"nobody\"",
        "run as nobody: the image has no user nobody in /etc/passwd",
        "use a number",
    );
    // An image for another architecture is refused before the job is created.
    let mut elf = fs::read("/bin/busybox").unwrap();
    elf[18] = 183;
    let arm = node.dir.path().join("arm");
    fs::write(&arm, elf).unwrap();
    let run = node.run(&format!("name = \"arm\"\n[task]\nimage = \"file://{}\"\n", arm.display()));
    refused(&run, &["is for arm64, this machine is amd64", "build it for this machine"]);
    refused(&node.covey(&["job", "arm"]), &["there is no job root/arm"]);
}

#[testing::needs(root, tools)]
#[test]
fn misspelt_names_get_a_hint_in_all_verbs() {
    let node = Node::start(CAPACITY);
    assert!(node.run(WEB).status.success());
    let covey = |line: &str| node.covey(&line.split(' ').collect::<Vec<_>>());
    for verb in
        ["job", "tasks", "why", "logs", "stop", "restart", "rm", "pause", "history", "endpoints", "events"]
    {
        refused(&covey(&format!("{verb} wbe")), &["there is no job root/wbe", "did you mean web?"]);
    }
    refused(&covey("job ann/web"), &["did you mean web?"]);
    refused(&covey("events --kind exitted"), &["did you mean exited?"]);
    refused(&covey("events --about nowhere"), &["there is no node `nowhere`"]);
    for line in ["events --kind evicted", "stop web", "rm web", "events web --kind evicted"] {
        assert!(covey(line).status.success(), "{line}: {}", said(&covey(line)));
    }
}

/// The program of the service, or its init process, fails at once. It was running for a moment.
#[testing::needs(root, tools)]
#[test]
fn a_service_that_fails_at_once_is_not_settled() {
    let node = Node::start(CAPACITY);
    let sh = |script: &str| format!("command = [\"/busybox\", \"sh\", \"-c\", \"{script}\"]\n");
    let web = "name = \"web\"\n[task]\nimage = \"file:///bin/busybox\"\n";
    let run = node.run(&format!("{web}{}", sh("echo no database; exit 7")));
    refused(&run, &["web/0 is failing", "cause: exited with code 7", "\n    no database\n"]);
    node.stop_job("web");

    let init = "[[task.process]]\nname = \"migrate\"\nkind = \"init\"\n";
    let health = "health = { command = [\"/busybox\", \"true\"] }\n";
    let main = sh("sleep 1000");
    let fails = sh("echo no table; exit 7");
    let run = node.run(&format!("{web}{main}{health}{init}{fails}"));
    refused(&run, &["init process migrate exited with code 7", "\n    no table\n"]);
    node.stop_job("web");
}

#[testing::needs(root, tools)]
#[test]
fn while_init_processes_run_a_task_is_starting() {
    let mut node = Node::start(CAPACITY);
    let job = "name = \"web\"\n[task]\nimage = \"file:///bin/busybox\"\n\
               command = [\"/busybox\", \"sleep\", \"1000\"]\nhealth = { command = [\"/busybox\", \"true\"] }\n\
               [[task.process]]\nname = \"migrate\"\nkind = \"init\"\n\
               command = [\"/busybox\", \"sh\", \"-c\", \"until [ -e /go ]; do /busybox sleep 0.1; done\"]\n";
    let file = node.dir.path().join("web.toml");
    fs::write(&file, job).unwrap();
    assert!(node.covey(&["run", file.to_str().unwrap()]).status.success());
    let initializing = |task: &Value| task["reason"] == "running init processes: migrate";
    let task = node.until("web/0", initializing);
    assert_eq!((&task["state"], &task["healthy"]), (&"starting".into(), &Value::Null), "{task}");
    assert_eq!(node.json(&["jobs", "--json"])["items"][0]["running"], 0);
    // The next agent has the same state.
    kill(&node.agent, Signal::SIGKILL);
    node.agent.wait().unwrap();
    let data = node.dir.path().join("data");
    let args = ["agent", "--listen", "127.0.0.1:0", "--capacity", CAPACITY, "--data"];
    node.agent = support::agent(support::command(node.dir.path(), &args).arg(data));
    let task = node.until("web/0", |task| task["stale"] == false);
    assert_eq!((&task["state"], &task["healthy"]), (&"starting".into(), &Value::Null), "{task}");
    assert!(!node.events("web").contains("`/busybox true`"), "it is checked before it has begun");

    fs::write(format!("/proc/{}/root/go", task["pid"]), "").unwrap();
    let now = node.until("web/0", |task| task["healthy"] == true);
    assert_eq!((&now["state"], &now["pid"]), (&"running".into(), &task["pid"]));
    node.stop_job("web");
}

#[testing::needs(root, tools)]
#[test]
fn an_image_with_a_wrong_digest_is_refused() {
    let node = Node::start(CAPACITY);
    let root = node.dir.path().join("root");
    fs::create_dir(&root).unwrap();
    fs::write(root.join("file"), vec![7; 3 << 20]).unwrap();
    let layout = layout(&node, &root);
    let names = || node.json(&["image", "ls", "--json"])["items"].as_array().unwrap().len();
    let before = names();
    // Changes a bit in the middle of the layer.
    let layer = largest(&layout.join("blobs/sha256"));
    let mut bytes = fs::read(&layer).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&layer, bytes).unwrap();
    let load = node.covey(&["image", "load", layout.to_str().unwrap(), "--name", "broken:1"]);
    refused(&load, &[layer.file_name().unwrap().to_str().unwrap()]);
    assert_eq!(names(), before);
    for dir in ["partial", "tmp"] {
        let left = fs::read_dir(node.dir.path().join("data/content").join(dir)).unwrap().count();
        assert_eq!(left, 0, "{dir}");
    }
}

#[testing::needs(root, tools)]
#[test]
fn a_health_check_that_times_out_restarts_the_task_and_is_named() {
    let node = Node::start(CAPACITY);
    let check = "health = { http = \"/healthz\", port = \"http\", interval = \"200ms\", timeout = \"200ms\", failures = 2 }";
    node.run_job(&format!("{WEB}{check}\n"));
    let before = node.task("web/0");
    get(&before, "/hang");
    // On a busy machine, `before` can already show the exit of an earlier run that missed this short timeout.
    let ended = node.until("web/0", |task| {
        let has_ended = task["restarts"].as_u64() > before["restarts"].as_u64() || task["state"] != "running";
        has_ended && task["exit"]["cause"] == "unhealthy"
    });
    // All users see a task's reason.
    assert!(!ended["reason"].to_string().contains("/healthz"), "{ended}");
    let events = node.events("web");
    assert!(events.contains("/healthz did not answer within 200 ms"), "{events}");
    node.until("web/0", |task| task["healthy"] == true && task["pid"] != before["pid"]);
    node.stop_job("web");
}

#[testing::needs(root, tools)]
#[test]
fn doctor_reports_what_a_node_cannot_measure() {
    let node = Node::start(CAPACITY);
    let signal = "metrics = { http = \"/nope\", port = \"http\", interval = \"1s\" }\n\
                  signal = { metric = \"x\", above = 1, for = \"1s\" }";
    node.run_job(&format!("band = \"production\"\n{WEB}{signal}\n"));
    let about = |warning: &&Value| {
        warning["text"].as_str().is_some_and(|text| text.contains("the signal of root/web/0 cannot be read"))
    };
    let began = Instant::now();
    let doctor = loop {
        let doctor = node.json(&["doctor", "--json"]);
        if doctor["items"].as_array().unwrap().iter().any(|item| about(&item)) {
            break doctor;
        }
        assert!(began.elapsed() < TIMEOUT, "{doctor}");
        sleep(Duration::from_millis(100));
    };
    let finding = doctor["items"].as_array().unwrap().iter().find(about).unwrap();
    assert_eq!((&finding["kind"], &finding["severity"]), (&"warning".into(), &"note".into()));
    assert!(
        doctor["nodes"][0]["warnings"].as_array().unwrap().iter().any(|warned| about(&warned)),
        "{doctor}"
    );
}

#[testing::needs(root, tools)]
#[test]
fn exec_in_a_task_that_has_just_died_reports_that_it_does_not_run() {
    let node = Node::start(CAPACITY);
    node.run_job(WEB);
    // At once, before the agent knows about the exit, and while the task waits for its restart.
    let pid = pid_of(&node.task("web/0")["pid"]);
    signal::kill(pid, Signal::SIGKILL).unwrap();
    let mut codes = Vec::new();
    let began = Instant::now();
    while node.task("web/0")["restarts"].as_u64() == Some(0) || codes.is_empty() {
        let exec = node.covey(&["exec", "web/0", "--", "/nope"]);
        let said = said(&exec);
        assert!(exec.status.code() == Some(125) && said.starts_with("covey: cannot"), "{exec:?}");
        assert!(said.contains("web/0"), "{said}");
        codes.push(said);
        assert!(began.elapsed() < TIMEOUT, "{codes:?}");
    }
    node.until("web/0", |task| task["state"] == "running" && task["restarts"] == 1);
    node.stop_job("web");
}

#[testing::needs(root, tools)]
#[test]
fn a_task_whose_shim_is_killed_restarts_and_has_that_cause() {
    let node = Node::start(CAPACITY);
    node.run_job(WEB);
    let before = node.task("web/0");
    let bundle = fs::read_dir(node.dir.path().join("data/bundles")).unwrap().next().unwrap().unwrap().path();
    let state = fs::read_to_string(bundle.join("state.json")).unwrap();
    let state: Value = serde_json::from_str(&state).unwrap();
    assert_eq!(state["init"]["pid"], before["pid"]);
    signal::kill(pid_of(&state["shim"]["pid"]), Signal::SIGKILL).unwrap();
    let ended = node.until("web/0", |task| !task["exit"].is_null());
    assert_eq!(ended["exit"]["cause"], "shim_lost");
    assert!(node.events("web").contains("its shim was lost"));
    node.until("web/0", |task| task["state"] == "running" && task["pid"] != before["pid"]);
    // Its new parent process may need a moment to reap it.
    let began = Instant::now();
    let start = |pid: &Value| fs::read_to_string(format!("/proc/{pid}/stat")).ok();
    let is_it = |stat: String| stat.split(' ').nth(21) == Some(&state["init"]["start_time"].to_string());
    while start(&before["pid"]).is_some_and(is_it) {
        assert!(began.elapsed() < TIMEOUT, "a zombie");
        sleep(Duration::from_millis(20));
    }
    node.stop_job("web");
}

#[testing::needs(root, tools)]
#[test]
fn an_agent_that_was_suspended_loses_nothing() {
    let node = Node::start(CAPACITY);
    node.run_job(&format!("{WEB}cpu = \"500m\"\n"));
    let task = node.task("web/0");
    let batch = "name = \"once\"\nkind = \"batch\"\n[task]\nimage = \"file:///bin/busybox\"\n\
                 command = [\"/busybox\", \"sh\", \"-c\", \"until [ -e /go ]; do /busybox sleep 0.1; done; echo done\"]\n";
    let file = node.dir.path().join("once.toml");
    fs::write(&file, batch).unwrap();
    assert!(node.covey(&["run", file.to_str().unwrap()]).status.success());
    let once = node.until("once/0", |task| task["state"] == "running");

    kill(&node.agent, Signal::SIGSTOP);
    // Both tasks continue without the agent: one answers and logs, the other ends.
    get(&task, "/log?bytes=100000");
    fs::write(format!("/proc/{}/root/go", once["pid"]), "").unwrap();
    let began = Instant::now();
    while Path::new(&format!("/proc/{}", once["pid"])).exists() {
        assert!(began.elapsed() < TIMEOUT, "it does not end");
        sleep(Duration::from_millis(20));
    }
    // Longer than the time after which other nodes declare an agent dead.
    sleep(Duration::from_secs(8));
    kill(&node.agent, Signal::SIGCONT);

    let ended = node.until("once/0", |task| !task["exit"].is_null());
    assert_eq!((&ended["exit"]["code"], &ended["state"]), (&0.into(), &"succeeded".into()));
    assert_eq!(said(&node.covey(&["logs", "once/0"])), "done\n");
    let now = node.until("web/0", |task| task["state"] == "running" && task["stale"] == false);
    assert_eq!([&now["pid"], &now["restarts"]], [&task["pid"], &task["restarts"]]);
    let logs = node.covey(&["logs", "web/0"]).stdout;
    assert!(logs.len() >= 100_000, "{} bytes", logs.len());
    node.covey(&["stop", "once"]);
    node.stop_job("web");
}

/// A node whose data directory is a tmpfs that can shrink. Tests that run containers need a [`Disk`] instead.
struct Small {
    node: Option<Node>,
    data: PathBuf,
}

impl Small {
    fn start() -> Small {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        fs::create_dir(&data).unwrap();
        mount(Some("covey-test"), &data, Some("tmpfs"), MsFlags::empty(), Some("size=2g")).unwrap();
        Small { node: Some(Node::start_in(dir, CAPACITY)), data }
    }

    fn node(&self) -> &Node {
        self.node.as_ref().unwrap()
    }

    /// Fills the file system until only `bytes` are free.
    fn leave(&self, bytes: u64) {
        let stat = nix::sys::statvfs::statvfs(&self.data).unwrap();
        let used = (stat.blocks() - stat.blocks_free()) * stat.fragment_size();
        let size = format!("size={}", used + bytes);
        mount(Some("covey-test"), &self.data, Some("tmpfs"), MsFlags::MS_REMOUNT, Some(size.as_str()))
            .unwrap();
    }
}

impl Drop for Small {
    fn drop(&mut self) {
        let _ = mount(Some("covey-test"), &self.data, Some("tmpfs"), MsFlags::MS_REMOUNT, Some("size=2g"));
        // The directory cannot be deleted while something is mounted in it.
        self.node.take();
        let _ = umount2(&self.data, MntFlags::MNT_DETACH);
        let _ = self.data.parent().map(fs::remove_dir_all);
    }
}

#[testing::needs(root, tools)]
#[test]
fn an_image_that_would_fill_the_disk_is_refused() {
    let small = Small::start();
    let node = small.node();
    let root = node.dir.path().join("root");
    fs::create_dir(&root).unwrap();
    fs::write(root.join("large"), vec![7; 24 << 20]).unwrap();
    let layout = layout(node, &root);
    // Enough for the blob, but not for its unpacked files.
    small.leave(36 << 20);
    let load = ["image", "load", layout.to_str().unwrap(), "--name", "large:1"];
    refused(
        &node.covey(&load),
        &["unpack a layer in", "of the disk that images may still use", "free some space"],
    );
    let names = node.json(&["image", "ls", "--json"]);
    assert!(!names.to_string().contains("large:1"), "{names}");
    small.leave(1 << 30);
    let load = node.covey(&load);
    assert!(load.status.success(), "{load:?}");
}

#[testing::needs(root, tools)]
#[test]
fn a_full_disk_only_loses_log_lines() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Disk::mount(&dir.path().join("data"), 2 << 10);
    let node = Node::start_in(dir, CAPACITY);
    // Production, because batch and free tasks are evicted when the disk is full.
    node.run_job(&format!("band = \"production\"\n{WEB}"));
    let before = node.task("web/0");
    disk.fill(&node, "filler", 2 << 20);
    // The writer is not blocked: it answers after it has written everything.
    get(&before, "/log?bytes=16000000");
    get(&before, "/healthz");
    let after = node.task("web/0");
    assert_eq!([&after["pid"], &after["state"]], [&before["pid"], &"running".into()], "{after}");
    disk.remove("filler");
    signal::kill(pid_of(&before["pid"]), Signal::SIGKILL).unwrap();
    node.until("web/0", |task| task["state"] == "running" && task["restarts"] == 1);
    let events = node.events("web");
    assert!(events.contains("log_lost"), "{events}");
    node.stop_job("web");
}

/// Writes an OCI layout with one layer, which has the files of `root`.
fn layout(node: &Node, root: &Path) -> PathBuf {
    let layout = node.dir.path().join("layout");
    fs::create_dir_all(layout.join("blobs/sha256")).unwrap();
    let tar = layout.join("blob");
    let made = Command::new("tar").arg("-C").arg(root).arg("-cf").arg(&tar).arg(".").status().unwrap();
    assert!(made.success());
    let described = |kind: &str| {
        let said = Command::new("sha256sum").arg(&tar).output().unwrap();
        let hex = String::from_utf8(said.stdout).unwrap()[..64].to_owned();
        let size = tar.metadata().unwrap().len();
        fs::rename(&tar, layout.join("blobs/sha256").join(&hex)).unwrap();
        let kind = format!("application/vnd.oci.image.{kind}");
        json!({"mediaType": kind, "digest": format!("sha256:{hex}"), "size": size})
    };
    let layer = described("layer.v1.tar");
    let root = json!({"type": "layers", "diff_ids": [layer["digest"]]});
    let config =
        json!({"architecture": "amd64", "os": "linux", "config": {"Cmd": ["/none"]}, "rootfs": root});
    fs::write(&tar, config.to_string()).unwrap();
    let config = described("config.v1+json");
    let manifest = json!({"schemaVersion": 2, "config": config, "layers": [layer]});
    fs::write(&tar, manifest.to_string()).unwrap();
    let index = json!({"schemaVersion": 2, "manifests": [described("manifest.v1+json")]});
    fs::write(layout.join("index.json"), index.to_string()).unwrap();
    fs::write(layout.join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#).unwrap();
    layout
}

fn largest(dir: &Path) -> PathBuf {
    let files = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    files.max_by_key(|path| path.metadata().unwrap().len()).unwrap()
}
