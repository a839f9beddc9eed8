//! `covey node agent` over several starts on one data directory, with real containers. Needs root.

use std::{
    fs,
    io::{BufRead, BufReader},
    os::unix::{
        fs::{MetadataExt as _, PermissionsExt as _},
        process::CommandExt as _,
    },
    path::Path,
    process::{Child, Command, Output, Stdio},
    thread::sleep,
    time::Duration,
};

use nix::sys::signal::{self, Signal};
use serde_json::Value;

use crate::support::{self, command, kill};

/// An agent on `dir/data`.
fn agent(dir: &Path) -> Command {
    let mut agent = command(dir, &["agent", "--listen", "127.0.0.1:0", "--data"]);
    agent.arg(dir.join("data"));
    agent
}

/// Starts the agent, and waits until it answers requests.
pub(crate) fn start(dir: &Path) -> Child {
    support::agent(&mut agent(dir))
}

pub(crate) fn end(mut agent: Child, signal: Signal) {
    kill(&agent, signal);
    agent.wait().unwrap();
}

pub(crate) fn covey(dir: &Path, args: &[&str]) -> Output {
    command(dir, args).output().unwrap()
}

pub(crate) fn json(dir: &Path, args: &[&str]) -> Value {
    support::json(&covey(dir, args))
}

#[testing::needs(root, tools)]
#[test]
fn a_refused_first_start_creates_no_cell() {
    let temp = tempfile::tempdir().unwrap();
    let data = temp.path().join("data");
    // No machine has this address.
    let args = ["agent", "--listen", "203.0.113.1:7411", "--data", data.to_str().unwrap()];
    let refused = covey(temp.path(), &args);
    assert_eq!(refused.status.code(), Some(1), "{refused:?}");
    for file in ["identity.json", "authority.json", "ledger.redb", "agent.redb"] {
        assert!(!data.join(file).exists(), "{file} is left: the next start would not join another cell");
    }
}

#[testing::needs(root, tools)]
#[test]
fn an_agent_adopts_running_containers_and_does_not_start_without_its_ledger() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let agent = start(dir);
    let job = dir.join("job.toml");
    fs::write(&job, "name = \"web\"\n[task]\nimage = \"hello:1\"\nsettle = \"0s\"\nports = [\"http\"]\n")
        .unwrap();
    let run = covey(dir, &["run", job.to_str().unwrap(), "--wait"]);
    assert!(run.status.success(), "{run:?}");
    let before = json(dir, &["task", "web/0", "--json"]);
    end(agent, Signal::SIGKILL);

    let agent = start(dir);
    let after = json(dir, &["task", "web/0", "--json"]);
    assert_eq!((&before["pid"], &before["generation"]), (&after["pid"], &after["generation"]));
    assert_eq!(after["restarts"], 0);
    assert!(covey(dir, &["stop", "web"]).status.success());
    end(agent, Signal::SIGTERM);

    let ledger = dir.join("data/ledger.redb");
    fs::rename(&ledger, dir.join("copy.redb")).unwrap();
    let waits = crate::nodes::unreadable::waiting(&mut self::agent(dir));
    let error = json(dir, &["jobs", "--json"]);
    end(waits, Signal::SIGTERM);
    let message = error["error"]["message"].as_str().unwrap();
    assert!(message.contains("the ledger of this node is gone"), "{message}");

    fs::rename(dir.join("copy.redb"), &ledger).unwrap();
    let agent = start(dir);
    let jobs = json(dir, &["jobs", "--json"]);
    assert_eq!(jobs["items"][0]["state"], "stopped");
    // The stop may still be in progress, and nothing of this test may remain.
    while !json(dir, &["tasks", "--json"])["items"].as_array().unwrap().is_empty() {
        sleep(Duration::from_millis(10));
    }
    end(agent, Signal::SIGTERM);
}

#[testing::needs(root, tools)]
#[test]
fn an_agent_that_restarts_on_a_slow_disk_never_shows_its_own_task_as_unknown() {
    let mut node = support::node::Node::start("cpu=1");
    node.run_job("name = 'web'\ntask = { image = 'hello:1', settle = '0s', ports = ['http'] }");
    kill(&node.agent, Signal::SIGKILL);
    node.agent.wait().unwrap();

    // strace delays each flush by 250 ms. With `--daemonize`, the child of this test is the agent and not strace.
    let mut slow = Command::new("strace");
    slow.args(["--daemonize", "--follow-forks", "--detach-on=execve", "--output=/dev/null"]);
    slow.args(["--trace=fdatasync", "--inject=fdatasync:delay_enter=250ms", support::binary()]);
    slow.args(agent(node.dir.path()).get_args()).env("COVEY_SOCKET", node.dir.path().join("agent.sock"));
    node.agent = support::agent(&mut slow);
    crate::access::until("the placer responds", || {
        let task = node.json(&["task", "web/0", "--json"]);
        assert_eq!(task["state"], "running", "{task}");
        task["stale"] == false
    });
}

#[testing::needs(root, tools)]
#[test]
fn the_next_agent_knows_which_tasks_are_ready() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let agent = start(dir);
    let job = dir.join("job.toml");
    let check =
        |path: &str| format!("{{ http = \"{path}\", port = \"http\", interval = \"1h\", start = \"1h\" }}");
    let checks = format!("health = {}\nready = {}\n", check("/healthz"), check("/env"));
    let task = "[task]\nimage = \"hello:1\"\nsettle = \"0s\"\nports = [\"http\"]\n";
    fs::write(&job, format!("name = \"web\"\n{task}{checks}")).unwrap();
    let run = covey(dir, &["run", job.to_str().unwrap(), "--wait"]);
    assert!(run.status.success(), "{run:?}");
    let before = json(dir, &["task", "web/0", "--json"]);
    assert_eq!(before["healthy"], true);
    // A query makes the history flush its pending events.
    json(dir, &["events", "--json"]);
    end(agent, Signal::SIGKILL);
    // A stopped process answers no checks, so the state that is shown after the start comes from the previous agent.
    let pid = before["pid"].as_i64().unwrap();
    let init = nix::unistd::Pid::from_raw(i32::try_from(pid).unwrap());
    signal::kill(init, Signal::SIGSTOP).unwrap();

    let agent = start(dir);
    let after = json(dir, &["task", "web/0", "--json"]);
    signal::kill(init, Signal::SIGCONT).unwrap();
    assert_eq!((&after["healthy"], &after["pid"]), (&true.into(), &before["pid"]));
    let events = json(dir, &["events", "--job", "web", "--json"]);
    let events = events["items"].as_array().unwrap();
    for kind in ["healthy", "ready"] {
        assert_eq!(events.iter().filter(|event| event["kind"] == kind).count(), 1, "{kind} in {events:?}");
    }
    assert!(covey(dir, &["stop", "web"]).status.success());
    while !json(dir, &["tasks", "--json"])["items"].as_array().unwrap().is_empty() {
        sleep(Duration::from_millis(10));
    }
    end(agent, Signal::SIGTERM);
}

#[testing::needs(root, tools)]
#[test]
fn the_log_level_of_a_running_agent_can_be_raised() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let log = dir.join("stderr");
    let running = agent(dir).env_remove("COVEY_LOG").stderr(fs::File::create(&log).unwrap()).spawn().unwrap();
    let logged = |text: &str| fs::read_to_string(&log).unwrap().contains(text);
    crate::access::until("the agent listens", || logged("is listening on"));
    assert!(!logged("DEBUG"));
    let nodes = json(dir, &["node", "ls", "--json"]);
    let name = nodes["items"][0]["name"].as_str().unwrap();
    assert!(covey(dir, &["node", "log-level", name, "debug"]).status.success());
    assert!(logged("DEBUG"));
    end(running, Signal::SIGTERM);
}

#[testing::needs(root, tools)]
#[test]
fn the_log_level_is_set_through_any_node() {
    let temp = tempfile::tempdir().unwrap();
    let (nodes, _) = crate::access::cell(temp.path(), &["n1", "n2"]);
    assert_eq!(nodes[0].json(&["node", "log-level", "n2", "debug", "--json"])["name"], "n2");
}

/// The names of all parts of an agent, from its log.
fn parts(dir: &Path) -> Vec<String> {
    let mut agent = agent(dir);
    let agent = agent.env("COVEY_LOG", "info,host::supervision=debug,openraft=off");
    let mut agent = agent.stderr(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(agent.stderr.take().unwrap()).lines().map(Result::unwrap);
    let told: Vec<String> = lines.take_while(|line| !line.contains("is listening on")).collect();
    end(agent, Signal::SIGKILL);
    told.iter().filter_map(|line| Some(line.split_once(" component: ")?.1.to_owned())).collect()
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn if_any_part_fails_the_agent_exits_with_the_reason_and_containers_continue() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let parts = parts(dir);
    assert!(
        parts.iter().any(|part| part == "node") && parts.iter().any(|part| part == "placer"),
        "{parts:?}"
    );
    let running = start(dir);
    fs::write(dir.join("job.toml"), "name = \"web\"\n[task]\nimage = \"hello:1\"\nports = [\"http\"]\n")
        .unwrap();
    let run = covey(dir, &["run", dir.join("job.toml").to_str().unwrap(), "--wait"]);
    assert!(run.status.success(), "{run:?}");
    let before = json(dir, &["task", "web/0", "--json"]);
    end(running, Signal::SIGTERM);

    for part in &parts {
        let ended = agent(dir).env("COVEY_TEST_PANIC", part).output().unwrap();
        let said = String::from_utf8_lossy(&ended.stderr);
        assert_eq!(ended.status.code(), Some(1), "{part}: {said}");
        assert!(said.contains(&format!("the component `{part}` panicked")), "{said}");
    }

    let running = start(dir);
    let after = json(dir, &["task", "web/0", "--json"]);
    assert_eq!((&before["pid"], &before["generation"]), (&after["pid"], &after["generation"]));
    assert_eq!(after["restarts"], 0);
    let events = json(dir, &["events", "--json"]);
    let failed = |event: &&Value| event["kind"] == "agent_failed";
    let failed: Vec<&Value> = events["items"].as_array().unwrap().iter().filter(failed).collect();
    assert_eq!(failed.len(), parts.len(), "{failed:?}");
    assert!(covey(dir, &["stop", "web"]).status.success());
    while !json(dir, &["tasks", "--json"])["items"].as_array().unwrap().is_empty() {
        sleep(Duration::from_millis(10));
    }
    end(running, Signal::SIGTERM);
}

/// Starts the agent with this umask.
fn start_under(umask: &str, dir: &Path) -> Child {
    let mut sh = Command::new("sh");
    sh.args(["-c", "umask \"$0\" && exec \"$@\"", umask, support::binary(), "agent"]);
    sh.args(["--listen", "127.0.0.1:0", "--data"]).arg(dir.join("data"));
    support::agent(sh.env("COVEY_SOCKET", dir.join("agent.sock")))
}

fn open_to_all(paths: &[&Path]) {
    for path in paths {
        let mode = if path.is_dir() { 0o755 } else { 0o644 };
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    }
}

const NOBODY: u32 = 65_534;

/// The paths in `dir`, itself included, that the user `nobody` can read, write or execute.
fn found_by_nobody(dir: &Path) -> Vec<String> {
    let mut find = Command::new("find");
    find.arg(dir).args(["(", "-readable", "-o", "-writable", "-o", "-executable", ")"]);
    let found = find.current_dir("/").uid(NOBODY).gid(NOBODY).output().unwrap();
    String::from_utf8(found.stdout).unwrap().lines().map(String::from).collect()
}

/// The directory has files and logs of a task, and passwords in its environment.
#[testing::needs(root, tools)]
#[test]
fn other_users_cannot_read_a_data_directory_that_was_open_before() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let data = &temp.path().join("data");
    fs::create_dir(data).unwrap();
    open_to_all(&[dir, data]);
    let agent = start_under("0", dir);
    let job = dir.join("job.toml");
    let setuid =
        "/busybox cp /busybox /data/sh; /busybox chmod 4755 /data/sh; echo made; exec /busybox sleep 9999";
    let text = format!(
        "name = \"db\"\n[task]\nimage = \"file:///bin/busybox\"\ncommand = [\"/busybox\", \"sh\", \"-c\", \"{setuid}\"]\n\
         env = {{ PASSWORD = \"secret\" }}\nvolumes = [{{ name = \"data\", path = \"/data\" }}]\n"
    );
    fs::write(&job, text).unwrap();
    let run = covey(dir, &["run", job.to_str().unwrap(), "--wait"]);
    assert!(run.status.success(), "{run:?}");
    while covey(dir, &["logs", "db/0"]).stdout != b"made\n" {
        sleep(Duration::from_millis(10));
    }
    let program = data.join("volumes/root/db/0/data/sh");
    let meta = fs::metadata(&program).unwrap();
    assert_eq!((meta.uid(), meta.mode() & 0o7777), (0, 0o4755), "it would make anybody root");

    let finds_nothing = || {
        let found = found_by_nobody(dir);
        let (inside, outside): (Vec<_>, Vec<_>) =
            found.iter().partition(|path| Path::new(path).starts_with(data));
        assert!(inside.is_empty() && outside.iter().any(|path| Path::new(path) == dir), "{found:?}");
        let refused = Command::new(&program).uid(NOBODY).gid(NOBODY).current_dir("/").spawn().unwrap_err();
        assert_eq!(refused.kind(), std::io::ErrorKind::PermissionDenied);
    };
    finds_nothing();
    // systemd changes the mode of a `StateDirectory=` like this at each start of its unit.
    open_to_all(&[data]);
    assert_eq!(found_by_nobody(data), [data.display().to_string()]);

    end(agent, Signal::SIGKILL);
    // The next start repairs modes that somebody has opened up.
    open_to_all(
        &["ledger.redb", "agent.redb", "volumes", "bundles", "logs"]
            .map(|name| data.join(name))
            .each_ref()
            .map(|path| path.as_path()),
    );
    let agent = start_under("077", dir);
    finds_nothing();
    // Containers can read their own files with any umask.
    let reads = "name = \"reader\"\nkind = \"batch\"\n[task]\nimage = \"file:///bin/busybox\"\nuser = \"1000\"\n\
                 command = [\"/busybox\", \"sh\", \"-c\", \"/busybox cat /etc/hosts && /busybox ls -R /sys/fs/cgroup\"]\n";
    fs::write(&job, reads).unwrap();
    let run = covey(dir, &["run", job.to_str().unwrap(), "--wait"]);
    assert!(run.status.success(), "{run:?} {:?}", covey(dir, &["logs", "reader/0"]));
    assert!(covey(dir, &["stop", "db"]).status.success());
    // The finished task stays in the list.
    let is_over = |task: &Value| task["state"] == "succeeded";
    while !json(dir, &["tasks", "--json"])["items"].as_array().unwrap().iter().all(is_over) {
        sleep(Duration::from_millis(10));
    }
    end(agent, Signal::SIGTERM);
}

#[testing::needs(root, tools)]
#[test]
fn an_agent_takes_its_port_back_from_a_task() {
    let mut node = support::node::Node::start("cpu=1,memory=1GiB");
    let addr = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    let command = format!("network = \"host\"\ncommand = [\"/hello\", \"--listen\", \"{addr}\"]");
    node.run_job(&format!("name = \"web\"\n[task]\nimage = \"hello:1\"\nsettle = \"0s\"\n{command}\n"));
    node.until("web/0", |_| std::net::TcpStream::connect(&addr).is_ok());
    kill(&node.agent, Signal::SIGKILL);
    node.agent.wait().unwrap();
    node.agent = support::agent(agent(node.dir.path()).args(["--http", &addr]));
    let events = node.json(&["events", "--json"]).to_string();
    assert!(events.contains("it had opened the agent's port"), "{events}");
}
