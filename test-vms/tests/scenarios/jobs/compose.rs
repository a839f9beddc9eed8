use std::{fs, net::Ipv4Addr, path::PathBuf};

use test_vms::{
    lab,
    programs::servers::{prometheus_image, write},
};

use crate::scenarios::{
    fixture::{Cell, Task},
    network::names::in_task,
};

const SHOP: &str = r#"
x-hello: &hello { image: "hello:1", command: "--listen :8000", expose: [8000], cpus: 0.3, mem_limit: 64m }
services:
  my_db:
    <<: *hello
    command: --listen :8000 --listen-after 1500
    container_name: database
    ports: ["127.0.0.1:5432:8000"]
    volumes: ["./data:/data", "${HOST_PATH}:/host"]
    x-covey: { require: [node=h2] }
  web:
    <<: *hello
    ports: ["80:8000"]
    hostname: front
    init: true
    read_only: true
    stop_signal: SIGINT
    sysctls: { net.core.somaxconn: 777 }
    volumes: ["./html:/html:ro"]
    depends_on: { my_db: { condition: service_healthy }, migrate: { condition: service_completed_successfully } }
    x-covey: { require: [node=h1], update: { watch: 0s } }
  migrate: { <<: *hello, command: --exit-after 1 }
  tool: { <<: *hello, command: "--listen :8001", network_mode: host, expose: [8001], volumes: ["./data:/shared:ro"] }
"#;
const BLOG: &str = "services: { my_db: { image: 'hello:1', command: '--listen :8000', expose: [8000] } }";

/// Returns the host path of a file in a task's container.
fn inside(task: &Task, path: &str) -> PathBuf {
    format!("/proc/{}/root{path}", task.pid).into()
}

fn can_write(cell: &Cell, task: &Task, path: &str) -> bool {
    let pid = task.pid;
    let path = inside(task, path);
    let script =
        format!("nsenter -t {pid} -U sh -c 'printf written > {}' && echo yes || true", path.display());
    cell.run_script(&task.node, &script) == "yes\n"
}

/// Two stacks with a service of the same name: names, ports, mounts and the order of starts, also after a power failure.
#[testing::needs(root, tools)]
#[test]
fn compose_files_run_on_three_hosts() {
    let cell = Cell::new("compose", 3);
    let dir = lab::directory(cell.name());
    let hosts = cell.hosts().unwrap();
    let host_path = cell.dir("h2").join("data/of-the-host");
    let env = format!("HOST_PATH={}", host_path.display());
    let files = [("compose.yaml", SHOP), (".env", &env), ("html/index", "one"), ("data/seed", "first")];
    files.iter().for_each(|(name, text)| write(&dir.join("shop"), name, text));
    write(&dir, "blog/compose.yaml", BLOG);
    let [shop, blog] = ["shop", "blog"].map(|name| format!("{}/{name}/compose.yaml", dir.display()));
    cell.submit("h1", &blog);
    cell.run("h3", &shop);
    let task = |job: &str| cell.wait_running("h1", job, 1, &hosts).remove(&0).unwrap();
    let [db, web, tool, other] = ["shop-my-db", "shop-web", "shop-tool", "blog-my-db"].map(task);

    let ask = |url: &str| format!("curl -s -m 5 http://{url}/ || echo refused");
    let expect = |job: &str, asked: &dyn Fn() -> String| {
        cell.wait(job, || Some(asked()).filter(|answer| !answer.contains(job)).map_or(Ok(()), Err));
    };
    for (client, url, job) in [
        (&web, "my_db:8000", "shop-my-db"),
        (&web, "database:8000", "shop-my-db"),
        (&web, "tool:8001", "shop-tool"),
        (&tool, "my_db:8000", "shop-my-db"),
        (&tool, "front:8000", "shop-web"),
        (&other, "my_db:8000", "blog-my-db"),
        (&other, "database:8000", "refused"),
    ] {
        expect(job, &|| in_task(&cell, client, &ask(url)));
    }
    let address = |host: &str| -> Ipv4Addr { cell.state().unwrap().hosts[host].addr };
    let resolved = in_task(&cell, &web, "curl -s -m 5 -o /dev/null -w %{remote_ip} http://tool:8001/");
    let [a, b, c, _] = db.http().ip().to_string().parse::<Ipv4Addr>().unwrap().octets();
    assert_eq!(resolved, Ipv4Addr::new(a, b, c, 1).to_string(), "the mesh address of h2");
    for (from, to) in [("h1", "h2"), ("h2", "h3"), ("h3", "h1")] {
        let at = address(to);
        for (url, job) in [
            (format!("{at}:80"), "shop-web"),
            ("127.0.0.1:5432".into(), "shop-my-db"),
            (format!("{at}:5432"), "refused"),
        ] {
            expect(job, &|| cell.run_script(from, &ask(&url)));
        }
    }

    let read = |task: &Task, path| fs::read_to_string(inside(task, path)).unwrap();
    assert_eq!(
        [read(&web, "/html/index"), read(&web, "/etc/hostname"), read(&db, "/data/seed")],
        ["one", "front\n", "first"]
    );
    assert_eq!(in_task(&cell, &web, "cat /proc/sys/net/core/somaxconn"), "777");
    let paths = [(&db, "/data/seed"), (&db, "/host/new"), (&tool, "/shared/seed"), (&web, "/new")];
    assert_eq!(paths.map(|(task, path)| can_write(&cell, task, path)), [true, true, false, false]);
    assert_eq!((read(&tool, "/shared/seed"), tool.node.as_str()), ("written".into(), "h2"));
    assert_eq!(cell.run_script("h2", &format!("cat {}/new", host_path.display())), "written");

    // Read-only files are sent again, but a volume is only populated once.
    write(&dir, "shop/html/index", "two");
    write(&dir, "shop/data/seed", "second");
    cell.run("h3", &shop);
    expect("two", &|| fs::read_to_string(inside(&task("shop-web"), "/html/index")).unwrap_or_default());

    // After a power failure web waits, as long as the database's host is off.
    cell.crash("h2").unwrap();
    cell.crash("h1").unwrap();
    cell.power_on("h1", None).unwrap();
    // The zone is never flushed to disk.
    cell.run_script("h1", &format!(": > {}/data/names/zone", cell.dir("h1").display()));
    cell.start_agent("h1").unwrap();
    expect("waits until shop-my-db is ready", &|| {
        cell.covey("h3", &["task", "shop-web/0"]).unwrap_or_default()
    });
    cell.power_on("h2", None).unwrap();
    cell.start_agent("h2").unwrap();
    expect("shop-web", &|| cell.run_script("h3", &ask("127.0.0.1:80")));
    expect("shop-my-db", &|| in_task(&cell, &task("shop-web"), &ask("my_db:8000")));
    assert_eq!(read(&task("shop-my-db"), "/data/seed"), "written");

    cell.covey("h3", &["stack", "rm", "shop"]).unwrap();
    expect("refused", &|| cell.run_script("h3", &ask("127.0.0.1:80")));
}

const CACHED_SITE: &str = r#"
name: site
services:
  cache: { image: "hello:1", volumes: ["cache:/data"], x-covey: { require: [node=h3] } }
  web: { image: "hello:1", depends_on: [cache], x-covey: { require: [web=yes] } }
volumes: { cache: {} }
"#;

#[testing::needs(root, tools)]
#[test]
fn a_service_is_replaced_although_the_data_of_its_dependency_is_on_the_lost_machine() {
    let cell = Cell::new("depends", 3);
    cell.covey("h1", &["node", "label", "h3", "web=yes"]).unwrap();
    cell.run("h1", &cell.file("compose.yaml", CACHED_SITE));
    cell.covey("h1", &["node", "label", "h2", "web=yes"]).unwrap();
    cell.crash("h3").unwrap();
    cell.wait_running("h1", "site-web", 1, &cell.others(&["h1", "h3"]));
}

/// The example of a monitoring stack.
#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn prometheus_finds_each_task_by_the_name_of_its_service() {
    let cell = Cell::new("monitoring", 1);
    let image = prometheus_image();
    cell.covey("h1", &["image", "load", &image.path().display().to_string(), "--name", &image.name]).unwrap();
    cell.run("h1", concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/monitoring/compose.yaml"));
    cell.wait("three targets are up", || {
        let answer =
            cell.run_script("h1", "curl -s 'http://127.0.0.1:9090/api/v1/query?query=sum(up)' || true");
        if answer.contains(",\"3\"]") { Ok(()) } else { Err(answer) }
    });
}
