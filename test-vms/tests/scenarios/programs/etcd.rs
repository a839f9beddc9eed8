//! An etcd cluster of three members, each with a volume. A member that started without its data could not rejoin.

use std::time::Duration;

use serde_json::json;
use test_vms::{
    image::ImageBuilder,
    programs::packages::{base, layer},
};

use super::load;
use crate::scenarios::fixture::Cell;

const MEMBERS: [&str; 3] = ["e1", "e2", "e3"];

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
fn etcd_keeps_its_quorum_when_its_nodes_are_rebooted_in_turn() {
    let cell = Cell::new("etcd", 3);
    let config = json!({"Cmd": ["etcd"], "ExposedPorts": {"2379/tcp": {}, "2380/tcp": {}}});
    let server = layer("etcd-server", |_| {});
    let client = layer("etcd-client", |_| {});
    load(&cell, &ImageBuilder::new("etcd:3", config).dir(&base()).dir(&server).dir(&client).finish());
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
