//! Tests the conversion of Compose files into documents and messages.
#![allow(clippy::unwrap_used)]

mod builds;
mod confinement;
mod hooks;
mod key_table;
mod leniency;
mod mirrors;
mod networks;
mod paths;
mod real_files;
mod sidecars;
mod variables;
mod words;

use std::{collections::BTreeSet, io, path::Path};

use compose::{Build, Disk, Facts, ImageFacts, Input, Stack, convert};
use serde_json::{Value, json};

/// The path and content of each file.
struct Files<'a>(&'a [(&'a str, &'a str)]);

impl Disk for Files<'_> {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let found = self.0.iter().find(|(name, _)| Path::new(name) == path);
        found.map(|(_, text)| text.as_bytes().to_vec()).ok_or(io::ErrorKind::NotFound.into())
    }

    fn is_directory(&self, path: &Path) -> Option<bool> {
        self.0
            .iter()
            .find(|(name, _)| Path::new(name).starts_with(path))
            .map(|(name, _)| Path::new(name) != path)
    }

    fn entries(&self, path: &Path, target: &str) -> io::Result<Vec<Value>> {
        let below = self.0.iter().filter_map(|(name, text)| Some((name.strip_prefix(path.to_str()?)?, text)));
        let files = below.map(|(rest, text)| json!({"path": format!("{target}{rest}"), "content": text}));
        let directory = self
            .is_directory(path)
            .ok_or(io::ErrorKind::NotFound)?
            .then(|| json!({"path": target, "directory": true}));
        Ok(directory.into_iter().chain(files).collect())
    }

    fn image(&self, path: &Path, _: &str, name: &str) -> io::Result<String> {
        self.is_directory(path).map(|_| format!("{name}@digest")).ok_or(io::ErrorKind::NotFound.into())
    }
}

/// A file that cannot be converted.
#[derive(Debug, PartialEq)]
struct Rejected {
    /// All errors, as the user sees them.
    report: String,
}

/// Converts the first file, in the directory `shop`.
fn with(files: &[(&str, &str)], facts: &Facts, change: impl FnOnce(&mut Input)) -> Result<Stack, Rejected> {
    let variables = [("SET", "1"), ("EMPTY", "")].map(|(name, value)| (name.into(), value.into())).into();
    let mut input =
        Input { files: vec![files[0].0.into()], directory: "Shop".into(), variables, ..Input::default() };
    change(&mut input);
    convert(&input, &Files(files), facts)
        .map_err(|errors| Rejected { report: errors.iter().map(|e| format!("{e}\n")).collect() })
}

fn stack(files: &[(&str, &str)]) -> Stack {
    with(files, &Facts::default(), |_| {}).unwrap()
}

fn job<'a>(stack: &'a Stack, name: &str) -> &'a Value {
    &stack.jobs.iter().find(|job| job.name == name).unwrap().document
}

fn notes(stack: &Stack) -> String {
    stack.notes.iter().map(|note| format!("{note}\n")).collect()
}

/// A file whose line 3 has these keys of the service `a`.
fn one(keys: &str) -> String {
    format!("services:\n  a:\n    {{ image: i, {keys} }}\n")
}

/// Each case has keys of a service, a JSON pointer into its job, and the value there.
fn assert_converted(cases: &[(&str, &str, Value)]) {
    for (keys, pointer, wanted) in cases {
        let stack = stack(&[("c.yaml", &one(keys))]);
        assert_eq!(job(&stack, "shop-a").pointer(pointer).unwrap_or(&Value::Null), wanted, "{keys}");
    }
}

#[test]
fn resources_are_automatic_and_a_reservation_is_the_lowest_request() {
    assert_converted(&[
        ("init: true", "/task/cpu", Value::Null),
        ("init: true", "/task/memory", Value::Null),
        ("mem_reservation: 0, mem_limit: 1g", "/task/memory", json!("1024MiB")),
        ("mem_reservation: 64m, mem_limit: 1g", "/task/memory", json!({"min": "64MiB", "max": "1024MiB"})),
        ("deploy: {resources: {reservations: {memory: 2G}}}", "/task/memory", json!({"min": "2048MiB"})),
        (
            "cpus: 2, deploy: {resources: {reservations: {cpus: 0.25}}}",
            "/task/cpu",
            json!({"min": "250m", "max": "2"}),
        ),
    ]);
}

#[test]
fn a_service_may_finish_unless_it_asks_to_be_restarted() {
    assert_converted(&[
        ("init: true", "/task/restart", json!("on-failure")),
        ("restart: on-failure", "/task/restart", json!("on-failure")),
        ("restart: 'no', expose: [80]", "/task/restart", json!("on-failure")),
        ("restart: 'no', expose: [80]", "/task/env/COMPOSE_RESTART", json!("no")),
        ("restart: on-failure", "/task/env", Value::Null),
        ("restart: unless-stopped", "/task/restart", Value::Null),
        ("deploy: {restart_policy: {condition: any}}", "/task/restart", Value::Null),
        (
            "restart: always, deploy: {restart_policy: {condition: on-failure}}",
            "/task/restart",
            json!("on-failure"),
        ),
    ]);
}

#[test]
fn a_disabled_healthcheck_disables_that_of_the_image() {
    assert_converted(&[
        ("healthcheck: {disable: true}", "/task/image_check", json!(false)),
        ("healthcheck: {test: [NONE]}", "/task/image_check", json!(false)),
    ]);
}

#[test]
fn a_reservation_above_the_limit_is_refused_with_its_line() {
    for (keys, wanted) in [
        ("mem_reservation: 2G, mem_limit: 512m", "the memory reservation of 2G is above the limit of 512MiB"),
        (
            "cpus: 0.5, deploy: {resources: {reservations: {cpus: 2}}}",
            "the CPU reservation of 2 is above the limit of 0.5",
        ),
    ] {
        let error = with(&[("c.yaml", &one(keys))], &Facts::default(), |_| {}).unwrap_err().report;
        assert!(error.contains("c.yaml:3") && error.contains(wanted), "{error}");
    }
}

#[test]
fn commands_and_ports_become_those_of_a_job() {
    assert_converted(&[
        (r#"command: sh -c 'echo $$A "b"'"#, "/task/args", json!(["sh", "-c", "echo $$A \"b\""])),
        (r##"command: "--pass #x 'a #b' -v""##, "/task/args", json!(["--pass", "#x", "a #b", "-v"])),
        ("ports: [80, '127.0.0.1::81', '0:53/udp']", "/publish", json!(["80", "127.0.0.1::81", "53/udp"])),
        ("expose: [7000-8000]", "/task/ports", json!(["p7000=7000"])),
        ("network_mode: host", "/task/network", json!("host")),
        ("network_mode: host, expose: [8001]", "/task/ports", json!(["p8001=8001"])),
        ("x-covey: {allow: [bob]}", "/allow", json!(["bob"])),
        ("platform: linux/arm64/v8", "/require", json!(["arch=arm64"])),
        ("entrypoint: [/e], command: [x]", "/task/command", json!(["/e"])),
        ("entrypoint: '', command: [x, 1]", "/task/command", json!(["x", "1"])),
        ("environment: [A=b=c, SET, UNSET]", "/task/env", json!({"A": "b=c", "SET": "1"})),
        (
            "environment: {V: 1.10, B: true, N: no, O: 022}",
            "/task/env",
            json!({"V": "1.10", "B": "true", "N": "no", "O": "022"}),
        ),
        (
            "ports: ['8080:80', '127.0.0.1:53:53/udp', 22:22]",
            "/publish",
            json!(["8080:80", "127.0.0.1:53:53/udp", "22:22"]),
        ),
        ("ports: ['81-82:91-92', {target: 5, published: 6}]", "/publish", json!(["81:91", "82:92", "6:5"])),
        ("ports: [80, '1:80/udp'], expose: [5432/tcp]", "/task/ports", json!(["p80=80", "p5432=5432"])),
        (
            "container_name: My_A, hostname: h, networks: {default: {aliases: [x.y]}}",
            "/aliases",
            json!(["a", "h", "my_a", "x.y"]),
        ),
        (
            "extra_hosts: ['x:1.2.3.4', 'y=host-gateway']",
            "/task/hosts",
            json!({"a": "self", "x": "1.2.3.4", "y": "node"}),
        ),
        ("scale: 2", "/task/hosts", Value::Null),
        (
            "ports: ['80:3000', '443:3001', '22:22'], x-covey: {domain: a.org}",
            "/domain",
            json!(["a.org=p3000"]),
        ),
        ("ports: ['80:3000', '443:3001', '22:22'], x-covey: {domain: a.org}", "/publish", json!(["22:22"])),
    ]);
}

#[test]
fn checks_limits_and_volumes_become_those_of_a_job() {
    let check = |command| json!({"command": command, "interval": "90s", "timeout": "30s", "start": "0s", "failures": 5});
    assert_converted(&[
        ("scale: 2, volumes: [/own]", "/task/volumes_of", Value::Null),
        (
            "healthcheck: {test: a b, interval: 1m30s, retries: 5}",
            "/task/ready",
            check(json!(["/bin/sh", "-c", "a b"])),
        ),
        (
            "healthcheck: {test: [CMD, a, b], interval: 1.5m, retries: 5}",
            "/task/ready",
            check(json!(["a", "b"])),
        ),
        ("healthcheck: {test: [NONE]}", "/task/ready", Value::Null),
        ("healthcheck: {test: a, start_interval: 1s}", "/task/ready/start_interval", json!("1s")),
        ("healthcheck: {retries: 9}", "/task/image_check", json!({"failures": 9})),
        ("cpu_quota: 75000, cpu_period: 50000", "/task/cpu", json!("1.500")),
        ("deploy: {resources: {limits: {memory: 1.5G}}}", "/task/memory", json!("1536MiB")),
        ("deploy: {mode: global}", "/kind", json!("system")),
        (
            "deploy: {placement: {constraints: [node.labels.disk == ssd, node.hostname != h1]}}",
            "/require",
            json!(["disk=ssd", "node!=h1"]),
        ),
        ("restart: 'no'", "/kind", json!("batch")),
        ("restart: 'no', expose: [80]", "/kind", Value::Null),
        (
            "cap_add: [CHOWN, net_admin]",
            "/task/privileges",
            json!({"capabilities": ["NET_ADMIN"], "host_users": true}),
        ),
        ("sysctls: [net.core.somaxconn=9]", "/task/sysctls", json!({"net.core.somaxconn": "9"})),
        ("stop_grace_period: 1m, stop_signal: SIGINT", "/task/grace", json!("60s")),
        ("tmpfs: '/t:size=1m'", "/task/volumes", json!([{"path": "/t", "tmpfs": "1MiB"}])),
        (
            "volumes: ['/srv:/s']",
            "/task/volumes",
            json!([{"host": "/srv", "path": "/s", "stay": true, "write": true}]),
        ),
        (
            "volumes: ['/etc/localtime:/l']",
            "/task/volumes",
            json!([{"host": "/etc/localtime", "path": "/l"}]),
        ),
        ("labels: {team: shop, text: two words}", "/labels", json!({"team": "shop"})),
        ("x-covey: {count: 3, task: {memory: 1GiB}}", "/task/memory", json!("1GiB")),
    ]);
}

#[test]
fn what_has_no_effect_is_named_with_its_line() {
    for (keys, named) in [
        ("external_links: [db]", "`external_links`"),
        ("build: .", "no ./Dockerfile, so `image` is used"),
        ("volumes: ['/etc/timezone:/etc/timezone:ro']", "/etc/timezone is not mounted"),
        ("security_opt: [seccomp=own.json]", "seccomp=own.json"),
        ("restart: 'on-failure:3'", "the limit on restarts"),
        ("labels: [traefik.enable=true]", "traefik.enable"),
        ("deploy: {rollback_config: {order: x}}", "`deploy.rollback_config`"),
        ("ports: [{target: 80, mode: host}]", "`mode: host`"),
        (
            "volumes: [{type: bind, source: /a, target: /b, bind: {create_host_path: false}}]",
            "`create_host_path`",
        ),
        ("volumes: ['/a:/b:Z']", "`Z`"),
        ("ports: ['[::1]:1:2']", "IPv4 only"),
        ("ports: ['80:80'], x-covey: {domain: a.org}", "80 is not published"),
        ("user: '${UNSET}'", "UNSET is not set"),
    ] {
        let notes = notes(&stack(&[("c.yaml", &one(keys))]));
        assert!(notes.starts_with("c.yaml:3: ") && notes.contains(named), "{keys}: {notes}");
    }
}

#[test]
fn bad_input_is_refused_with_its_line() {
    let aliases = format!("x-a: &a 1\nx-b: [{}]\n", "*a, ".repeat(10_000));
    let laughs: String =
        (0..20).map(|n| format!("x-{}: &a{} [{}]\n", n + 1, n + 1, format!("*a{n},").repeat(9))).collect();
    let copies = format!("x-a: &a {}\nx-b: [{}]\n", "x".repeat(500_000), "*a, ".repeat(1_000));
    let two = |a: &str, b: &str| format!("services:\n  a_b: {{ image: i, {a} }}\n  c: {{ image: i, {b} }}\n");
    let cases = [
        ("services:\n  a:\n    image: i\n    image: j\n".into(), ":4: the key `image` appears twice"),
        ("services:\n\ta:\n\t\timage: i\n".into(), ":2: the line is indented with a tab"),
        (aliases, ":2: the file is too large"),
        (format!("x-0: &a0 1\n{laughs}"), "the file is too large"),
        (copies, "the file is too large"),
        (format!("x: {}", "[".repeat(100_000)), ":1: "),
        (String::new(), "`services` is missing"),
        ("just text".into(), "not a Compose file"),
        (two("depends_on: [c]", "depends_on: [a_b]"), ":3: `depends_on` has a cycle: a_b → c → a_b"),
        (two("extends: c", "extends: {service: a_b}"), ":3: `extends` has a cycle: a_b → c → a_b"),
        (two("ports: ['80:1']", "ports: ['80:2']"), ":3: the port 80 is published by `a_b`"),
        (
            two("", "") + "  a-b: { image: i }\n",
            ":4: the services `a_b` and `a-b` would both be the job shop-a-b",
        ),
        (two("depends_on: [c]", "profiles: [p]"), ":2: the service `c` has a profile that is not selected"),
        ("include: [c.yaml]\n".into(), ":1: c.yaml is included twice"),
        (one("user: '${UNSET:?say who}'"), ":3: the variable UNSET is required: say who"),
        (one("user: '${A'"), ":3: `${` has no `}`"),
        (one("imgae: x"), ":3: `imgae` is not a key"),
        (one("runtime: kata"), ":3: covey does not support `runtime`; covey is its own runtime"),
        (one("devices: ['/dev/a:/dev/b:x']"), ":3: `x` are not permissions of a device"),
        (one("networks: [back]"), ":3: `back` is not defined"),
        (one("networks: [default], network_mode: host"), ":3: a service cannot have both"),
        (one("network_mode: 'service:b'"), ":3: the service `b` does not exist"),
        (one("networks: {n: {ipv4_address: 10.0.0.2}}"), ":3: covey cannot give a task a fixed address"),
        (one("volumes: ['/var/run/docker.sock:/s']"), ":3: covey runs containers without Docker"),
        (one("volumes: ['data:/d']"), ":3: `data` is not defined"),
        (one("ports: ['1-1000:1-1000']"), ":3: a job can publish at most 250 ports"),
        (one("ports: [70000]"), ":3: `70000` is not a port"),
        (one("env_file: none"), ":3: cannot read none"),
    ];
    for (text, wanted) in cases {
        let error = with(&[("c.yaml", &text)], &Facts::default(), |_| {}).map(drop).unwrap_err().report;
        assert!(error.contains(wanted), "{wanted}: {error}");
    }
}

#[test]
fn files_are_merged_as_compose_does() {
    let first = "
name: My_Site
x-common: &common { init: true, environment: [A=1, B=1] }
services:
  web:
    <<: *common
    extends: { file: lib/base.yaml, service: base }
    command: [a, b]
    ports: ['1:1']
    expose: [7]
    volumes: ['/a:/data', '/b:/b']
  debug: { image: i, profiles: [debug] }
";
    let second = "
services:
  web:
    environment: { B: 2 }
    command: [c]
    ports: ['2:2']
    expose: !override [8]
    init: !reset null
    volumes: ['/c:/data:ro']
";
    let base = "services:\n  base: { build: { context: ., args: [SET], target: t }, user: ann }\n";
    let files = [
        ("compose.yaml", first),
        ("compose.override.yml", second),
        ("lib/base.yaml", base),
        ("other.yaml", "{}"),
    ];
    let stack = stack(&files);
    let task = &job(&stack, "my-site-web")["task"];
    assert_eq!((&task["env"], &task["args"]), (&json!({"A": "1", "B": "2"}), &json!(["c"])));
    assert_eq!((&task["ports"], &task["init"]), (&json!(["p1=1", "p2=2", "p8=8"]), &Value::Null));
    assert_eq!((&task["volumes"][0]["host"], &task["volumes"][1]["host"]), (&json!("/c"), &json!("/b")));
    assert_eq!(
        (&task["user"], &task["image"], stack.jobs.len()),
        (&json!("ann"), &json!("my-site-web:latest"), 1)
    );
    let arguments = [("SET".into(), "1".into())].into();
    assert_eq!(
        stack.jobs[0].build,
        Some(Build {
            context: "lib".into(),
            is_url: false,
            dockerfile: None,
            target: Some("t".into()),
            arguments,
            ..Build::default()
        })
    );
    let place = stack.jobs[0].place_of(&["task".into(), "env".into(), "B".into()]);
    assert_eq!((place.source.path.to_str(), place.line()), (Some("compose.override.yml"), 4));

    let named = with(&files, &Facts::default(), |input| {
        input.files.push("other.yaml".into());
        input.profiles = vec!["debug".into()];
        input.stack = Some("s".into());
    });
    let named = named.unwrap();
    assert_eq!((&job(&named, "s-web")["task"]["init"], named.jobs.len()), (&json!(true), 2));
}

#[test]
fn dependencies_order_the_jobs() {
    let text = "
services:
  web:
    image: i
    links: ['my_db:sql']
    depends_on: { my_db: { condition: service_healthy }, migrate: { condition: service_completed_successfully }, cache: }
  migrate: { image: exposes, restart: 'on-failure:2' }
  my_db: { image: exposes, healthcheck: { test: ok } }
  cache: { image: i }
";
    let exposes = ImageFacts { ports: [5432].into(), volumes: [].into() };
    let facts = Facts {
        images: [("exposes".into(), exposes), ("i".into(), ImageFacts::default())].into(),
        ..Facts::default()
    };
    let stack = with(&[("c.yaml", text)], &facts, |_| {}).unwrap();
    let names: Vec<&str> = stack.jobs.iter().map(|job| job.name.as_str()).collect();
    assert_eq!(names, ["shop-migrate", "shop-my-db", "shop-cache", "shop-web"]);
    let [web, migrate, db] = ["shop-web", "shop-migrate", "shop-my-db"].map(|name| job(&stack, name));
    assert_eq!(
        web["depends_on"],
        json!({"shop-my-db": "ready", "shop-cache": "started"}),
        "a failed migration must not hold restarts"
    );
    assert_eq!(
        (&web["after"], &migrate["kind"], &migrate["retries"]),
        (&json!(["shop-migrate"]), &json!("batch"), &json!(2))
    );
    assert_eq!((&db["aliases"], &db["task"]["ports"]), (&json!(["my_db", "sql"]), &json!(["p5432=5432"])));
    assert_eq!(notes(&stack), "");
}

#[test]
fn paths_beside_the_file_are_sent_or_become_volumes() {
    let text = "
services:
  web:
    image: i
    volumes: ['./a.conf:/etc/a.conf', './html:/html:ro', './data:/data:ro']
    secrets: [token, { source: outside, target: key, mode: 0400 }]
    configs: [inline]
  writer: { image: i, volumes: ['./data:/d', 'db_data:/db'] }
volumes: { db_data: }
secrets: { token: { file: a.conf }, outside: { external: true } }
configs: { inline: { content: 'is ${SET}' } }
";
    let files = [("c.yaml", text), ("a.conf", "a"), ("html/index", "i"), ("data/seed", "s")];
    let stack = stack(&files);
    let web = &job(&stack, "shop-web")["task"];
    let wanted = json!([
        {"path": "/etc/a.conf", "content": "a", "restart": true},
        {"path": "/html", "directory": true},
        {"path": "/html/index", "content": "i", "restart": true},
        {"path": "/inline", "content": "is 1", "restart": true},
    ]);
    let volumes = json!([
        {"name": "dir-data", "path": "/data", "read_only": true, "of_stack": true},
        {"image": "files.invalid/shop-web/exact/covey-fill-dir-data@digest", "path": "/.covey/fill/dir-data"},
    ]);
    assert_eq!((&web["files"], &web["volumes"]), (&wanted, &volumes));
    let wanted = json!([
        {"name": "shop.token", "path": "/run/secrets/token", "restart": true},
        {"name": "outside", "path": "/run/secrets/key", "mode": "0400", "restart": true},
    ]);
    assert_eq!((&web["secrets"], &stack.secrets), (&wanted, &[("shop.token".into(), b"a".to_vec())].into()));
    assert_eq!(stack.jobs[0].remarks.iter().filter(|remark| remark.place.line() == 5).count(), 3);

    // Shared volumes are those of the first job, unless another one has data already.
    let holder = |held: &[(&str, &str)]| {
        let volumes = held.iter().map(|(job, name)| held_volume(job, name)).collect();
        let stack = with(&files, &Facts { volumes, ..Facts::default() }, |_| {})?;
        Ok::<_, Rejected>(
            stack.jobs.iter().map(|job| job.document["task"]["volumes_of"].clone()).collect::<Vec<_>>(),
        )
    };
    assert_eq!(holder(&[]).unwrap(), ["shop-web", "shop-web"]);
    assert_eq!(holder(&[("shop-writer", "db-data")]).unwrap(), ["shop-writer", "shop-writer"]);
    assert!(
        holder(&[("shop-writer", "db-data"), ("shop-web", "dir-data")])
            .unwrap_err()
            .report
            .contains("both have data")
    );
}

#[test]
fn a_note_says_that_changes_do_not_reach_a_filled_volume() {
    let text = one("volumes: ['./conf:/conf']");
    let files = [("c.yaml", text.as_str()), ("conf/rules", "new")];
    let note = "./conf is no longer used";
    assert!(!notes(&stack(&files)).contains(note));

    let facts = Facts { volumes: vec![held_volume("shop-a", "dir-conf")], ..Facts::default() };
    assert!(notes(&with(&files, &facts, |_| {}).unwrap()).contains(note));
}

/// Converts a service that mounts the volume `data`, given the top-level `volumes`.
fn with_volumes(volumes: &str, facts: &Facts) -> Result<Stack, Rejected> {
    let text = format!("{}volumes: {{ {volumes} }}", one("volumes: ['data:/d']"));
    with(&[("c.yaml", &text)], facts, |_| {})
}

fn mounted_volume(volumes: &str) -> String {
    let stack = with_volumes(volumes, &Facts::default()).unwrap();
    job(&stack, "shop-a")["task"]["volumes"][0]["name"].as_str().unwrap().to_owned()
}

#[test]
fn the_name_of_a_volume_selects_its_data() {
    assert_eq!(mounted_volume("data: { name: db-$SET }"), "db-1");
    assert_eq!(mounted_volume("data: { external: true, name: db-$SET }"), "db-1");
    assert_eq!(mounted_volume("data: { external: { name: db-$SET } }"), "db-1");
    assert_eq!(mounted_volume("data: { name: $EMPTY }"), "data");
    // Docker's default name is `shop_KEY`, so spelling it out must not select another volume.
    assert_eq!(mounted_volume("data: { name: shop_data }"), "data");
    assert_eq!(mounted_volume("data: { name: shop_old }"), "old");
    assert_eq!(mounted_volume("data: { name: shop_db_files }, db_files: "), "db-files");
}

#[test]
fn names_that_differ_in_docker_select_different_volumes() {
    let long = "x".repeat(70);
    for template in ["NAME", "db_NAME", "shop_NAME", &format!("NAME-{long}")] {
        let names = ["fix-a", "fix_a", "fix.a", "Fix-a", "fix--a"].map(|it| template.replace("NAME", it));
        let volumes: BTreeSet<String> =
            names.iter().map(|name| mounted_volume(&format!("data: {{ name: {name} }}"))).collect();
        assert_eq!(volumes.len(), names.len(), "{volumes:?}");
    }
    // Another hash in a later version would hide the data.
    assert_eq!(mounted_volume("data: { name: db_main }"), "db-main-2a43a651");
}

#[test]
fn two_keys_share_a_volume_only_by_name_and_without_settings() {
    let convert = |volumes| with_volumes(volumes, &Facts::default());
    convert("data: { name: db }, logs: { name: db }").unwrap();
    for volumes in [
        "data: { name: logs }, logs: {}",
        "data: { name: db }, logs: { name: db, x-covey: { copies: 2 } }",
        "data: { name: db, x-covey: { copies: 2 } }, logs: { name: db }",
    ] {
        let error = convert(volumes).unwrap_err().report;
        assert!(error.contains("`data` and `logs` would be the same volume"), "{error}");
    }
}

#[test]
fn a_note_says_that_a_new_volume_is_not_shared_with_other_stacks() {
    let deployed = Facts { volumes: vec![held_volume("shop-a", "db")], ..Facts::default() };
    let has_note = |volumes, facts: &Facts| {
        notes(&with_volumes(volumes, facts).unwrap()).contains("the volume db belongs to this stack")
    };
    assert!(has_note("data: { name: db }", &Facts::default()));
    assert!(!has_note("data: { name: db }", &deployed));
    assert!(!has_note("data: { name: shop_db }", &Facts::default()));
}

#[test]
fn an_external_volume_must_exist_before_a_deployment() {
    let deployed = Facts { volumes: vec![held_volume("shop-a", "db")], ..Facts::default() };
    for volumes in ["data: { external: true, name: db }", "data: { external: { name: db } }"] {
        let check = |facts: &Facts| with_volumes(volumes, facts).unwrap().check_external_volumes();
        let refusal = check(&Facts::default()).unwrap_err().remove(0);
        assert_eq!(refusal.text, "the external volume db does not exist in the stack shop");
        assert!(refusal.hint.unwrap().contains("mount `./db:/"), "{volumes}");
        assert!(check(&deployed).is_ok(), "{volumes}");
    }
    let mirrored =
        with_volumes("data: { external: true, x-covey: { copies: 2 } }", &Facts::default()).unwrap();
    let hint = mirrored.check_external_volumes().unwrap_err().remove(0).hint.unwrap();
    assert!(hint.contains("--ignore volumes.data.external") && !hint.contains("./"), "{hint}");
}

fn held_volume(job: &str, name: &str) -> compose::HeldVolume {
    compose::HeldVolume { job: job.into(), name: name.into(), stack: Some("shop".into()) }
}

#[test]
fn a_volume_stays_with_its_stack_when_the_services_change() {
    let outcome = |services: &str, volumes: Vec<compose::HeldVolume>| {
        let text = format!("name: shop\nservices: {{ {services} }}\nvolumes: {{ data: , logs: }}");
        let stack = with(&[("c.yaml", &text)], &Facts { volumes, ..Facts::default() }, |_| {})?;
        let holders = stack.jobs.iter().filter_map(|job| job.document["task"]["volumes_of"].as_str());
        let uses = holders.map(|holder| format!("uses {holder}"));
        let takes = stack.predecessors.iter().map(|it| format!("{} follows {}", it.successor, it.job));
        Ok::<Vec<String>, Rejected>(takes.chain(uses).collect())
    };
    let both = || vec![held_volume("shop-db", "data"), held_volume("shop-db", "logs")];
    let pg = "pg: { image: i, volumes: ['data:/d'] }";
    assert_eq!(outcome(pg, both()).unwrap(), ["shop-pg follows shop-db"]);
    // The service is split in two.
    let split = format!("{pg}, ship: {{ image: i, volumes: ['logs:/l'] }}");
    assert_eq!(outcome(&split, both()).unwrap(), ["shop-pg follows shop-db", "uses shop-pg"]);
    // One volume goes to another service.
    let kept = format!("{pg}, db: {{ image: i, volumes: ['logs:/l'] }}");
    assert_eq!(outcome(&kept, both()).unwrap(), ["uses shop-db"]);
    // The jobs of the stack shop-test only look like ours.
    let other =
        compose::HeldVolume { stack: Some("shop-test".into()), ..held_volume("shop-test-db", "data") };
    assert_eq!(outcome(pg, vec![other]).unwrap(), [""; 0]);
    let same_job = compose::HeldVolume { stack: Some("shop-pg".into()), ..held_volume("shop-pg-a", "data") };
    assert!(
        outcome("pg-a: { image: i }", vec![same_job])
            .unwrap_err()
            .report
            .contains("the stack shop-pg also has")
    );
    let twice = vec![held_volume("shop-db", "data"), held_volume("shop-pg", "data")];
    assert!(outcome(pg, twice).unwrap_err().report.contains("both have data"));
    let on_path = "pg: { image: i, volumes: ['/srv/pg:/d'] }";
    assert_eq!(
        outcome(on_path, vec![held_volume("shop-db", "host-paths")]).unwrap(),
        ["shop-pg follows shop-db"]
    );
}

#[test]
fn replicas_have_their_own_volume_with_per_task() {
    let convert = |mounts: &str| {
        let service = one(&format!("scale: 2, volumes: [{mounts}]"));
        let text =
            format!("{}\nvolumes: {{ v: {{ x-covey: {{ per_task: true }} }}, w: }}", service.trim_end());
        let stack = with(&[("c.yaml", &text)], &Facts::default(), |_| {})?;
        Ok::<_, Rejected>(stack.jobs[0].document["task"].clone())
    };
    let task = convert("'v:/v'").unwrap();
    assert_eq!(task["volumes"][0]["per_task"], true);
    assert!(task["volumes_of"].is_null());
    assert!(convert("'v:/v', 'w:/w'").unwrap_err().report.contains("cannot share data"));
}

#[test]
fn on_node_loss_is_a_key_of_a_stored_volume() {
    let convert = |definition: &str| {
        let text = format!("{}\nvolumes: {{ v: {definition} }}", one("volumes: ['v:/v']").trim_end());
        let stack = with(&[("c.yaml", &text)], &Facts::default(), |_| {})?;
        Ok::<_, Rejected>(stack.jobs[0].document["task"]["volumes"][0]["on_node_loss"].clone())
    };
    assert_eq!(convert("{ x-covey: { on_node_loss: empty } }").unwrap(), "empty");
    assert!(convert("{ x-covey: { on_node_loss: move } }").unwrap_err().report.contains("cannot be `move`"));
    let in_memory = "{ driver_opts: { device: tmpfs }, x-covey: { on_node_loss: empty } }";
    assert!(convert(in_memory).unwrap_err().report.contains("cannot have `x-covey`"));
}

#[test]
fn what_does_not_fit_into_the_job_becomes_an_image() {
    let text = one("volumes: ['./a:/a:ro', './b:/b:ro', './c:/c']");
    let large = "x".repeat(150_000);
    let stack = stack(&[("c.yaml", &text), ("a/1", &large), ("b/1", &large), ("c/1", &large)]);
    let task = &job(&stack, "shop-a")["task"];
    let wanted = json!([
        {"image": "files.invalid/shop-a/exact/b@digest", "path": "/b"},
        {"name": "dir-c", "path": "/c", "of_stack": true},
        {"image": "files.invalid/shop-a/exact/covey-fill-dir-c@digest", "path": "/.covey/fill/dir-c"},
    ]);
    assert_eq!((&task["volumes"], task["files"].as_array().unwrap().len()), (&wanted, 2));
}

#[test]
fn a_deployed_job_keeps_its_seeds_and_its_unchanged_folders_in_their_old_form() {
    let text = one("volumes: ['./a:/a:ro', './b:/b', './c:/c']");
    let deployed = json!({
        "files": [
            {"path": "/.covey/fill/dir-b", "directory": true},
            {"path": "/.covey/fill/dir-b/1", "content": "old"},
        ],
        "volumes": [
            {"image": "files.invalid/shop-a/a@digest", "path": "/a"},
            {"name": "dir-b", "path": "/b", "of_stack": true},
            {"name": "dir-c", "path": "/c", "of_stack": true},
            {"image": "files.invalid/shop-a/covey-fill-dir-c@old", "path": "/.covey/fill/dir-c"},
        ],
    });
    let facts = Facts {
        volumes: vec![held_volume("shop-a", "dir-b"), held_volume("shop-a", "dir-c")],
        deployed_tasks: [("shop-a".to_owned(), deployed.clone())].into(),
        ..Facts::default()
    };
    let stack = with(&[("c.yaml", &text), ("a/1", "same"), ("b/1", "new")], &facts, |_| {}).unwrap();
    let task = &job(&stack, "shop-a")["task"];
    assert_eq!((&task["files"], &task["volumes"]), (&deployed["files"], &deployed["volumes"]));
}

#[test]
fn a_secret_with_a_mode_belongs_to_the_user_of_the_service() {
    let convert = |keys| stack(&[("c.yaml", &(one(keys) + "secrets: { p: { external: true } }"))]);
    let numbers = convert("user: '7:8', secrets: [{ source: p, gid: 9, mode: 0o440 }]");
    let secret = &job(&numbers, "shop-a")["task"]["secrets"][0];
    assert_eq!(json!([secret["uid"], secret["gid"], secret["mode"]]), json!([7, 9, "0440"]));
    let said = notes(&convert("user: www, secrets: [{ source: p, mode: 256 }]"));
    assert!(said.contains("belongs to root, not to www") && said.contains("as an octal number"), "{said}");
}

#[test]
fn a_second_address_of_a_host_gets_a_note() {
    let stack = stack(&[("c.yaml", &one("extra_hosts: ['db=10.0.0.1', 'db=fd00::1']"))]);
    assert_eq!(job(&stack, "shop-a")["task"]["hosts"]["db"], "10.0.0.1");
    assert!(notes(&stack).contains("db stays 10.0.0.1"));
}

#[test]
fn only_images_of_a_registry_are_pulled() {
    for (image, pulls) in [("i", false), ("file:///i", false), ("other", true)] {
        let text = one("build: ., pull_policy: build")
            + &format!("  b: {{ image: '{image}', pull_policy: always }}\n");
        let stack = stack(&[("c.yaml", &text), ("./Dockerfile", "")]);
        assert_eq!([stack.jobs[0].pulls, stack.jobs[1].pulls], [false, pulls], "{image}");
    }
}

#[test]
fn an_unset_group_or_network_mode_means_the_default() {
    assert_converted(&[
        ("user: '1000:${EMPTY}'", "/task/user", json!("1000")),
        ("network_mode: '${EMPTY}'", "/task/network", json!("private")),
    ]);
}

#[test]
fn each_cdi_name_requests_one_device_of_its_class() {
    assert_converted(&[
        ("devices: ['nvidia.com/gpu=all']", "/task/resources", json!({"gpu": 1})),
        ("devices: ['a.com/gpu=0', 'a.com/gpu=1'], runtime: nvidia", "/task/resources", json!({"gpu": 2})),
        ("devices: [{source: 'a.com/fpga=x'}]", "/task/resources", json!({"fpga": 1})),
        ("devices: ['a.com/gpu=0', '/dev/a=b']", "/task/privileges/devices", json!(["/dev/a=b"])),
    ]);
}

#[test]
fn a_read_only_bind_of_sys_needs_no_mount() {
    let stack = stack(&[("c.yaml", &one("volumes: ['/sys:/sys:ro']"))]);
    assert!(!stack.jobs[0].document.to_string().contains("/sys"));
}
