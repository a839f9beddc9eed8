//! Secrets and files, with real containers. Needs root.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    process::{Command, Output},
};

use serde_json::{Value, json};

use crate::support::{self, command, node::Node};

/// A shell that prints a line at its start and after each SIGHUP.
const TASK: &str = r#"
[update]
watch = "0s"
[task]
image = "file:///bin/busybox"
settle = "0s"
grace = "0s"
command = ["/busybox", "sh", "-c", "trap 'echo hup' HUP; echo up; while :; do /busybox sleep 0.05; done"]
"#;

fn set(node: &Node, name: &str, value: &[u8]) -> Output {
    set_with(node, name, value, &[])
}

fn set_with(node: &Node, name: &str, value: &[u8], options: &[&str]) -> Output {
    let file = node.dir.path().join("value");
    fs::write(&file, value).unwrap();
    let mut set = command(node.dir.path(), &["secret", "set", name, "--json"]);
    set.args(options).stdin(fs::File::open(file).unwrap()).output().unwrap()
}

fn text(output: Output) -> String {
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

fn submit(node: &Node, keys: &str) {
    let file = node.dir.path().join("job.toml");
    fs::write(&file, format!("name = 'app'{TASK}{keys}")).unwrap();
    let run = node.covey(&["run", file.to_str().unwrap()]);
    assert!(run.status.success(), "{run:?}");
}

fn shell(node: &Node, script: &str) -> String {
    text(node.covey(&["exec", "app/0", "--", "/busybox", "sh", "-c", script]))
}

/// Waits until the task has received `count` signals, and returns the task.
fn after_signals(node: &Node, count: usize) -> Value {
    let wanted = format!("up\n{}", "hup\n".repeat(count));
    node.until("app/0", |task| task["state"] == "running" && text(node.covey(&["logs", "app/0"])) == wanted)
}

#[testing::needs(root, tools)]
#[test]
fn a_task_waits_for_its_secrets_gets_new_values_and_none_is_on_disk_or_in_an_answer() {
    let mut node = Node::start("cpu=2,memory=1GiB");
    let keys = "user = '7'\nsecrets = [{ name = 'pw', mode = '0400', uid = 7, signal = 'SIGHUP' }, { name = 'key', env = 'KEY' }]";
    let refused = text(set(&node, "key", &vec![b'x'; 10_000_000]));
    assert!(refused.contains("larger than 1 MiB"), "{refused}");
    assert!(text(set(&node, "key", b"")).contains("no value on standard input"));
    assert!(set(&node, "large", &vec![0; 1 << 20]).status.success());
    assert!(set(&node, "key", b"hunter2-key1\n").status.success());
    // The corrected version needs only other files, but it does not wait for the start of the misspelt one.
    for name in ["wp", "pw"] {
        submit(&node, &keys.replace("'pw'", &format!("'{name}'")));
        let waiting =
            format!("there is no secret root/{name}; `covey secret set root/{name} < FILE` creates it");
        node.until("app/0", |task| task["reason"] == waiting);
    }
    set(&node, "pw", b"hunter2-pw1");
    let first = after_signals(&node, 0);
    let show =
        "cd /run/secrets; /busybox cat pw; /busybox stat -c ' %a %u' pw; /busybox stat -fc %T .; echo $KEY";
    assert_eq!(shell(&node, show), "hunter2-pw1 400 7\ntmpfs\nhunter2-key1\n");
    assert!(shell(&node, "/busybox chmod 600 /run/secrets/pw").contains("Read-only"));

    assert_eq!(support::json(&set(&node, "pw", b"hunter2-pw1"))["changed"], false);
    let delivered = set_with(&node, "pw", b"hunter2-pw2", &["--wait", "--timeout", "2m"]);
    assert_eq!(support::json(&delivered)["version"], 2);
    assert!(shell(&node, show).starts_with("hunter2-pw2 400 7"));
    assert_eq!(after_signals(&node, 1)["pid"], first["pid"]);

    // The restarted agent continues without repeating any signal.
    node.until("app/0", |_| node.events("app").contains("sent SIGHUP"));
    node.agent.kill().and_then(|()| node.agent.wait()).unwrap();
    let mut agent = command(node.dir.path(), &["agent", "--listen", "127.0.0.1:0", "--data"]);
    node.agent = support::agent(agent.arg(node.dir.path().join("data")));
    set(&node, "pw", b"hunter2-pw3");
    assert_eq!(after_signals(&node, 2)["pid"], first["pid"]);

    // The task would be stopped for this value, and could not start with it.
    let refused = text(set(&node, "key", b"\xff"));
    assert!(refused.contains("cannot be the variable KEY of the job root/app"), "{refused}");
    set(&node, "key", b"hunter2-key2");
    let second = node.until("app/0", |task| task["state"] == "running" && task["pid"] != first["pid"]);
    let variables = fs::read_to_string(format!("/proc/{}/environ", second["pid"])).unwrap();
    assert!(variables.contains("KEY=hunter2-key2\0"), "{variables}");
    assert!(text(node.covey(&["secret", "rm", "pw"])).contains("the job root/app needs the secret"));
    let listed = &node.json(&["secret", "ls", "--json"])["items"][2];
    assert_eq!(
        (&listed["name"], &listed["version"], &listed["jobs"]),
        (&json!("pw"), &json!(3), &json!(["app"]))
    );

    // In base64, the secret begins with `aHVudGVy`.
    for verb in ["secret ls", "job app --show-env", "task app/0", "history app", "events", "audit"] {
        let said = text(node.covey(&verb.split(' ').chain(["--json"]).collect::<Vec<_>>()));
        assert!(said.starts_with('{') && !said.contains("hunter2") && !said.contains("aHVudGVy"), "{said}");
    }
    let grep = |places: &str| {
        let script = format!("grep -rlsaF -D skip -e hunter2 -e aHVudGVy {places}");
        text(Command::new("sh").args(["-c", &script]).current_dir(node.dir.path()).output().unwrap())
    };
    let id = node.json(&["nodes", "--json"])["items"][0]["id"].clone();
    let in_memory = format!("/run/covey-files-{id} /dev/shm/covey-files-{id}");
    assert_eq!((grep("data").as_str(), grep(&in_memory).lines().count()), ("", 2));
    node.stop_job("app");
    node.until("app/0", |_| grep(&in_memory).is_empty());
    assert!(node.covey(&["secret", "rm", "pw"]).status.success());
}

#[testing::needs(root, tools)]
#[test]
fn changed_files_reach_the_running_task_and_a_version_whose_command_fails_is_rolled_back() {
    let node = Node::start("cpu=2,memory=1GiB");
    let conf = node.dir.path().join("conf");
    fs::create_dir_all(conf.join("y")).unwrap();
    ["x", "y/z"].into_iter().for_each(|name| fs::write(conf.join(name), "").unwrap());
    fs::write(conf.join("old"), [0xff, 0]).unwrap();
    fs::write(conf.join("check"), "#!/busybox sh\n! /busybox grep -q bad /etc/one && echo ok >> /checked\n")
        .unwrap();
    fs::set_permissions(conf.join("check"), fs::Permissions::from_mode(0o700)).unwrap();
    let keys = |one: &str| {
        format!(
            "volumes = [{{ path = '/etc/conf/cache', tmpfs = '1MiB' }}]\nfiles = [
               {{ path = '/etc/conf', from = 'conf', signal = 'SIGHUP' }},
               {{ path = '/etc/one', content = '{one}', command = ['/etc/conf/check'] }},
               {{ path = '/zone', content = '${{label.zone}}/${{COVEY_INDEX}}', template = true, signal = 'SIGHUP' }},
             ]"
        )
    };
    let name = node.json(&["nodes", "--json"])["items"][0]["name"].as_str().unwrap().to_owned();
    let has_passed = |count| {
        node.until("app/0", |_| {
            text(node.covey(&["history", "app", "--json"])).matches("\"passed\":true").count() == count
        })
    };
    submit(&node, &keys("first"));
    node.until("app/0", |task| task["reason"] == "/zone needs the node's label zone, which is not set");
    node.covey(&["label", &name, "zone=a"]);
    let first = after_signals(&node, 0);
    let show = "cd /etc/conf; echo * $(/busybox cat /etc/one /zone /checked 2>/dev/null)";
    assert_eq!(shell(&node, show), "cache check old x y firsta/0\n");
    has_passed(1);
    // The agent writes here as root, so the container's root must not be able to make a link.
    let attack = "cd /etc/conf; /busybox mount -o remount,rw .; /busybox ln -s /etc/passwd new";
    assert!(shell(&node, attack).ends_with("Read-only file system\n"));

    node.covey(&["label", &name, "zone=b"]);
    after_signals(&node, 1);
    fs::rename(conf.join("old"), conf.join("new")).unwrap();
    // A file becomes a directory, and a directory a file.
    fs::remove_file(conf.join("x")).and_then(|()| fs::create_dir(conf.join("x"))).unwrap();
    fs::remove_dir_all(conf.join("y")).and_then(|()| fs::write(conf.join("y"), "")).unwrap();
    submit(&node, &keys("2"));
    has_passed(2);
    after_signals(&node, 2);
    assert_eq!(shell(&node, show), "cache check new x y 2b/0ok\n");

    submit(&node, &keys("bad"));
    node.until("app/0", |_| text(node.covey(&["job", "app"])).contains("rolled back"));
    let job = text(node.covey(&["job", "app"])).split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(job.contains("`/etc/conf/check` exited with code 1"), "{job}");
    let last = node.until("app/0", |_| shell(&node, show) == "cache check new x y 2b/0ok ok\n");
    assert_eq!(last["pid"], first["pid"]);
}
