//! What this version does with the files of covey 1.0.0, which are in `tests/from-1.0.0`. Needs root.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::{Value, json};

use crate::{
    access::done,
    cell::text,
    support::{command, node::Node},
};

const JOBS: [&str; 6] = ["cache", "db", "nightly", "probe", "slots", "web"];

fn fixture(name: &str) -> String {
    format!("{}/tests/from-1.0.0/{name}", env!("CARGO_MANIFEST_DIR"))
}

fn ok(node: &Node, args: &[&str]) -> String {
    done(command(node.dir.path(), args))
}

/// The ledger in a snapshot file.
fn ledger_in(path: &Path) -> Value {
    serde_json::from_slice::<Value>(&fs::read(path).unwrap()).unwrap()["ledger"].take()
}

#[testing::needs(root, tools)]
#[test]
fn a_snapshot_and_a_volume_backup_of_1_0_0_are_restored() {
    let node = Node::start("cpu=2,memory=1GiB");
    let password = fixture("password");
    let store = node.dir.path().join("store");
    let mut copy = Command::new("cp");
    copy.arg("-R").arg(fixture("store")).arg(&store);
    done(copy);

    ok(&node, &["volume", "store", "set", store.to_str().unwrap(), "--password-file", &password]);
    let name = node.json(&["nodes", "--json"])["items"][0]["name"].take();
    ok(&node, &["volume", "restore", "db/0", "--on", name.as_str().unwrap()]);
    let volume = node.dir.path().join("data/volumes/root/db/0/data");
    assert_eq!(fs::read_to_string(volume.join("dump")).unwrap(), "dumped\n");
    assert_eq!(fs::read_to_string(volume.join("tables/orders")).unwrap(), "first order\n");
    assert_eq!(fs::metadata(volume.join("tables/orders")).unwrap().permissions().mode() & 0o777, 0o640);
    assert_eq!(fs::read_link(volume.join("latest")).unwrap(), PathBuf::from("tables/orders"));

    let snapshot = fixture("cell.json");
    let restore = ["snapshot", "restore", &snapshot, "--password-file", &password];
    let plan = node.json(&[&restore[..], &["--dry-run", "--json"]].concat());
    assert_eq!(plan["start"], json!(JOBS.map(|job| format!("root/{job}"))), "{plan}");
    assert_eq!(plan["with_volumes"], json!(["root/db"]));
    // These two grow with `KEY_CHANGES`.
    assert_eq!(
        plan["removed_keys"],
        json!(["public", "stop_after", "task.dns"].map(|key| json!({"key": key, "jobs": ["root/web"]})))
    );
    let jobs = ["root/cache", "root/slots", "root/web"];
    assert_eq!(
        plan["new_defaults"],
        json!([
            {"key": "task.network", "old": "host", "new": "private", "jobs": jobs},
            {"key": "task.cpu", "old": "0.1", "new": "automatic", "jobs": ["root/db", "root/nightly", "root/probe"]},
            {"key": "task.memory", "old": "128MiB", "new": "automatic", "jobs": ["root/probe"]},
        ])
    );
    ok(&node, &[&restore[..], &["--yes"]].concat());

    let saved_again = node.dir.path().join("again.json");
    ok(&node, &["snapshot", "save", saved_again.to_str().unwrap()]);
    let old = ledger_in(snapshot.as_ref());
    let new = ledger_in(&saved_again);
    for job in JOBS {
        let key = format!("root/{job}");
        let document = |ledger: &Value| {
            let ledger: ledger::Ledger = serde_json::from_value(ledger.clone()).unwrap();
            let (_, record) = ledger.jobs.iter().find(|(name, _)| name.to_string() == key).unwrap();
            record.document.value()
        };
        let mut converted = document(&old);
        converted.as_object_mut().unwrap().remove("public");
        converted.as_object_mut().unwrap().remove("stop_after");
        converted["task"].as_object_mut().unwrap().remove("dns");
        converted.as_object_mut().unwrap().entry("band").or_insert(json!("batch"));
        assert_eq!(document(&new), converted, "{job}");
    }
    assert_eq!(new["settings"]["lost_after_ms"], 45_000);
    assert_eq!(new["principals"]["ann"]["grants"], json!(["grace.long"]));
    assert_eq!(new["principals"]["ops"]["role"], "admin");
    assert!(new["quotas"]["ann"].is_object() && new["quotas"] == old["quotas"], "{}", new["quotas"]);

    // The images of the restored jobs were local to the old cell, so a new job reads the secret.
    node.run_job(
        "name = 'reader'\n[task]\nimage = 'file:///bin/busybox'\ncommand = ['/busybox', 'sleep', '9999']\n\
         secrets = ['token']\nsettle = '0s'\ngrace = '0s'",
    );
    let secret = ok(&node, &["exec", "reader/0", "--", "/busybox", "cat", "/run/secrets/token"]);
    assert_eq!(secret, "s3cret of 1.0.0");
}

#[testing::needs(root, tools)]
#[test]
fn a_data_directory_of_an_earlier_major_version_is_refused_and_left_as_it_is() {
    let remark = "(its cell has ledger level 9, so a downgrade is not possible)";
    for (version, format) in [
        ("0.1.0", json!({"format": 1, "written_by": "covey 0.1.0"})),
        ("1.0.0", json!({"format": 2, "written_by": format!("covey 1.0.0 {remark}"), "ledger_level": 9})),
    ] {
        let temp = tempfile::tempdir().unwrap();
        let data = temp.path().join("data");
        fs::create_dir_all(data.join("binaries")).unwrap();
        fs::write(data.join("format"), format.to_string()).unwrap();
        // An agent that looked at these files would quarantine or rewrite them.
        for name in ["lock", "identity.json", "ledger.redb", "agent.redb", "binaries/choice.json"] {
            fs::write(data.join(name), "old").unwrap();
        }
        let listing = || {
            let mut find = Command::new("find");
            find.arg(&data).args(["-printf", "%p %m %s %T@ %C@\\n"]);
            done(find)
        };
        let before = listing();
        let mut agent = command(temp.path(), &["agent", "--listen", "127.0.0.1:0", "--data"]);
        let said = text(&agent.arg(&data).output().unwrap());
        let said = said.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(
            said.starts_with("Some(1)") && said.contains(&format!("written by covey {version},")),
            "{said}"
        );
        for step in [
            "covey volume backup",
            "covey snapshot save",
            "covey volume restore",
            "covey cell snapshot restore",
        ] {
            assert!(said.contains(step), "{said}");
        }
        assert_eq!(listing(), before);
    }
}
