//! An etcd cluster of three members, each with a volume. A member that started without its data could not rejoin.

use std::{
    collections::BTreeSet,
    net::IpAddr,
    path::PathBuf,
    sync::atomic::{AtomicBool, Ordering},
    thread::sleep,
    time::Duration,
};

use serde_json::json;
use test_vms::{
    image::{ImageBuilder, ImageLayout},
    programs::packages::{base, layer},
    threads::in_background,
};

use super::load;
use crate::scenarios::fixture::Cell;

const MEMBERS: [&str; 3] = ["e1", "e2", "e3"];

/// The pause between two writes, and between two counts of the members.
const PAUSE: Duration = Duration::from_millis(100);

/// The equivalent of a StatefulSet: the members find each other as `INDEX.JOB`.
const JOB: &str = r#"
name = "etcd"
count = 3
[task]
image = "etcd:3"
ports = ["client=2379", "peer=2380"]
volumes = [{ name = "data", path = "/data" }]
command = [
  "etcd", "--name=e${COVEY_INDEX}", "--data-dir=/data/etcd",
  "--listen-peer-urls=http://0.0.0.0:2380", "--listen-client-urls=http://0.0.0.0:2379",
  "--initial-advertise-peer-urls=http://${COVEY_INDEX}.etcd:2380",
  "--advertise-client-urls=http://${COVEY_INDEX}.etcd:2379",
  "--initial-cluster=e0=http://0.etcd:2380,e1=http://1.etcd:2380,e2=http://2.etcd:2380",
]
"#;

fn client_layer() -> PathBuf {
    layer("etcd-client", |_| {})
}

fn image() -> ImageLayout {
    let config = json!({"Cmd": ["etcd"], "ExposedPorts": {"2379/tcp": {}, "2380/tcp": {}}});
    let server = layer("etcd-server", |_| {});
    ImageBuilder::new("etcd:3", config).dir(&base()).dir(&server).dir(&client_layer()).finish()
}

/// The health check needs a quorum, so the members must reach each other before any of them is healthy.
fn compose_file() -> String {
    let member = |name: &str| {
        let service = json!({
            "image": "etcd:3",
            "environment": {
                "ETCD_NAME": name,
                "ETCD_DATA_DIR": "/data",
                "ETCD_LISTEN_PEER_URLS": "http://0.0.0.0:2380",
                "ETCD_LISTEN_CLIENT_URLS": "http://0.0.0.0:2379",
                "ETCD_INITIAL_ADVERTISE_PEER_URLS": format!("http://{name}:2380"),
                "ETCD_ADVERTISE_CLIENT_URLS": format!("http://{name}:2379"),
                "ETCD_INITIAL_CLUSTER": "e1=http://e1:2380,e2=http://e2:2380,e3=http://e3:2380",
            },
            "volumes": [format!("{name}:/data")],
            "healthcheck": {"test": ["CMD", "etcdctl", "endpoint", "health"], "interval": "5s"},
        });
        (name.to_owned(), service)
    };
    let services: serde_json::Map<_, _> = MEMBERS.into_iter().map(member).collect();
    json!({"name": "etcd", "services": services, "volumes": {"e1": {}, "e2": {}, "e3": {}}}).to_string()
}

fn etcdctl(cell: &Cell, member: &str, args: &[&str]) -> String {
    let task = format!("etcd-{member}/0");
    cell.wait(&format!("etcdctl {args:?} succeeds on {member}"), || {
        cell.covey("h1", &[&["exec", &task, "--", "etcdctl"], args].concat()).map_err(|why| why.to_string())
    })
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn etcd_as_three_compose_services_with_health_checks_survives_a_reboot_of_each_node() {
    let cell = Cell::new("etcd", 3);
    load(&cell, &image());
    cell.run("h1", &cell.file("compose.yaml", &compose_file()));

    let hosts = cell.hosts().unwrap();
    for host in &hosts {
        etcdctl(&cell, "e1", &["put", &format!("before/{host}"), "yes"]);
        cell.reboot(host, Duration::from_secs(10)).unwrap();
        cell.wait_settled("h1", &hosts);
        for member in MEMBERS {
            etcdctl(&cell, member, &["endpoint", "health"]);
        }
    }
    for member in MEMBERS {
        let keys = etcdctl(&cell, member, &["get", "--prefix", "--keys-only", "before/"]);
        assert_eq!(keys.split_whitespace().collect::<Vec<_>>(), ["before/h1", "before/h2", "before/h3"]);
    }
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn etcd_as_one_job_keeps_its_quorum_and_its_writes_through_an_update_and_a_reboot_of_each_node() {
    let cell = Cell::new("etcd-job", 3);
    load(&cell, &image());
    cell.run("h1", &cell.file("etcd.toml", JOB));
    wait_healthy(&cell);
    let service = cell.service_address("h1", "etcd");

    let (acknowledged, ()) = in_background(
        [service],
        |service, is_over| write_keys(&cell, service, is_over),
        || {
            update(&cell);
            reboot_each_node(&cell, service);
        },
    );
    let acknowledged = acknowledged.concat();
    assert!(!acknowledged.is_empty());
    for member in wait_healthy(&cell) {
        let list = ["get", "--prefix", "--keys-only", "key/"];
        let keys = cell.wait("the keys are read", || Ok(etcdctl_on_host(&cell, "h1", member, &list)?));
        let keys: BTreeSet<&str> = keys.split_whitespace().collect();
        let lost: Vec<_> = acknowledged.iter().filter(|key| !keys.contains(key.as_str())).collect();
        assert!(lost.is_empty(), "{member} has lost {lost:?}");
    }
}

/// Runs a member on each of the three nodes that meet `requirement`, and asserts that all members see each other's writes.
pub(crate) fn assert_replicates(cell: &Cell, requirement: &str) {
    load(cell, &image());
    cell.run("h1", &cell.file("etcd.toml", &format!("require = ['{requirement}']\n{JOB}")));
    let members = wait_healthy(cell);
    let nodes: BTreeSet<String> =
        cell.tasks("h1", "etcd").unwrap().into_iter().map(|task| task.node).collect();
    assert_eq!(nodes.len(), 3, "the members run on {nodes:?}");
    for member in &members {
        let key = format!("key/{member}");
        cell.wait("a key is written", || Ok(etcdctl_on_host(cell, "h1", *member, &["put", &key, "yes"])?));
    }
    for member in &members {
        let list = ["get", "--prefix", "--keys-only", "key/"];
        let keys = cell.wait("the keys are read", || Ok(etcdctl_on_host(cell, "h1", *member, &list)?));
        assert_eq!(keys.split_whitespace().count(), 3, "{member} has {keys}");
    }
}

/// Runs `etcdctl` outside the tasks, where it takes no CPU time from a member.
fn etcdctl_on_host(cell: &Cell, host: &str, server: IpAddr, args: &[&str]) -> test_vms::Result<String> {
    let program = client_layer().join("usr/bin/etcdctl").display().to_string();
    let mut command = cell.exec_unlimited(host, &program)?;
    command.env_clear().arg(format!("--endpoints={server}:2379")).args(args);
    match command.output() {
        Ok(output) if output.status.success() => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        failed => Err(test_vms::Error::Missing(format!("{failed:?}"))),
    }
}

/// Waits until all members of the job are healthy, and returns their addresses.
fn wait_healthy(cell: &Cell) -> Vec<IpAddr> {
    cell.wait("three members are healthy", || {
        let tasks = cell.tasks("h1", "etcd")?;
        let members: Vec<IpAddr> = tasks.iter().filter_map(|task| task.address).map(IpAddr::V4).collect();
        for member in &members {
            etcdctl_on_host(cell, "h1", *member, &["endpoint", "health"])?;
        }
        if members.len() == 3 { Ok(members) } else { Err(format!("{tasks:?}")) }
    })
}

/// Writes keys from each host in turn, and returns those that etcd has acknowledged.
fn write_keys(cell: &Cell, service: IpAddr, is_over: &AtomicBool) -> Vec<String> {
    let hosts = cell.hosts().unwrap();
    let mut acknowledged = Vec::new();
    for (number, host) in hosts.iter().cycle().enumerate() {
        if is_over.load(Ordering::Relaxed) {
            break;
        }
        let key = format!("key/{number}");
        if etcdctl_on_host(cell, host, service, &["put", &key, "yes"]).is_ok() {
            acknowledged.push(key);
        }
        sleep(PAUSE);
    }
    acknowledged
}

/// Replaces all members, and asserts that two of them are running at all times.
fn update(cell: &Cell) {
    let before = member_processes(cell);
    let watch = |cell: &Cell, is_over: &AtomicBool| {
        while !is_over.load(Ordering::Relaxed) {
            assert!(member_processes(cell).len() >= 2, "the update has stopped two members at once");
            sleep(PAUSE);
        }
    };
    let command = ["set", "etcd", "task.env.RELEASE=2", "--wait", "--timeout", "5m"];
    in_background([cell], watch, || cell.covey("h1", &command).unwrap());
    wait_healthy(cell);
    assert!(member_processes(cell).is_disjoint(&before), "a member was not replaced");
}

fn member_processes(cell: &Cell) -> BTreeSet<i32> {
    let hosts = cell.hosts().unwrap();
    let processes = hosts.iter().flat_map(|host| cell.command_lines(host).unwrap());
    processes.filter(|(_, line)| line.starts_with(b"etcd\0")).map(|(pid, _)| pid).collect()
}

fn reboot_each_node(cell: &Cell, service: IpAddr) {
    let hosts = cell.hosts().unwrap();
    for host in &hosts {
        cell.shut_down(host).unwrap();
        let other = cell.others(&[host]).remove(0);
        cell.wait(&format!("etcd has a quorum without {host}"), || {
            Ok(etcdctl_on_host(cell, &other, service, &["put", "off", host])?)
        });
        cell.boot(host, None).unwrap();
        cell.wait_settled("h1", &hosts);
        wait_healthy(cell);
    }
}
