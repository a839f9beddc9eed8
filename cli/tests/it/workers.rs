//! Workers, with real agents and containers. In `attack`, root on a worker tries all that its key allows. Needs root.

mod attack;

use std::{
    fs,
    io::{Read as _, Seek as _, SeekFrom},
    path::Path,
    process::Command,
};

use ledger::level::LEVEL;
use nix::sys::signal::Signal;
use serde_json::Value;

use crate::{
    access::{User, cell, done, until, until_stored},
    cell::{Node, text},
    registry::Registry,
};

/// The prefix of all data that must never reach the worker.
const FOREIGN: &str = "CANARY-foreign";
const ON_WORKER: &str = "require = ['node.role=worker']";
const OFF_WORKERS: &str = "require = ['node.role!=worker']";

fn ok(node: &Node<'_>, words: &str) -> String {
    done(node.command(&words.split(' ').collect::<Vec<_>>()))
}

/// Returns a command's JSON output, or null if it fails, as it does while an agent restarts.
fn document(node: &Node<'_>, words: &str) -> Value {
    let output = node.covey(&words.split(' ').chain(["--json"]).collect::<Vec<_>>());
    serde_json::from_slice(&output.stdout).unwrap_or_default()
}

#[track_caller]
fn refused(node: &Node<'_>, words: &str, why: &str) {
    let said = text(&node.covey(&words.split(' ').collect::<Vec<_>>()));
    let said = said.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(said.starts_with("Some(1)") && said.contains(why), "{words}: {said}");
}

/// The row of `covey node ls`.
fn row(seen_by: &Node<'_>, name: &str) -> Value {
    let list = document(seen_by, "nodes");
    let mut rows = list["items"].as_array().into_iter().flatten().filter(|_| list["stale"] == false);
    rows.find(|row| row["name"] == name).cloned().unwrap_or_default()
}

fn join_worker<'a>(dir: &'a Path, name: &'static str, full: &Node<'_>, through: &str) -> Node<'a> {
    let args = ["--join", through, "--label", "public=true", "--capacity", "cpu=2,memory=1GiB"];
    let worker =
        Node::start_version(dir, name, "127.0.0.1:0", &args, &ok(full, "token --role worker"), LEVEL);
    until("the worker reports", || row(full, name)["capacity"]["cpu_milli"] == 2000);
    worker
}

fn set_secret(node: &Node<'_>, dir: &Path, name: &str, value: &str) {
    fs::write(dir.join("value"), value).unwrap();
    let mut set = node.command(&["secret", "set", name]);
    set.stdin(fs::File::open(dir.join("value")).unwrap());
    done(set);
}

/// Writes a job whose variable, file, secret, log and volume each have a text that begins with `mark`.
fn job(node: &Node<'_>, dir: &Path, name: &str, image: &str, mark: &str, keys: &str) -> String {
    set_secret(node, dir, name, &format!("{mark}-secret"));
    let file = dir.join(format!("{name}.toml"));
    let task = format!(
        "image = '{image}'\nsettle = '0s'\ngrace = '0s'\nmemory = '32MiB'\nenv = {{ MARK = '{mark}-env' }}\nsecrets = ['{name}']\n\
         files = [{{ path = '/etc/mark', content = '{mark}-file' }}]\nvolumes = [{{ name = 'data', path = '/data' }}]\n\
         command = ['/busybox', 'sh', '-c', 'echo {mark}-volume > /data/mark; echo {mark}-log; exec /busybox sleep 9999']"
    );
    fs::write(&file, format!("name = '{name}'\nband = 'batch'\n{keys}\n[task]\n{task}\n")).unwrap();
    file.display().to_string()
}

fn run(node: &Node<'_>, file: &str) {
    ok(node, &format!("run {file} --wait --timeout 60s"));
}

fn stop_all(node: &Node<'_>, jobs: &[&str]) {
    jobs.iter().for_each(|job| drop(ok(node, &format!("stop {job}"))));
    until("all tasks end", || document(node, "tasks")["items"].as_array().is_some_and(Vec::is_empty));
}

/// The files below a directory that contain the text. Those of containers may vanish meanwhile.
fn files_with(dir: &Path, mark: &str) -> String {
    let found = Command::new("grep").args(["-rlsaF", "-D", "skip", mark]).arg(dir).output().unwrap();
    String::from_utf8(found.stdout).unwrap()
}

/// Whether the memory that the agent of this data directory has written contains the text.
fn memory_has(data: &Path, mark: &str) -> bool {
    let process = Path::new("/proc").join(fs::read_to_string(data.join("lock")).unwrap());
    let mut memory = fs::File::open(process.join("mem")).unwrap();
    let mut dump = tempfile::NamedTempFile::new().unwrap();
    for line in fs::read_to_string(process.join("maps")).unwrap().lines().filter(|line| line.contains(" rw"))
    {
        let mut range = line.split([' ', '-']).map(|number| u64::from_str_radix(number, 16).unwrap());
        let start = range.next().unwrap();
        let end = range.next().unwrap();
        memory.seek(SeekFrom::Start(start)).unwrap();
        // The region may have been unmapped in the meantime.
        let _ = std::io::copy(&mut (&mut memory).take(end - start), &mut dump);
    }
    !files_with(dump.path(), mark).is_empty()
}

fn backups_are_refused(full: &Node<'_>, dir: &Path) {
    refused(full, "volume backup mine/0", "not copied to or from a worker");
    let keys = format!("{ON_WORKER}\nbackup = {{ schedule = '@yearly' }}");
    ok(full, &format!("run {}", job(full, dir, "saved", "hello:1", FOREIGN, &keys)));
    assert!(ok(full, "why saved").contains("it needs a full node"));
    ok(full, "stop saved");
}

#[testing::needs(root, tools)]
#[test]
fn root_on_a_worker_gets_nothing_of_other_tasks() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let (mut nodes, addresses) = cell(dir, &["n1", "n2"]);
    let n1 = &nodes[0];
    let own_registry = Registry::start(dir, n1, "CANARY-own-password");
    let other_registry = Registry::start(dir, n1, &format!("{FOREIGN}-password"));
    run(n1, &job(n1, dir, "other", &other_registry.image, FOREIGN, OFF_WORKERS));
    let w1 = join_worker(dir, "w1", n1, &addresses[1]);
    let seen = row(n1, "w1");
    assert!(seen["worker"] == true && seen["voter"] == false && seen["labels"]["public"].is_null(), "{seen}");
    assert!(ok(n1, "nodes").lines().any(|line| line.starts_with("w1") && line.contains(" worker ")));

    // The worker's own tasks get everything that they need.
    run(n1, &job(n1, dir, "mine", "file:///bin/busybox", "CANARY-own", ON_WORKER));
    run(
        n1,
        &job(
            n1,
            dir,
            "pulled",
            &own_registry.image,
            "CANARY-own",
            &format!("{ON_WORKER}\nsingleton = 'strict'"),
        ),
    );
    assert!(own_registry.has_sent_layer(), "the worker pulls with the cell's password");
    until("its log is read", || ok(&nodes[1], "logs mine/0") == "CANARY-own-log");
    let read = "exec mine/0 -- /busybox cat /etc/mark /run/secrets/mine /data/mark";
    assert_eq!(ok(n1, read), "CANARY-own-fileCANARY-own-secretCANARY-own-volume");
    set_secret(n1, dir, "mine", "CANARY-own-second");
    until("the new value arrives", || {
        text(&n1.covey(&read.split(' ').collect::<Vec<_>>())).contains("own-second")
    });
    let copied = dir.join("copied");
    ok(n1, &format!("cp mine/0:/data/mark {}", copied.display()));
    assert_eq!(fs::read_to_string(copied).unwrap(), "CANARY-own-volume\n");
    until("its events are shown", || ok(n1, "events --job mine --kind started").contains("w1"));
    until("its volumes count", || row(n1, "w1")["volumes"].as_array().is_some_and(|all| all.len() == 2));
    backups_are_refused(n1, dir);

    // A user who names the worker is served by a full node, and gives the worker nothing.
    let worker_address = seen["addr"].as_str().unwrap();
    let token = ok(n1, "token --role user --name ann");
    let ann = User::login(dir.join("ann"), worker_address, &token);
    fs::write(dir.join("value"), format!("{FOREIGN}-ann")).unwrap();
    let mut set = ann.command(&["secret", "set", "pw", "--node", worker_address]);
    set.stdin(fs::File::open(dir.join("value")).unwrap());
    done(set);
    for words in ["jobs", "logs other/0", "stop other", "token", "exec other/0 -- sh", "audit", "events"] {
        let said = text(&w1.covey(&words.split(' ').collect::<Vec<_>>()));
        assert!(said.contains("w1 is a worker"), "{words}: {said}");
    }
    assert_eq!(document(&w1, "tasks")["items"].as_array().unwrap().len(), 2);

    // Check that the search does find the data where it exists.
    let full = dir.join("n1");
    let data = dir.join("w1");
    assert!(files_with(&full, FOREIGN).contains("registries.json") && memory_has(&full, FOREIGN));
    assert!(!files_with(&data, "CANARY-own-env").is_empty() && memory_has(&data, "CANARY-own-password"));
    for mark in [FOREIGN, token.rsplit('.').next().unwrap()] {
        assert_eq!(files_with(&data, mark), "");
        assert!(!memory_has(&data, mark));
    }
    assert_eq!(files_with(&data, "CANARY-own-password"), "");
    assert!(!data.join("authority.json").exists());

    w1.end(Signal::SIGKILL);
    attack::with_its_key(dir, n1, worker_address, &other_registry.layer);

    let w1 = Node::start_version(dir, "w1", "127.0.0.1:0", &[], "", LEVEL);
    ok(&w1, "leave --deadline 0s");
    stop_all(n1, &["other", "mine", "pulled"]);
    until("the worker's agent ends", || !data.join("identity.json").exists());
    nodes.drain(..).for_each(|node| node.end(Signal::SIGTERM));
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn the_placer_is_demoted_and_promoted_while_its_task_runs() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let (mut nodes, _) = cell(dir, &["n1", "n2"]);
    let n1 = &nodes[0];
    let n2 = &nodes[1];
    run(n1, &job(n1, dir, "other", "file:///bin/busybox", FOREIGN, "require = ['node=n2']"));
    run(n1, &job(n1, dir, "mine", "file:///bin/busybox", "CANARY-own", "require = ['node=n1']"));
    run(
        n1,
        &job(
            n1,
            dir,
            "picky",
            "file:///bin/busybox",
            "CANARY-own",
            "require = ['node=n1', 'node.role!=worker']",
        ),
    );
    refused(n2, "node demote n1", "root/picky/0, which needs a full node");
    ok(n1, "stop picky");
    until("it has ended", || document(n1, "tasks picky")["items"].as_array().is_some_and(Vec::is_empty));
    let data = dir.join("n1");
    let before = document(n1, "task mine/0");
    assert!(!files_with(&data, FOREIGN).is_empty() && data.join("authority.json").exists());

    assert!(ok(n2, "node demote n1").contains("n1 is a worker now"));
    until("n1 runs as a worker", || {
        data.join("worker").exists() && document(n1, "jobs")["error"]["code"] == "worker"
    });
    let is_back = || row(n2, "n1")["state"] == "alive" && document(n2, "task mine/0")["state"] == "running";
    until("n1 reports", is_back);
    assert!(row(n2, "n1")["voter"] == false && row(n2, "n2")["placer"] == true);
    assert_eq!(files_with(&data, FOREIGN), "");
    assert!(!memory_has(&data, FOREIGN) && !data.join("authority.json").exists());
    refused(n2, "node demote n2", "only full node");
    refused(n2, "leave", "only full node");
    ok(n2, "node capacity n1 cpu=1");
    until("the capacity counts", || row(n2, "n1")["capacity"]["cpu_milli"] == 1000);

    // A task with an identity could act on behalf of its owner.
    let agent =
        job(n2, dir, "agent", "file:///bin/busybox", FOREIGN, "identity = true\nrequire = ['node=n1']");
    ok(n2, &format!("run {agent}"));
    until("it waits for a full node", || {
        document(n2, "tasks agent").to_string().contains("needs a full node")
    });
    ok(n2, "stop agent");

    let rotated = document(n2, "cell rotate --grace 1s");
    assert_eq!(
        (&rotated["stage"], &rotated["missed"]),
        (&"done".into(), &serde_json::json!([])),
        "{rotated}"
    );
    assert!(ok(n2, "exec mine/0 -- /busybox echo here").contains("here"));
    assert!(!["authority.json", "authority.copy", "rotation.json"].iter().any(|key| data.join(key).exists()));

    ok(n2, "node promote n1");
    until("n1 is a full node", || {
        !data.join("worker").exists() && document(n1, "job other").to_string().contains(FOREIGN)
    });
    until("n1 reports", is_back);
    let after = document(n2, "task mine/0");
    assert_eq!((&before["pid"], &before["generation"]), (&after["pid"], &after["generation"]));
    until("it has the authority again", || data.join("authority.json").exists());
    stop_all(n2, &["mine", "other"]);
    nodes.drain(..).for_each(|node| node.end(Signal::SIGTERM));
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn a_worker_that_was_off_follows_new_roles_and_is_told_how_to_return_after_a_rotation() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let (mut nodes, addresses) = cell(dir, &["n1"]);
    let n1 = nodes.remove(0);
    let [w1, w2] = ["w1", "w2"].map(|name| join_worker(dir, name, &n1, &addresses[0]));
    // Each start of an agent takes another port.
    let address = |seen_by: &Node<'_>| row(seen_by, "w1")["addr"].as_str().unwrap_or("none").to_owned();
    let start = || Node::start_version(dir, "w2", "127.0.0.1:0", &["--join", &address(&w1)], "", LEVEL);
    let kill = |w2: Node<'_>, seen_by: &Node<'_>| {
        let members = || fs::read_to_string(dir.join("w2/members.json")).unwrap_or_default();
        until("w2 knows w1", || {
            members().contains(&address(seen_by)) && row(seen_by, "w2")["state"] == "alive"
        });
        until("w2 has its part", || {
            let doctor = document(seen_by, "doctor");
            doctor["nodes"].as_array().is_some_and(|all| all.iter().all(|node| node["behind"] == 0))
        });
        w2.end(Signal::SIGKILL);
    };
    kill(w2, &n1);
    // Certificate timestamps have a resolution of one second.
    std::thread::sleep(std::time::Duration::from_secs(1));
    ok(&n1, "node promote w1");
    until("w1 is a full node", || dir.join("w1/authority.json").exists());
    until("n1 is demoted", || document(&w1, "node demote n1")["worker"] == true);
    until("n1 runs as a worker", || document(&n1, "jobs")["error"]["code"] == "worker");
    let w2 = start();
    until("w2 obeys w1", || row(&w1, "w2")["state"] == "alive" && row(&w1, "w2")["capacity"].is_object());

    kill(w2, &w1);
    assert_eq!(document(&w1, "cell rotate --grace 1s")["missed"][0], "w2");
    let w2 = start();
    until("doctor names the way back", || document(&w2, "doctor").to_string().contains("recover trust"));
    ok(&w2, &format!("recover trust {} --token {}", address(&w1), ok(&w1, "token --role worker")));
    until("w2 is back", || row(&w1, "w2")["state"] == "alive" && row(&w1, "w2")["worker"] == true);
    [w2, n1, w1].into_iter().for_each(|node| node.end(Signal::SIGTERM));
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn a_worker_cannot_recover_its_cell_and_follows_the_node_that_does() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let (mut nodes, addresses) = cell(dir, &["n1", "n2"]);
    let n2 = nodes.remove(1);
    let n1 = nodes.remove(0);
    let w1 = join_worker(dir, "w1", &n1, &addresses[0]);
    run(&n1, &job(&n1, dir, "mine", "file:///bin/busybox", "CANARY-own", ON_WORKER));
    let before = document(&n1, "task mine/0");
    until("n2 has the authority and the whole ledger", || {
        let doctor = document(&n1, "doctor");
        let is_current = |node: &Value| node["name"] == "n2" && node["behind"] == 0;
        dir.join("n2/authority.json").exists()
            && doctor["nodes"].as_array().is_some_and(|all| all.iter().any(is_current))
    });
    until_stored(dir, "n2", row(&n1, "w1")["addr"].as_str().unwrap());
    n1.end(Signal::SIGKILL);
    n2.end(Signal::SIGKILL);
    until("the worker is alone", || document(&w1, "doctor").to_string().contains("no_full_node"));
    for words in ["recover --yes --new-authority", "stop mine", "leave"] {
        refused(&w1, words, "covey cell snapshot restore");
    }
    assert_eq!(document(&w1, "tasks")["items"][0]["pid"], before["pid"]);

    let n2 = Node::start_version(dir, "n2", "127.0.0.1:0", &[], "", LEVEL);
    ok(&n2, "recover --yes --off n1");
    until("the worker has returned", || {
        row(&n2, "w1")["state"] == "alive" && !document(&n2, "doctor").to_string().contains("unheard")
    });
    assert_eq!(document(&n2, "task mine/0")["pid"], before["pid"]);
    stop_all(&n2, &["mine"]);
    ok(&w1, "leave");
    assert!(row(&n2, "w1").is_null() && row(&n2, "n2")["placer"] == true);
    until("the worker's agent ends", || !dir.join("w1/identity.json").exists());
    n2.end(Signal::SIGTERM);
}
