//! Tests of volume backups and cell snapshots, with real containers, restic, and moto as the S3 server. Needs
//! root.

use std::{
    env, fs,
    io::{BufRead as _, BufReader},
    net::TcpListener,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use api::{JobName, PROTOCOL, Reply, Request, backups::DataSource, calls};
use model::ids::RequestId;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::{Value, json};

use crate::{
    access::{User, done, until},
    cell::text,
    support::{self, command, node::Node},
};

/// A task that writes a counter to two files, `a` first.
const COUNTER: &str = r#"
[task]
image = "file:///bin/busybox"
settle = "0s"
grace = "0s"
volumes = [{ name = "data", path = "/data" }, { name = "log", path = "/log" }]
command = ["/busybox", "sh", "-c", "[ -e /data/a ] && exec /busybox sleep 9999; while :; do echo x >> /data/a; echo x >> /log/b; done"]
"#;

fn node_with_password() -> (Node, String) {
    let node = Node::start("cpu=2,memory=1GiB");
    let password = node.dir.path().join("password");
    fs::write(&password, "correct horse\n").unwrap();
    (node, password.display().to_string())
}

fn set_directory(node: &Node, store: &Path, password: &str) {
    ok(node, &format!("volume store {} --password-file {password}", store.display()));
}

fn ok(node: &Node, words: &str) -> String {
    done(command(node.dir.path(), &words.split(' ').collect::<Vec<_>>()))
}

fn document(node: &Node, words: &str) -> Value {
    serde_json::from_str(&ok(node, &format!("{words} --json"))).unwrap()
}

#[track_caller]
fn refused(node: &Node, words: &str, why: &str) {
    let said = text(&node.covey(&words.split(' ').collect::<Vec<_>>()));
    let said = said.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(said.starts_with("Some(1)") && said.contains(why), "{said}");
}

/// The text of the finding of `covey cell doctor` with this kind.
fn finding(node: &Node, kind: &str) -> Option<String> {
    let doctor = node.json(&["doctor", "--json"]);
    doctor["items"].as_array().unwrap().iter().find(|it| it["kind"] == kind).map(|it| it["text"].to_string())
}

#[testing::needs(root, tools)]
#[test]
fn a_backup_is_restored_into_another_job_only_if_names_and_rights_allow_it() {
    let (node, password) = node_with_password();
    let store = tempfile::tempdir().unwrap();
    let job = |name: &str, volume: &str| {
        let task = "[task]\nimage = 'file:///bin/busybox'\nsettle = '0s'\ngrace = '0s'";
        let command = "command = ['/busybox', 'sleep', '9999']";
        let volumes = format!("volumes = [{{ name = '{volume}', path = '/data' }}]");
        node.run_job(&format!("name = '{name}'\n{task}\n{command}\n{volumes}\n"));
    };
    job("db", "data");
    job("other", "files");
    node.run_job(&format!("name = 'two'{COUNTER}"));
    set_directory(&node, store.path(), &password);
    let volumes = node.dir.path().join("data/volumes");
    let read = |path: &str| fs::read_to_string(volumes.join(path)).unwrap();
    fs::write(volumes.join("root/db/0/data/row"), "saved").unwrap();
    fs::write(volumes.join("root/other/0/files/row"), "own").unwrap();
    ok(&node, "volume backup db/0");
    fs::write(volumes.join("root/db/0/data/row"), "newer").unwrap();
    let pid = node.task("db/0")["pid"].clone();

    ok(&node, "volume restore db/0 --into fresh");
    job("fresh", "data");
    assert_eq!(ok(&node, "exec fresh/0 -- /busybox cat /data/row"), "saved");
    refused(&node, "volume restore db/0 --into two --replace", "the names of the volumes differ");
    refused(&node, "volume restore db/0 --into other", "--replace");
    assert_eq!(read("root/other/0/files/row"), "own");
    ok(&node, "volume restore db/0 --into other --replace");
    assert_eq!(read("root/other/0/files/row"), "saved");

    let nodes = document(&node, "nodes");
    let token = ok(&node, "token --role user --name ann");
    let ann = User::login(node.dir.path().join("ann"), nodes["items"][0]["addr"].as_str().unwrap(), &token);
    let said =
        text(&ann.command(&["volume", "restore", "root/db/0", "--into", "ann/loot"]).output().unwrap());
    assert!(said.contains("may not") && !volumes.join("ann/loot").exists(), "{said}");
    assert_eq!(read("root/db/0/data/row"), "newer");
    assert_eq!(node.task("db/0")["pid"], pid);
    assert_eq!(fs::read_dir(volumes.join(".work")).unwrap().count(), 0);
}

#[testing::needs(root, tools)]
#[tokio::test]
async fn running_volumes_are_copied_at_one_moment_without_a_store() {
    let node = Node::start("cpu=2,memory=1GiB");
    node.run_job(&format!("name = 'db'{COUNTER}"));
    let volumes = node.dir.path().join("data/volumes");
    until("the task writes", || volumes.join("root/db/0/log/b").exists());
    let pid = node.task("db/0")["pid"].clone();
    let from = Some(DataSource { job: JobName::split("db"), index: 0, live: true });
    let job = JobName::split("copy");
    let call = calls::RestoreVolumes { job, index: 0, from, backup: None, on: None, replace: false }.into();
    let request = Request {
        protocol: PROTOCOL.into(),
        principal: None,
        id: RequestId("1".into()),
        call,
        confirmed: false,
    };
    let mut response = gossip::client::send(&node.dir.path().join("agent.sock"), &request).await.unwrap();
    let copied = loop {
        match response.next().await.unwrap().unwrap() {
            Reply::Item(document) => break document,
            Reply::Error(why) => panic!("{why:?}"),
            _ => {}
        }
    };
    assert!(copied["backup"]["pause_ms"].is_u64(), "{copied}");
    let length = |path: &str| fs::metadata(volumes.join(path)).unwrap().len();
    let ahead = length("root/copy/0/data/a") - length("root/copy/0/log/b");
    assert!([0, 2].contains(&ahead), "{ahead}");
    until("the source goes on", || length("root/db/0/data/a") > length("root/copy/0/data/a"));
    assert_eq!(node.task("db/0")["pid"], pid);
    assert_eq!(fs::read_dir(volumes.join(".work")).unwrap().count(), 0);
}

#[testing::needs(root, tools)]
#[test]
fn files_of_a_backup_are_fetched_while_the_task_runs_and_a_job_is_restored_whole_or_not_at_all() {
    let (node, password) = node_with_password();
    let store = node.dir.path().join("store");
    fs::create_dir(&store).unwrap();
    set_directory(&node, &store, &password);
    // Two busy writers would take both cores from the other tests.
    let idle = COUNTER.replace("[ -e /data/a ] && ", "");
    node.run_job(&format!("name = 'db'\ncount = 2{idle}"));
    let uploads = node.dir.path().join("data/volumes/root/db/0/data/uploads");
    let content: Vec<u8> = (0..3_000_000_u32).map(|at| (at % 251) as u8).collect();
    fs::create_dir(&uploads).unwrap();
    fs::write(uploads.join("large"), &content).unwrap();
    fs::write(uploads.join("note"), "old").unwrap();
    let both = || node.json(&["volume", "ls", "--json"])["items"].as_array().unwrap().len() == 2;
    until("the volumes of both tasks are known", both);
    assert_eq!(document(&node, "volume backup db")["items"].as_array().unwrap().len(), 2);
    fs::write(uploads.join("note"), "new").unwrap();

    assert_eq!(
        document(&node, "volume files db/0 /data/uploads --backup")["items"][0]["path"],
        "data/uploads/large"
    );
    assert_eq!(ok(&node, "volume restore db/0 --path data/uploads/note --to -").trim(), "old");
    let local = node.dir.path().join("fetched");
    let fetch = |path: &str| format!("volume restore db/0 --path {path} --to {}", local.display());
    refused(&node, &fetch("/data/none"), "does not contain");
    assert!(!local.exists());
    ok(&node, &fetch("/data/uploads"));
    assert!(fs::read(local.join("uploads/large")).unwrap() == content);
    refused(&node, &fetch("/data/uploads"), "exists already");
    refused(&node, "volume restore db/0 --path /data/uploads --to -", "not a regular file");

    ok(&node, "stop db/0");
    refused(&node, "volume restore db/0/data --replace", "including log");
    ok(&node, "scale db 3");
    node.until("db/2", |task| task["state"] == "running");
    refused(&node, "volume restore db --replace", "no backup");
    assert_eq!(fs::read_to_string(uploads.join("note")).unwrap(), "new");
    ok(&node, "volume restore db/0 --replace");
    assert_eq!(fs::read_to_string(uploads.join("note")).unwrap(), "old");
}

/// An S3 server with the bucket `backups`.
struct Moto(Child, String);

impl Moto {
    fn start() -> Moto {
        let home = || PathBuf::from(env::var_os("HOME").unwrap()).join(".cache");
        let cache = env::var_os("XDG_CACHE_HOME").map_or_else(home, PathBuf::from).join("covey");
        let own =
            env::var_os("COVEY_CACHE").map_or(cache, PathBuf::from).join("tools/python/bin/moto_server");
        let mut server = Command::new(if own.exists() { own } else { "moto_server".into() });
        let server = server.args(["-H", "127.0.0.1", "-p", "0"]).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut server = server.spawn().expect("run `test-vms/scripts/needs test`");
        let mut lines = BufReader::new(server.stderr.take().unwrap()).lines().map_while(Result::ok);
        let url =
            lines.find_map(|line| Some(line.split_once("Running on ")?.1.to_owned())).unwrap() + "/backups";
        thread::spawn(move || lines.for_each(drop));
        let mut curl = Command::new("curl");
        curl.args(["--fail", "--silent", "--noproxy", "*", "-X", "PUT", &url]);
        done(curl);
        Moto(server, format!("s3:{url}"))
    }
}

impl Drop for Moto {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "s3cret-key")];

#[testing::needs(root, tools)]
#[test]
fn a_running_task_is_backed_up_to_s3_and_restored_and_restic_reads_the_backup() {
    let (node, password) = node_with_password();
    let moto = Moto::start();
    let dump = r#"before_backup = ["/busybox", "sh", "-c", "echo ${COVEY_JOB} > /data/dump"]"#;
    node.run_job(&format!("name = 'db'\nbackup = {{ keep = 2 }}\n{dump}{COUNTER}"));
    refused(&node, "volume backup db/0", "the cell has no store");
    let set = |url: &str| {
        let args = ["volume", "store", url, "--password-file", &password];
        text(&command(node.dir.path(), &args).envs(KEYS).output().unwrap())
    };
    assert!(set(&format!("{}x", moto.1)).contains("NoSuchBucket"));
    assert!(set(&format!("{}/cell-1", moto.1)).starts_with("Some(0)"));
    let made: Vec<Value> = (0..3).map(|_| document(&node, "volume backup db/0")["backup"].take()).collect();
    assert!(made[2]["pause_ms"].is_u64() && made[2]["names"] == json!(["data", "log"]), "{made:?}");
    assert_eq!(document(&node, "volume backups db/0")["items"], json!([made[2], made[1]]));

    let id = &made[1]["id"].as_str().unwrap()[..8];
    let volumes = node.dir.path().join("data/volumes/root/db/0");
    ok(&node, "stop db/0");
    refused(&node, "volume restore db/0", "--replace");
    refused(&node, "volume restore db/0 ffffffffff --replace", "no backup");
    let length = |path: &str| fs::metadata(volumes.join(path)).unwrap().len();
    let last = length("data/a");
    ok(&node, &format!("volume restore db/0 {id} --replace"));
    assert!(length("data/a") < last && [0, 2].contains(&(length("data/a") - length("log/b"))));
    ok(&node, "restart db/0");
    node.until("db/0", |task| task["state"] == "running");
    assert_eq!(ok(&node, "exec db/0 -- /busybox cat /data/dump"), "db");

    let restic = |args: &[&str]| {
        let mut restic = Command::new("restic");
        let repository = format!("{}/cell-1/volumes/root/db/0", moto.1);
        restic.args(["--no-cache", "-p", &password, "-r", &repository]).args(args).envs(KEYS);
        done(restic)
    };
    restic(&["check", "--read-data"]);
    assert_eq!(restic(&["dump", id, "/data/a"]).len() as u64 + 1, length("data/a"));
    let mut grep = Command::new("grep");
    grep.args(["-rlF", "-D", "skip", "-e", "correct horse", "-e", KEYS[1].1, "--exclude-dir=rootfs"]);
    assert_eq!(text(&grep.arg(node.dir.path().join("data")).output().unwrap()), "Some(1): ");

    ok(&node, r#"set db before_backup=["/busybox","false"]"#);
    refused(&node, "volume backup db/0", "before_backup has failed");
}

/// The `[backup]` table of a job whose dump is the output of a shell script.
fn dump_table(script: &str) -> String {
    format!("backup = {{ keep = 1, dump = ['/busybox', 'sh', '-c', '{script}'] }}")
}

#[testing::needs(root, tools)]
#[test]
fn a_dump_is_kept_only_if_its_command_succeeds_and_never_displaces_the_volumes() {
    let (node, password) = node_with_password();
    let store = tempfile::tempdir().unwrap();
    set_directory(&node, store.path(), &password);
    let idle = COUNTER.replace("; done", "; /busybox sleep 1; done");
    node.run_job(&format!("name = 'db'\n{}{idle}", dump_table("/busybox sh /data/script")));
    let script = node.dir.path().join("data/volumes/root/db/0/data/script");
    let listed = || document(&node, "volume backups db/0")["items"].take();

    // Several chunks, the last of which is short.
    fs::write(&script, "/busybox seq 500000").unwrap();
    let output: String = (1..=500_000).map(|number| number.to_string() + "\n").collect();
    let first = document(&node, "volume backup db/0")["backup"].take();
    assert_eq!((&first["is_dump"], &first["pause_ms"]), (&json!(true), &Value::Null));
    assert_eq!(first["bytes"], output.len());
    let restored = node.dir.path().join("restored");
    let mut restic = Command::new("restic");
    restic.args(["--no-cache", "-p", &password, "-r"]).arg(store.path().join("volumes/root/db/0"));
    restic.args(["restore", "latest", "--tag", "covey", "--target"]).arg(&restored);
    done(restic);
    assert!(fs::read_to_string(restored.join("dump")).unwrap() == output);

    fs::write(&script, "echo half; echo no such table >&2; exit 3").unwrap();
    refused(&node, "volume backup db/0", "exited with code 3: no such table");
    fs::write(&script, "true").unwrap();
    refused(&node, "volume backup db/0", "wrote nothing");
    assert_eq!(listed(), json!([first]));
    refused(&node, "volume restore db/0 --replace", "is a dump");

    fs::write(&script, "echo rows").unwrap();
    ok(&node, "stop db/0 --wait");
    let volumes = document(&node, "volume backup db/0")["backup"].take();
    assert_eq!(listed(), json!([volumes, first]));
    ok(&node, "restart db/0");
    node.until("db/0", |task| task["state"] == "running");
    let second = document(&node, "volume backup db/0")["backup"].take();
    assert_eq!(listed(), json!([second, volumes]));
}

#[testing::needs(root, tools)]
#[test]
fn a_task_without_volumes_is_dumped_and_cancelling_kills_the_command() {
    let (node, password) = node_with_password();
    let store = tempfile::tempdir().unwrap();
    set_directory(&node, store.path(), &password);
    let task = "[task]\nimage = 'file:///bin/busybox'\nsettle = '0s'\ngrace = '0s'\ncommand = ['/busybox', 'sleep', '9999']";
    node.run_job(&format!("name = 'db'\n{}\n{task}", dump_table("echo half; /busybox sleep 7777")));
    let is_dumping = || ok(&node, "exec db/0 -- /busybox ps").contains("7777");
    let mut client = command(node.dir.path(), &["volume", "backup", "db/0"]).spawn().unwrap();
    until("the command runs", is_dumping);
    client.kill().unwrap();
    client.wait().unwrap();
    until("the command is killed", || !is_dumping());
    assert_eq!(document(&node, "volume backups db/0")["items"], json!([]));

    node.run_job(&format!("name = 'cache'\n{}\n{task}", dump_table("echo rows")));
    assert!(ok(&node, "volume backup cache/0").contains("saved a dump"));
    let scheduled = dump_table("echo rows").replace("keep = 1", "schedule = '@every 2s'");
    node.run_job(&format!("name = 'often'\n{scheduled}\n{task}"));
    until("the schedule makes a dump", || document(&node, "volume backups often/0")["items"] != json!([]));
}

#[testing::needs(root, tools)]
#[test]
fn schedules_make_copies_and_doctor_reports_a_store_that_is_full() {
    let (node, password) = node_with_password();
    let store = tempfile::tempdir().unwrap();
    let idle = COUNTER.replace("; done", "; /busybox sleep 1; done");
    node.run_job(&format!("name = 'db'\nbackup = {{ schedule = '@every 2s', keep = 1 }}{idle}"));
    assert!(finding(&node, "backup_store").unwrap().contains("root/db"));
    let mount = |args: &[&str]| {
        assert!(Command::new(args[0]).args(&args[1..]).arg(store.path()).status().unwrap().success())
    };
    mount(&["mount", "-t", "tmpfs", "-o", "size=2m", "none"]);
    set_directory(&node, store.path(), &password);
    ok(&node, "snapshot schedule @daily");
    assert!(node.covey(&["snapshot", "schedule", "@every 3s"]).status.success());
    let ids = |words: &str| {
        document(&node, words)["items"]
            .as_array()
            .unwrap()
            .iter()
            .map(|it| it["id"].clone())
            .collect::<Vec<_>>()
    };
    until("both are made", || {
        ["backed_up", "snapshot_saved"].iter().all(|kind| ok(&node, "events").contains(kind))
    });
    ok(&node, "snapshot schedule never");
    assert!(
        ok(&node, "snapshot restore --stored --without-secrets --dry-run").contains("snapshot of the cell")
    );
    assert!(!ids("snapshot ls").is_empty());

    // This file does not fit into the store. It is small, because a debug build backs up data slowly.
    ok(&node, "exec db/0 -- /busybox dd if=/dev/urandom of=/data/.large bs=1M count=3");
    until("doctor says it", || {
        finding(&node, "backup").is_some_and(|it| it.contains("No space left") && it.contains("root/db/0"))
    });
    let good = ids("volume backups db/0");
    assert_eq!(good.len(), 1);
    mount(&["mount", "-o", "remount,size=64m"]);
    until("doctor is silent", || finding(&node, "backup").is_none());
    ok(&node, "set db backup.schedule=@yearly");
    assert_ne!(ids("volume backups db/0"), good);
    mount(&["umount", "--lazy"]);
    until("no backup runs", || !text(&node.covey(&["volume", "backup", "db/0"])).contains("has not ended"));
    refused(&node, "volume backup db/0", "is not on this node");
}

#[testing::needs(root, tools)]
#[test]
fn a_backup_names_the_path_of_the_node_that_it_leaves_out() {
    let (node, password) = node_with_password();
    let store = tempfile::tempdir().unwrap();
    let shared = tempfile::tempdir().unwrap();
    set_directory(&node, store.path(), &password);
    let volume = format!("{{ host = {:?}, path = '/log', write = true, stay = true }}", shared.path());
    let job = COUNTER
        .replace(r#"{ name = "log", path = "/log" }"#, &volume)
        .replace("; done", "; /busybox sleep 9999; done");
    let file = node.dir.path().join("db.toml");
    fs::write(&file, format!("name = 'db'\nbackup = {{ schedule = '@yearly' }}{job}")).unwrap();
    let said = text(&node.covey(&["run", file.to_str().unwrap(), "--wait"]));
    assert!(said.starts_with("Some(0)") && said.contains("the backups of db leave out /log"), "{said}");

    let left_out = format!("/log (the node's path {})", shared.path().display());
    let said = ok(&node, "volume backup db/0");
    assert!(
        said.starts_with("backed up the volume data of")
            && said.contains(&format!("not backed up: {left_out}")),
        "{said}"
    );
    let stored = document(&node, "volume backups db/0")["items"][0].take();
    assert_eq!(stored["names"], json!(["data"]));
    assert_eq!(stored["left_out"], json!([left_out]));
}

#[testing::needs(root, tools)]
#[test]
fn the_placer_learns_of_the_volumes_of_a_task_that_could_not_start() {
    // The agent also reports its volumes when it first measures them, so a later report proves nothing. A stalled machine gets
    // another attempt; an agent that only reports what it has measured fails all of them.
    const FIRST_MEASUREMENT: Duration = Duration::from_secs(20);
    let time_to_report = || {
        let begun = Instant::now();
        let node = Node::start("cpu=2,memory=1GiB");
        let file = node.dir.path().join("db.toml");
        fs::write(&file, format!("name = 'db'{}", COUNTER.replace("[\"/busybox\"", "[\"/missing\"")))
            .unwrap();
        ok(&node, &format!("run {}", file.display()));
        node.until("db/0", |task| task["reason"].as_str().is_some_and(|reason| reason.contains("/missing")));
        until("only the store is missing", || {
            text(&node.covey(&["volume", "backup", "db/0"])).contains("no store")
        });
        begun.elapsed()
    };
    assert!((0..3).any(|_| time_to_report() < FIRST_MEASUREMENT), "only the measurement has reported them");
}

#[testing::needs(root, tools)]
#[test]
fn a_backup_that_needs_a_long_pause_is_refused_and_is_a_problem_until_the_task_is_stopped() {
    let (node, password) = node_with_password();
    let store = tempfile::tempdir().unwrap();
    let idle = COUNTER.replace("; done", "; /busybox sleep 9999; done");
    node.run_job(&format!("name = 'db'\nbackup = {{ max_pause = '100ms' }}{idle}"));
    set_directory(&node, store.path(), &password);
    let dir = node.dir.path().join("data/volumes/root/db/0/log");
    until("the volume exists", || dir.exists());
    // Even listing these takes too long, on any file system. Links are cheap to create and need no copies.
    let links: Vec<PathBuf> = (0..60_000).map(|number| dir.join(number.to_string())).collect();
    links.iter().for_each(|link| std::os::unix::fs::symlink("b", link).unwrap());
    refused(&node, "volume backup db/0", "would be frozen for about");
    let shows = |words: &str| text(&node.covey(&words.split(' ').collect::<Vec<_>>())).contains("reflinks");
    until("the problem is shown", || ["ps", "why", "why db"].into_iter().all(shows));
    links.iter().for_each(|link| fs::remove_file(link).unwrap());
    ok(&node, "stop db/0 --wait");
    ok(&node, "volume backup db/0");
    until("the problem has ended", || !shows("ps"));
}

/// Starts backups until it has stopped the process of one during its pause. Returns that process, and the command.
fn catch_in_pause(node: &Node, is_frozen: &impl Fn() -> bool) -> (Pid, Child) {
    loop {
        let mut backup =
            command(node.dir.path(), &["volume", "backup", "db/0"]).stderr(Stdio::null()).spawn().unwrap();
        let mut process = None;
        while backup.try_wait().unwrap().is_none() {
            process = process.or_else(|| backup_process(node));
            let Some(pid) = process.filter(|_| is_frozen()) else {
                thread::sleep(Duration::from_millis(1));
                continue;
            };
            let state = || fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
            let _ = kill(pid, Signal::SIGSTOP);
            until("it has stopped", || !state().contains("State:\tR") && !state().contains("State:\tS"));
            if is_frozen() {
                return (pid, backup);
            }
            let _ = kill(pid, Signal::SIGCONT);
        }
    }
}

fn backup_process(node: &Node) -> Option<Pid> {
    let parent = format!("PPid:\t{}\n", node.agent.id());
    fs::read_dir("/proc").unwrap().flatten().find_map(|process| {
        let read = |file| fs::read_to_string(process.path().join(file)).unwrap_or_default();
        let is_it = read("cmdline").contains(backup::child::SUBCOMMAND) && read("status").contains(&parent);
        process.file_name().to_str()?.parse().ok().filter(|_| is_it).map(Pid::from_raw)
    })
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn a_task_is_thawed_whoever_dies_in_its_pause() {
    let (mut node, password) = node_with_password();
    let store = tempfile::tempdir().unwrap();
    node.run_job(&format!("name = 'db'{}", COUNTER.replace("; done", "; /busybox sleep 9999; done")));
    set_directory(&node, store.path(), &password);
    // These files make the pause long enough to observe.
    (0..5000).for_each(|file| {
        fs::write(node.dir.path().join(format!("data/volumes/root/db/0/log/{file}")), "").unwrap()
    });
    let pid = node.task("db/0")["pid"].clone();
    let cgroups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap();
    let cgroup = cgroups.lines().find_map(|line| line.strip_prefix("0::")).unwrap();
    let files =
        ["/unified", ""].map(|mount| PathBuf::from(format!("/sys/fs/cgroup{mount}{cgroup}/cgroup.freeze")));
    let is_frozen = || files.iter().any(|file| fs::read_to_string(file).is_ok_and(|value| value == "1\n"));
    for (kills_process, kills_agent) in [(true, false), (false, true), (true, true)] {
        let (process, mut backup) = catch_in_pause(&node, &is_frozen);
        if kills_agent {
            // Stop the agent so that it does not thaw the task first.
            support::kill(&node.agent, Signal::SIGSTOP);
            backup.kill().unwrap();
        }
        kill(process, if kills_process { Signal::SIGKILL } else { Signal::SIGCONT }).unwrap();
        if kills_agent {
            node.agent.kill().and_then(|()| node.agent.wait()).unwrap();
            until("the process has thawed the task", || kills_process || !is_frozen());
            let args = ["agent", "--listen", "127.0.0.1:0", "--capacity", "cpu=2,memory=1GiB", "--data"];
            node.agent = support::agent(command(node.dir.path(), &args).arg(node.dir.path().join("data")));
        }
        assert!(!backup.wait().unwrap().success());
        until("the task is thawed", || !is_frozen());
    }
    ok(&node, "volume backup db/0");
    assert_eq!(node.task("db/0")["pid"], pid);
    assert_eq!(fs::read_dir(node.dir.path().join("data/volumes/.work")).unwrap().count(), 0);
}

const SINGLETON: &str = r#"name = "one"
singleton = "strict"
[task]
image = "hello:1"
settle = "0s"
grace = "0s"
ports = ["http"]
command = ["/hello", "--listen", ":${PORT_http}"]
secrets = [{ name = "pw", env = "PW" }]
"#;

/// The fencing token and the secret of its task.
fn environment(node: &Node) -> (u64, Value) {
    let answer = support::node::get(&node.until("one/0", |task| task["state"] == "running"), "/env");
    let env: Value = serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap();
    (env["COVEY_FENCING_TOKEN"].as_str().unwrap().parse().unwrap(), env["PW"].clone())
}

fn assert_has_nothing_private(saved: &str, node: &Node) {
    assert!(
        !saved.contains("correct horse") && !saved.contains("logins") && !saved.contains("sealed"),
        "{saved}"
    );
    let member = document(node, "nodes")["items"][0].take();
    for absent in ["s3cret", member["id"].as_str().unwrap(), member["addr"].as_str().unwrap(), "reports"] {
        assert!(!saved.contains(absent), "{absent} in {saved}");
    }
}

#[testing::needs(root, tools)]
#[test]
fn a_snapshot_is_restored_into_another_cell_and_a_bad_one_is_refused() {
    let (old, password) = node_with_password();
    let new = Node::start("cpu=2,memory=1GiB");
    let file = old.dir.path().join("cell.json").display().to_string();
    let store = tempfile::tempdir().unwrap();
    let mut set = command(old.dir.path(), &["secret", "set", "pw"]);
    set.stdin(fs::File::open(&password).unwrap());
    done(set);
    old.run_job(SINGLETON);
    let login = |node: &Node| {
        let nodes = document(node, "nodes");
        let token = ok(node, "token --role user --name ann");
        User::login(node.dir.path().join("ann"), nodes["items"][0]["addr"].as_str().unwrap(), &token)
    };
    login(&old);
    ["grant ann read.jobs", "quota set ann batch cpu=1", "cell set lost-after=7s"]
        .iter()
        .for_each(|words| drop(ok(&old, words)));
    let hook = TcpListener::bind("127.0.0.1:0").unwrap();
    let alerts = old.dir.path().join("alerts.toml");
    let receiver =
        format!("[[receiver]]\nname = 'ops'\nwebhook = 'http://{}/s3cret'\n", hook.local_addr().unwrap());
    fs::write(&alerts, receiver + "[[alert]]\nname = 'mine'\nproblem = 'failing'\n").unwrap();
    ok(&old, &format!("alert set {}", alerts.display()));
    old.run_job(
        "name = 'all'\nkind = 'system'\n[task]\nimage = 'hello:1'\nsettle = '0s'\nports = ['http']\n",
    );
    set_directory(&old, store.path(), &password);
    assert!(ok(&old, &format!("snapshot save {file}")).contains("secrets that are left out: 1"));
    ok(&old, &format!("snapshot save {file} --password-file {password}"));
    ok(&old, "snapshot save --stored");

    new.run_job(&SINGLETON.replace("\"one\"", "\"other\"").replace("secrets", "#"));
    let restore = format!("snapshot restore {file} --password-file {password}");
    let saved = fs::read_to_string(&file).unwrap();
    assert_has_nothing_private(&saved, &old);
    for (changed, why) in [
        (saved[..saved.len() / 2].to_owned(), "is not a complete snapshot"),
        (saved.replace("\"format\":2", "\"format\":3"), "newer format"),
        (saved.replace("7000", "8000"), "was changed after it was saved"),
        (saved.clone(), "--yes"),
    ] {
        fs::write(&file, changed).unwrap();
        refused(&new, &restore, why);
    }
    refused(&new, &format!("snapshot restore {file} --yes"), "has sealed secrets");
    refused(&new, &format!("snapshot restore {file} --yes --password-file {file}"), "the password is wrong");
    refused(
        &new,
        &format!("volume store {} --password-file /etc/passwd", store.path().display()),
        "a different password",
    );
    assert!(
        ok(&new, &format!("{restore} --dry-run"))
            .contains("starts: all, one\nchanges: no job\nstops: other\n")
    );
    assert_eq!(document(&new, "secret ls")["items"], json!([]));

    set_directory(&new, store.path(), &password);
    ok(&new, &format!("snapshot restore --stored --yes --password-file {password}"));
    let (before, value) = environment(&old);
    let (after, restored) = environment(&new);
    assert!(after > before && restored == value, "{before} {after} {restored}");
    assert_eq!(document(&new, "job other")["state"], "stopped");
    assert_eq!(document(&new, "cell")["settings"]["lost_after_ms"], 7000);
    assert_eq!(document(&new, "quota ls")["items"][0]["owner"], "ann");
    assert!(document(&new, "quota ls")["as_of"].is_string());
    new.until("all/0", |task| task["state"] == "running");
    let before = document(&old, "alert ls");
    let after = document(&new, "alert ls");
    assert_eq!(
        (&after["rules"], &after["receivers"][0]["origin"]),
        (&before["rules"], &before["receivers"][0]["origin"])
    );
    // The whole URL is the same.
    assert_eq!(document(&new, &format!("alert set {}", alerts.display()))["changed"], false);
    // The user's read permission was restored with their name.
    done(login(&new).command(&["history", "root/one"]));
    // Repeating the restore changes no task.
    let pid = new.task("one/0")["pid"].clone();
    assert_eq!(document(&new, &format!("{restore} --yes"))["unchanged"], 2);
    assert_eq!(new.task("one/0")["pid"], pid);
}

#[testing::needs(root, tools)]
#[test]
fn an_upgrade_warns_of_a_lease_that_a_restart_may_outlast() {
    let node = Node::start("cpu=2,memory=1GiB");
    for (name, lease) in [("short", "4s"), ("long", "5s")] {
        let job = SINGLETON.replace("\"one\"", &format!("'{name}'\nlease = '{lease}'"));
        node.run_job(&job.replace("secrets", "#"));
    }
    until("only that job is named", || {
        let said = text(&node.covey(&["upgrade", "--dry-run"]));
        said.contains("warning: a lease below 5 s")
            && said.contains("root/short")
            && !said.contains("root/long")
    });
}
