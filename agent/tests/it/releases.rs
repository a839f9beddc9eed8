//! Data directories of released versions: later versions open them. `tests/releases/VERSION` is written once, when the version is
//! released: the files of a node that had one job, without images and logs. `tests/formats/VERSION` has copies of its golden files.

use std::{fmt::Debug, fs, path::Path};

use agent::{dir::DataDir, identity::Identity, store::Store};
use agent_core::record::TaskRecord;
use history::Directory;
use ledger::LedgerHandle;
use oci::bundle::{Announcement, BundleConfig, ExitRecord, State};
use placement::{
    ids::JobKey,
    ledger::{Answer, Command, Entry, JobRecord, Ledger},
    task::{Report, TaskSpec},
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use wire::history::Query;

#[tokio::test(flavor = "multi_thread")]
async fn data_directories_of_released_versions_are_read() {
    let releases = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases")).unwrap();
    let mut count = 0;
    for release in releases {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("data");
        let mut copy = std::process::Command::new("cp");
        assert!(copy.arg("-R").arg(release.unwrap().path()).arg(&path).status().unwrap().success());
        let dir = DataDir::open(&path).unwrap();
        let identity = Identity::read(&dir).unwrap().unwrap();
        assert_eq!((identity.name.as_str(), identity.cell_name.as_str()), ("n1", "lab"));

        let stored = Box::new(|_, result: Result<(), String>| result.unwrap());
        let (_store, state) = Store::open(&path.join("agent.redb"), false, 0, stored).unwrap();
        assert!(state.epoch >= 2 && state.quarantined.is_empty(), "{:?}", state.quarantined);
        // 0.1.0 kept its events with its records.
        let mut history = Directory::open(&path.join("history"), identity.node, "n1", Box::new(|| i64::MAX));
        let all = history.read(&Query::Events { call: Default::default(), owners: None }, None);
        assert!(state.events.iter().chain(&all.events).any(|event| event.kind == "started"));

        let ledger = LedgerHandle::open(&path.join("ledger.redb"), identity.node).await.unwrap();
        let state = ledger.state();
        let web = JobKey { owner: "root".into(), name: "web".into() };
        assert!(state.jobs.get(&web).is_some_and(|job| job.stopped), "{:?}", state.jobs);
        assert_eq!(state.roster[&identity.node].labels["rack"], "r1");
        ledger.shutdown().await;
        count += 1;
    }
    assert!(count >= 3);
}

/// Panics unless `new` has every field and value of `old`.
fn assert_kept(new: &Value, old: &Value, at: &str) {
    match old {
        Value::Object(old) => {
            old.iter().for_each(|(key, old)| assert_kept(&new[key], old, &format!("{at}/{key}")))
        }
        Value::Array(old) => {
            (0..).zip(old).for_each(|(n, old): (usize, _)| assert_kept(&new[n], old, &format!("{at}/{n}")))
        }
        _ => assert_eq!(new, old, "{at}"),
    }
}

/// A field that is only kept as an unknown one was removed or renamed too.
fn assert_known<T: DeserializeOwned + Serialize + Debug>(old: &Value, name: &str) {
    let read: T = serde_json::from_value(old.clone()).unwrap_or_else(|why| panic!("{name}: {why}"));
    assert_kept(&serde_json::to_value(&read).unwrap(), old, name);
    let shown = format!("{read:?}");
    for unknown in ["unknown: {\"", "unknown_fields: {\"", "LaterFields(Some"] {
        assert!(!shown.contains(unknown), "{name}: {shown}");
    }
}

#[test]
fn no_field_or_variant_of_a_released_format_is_removed_or_renamed() {
    type Check = fn(&Value, &str);
    let formats: [(&str, &str, Check); 14] = [
        ("access", "/answers", assert_known::<Vec<Answer>>),
        ("access", "/ledger", assert_known::<Ledger>),
        ("answers", "", assert_known::<Vec<Answer>>),
        ("entries", "", assert_known::<Vec<Entry>>),
        ("ledger", "", assert_known::<Ledger>),
        ("record", "", assert_known::<TaskRecord>),
        ("report", "", assert_known::<Report>),
        ("task_spec", "", assert_known::<TaskSpec>),
        ("bundle", "", assert_known::<BundleConfig>),
        ("bundle_binds", "", assert_known::<BundleConfig>),
        ("exit", "", assert_known::<ExitRecord>),
        ("failed", "", assert_known::<Announcement>),
        ("started", "", assert_known::<Announcement>),
        ("state", "", assert_known::<State>),
    ];
    let since_0_2: [(&str, &str, Check); 15] = [
        ("backups", "/0", assert_known::<Vec<Command>>),
        ("bounds", "/0", assert_known::<Entry>),
        ("bounds", "/1", assert_known::<Ledger>),
        ("domains", "/entries", assert_known::<Vec<Command>>),
        ("freeze", "/0", assert_known::<Vec<Command>>),
        ("leases", "/entry", assert_known::<Command>),
        ("recovery", "/commands", assert_known::<Vec<Command>>),
        ("recovery", "/ledger", assert_known::<Ledger>),
        ("rotation", "/entries", assert_known::<Vec<Entry>>),
        ("schedule", "/0", assert_known::<Vec<Entry>>),
        ("secrets", "/entries", assert_known::<Vec<Entry>>),
        ("secrets", "/spec", assert_known::<TaskSpec>),
        ("update_entries", "", assert_known::<Vec<Entry>>),
        ("update_record", "", assert_known::<JobRecord>),
        ("workers", "", assert_known::<Vec<Command>>),
    ];
    for release in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/formats")).unwrap() {
        let release = release.unwrap().path();
        let newer = since_0_2.into_iter().filter(|_| !release.ends_with("0.1.0"));
        for (name, part, check) in formats.into_iter().chain(newer) {
            let path = release.join(format!("{name}.json"));
            let file: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
            check(file.pointer(part).unwrap(), &path.display().to_string());
        }
    }
}
