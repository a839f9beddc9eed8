//! Data directories of released versions: later versions open them. `tests/releases/VERSION` is written once, when the version is
//! released: the files of a node that had one job, without images and logs. `tests/formats/VERSION` has copies of its golden files.

use std::{fmt::Debug, fs, path::Path};

use agent::{dir::DataDir, identity::Identity, store::Store};
use agent_core::record::TaskRecord;
use ledger::LedgerHandle;
use oci::bundle::{Announcement, BundleConfig, ExitRecord, State};
use placement::{
    ids::JobKey,
    ledger::{Answer, Entry, Ledger},
    task::{Report, TaskSpec},
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

#[tokio::test(flavor = "multi_thread")]
async fn data_directories_of_released_versions_are_read() {
    let releases = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases")).unwrap();
    let mut count = 0;
    for release in releases {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("data");
        fs::create_dir(&path).unwrap();
        for file in fs::read_dir(release.unwrap().path()).unwrap() {
            let file = file.unwrap();
            fs::copy(file.path(), path.join(file.file_name())).unwrap();
        }
        let dir = DataDir::open(&path).unwrap();
        let identity = Identity::read(&dir).unwrap().unwrap();
        assert_eq!((identity.name.as_str(), identity.cell_name.as_str()), ("n1", "lab"));

        let stored = Box::new(|_, result: Result<(), String>| result.unwrap());
        let (_store, state) = Store::open(&path.join("agent.redb"), false, 0, stored).unwrap();
        assert!(state.epoch >= 2 && state.quarantined.is_empty(), "{:?}", state.quarantined);
        assert!(state.events.iter().any(|event| event.kind == "started"));

        let ledger = LedgerHandle::open(&path.join("ledger.redb"), identity.node).await.unwrap();
        let state = ledger.state();
        let web = JobKey { owner: "root".into(), name: "web".into() };
        assert!(state.jobs.get(&web).is_some_and(|job| job.stopped), "{:?}", state.jobs);
        assert_eq!(state.roster[&identity.node].labels["rack"], "r1");
        ledger.shutdown().await;
        count += 1;
    }
    assert!(count >= 1);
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
    for release in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/formats")).unwrap() {
        let release = release.unwrap().path();
        for (name, part, check) in formats {
            let path = release.join(format!("{name}.json"));
            let file: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
            check(file.pointer(part).unwrap(), &path.display().to_string());
        }
    }
}
