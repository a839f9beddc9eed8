//! Compose files of a user on another machine, with real containers. Needs root.

use std::{
    env,
    fs::{self, File, Permissions},
    os::unix::fs::{PermissionsExt as _, symlink},
    path::Path,
    process::Command,
    thread::sleep,
    time::{Duration, Instant},
};

use ledger::level::LEVEL;
use serde_json::{Value, json};

use crate::{
    access::{User, done},
    cell::{self, text},
    registry::Registry,
    support::{
        command,
        node::{Node, get},
    },
};

const SHOP: &str = r#"
services:
  web:
    build: .
    command: /busybox sleep 1000
    network_mode: none
    volumes: ["./html:/srv/html:ro", "./data:/data", "./dump.sql:/dump.sql"]
    x-covey: { update: { watch: 0s }, task: { grace: 0s, settle: 0s } }
"#;

/// Stands in for the builder: `save` writes an archive that is ready.
const DOCKER: &str = "#!/bin/sh\n[ $1 != save ] || cp \"$0.tar\" \"${2#--output=}\"\n";

fn write(dir: &Path, name: &str, text: &str) -> String {
    let path = dir.join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(&path, text).unwrap();
    path.display().to_string()
}

fn start() -> (Node, User) {
    let node = Node::start("cpu=2,memory=2GiB");
    let token = String::from_utf8(node.covey(&["token", "--role", "user", "--name", "ann"]).stdout).unwrap();
    let address = node.json(&["nodes", "--json"])["items"][0]["addr"].as_str().unwrap().to_owned();
    let ann = User::login(node.dir.path().join("ann"), &address, token.trim());
    (node, ann)
}

#[testing::needs(root, tools)]
#[test]
fn a_user_sends_what_he_builds_and_large_files() {
    let (node, ann) = start();
    let dir = node.dir.path().join("shop");
    let large = "x".repeat(1 << 20);
    let file = write(&dir, "compose.yaml", SHOP);
    for name in ["html/img/large", "data/large", "dump.sql"] {
        write(&dir, name, &large);
    }
    symlink("index", dir.join("html/link")).unwrap();
    fs::set_permissions(write(&dir, "docker", DOCKER), Permissions::from_mode(0o755)).unwrap();
    let archive = File::create(dir.join("docker.tar")).unwrap();
    oci_image::pack::pack(
        Path::new("/bin/busybox"),
        "/busybox",
        oci_image::processor::ARCHITECTURE,
        &archive,
    )
    .unwrap();
    let run = || {
        let mut run = ann.command(&["run", &file, "--wait", "--timeout", "1m"]);
        let output = run.env("PATH", format!("{}:{}", dir.display(), env::var("PATH").unwrap())).output();
        assert!(output.as_ref().unwrap().status.success(), "{output:?}");
        text(&output.unwrap())
    };
    let shell = |script| done(ann.command(&["exec", "shop-web/0", "--", "/busybox", "sh", "-c", script]));
    for (version, images) in [("one", 4), ("two", 2)] {
        write(&dir, "html/index", version);
        let said = run();
        assert_eq!(said.matches("sending the image").count(), images, "{said}");
        assert_eq!(shell("/busybox cat /srv/html/link"), version);
        shell("echo >> /data/large && ! echo >> /srv/html/index && ! echo >> /dump.sql");

        // The upload of `./data` is deleted while its first task still runs, and the following updates work without it.
        let deadline = Instant::now() + Duration::from_secs(60);
        while done(ann.command(&["image", "ls", "--json"])).contains("covey-fill-") {
            assert!(Instant::now() < deadline, "the seed is still there");
            sleep(Duration::from_millis(500));
        }
    }
    assert_eq!(
        shell("/busybox stat -c %s /srv/html/img/large /dump.sql /data/large"),
        "1048576\n1048576\n1048578"
    );
    assert!(run().contains("is unchanged"));

    // The image's name is private to its owner.
    let other = node.run("name = 'other'\n[task]\nimage = 'shop-web:latest'\ncommand = ['/busybox']");
    assert!(text(&other).contains("no node has an image named shop-web:latest"), "{other:?}");

    fs::set_permissions(write(&dir, "html/.env", "password"), Permissions::from_mode(0o600)).unwrap();
    run();
    assert_eq!(shell("/busybox stat -c %a /srv/html/.env; /busybox cat /srv/html/.env"), "600\npassword");

    write(&dir, "data/new", "ignored");
    let said = run();
    assert!(said.contains("./data is no longer used") && said.contains("is unchanged"), "{said}");
    assert!(!said.contains("sending the image files"), "{said}");
    fs::remove_file(dir.join("html/.env")).unwrap();

    File::create(dir.join("html/huge")).unwrap().set_len(2 << 30).unwrap();
    let refused = text(&ann.command(&["run", &file]).output().unwrap());
    assert!(refused.contains("compose.yaml:7:") && refused.contains("more than 1 GiB"), "{refused}");
    node.stop_job("ann/shop-web");
}

const WIKI: &str = r#"
name: wiki
services:
  db:
    image: file:///bin/busybox
    entrypoint: /busybox sleep 1000
    volumes: ["./pages:/pages", "db_data:/data"]
    x-covey: { update: { watch: 0s }, task: { grace: 0s, settle: 0s } }
volumes:
  db_data:
"#;

/// Stands in for a Docker that has run the project: each command prints the file that has its name.
const DOCKER_WITH_PROJECT: &str = "#!/bin/sh\ncat \"$0.$1\"\n";

#[testing::needs(root, tools)]
#[test]
fn a_project_moves_from_docker_once_it_has_stopped_and_its_volumes_are_not_forgotten() {
    let node = Node::start("cpu=2,memory=2GiB");
    let home = tempfile::tempdir().unwrap();
    let dir = home.path();
    let file = write(dir, "compose.yaml", WIKI);
    write(dir, "pages/home", "from Docker");
    fs::set_permissions(write(dir, "docker", DOCKER_WITH_PROJECT), Permissions::from_mode(0o755)).unwrap();
    write(dir, "docker.volume", "wiki_db_data\nwiki_unused\n");
    let up = |options: &[&str]| {
        let mut up = command(node.dir.path(), &["up", "--file", &file, "--wait", "--timeout", "1m"]);
        up.args(options).env("PATH", format!("{}:{}", dir.display(), env::var("PATH").unwrap()));
        up.output().unwrap()
    };
    let assert_refused = |options: &[&str], reason: &str| {
        let output = up(options);
        assert!(!output.status.success() && text(&output).contains(reason), "{output:?}");
    };

    write(dir, "docker.ps", &format!("wiki-db-1,{}/pages\n", dir.display()));
    assert_refused(&["--in-place", "--yes"], "Docker container wiki-db-1");
    write(dir, "docker.ps", "");
    assert_refused(&["--in-place"], "Docker's volumes: wiki_db_data\n");
    assert_refused(&[], "Docker's volumes: wiki_db_data\n");

    // The stack remembers its folder, and covey asks about Docker's volumes only once.
    for options in [&["--in-place", "--yes"][..], &[]] {
        let output = up(options);
        assert!(output.status.success(), "{output:?}");
    }
    let append = ["exec", "wiki-db/0", "--", "/busybox", "sh", "-c", "echo ' and covey' >> /pages/home"];
    done(command(node.dir.path(), &append));
    assert_eq!(fs::read_to_string(dir.join("pages/home")).unwrap(), "from Docker and covey\n");

    // With only the folder, there is nothing that covey could back up.
    let other = write(dir, "compose.yaml", &WIKI.replace(r#", "db_data:/data""#, "").replace("wiki", "blog"));
    done(command(node.dir.path(), &["up", "--file", &other, "--in-place", "--wait", "--timeout", "1m"]));
    let refused = node.covey(&["volume", "backup", "blog-db/0"]);
    assert!(text(&refused).contains("has no volumes and no `backup.dump`"), "{refused:?}");
}

const SIDECARS: &str = r#"
x-covey: { update: { watch: 0s }, task: { grace: 0s, settle: 0s } }
services:
  main:
    image: file:///bin/busybox
    entrypoint: /busybox sleep 1000
    ipc: shareable
    volumes: [/data]
  net:
    image: file:///bin/busybox
    entrypoint: /busybox sleep 1000
    network_mode: service:main
  all:
    image: file:///bin/busybox
    entrypoint: /busybox sleep 1000
    network_mode: service:main
    pid: service:main
    ipc: service:main
    volumes_from: ["main:ro"]
"#;

#[testing::needs(root, tools)]
#[test]
fn sidecars_share_what_they_name_also_after_their_main_task_has_restarted() {
    let node = Node::start("cpu=2,memory=2GiB");
    let covey = |args: &[&str]| {
        let output = node.covey(args);
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let shell = |task: &str, script: &str| covey(&["exec", task, "--", "/busybox", "sh", "-c", script]);
    covey(&["run", &write(node.dir.path(), "pod/compose.yaml", SIDECARS)]);
    for restarts in [0, 1] {
        if restarts > 0 {
            covey(&["restart", "pod-main"]);
        }
        let [main, net, all] = ["pod-main/0", "pod-net/0", "pod-all/0"].map(|name| {
            let task = node.until(name, |task| {
                task["state"] == "running" && task["restarts"].as_u64().unwrap_or(0) >= restarts
            });
            ["net", "pid", "ipc"]
                .map(|kind| fs::read_link(format!("/proc/{}/ns/{kind}", task["pid"])).unwrap())
        });
        assert_eq!(all, main);
        assert_eq!(net[0], main[0]);
        assert!(net[1] != main[1] && net[2] != main[2], "{net:?}");
        let read = "/busybox cat /dev/shm/note /data/note /etc/resolv.conf && echo $COVEY_ADDRESS";
        let written = shell(
            "pod-main/0",
            &format!("echo {restarts} > /dev/shm/note && echo data > /data/note && {read}"),
        );
        assert_eq!(shell("pod-all/0", &format!("! /busybox touch /data/other && {read}")), written);
    }
    covey(&["stop", "pod-main"]);
    node.until("pod-net/0", |task| {
        task["reason"] == "waits until its main task pod-main/0 runs on this node"
    });
}

#[testing::needs(root, tools)]
#[test]
fn the_port_of_another_stack_is_refused_with_its_line_until_that_is_stopped() {
    let (node, ann) = start();
    let file = "services:\n  db:\n    image: hello:1\n    scale: 0\n    ports:\n    - 127.0.0.1:PORT:1\n    - 127.0.0.1:15432:2\n";
    let [shop, blog] = [("shop", "15430"), ("blog", "15431")].map(|(name, port)| {
        write(node.dir.path(), &format!("{name}/compose.yaml"), &file.replace("PORT", port))
    });
    let refused = text(&ann.command(&["run", &shop]).output().unwrap());
    assert!(refused.contains("covey user grant ann ports:15430 ports:15432"), "{refused}");
    assert!(node.covey(&["user", "grant", "ann", "ports:15430-15432"]).status.success());
    done(ann.command(&["run", &shop]));
    let refused = text(&ann.command(&["run", &blog]).output().unwrap());
    let wanted =
        "compose.yaml:7: job ann/blog-db cannot publish the port 127.0.0.1:15432: job ann/shop-db has it";
    assert!(refused.contains(wanted), "{refused}");
    done(ann.command(&["stack", "stop", "shop"]));
    done(ann.command(&["run", &blog]));
    done(ann.command(&["stack", "rm", "blog"]));
    let stacks = node.json(&["stack", "ls", "--json"])["items"].as_array().unwrap().clone();
    assert!(matches!(&stacks[..], [one] if one["name"] == "shop" && one["state"] == "stopped"), "{stacks:?}");
}

#[testing::needs(root, tools)]
#[test]
fn shared_mounts_port_ranges_and_device_directories_work_in_a_container() {
    let node = Node::start("cpu=2,memory=2GiB");
    let bound = node.dir.path().join("bound");
    write(&bound, "file", "bound\n");
    let file = "services:
  app:
    image: file:///bin/busybox
    entrypoint: /busybox sleep 1000
    environment: { PORT_SECURE: 465 }
    volumes: ['data:/a', 'data:/b:ro', 'bound:/bound']
    devices: [/dev/net]
    x-covey: { task: { grace: 0s } }
  web:
    image: hello:1
    command: --listen :15700
    ports: ['127.0.0.1:15600-15700:15600-15700']
    healthcheck: { test: [CMD, /hello, --listen, ':15999', --exit-after, '1'], interval: 1s }
volumes:
  data: { driver_opts: { type: '', o: '', device: '' } }
  bound: { driver_opts: { type: none, o: 'bind,ro', device: 'BOUND' } }
";
    let file = write(node.dir.path(), "shop/compose.yaml", &file.replace("BOUND", bound.to_str().unwrap()));
    let run = node.covey(&["run", &file, "--wait", "--timeout", "90s"]);
    assert!(run.status.success(), "{run:?}");
    let script = "echo $PORT_SECURE > /a/file && ! echo >> /b/file && ! echo >> /bound/file \
                  && test -c /dev/net/tun && /busybox cat /b/file /bound/file";
    let seen = node.covey(&["exec", "shop-app/0", "--", "/busybox", "sh", "-c", script]);
    assert_eq!(String::from_utf8_lossy(&seen.stdout), "465\nbound\n", "{seen:?}");
    assert!(get(&json!({"address": "127.0.0.1", "ports": {"http": 15700}}), "/").starts_with("HTTP/1.1 200"));
}

#[testing::needs(root, tools)]
#[test]
fn a_stack_with_a_secret_is_checked_as_a_whole() {
    let (node, ann) = start();
    let file = "services:
  migrate: { image: 'hello:1', command: /hello --version }
  web:
    image: hello:1
    scale: 0
    secrets: [pw]
    depends_on: { migrate: { condition: service_completed_successfully } }
secrets: { pw: { file: pw } }
";
    let file = write(node.dir.path(), "shop/compose.yaml", file);
    write(node.dir.path(), "shop/pw", "one");
    let run = || text(&ann.command(&["run", &file]).output().unwrap());
    let said = run();
    assert!(said.contains("the secret shop.pw has a new value"), "{said}");
    assert!(!run().contains("has a new value"));
    let mut set = ann.command(&["secret", "set", "shop.own"]);
    set.stdin(File::open(&file).unwrap());
    done(set);
    let said = text(&ann.command(&["stack", "rm", "shop"]).output().unwrap());
    assert!(said.contains("the secret shop.pw is deleted"), "{said}");
    assert!(done(ann.command(&["secret", "ls"])).contains("shop.own"));
}

#[testing::needs(root, tools)]
#[test]
fn a_colleague_deploys_without_the_variables_and_is_asked_before_they_replace_one() {
    let (node, ann) = start();
    let file = "name: shop
services:
  web: { image: 'hello:1', scale: 0, environment: { PW: '${PW:?}' }, env_file: app.env }
";
    let own = write(node.dir.path(), "own/compose.yaml", file);
    write(node.dir.path(), "own/.env", "PW=production");
    write(node.dir.path(), "own/app.env", "MODE=a");
    done(ann.command(&["up", &own]));

    let clone = write(node.dir.path(), "clone/compose.yaml", file);
    let up = |options: &[&str]| text(&node.covey(&[&["up", clone.as_str()][..], options].concat()));
    assert!(up(&[]).contains("--owner ann"));
    let said = up(&["--owner", "ann"]);
    assert!(said.contains("is unchanged") && !said.contains("release 2"), "{said}");
    write(node.dir.path(), "clone/.env", "PW=development");
    let said = up(&["--owner", "ann"]);
    assert!(said.contains("PW, which ann set") && said.contains("--keep-changes"), "{said}");
    assert!(up(&["--owner", "ann", "--keep-changes"]).contains("is unchanged"));

    let values = || done(ann.command(&["env", "ls", "--stack", "shop", "--show-values"]));
    assert!(values().contains("production"));
    assert!(!done(ann.command(&["env", "ls", "--stack", "shop"])).contains("production"));
    assert!(done(ann.command(&["env", "set", "PW=rotated", "--stack", "shop"])).contains("changed shop-web"));
    done(ann.command(&["rollback", "shop", "1"]));
    assert!(values().contains("rotated"));
    assert_eq!(done(ann.command(&["stack", "source", "shop"])).trim(), file.trim());

    let password = write(node.dir.path(), "password", "correct horse");
    let snapshot = node.dir.path().join("cell.json").display().to_string();
    let output = node.covey(&["cell", "snapshot", "save", &snapshot, "--password-file", &password]);
    assert!(output.status.success(), "{}", text(&output));
    done(ann.command(&["rm", "--force", "shop"]));
    assert!(!ann.command(&["env", "ls", "--stack", "shop"]).output().unwrap().status.success());
    let output =
        node.covey(&["cell", "snapshot", "restore", &snapshot, "--password-file", &password, "--yes"]);
    assert!(output.status.success(), "{}", text(&output));
    assert!(values().contains("rotated"));
}

/// Sends a request about root's stack `shop` to the agent's socket.
fn ask_about_shop(node: &Node, path: &str, body: Option<&Value>) -> Value {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--noproxy", "*", "--unix-socket"]).arg(node.dir.path().join("agent.sock"));
    if let Some(body) = body {
        curl.args(["--json", &body.to_string()]);
    }
    curl.arg(format!("http://localhost/v1/stacks/-/shop/{path}"));
    serde_json::from_slice(&curl.output().unwrap().stdout).unwrap()
}

#[testing::needs(root, tools)]
#[test]
fn a_pasted_file_becomes_a_stack_like_that_of_covey_up() {
    let node = Node::start("cpu=2,memory=2GiB");
    let post = |path: &str, body: &Value| ask_about_shop(&node, path, Some(body));
    let file = "name: other
services:
  web: { build: app, image: 'hello:1', scale: 0, environment: { PW: '${PW:?ask Ann}', KEY: '${KEY:?}' } }
  old: { image: 'hello:1', scale: 0, ports: ['127.0.0.1:18473:80'] }
";
    post("change", &json!({"set": {"KEY": "stored before"}}));
    let mut body = json!({"read": 0, "files": {"compose.yaml": file}});
    let plan = post("plan", &body);
    assert_eq!(plan["missing"], json!([{"name": "PW", "message": "ask Ann", "is_required": true}]));
    assert_eq!(plan["errors"], json!([]));
    body["set"] = json!({"PW": "s3cret"});
    let plan = post("plan", &body);
    assert!(plan["notes"].to_string().contains("`build` is skipped"), "{plan}");
    assert_eq!(plan["diff"]["jobs"].as_array().unwrap().len(), 2, "{plan}");
    assert_eq!(ask_about_shop(&node, "source", None)["read"], 0);
    assert_eq!(post("change", &body)["error"], Value::Null);
    assert_eq!(post("plan", &body)["error"]["code"], "conflict");

    let own = write(node.dir.path(), "own/compose.yaml", file);
    let said = text(&node.covey(&["up", &own, "--stack", "shop"]));
    assert_eq!(said.matches("is unchanged").count(), 2, "{said}");
    let said = text(&node.covey(&["env", "set", "PW=rotated", "--stack", "shop"]));
    assert!(said.contains("changed shop-web"), "{said}");

    // The renamed service needs the port of the one that is dropped.
    let renamed = json!({"files": {"compose.yaml": file.replace("old:", "new:")}});
    let plan = post("plan", &renamed);
    let dropped = &plan["diff"]["jobs"][2];
    assert!(dropped["job"] == "shop-old" && dropped["to"].is_null(), "{plan}");
    assert_eq!(post("change", &renamed)["dropped"], json!(["shop-old"]));
    assert_eq!(ask_about_shop(&node, "source?release=1", None)["files"][0]["text"], file);

    // The local file lacks the edit.
    for (options, reason) in
        [(&[][..], "edited on the web page"), (&["--keep-changes"], "covey stack source shop")]
    {
        let refused = node.covey(&[&["up", &own, "--stack", "shop"], options].concat());
        assert!(!refused.status.success() && text(&refused).contains(reason), "{}", text(&refused));
    }
    assert!(node.covey(&["up", &own, "--stack", "shop", "--overwrite", "--prune"]).status.success());
    assert_eq!(ask_about_shop(&node, "source", None)["edited_by"], Value::Null);
}

#[testing::needs(root, tools)]
#[test]
fn an_edited_file_replaces_only_the_settings_that_it_changes() {
    let node = Node::start("cpu=2,memory=2GiB");
    let release = |mut body: Value, environment: &str| {
        let file =
            format!("services:\n  web: {{ image: 'hello:1', scale: 0, environment: {environment} }}\n");
        body["files"] = json!({"compose.yaml": file});
        assert_eq!(ask_about_shop(&node, "change", Some(&body))["error"], Value::Null);
    };
    release(json!({"read": 0}), "{ A: first, B: first }");
    assert!(node.covey(&["set", "shop-web", "task.env.A=set", "task.env.B=set"]).status.success());
    release(json!({}), "{ A: edited, B: first }");
    let job = node.json(&["job", "shop-web", "--show-env", "--json"]);
    let environment = &job["document"]["task"]["env"];
    assert!(environment["A"] == "edited" && environment["B"] == "set", "{environment}");
}

#[testing::needs(root, tools)]
#[test]
fn a_plan_knows_the_step_that_it_creates() {
    let node = Node::start("cpu=2,memory=2GiB");
    let file = "services:
  migrate: { image: 'hello:1' }
  web: { image: 'hello:1', depends_on: { migrate: { condition: service_completed_successfully } } }
";
    let plan = ask_about_shop(&node, "plan", Some(&json!({"read": 0, "files": {"compose.yaml": file}})));
    let web = plan["diff"]["jobs"][1]["tasks"][0]["text"].as_str().unwrap();
    assert!(web.contains("shop-migrate") && !web.contains("removed"), "{plan}");
}

#[testing::needs(root, tools)]
#[test]
fn a_plan_shows_at_its_line_what_the_change_is_rejected_for() {
    let node = Node::start("cpu=2,memory=2GiB");
    node.run_job("name = 'shop-taken'\ncount = 0\ntask.image = 'hello:1'");
    for (service, reason) in [
        ("built: { build: . }", "git URL"),
        ("local: { image: 'file:///bin/sh' }", "git URL"),
        ("taken: { image: 'hello:1' }", "does not belong"),
    ] {
        let file = format!("services:\n  web: {{ image: 'hello:1', scale: 0 }}\n  {service}\n");
        let body = json!({"read": 0, "files": {"compose.yaml": file}});
        let plan = ask_about_shop(&node, "plan", Some(&body));
        let error = &plan["errors"][0];
        assert!(error["file"] == "compose.yaml" && error["line"] == 3, "{plan}");
        assert!(error.to_string().contains(reason), "{plan}");
        assert!(ask_about_shop(&node, "change", Some(&body))["error"].to_string().contains(reason));
    }
}

#[testing::needs(root, tools)]
#[test]
fn a_deployment_that_lacks_the_stacks_choice_of_files_is_refused() {
    let (node, ann) = start();
    let dir = node.dir.path().join("shop");
    write(&dir, "compose.yaml", "services: { web: { image: 'hello:1', scale: 0 } }");
    write(&dir, "compose.override.yaml", "services: { web: { environment: [MODE=debug] } }");
    let settings = write(&dir, ".env", "COMPOSE_FILE=compose.yaml");
    let covey = |words: &[&str]| text(&ann.command(words).current_dir(&dir).output().unwrap());
    assert!(covey(&["up"]).contains("created shop-web"));
    fs::remove_file(settings).unwrap();
    assert!(covey(&["up"]).contains("was deployed with COMPOSE_FILE=compose.yaml"));
    assert!(covey(&["up", "--overwrite"]).contains("changed shop-web"));
    assert!(covey(&["up"]).contains("is unchanged"));
}

#[testing::needs(root, tools)]
#[test]
fn an_install_script_names_services_and_deploys_only_those() {
    let node = Node::start("cpu=2,memory=2GiB");
    let file_with = |value: u32| {
        let service = format!("{{ image: 'hello:1', scale: 0, environment: {{ V: '{value}' }} }}");
        let text = format!("name: shop\nservices:\n  web: {service}\n  my_db: {service}\n");
        write(node.dir.path(), "shop/compose.yaml", &text)
    };
    let file = file_with(1);
    let compose = |words: &[&str]| {
        let output = node.covey(&[&["compose", "-f", file.as_str()][..], words].concat());
        assert!(output.status.success(), "{words:?}: {}", text(&output));
        text(&output)
    };
    compose(&["down", "--remove-orphans"]);
    compose(&["up", "-d"]);
    file_with(2);
    let said = compose(&["up", "-d", "--remove-orphans", "web"]);
    assert!(said.contains("changed shop-web") && !said.contains("shop-my-db"), "{said}");
    assert!(compose(&["ps", "-q", "my_db"]).contains("shop-my-db"));
    let said = compose(&["up", "-d"]);
    assert!(said.contains("shop-web v2 is unchanged") && said.contains("changed shop-my-db"), "{said}");

    compose(&["up", "-d", "--pull", "never"]);
    assert!(!compose(&["rm", "-f"]).contains("is removed"));
    compose(&["stop", "web"]);
    let said = compose(&["rm", "-f"]);
    assert!(said.contains("shop-web is removed") && !said.contains("shop-my-db"), "{said}");
    compose(&["down"]);
    let said = text(&node.covey(&["down", &file]));
    assert!(said.contains("cannot remove the jobs of"), "{said}");
    write(node.dir.path(), "shop/compose.yaml", "services: { web: { image: 'absent:1' } }");
    let said = text(&node.covey(&["up", "--pull", "never", &file]));
    assert!(said.contains("does not have the image absent:1"), "{said}");
}

#[testing::needs(root, tools)]
#[test]
fn a_version_that_publishes_a_closed_port_is_rolled_back() {
    let node = Node::start("cpu=2,memory=2GiB");
    let run = |ports: &str, deadline: &str| {
        let file = format!(
            "services:
  web:
    image: hello:1
    command: --listen :8000
    expose: [8000]
    ports: ['127.0.0.1:{ports}']
    x-covey: {{ update: {{ watch: 0s, deadline: {deadline} }} }}
"
        );
        text(&node.covey(&["run", &write(node.dir.path(), "shop/compose.yaml", &file), "--wait"]))
    };
    let said = run("15480:8000", "5m");
    assert!(said.contains("is settled"), "{said}");
    let said = run("15480:80", "5s");
    assert!(said.contains("rolled back"), "{said}");
    assert!(get(&json!({"address": "127.0.0.1", "ports": {"http": 15480}}), "/").starts_with("HTTP/1.1 200"));
    // The old release never published this port, and its own port returns with it.
    run("15481:81", "5s");
    let said = text(&node.covey(&["why"]));
    assert!(said.contains("release 3 of shop was rolled back"), "{said}");
    assert!(get(&json!({"address": "127.0.0.1", "ports": {"http": 15480}}), "/").starts_with("HTTP/1.1 200"));
    for part in ["shop", "web"] {
        assert!(text(&node.covey(&["job", part])).contains("did you mean shop-web?"));
    }
}

#[testing::needs(root, tools)]
#[test]
fn a_tag_that_has_moved_is_followed_if_the_policy_is_always() {
    let dir = tempfile::tempdir().unwrap();
    let node = cell::Node::start_version(dir.path(), "n1", "127.0.0.1:0", &[], "", LEVEL);
    let registry = Registry::start(dir.path(), &node, "password");
    let covey = |verb, policy| {
        let keys = format!("image: '{}', scale: 0, pull_policy: {policy}", registry.image);
        let file = write(dir.path(), "shop/compose.yaml", &format!("services: {{ web: {{ {keys} }} }}"));
        text(&node.covey(&[verb, &file]))
    };
    let version_after = |policy| {
        let said = covey("run", policy);
        assert!(said.starts_with("Some(0)") && !said.contains("no effect"), "{said}");
        node.json(&["job", "shop-web", "--json"])["version"].as_u64().unwrap()
    };
    assert_eq!(["always", "always"].map(version_after), [1, 1]);
    registry.move_tag();
    assert!(covey("diff", "always").contains("only `covey up` asks the registry"));
    assert_eq!(["missing", "always"].map(version_after), [1, 2]);
    done(node.command(&["image", "logout", registry.image.split('/').next().unwrap()]));
    let said = covey("run", "always");
    assert!(!said.starts_with("Some(0)") && said.contains("cannot pull the image"), "{said}");
}

#[testing::needs(root, tools)]
#[test]
fn up_warns_about_an_image_with_high_owners() {
    let node = Node::start("cpu=2,memory=2GiB");
    let root = node.dir.path().join("root");
    std::os::unix::fs::chown(write(&root, "owned", ""), Some(100_000), None).unwrap();
    fs::copy("/bin/busybox", root.join("busybox")).unwrap();
    fs::set_permissions(&root, Permissions::from_mode(0o755)).unwrap();
    let archive = node.dir.path().join("high.tar");
    oci_image::pack::pack_with(
        oci_image::pack::Attributes::Exact,
        &root,
        "/app",
        oci_image::processor::ARCHITECTURE,
        &File::create(&archive).unwrap(),
    )
    .unwrap();
    let loaded = node.covey(&["image", "load", archive.to_str().unwrap(), "--name", "high:1"]);
    assert!(loaded.status.success(), "{}", text(&loaded));
    let service = "{ image: 'high:1', entrypoint: /app/busybox sleep 1000, network_mode: none }";
    let file = write(node.dir.path(), "shop/compose.yaml", &format!("services: {{ web: {service} }}"));
    let said = text(&node.covey(&["up", "--wait", "--timeout", "1m", &file]));
    assert!(said.contains("warning: shop-web: its image") && said.contains("userns_mode"), "{said}");
}
