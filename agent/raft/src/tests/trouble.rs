//! Disks that fail.

use std::{
    fs,
    io::{self, Seek},
    path::{Path, PathBuf},
};

use model::ids::NodeId;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use openraft::{SnapshotPolicy, error::Fatal};
use redb::{Database, ReadableDatabase, TableDefinition};
use serde_json::json;
use tempfile::TempDir;

use super::{NODE, first, submit};
use crate::{
    Disk, DiskChange, DiskError, LedgerFile, LedgerHandle, ProposeError, Role, core_call::call_core,
    disk::CommitCount, no_transport,
};

fn place() -> (TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("ledger.redb");
    (dir, path)
}

/// Creates a ledger with `jobs` jobs, and closes it.
async fn filled(path: &Path, jobs: usize) {
    let ledger = LedgerHandle::open(path, NODE).await.unwrap();
    ledger.initialize(first()).await.unwrap();
    for i in 0..jobs {
        ledger.propose(&submit(&format!("job{i}"), 0)).await.unwrap();
    }
    ledger.shutdown().await;
}

async fn refused(path: &Path, node: NodeId) -> DiskError {
    match LedgerHandle::open(path, node).await {
        Err(ProposeError::Disk(error)) => error,
        other => panic!("{other:?}"),
    }
}

fn put(path: &Path, table: &str, key: &str, value: &str) {
    let database = Database::open(path).unwrap();
    let write = database.begin_write().unwrap();
    let table = TableDefinition::<&str, &[u8]>::new(table);
    write.open_table(table).unwrap().insert(key, value.as_bytes()).unwrap();
    write.commit().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_foreign_file_is_refused() {
    let (_dir, path) = place();
    fs::write(&path, "not a database\n".repeat(1000)).unwrap();
    let error = refused(&path, NODE).await;
    assert!(matches!(error, DiskError::NotALedger { .. }), "{error}");
    assert!(error.to_string().contains("move it away"), "{error}");
    // The file is unchanged.
    assert!(fs::read_to_string(&path).unwrap().starts_with("not a database"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_newer_file_is_refused_by_the_name_of_its_writer() {
    let (_dir, path) = place();
    filled(&path, 1).await;
    let head = json!({"format": 2, "written_by": "covey 9.0.0", "node": NODE, "later": true});
    put(&path, "meta", "head", &head.to_string());
    let error = refused(&path, NODE).await;
    assert!(matches!(error, DiskError::Newer { format: 2, .. }), "{error}");
    assert!(error.to_string().contains("install covey 9.0.0"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_file_of_another_node_is_refused() {
    let (_dir, path) = place();
    filled(&path, 1).await;
    let error = refused(&path, NodeId(0xb)).await;
    assert!(matches!(error, DiskError::OtherNode { owner: NODE, .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_in_use_is_refused() {
    let (_dir, path) = place();
    let ledger = LedgerHandle::open(&path, NODE).await.unwrap();
    let error = refused(&path, NODE).await;
    assert!(matches!(error, DiskError::InUse { .. }), "{error}");
    ledger.shutdown().await;
    LedgerHandle::open(&path, NODE).await.unwrap().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn records_that_nobody_understands_are_named() {
    let (_dir, path) = place();
    filled(&path, 3).await;
    put(&path, "meta", "vote", "{");
    let error = refused(&path, NODE).await;
    assert!(matches!(&error, DiskError::Damaged { what, .. } if what == "vote"), "{error}");

    let (_dir, path) = place();
    filled(&path, 3).await;
    put(&path, "snapshot", "current", "[]");
    let error = refused(&path, NODE).await;
    assert!(matches!(&error, DiskError::Damaged { what, .. } if what == "the snapshot"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_entry_of_a_newer_version_stops_the_ledger_by_name() {
    let (_dir, path) = place();
    filled(&path, 3).await;
    {
        let database = Database::open(&path).unwrap();
        let log = TableDefinition::<u64, &[u8]>::new("log");
        let last = {
            let read = database.begin_read().unwrap();
            let table = read.open_table(log).unwrap();
            let (index, text) = redb::ReadableTable::last(&table).unwrap().unwrap();
            (index.value(), String::from_utf8(text.value().to_vec()).unwrap())
        };
        let write = database.begin_write().unwrap();
        let text = last.1.replace(r#""submit""#, r#""levitate""#);
        write.open_table(log).unwrap().insert(last.0, text.as_bytes()).unwrap();
        write.commit().unwrap();
    }
    let error = refused(&path, NODE).await;
    assert!(matches!(&error, DiskError::Damaged { why, .. } if why.contains("levitate")), "{error}");
    assert!(error.to_string().contains("install the newest version"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_a_stopping_core_never_answers_ends_with_an_error() {
    let (_dir, path) = place();
    let ledger = LedgerHandle::open(&path, NODE).await.unwrap();
    let core = ledger.core().unwrap().raft.clone();
    let (lost, ()) = tokio::join!(call_core(&core, std::future::pending::<()>()), ledger.shutdown());
    assert_eq!(lost, Err(Fatal::Stopped));
    assert_eq!(call_core(&core, async { 1 }).await, Ok(1), "an answer that has arrived counts");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_flipped_byte_makes_it_panic_or_lie() {
    let (_dir, path) = place();
    filled(&path, 5).await;
    let whole = fs::read(&path).unwrap();
    let state = {
        let ledger = LedgerHandle::open(&path, NODE).await.unwrap();
        let state = ledger.state();
        ledger.shutdown().await;
        state
    };
    // Only few pages are in use. A prime step reaches into each, mostly into headers.
    let places = (0..512).step_by(7).chain((512..whole.len()).step_by(1999));
    for at in places {
        let mut bytes = whole.clone();
        bytes[at] ^= 0x40;
        fs::write(&path, bytes).unwrap();
        fs::remove_file(CommitCount::path(&path)).unwrap();
        match LedgerHandle::open(&path, NODE).await {
            Ok(ledger) => {
                assert_eq!(ledger.state(), state, "byte {at}");
                ledger.shutdown().await;
            }
            Err(ProposeError::Disk(_)) => {}
            Err(other) => panic!("byte {at}: {other}"),
        }
    }
}

/// The file is as a killed agent leaves it. redb then returns to the commit before the last if the last one is damaged.
#[tokio::test(flavor = "multi_thread")]
async fn after_a_kill_a_file_that_is_flipped_or_cut_short_loses_nothing_in_silence() {
    let (_dir, path) = place();
    filled(&path, 1).await;
    let ledger = LedgerHandle::open(&path, NODE).await.unwrap();
    ledger.propose(&submit("the-last-job", 0)).await.unwrap();
    let count = CommitCount::path(&path);
    let state = ledger.state();
    let whole = fs::read(&path).unwrap();
    let commits = fs::read(&count).unwrap();
    ledger.shutdown().await;
    let open = async |bytes: &[u8]| {
        fs::write(&path, bytes).unwrap();
        fs::write(&count, &commits).unwrap();
        let ledger = LedgerHandle::open(&path, NODE).await?;
        let state = ledger.state();
        ledger.shutdown().await;
        Ok::<_, ProposeError>(state)
    };
    assert_eq!(open(&whole).await.unwrap(), state);
    for length in [1, 100, 4096, whole.len() / 2, whole.len() - 4096, whole.len() - 1] {
        match open(&whole[..length]).await {
            Ok(found) => assert_eq!(found, state, "{length} bytes"),
            Err(error) => assert!(error.to_string().contains("move it away"), "{length} bytes: {error}"),
        }
    }

    let mut flipped = whole.clone();
    flipped[whole.windows(12).position(|text| text == b"the-last-job").unwrap()] ^= 1;
    let error = open(&flipped).await.unwrap_err();
    assert!(matches!(error, ProposeError::Disk(DiskError::LastCommitLost { .. })), "{error}");
    assert!(matches!(refused(&path, NODE).await, DiskError::LastCommitLost { .. }), "also at the next start");
    // The operator accepts the loss.
    fs::remove_file(&count).unwrap();
    let ledger = LedgerHandle::open(&path, NODE).await.unwrap();
    assert_eq!(ledger.state().jobs.len(), 1);
    ledger.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshots_take_the_place_of_the_log() {
    let (_dir, path) = place();
    let config = openraft::Config {
        snapshot_policy: SnapshotPolicy::LogsSinceLast(20),
        max_in_snapshot_log_to_keep: 5,
        purge_batch_size: 1,
        ..crate::raft_config()
    };
    let ledger = LedgerHandle::open_with(&path, NODE, config.clone(), no_transport()).await.unwrap();
    ledger.initialize(first()).await.unwrap();
    for i in 0..200 {
        ledger.propose(&submit(&format!("job{i}"), 0)).await.unwrap();
    }
    let before = ledger.state();
    ledger.shutdown().await;
    {
        let database = Database::open(&path).unwrap();
        let read = database.begin_read().unwrap();
        let log = read.open_table(TableDefinition::<u64, &[u8]>::new("log")).unwrap();
        let kept = redb::ReadableTableMetadata::len(&log).unwrap();
        assert!(kept < 150, "{kept} entries are still in the log");
    }
    let ledger = LedgerHandle::open_with(&path, NODE, config, no_transport()).await.unwrap();
    assert_eq!(ledger.state(), before);
    ledger.propose(&submit("after", 0)).await.unwrap();
    assert_eq!(ledger.state().applied, before.applied + 1);
    ledger.shutdown().await;
}

/// A file system of a few MiB.
struct Small(TempDir);

impl Small {
    fn new(size: &str) -> Small {
        let dir = tempfile::tempdir().unwrap();
        let size = format!("size={size}");
        mount(Some("tmpfs"), dir.path(), Some("tmpfs"), MsFlags::empty(), Some(size.as_str())).unwrap();
        Small(dir)
    }

    fn grow(&self, size: &str) {
        let size = format!("size={size}");
        mount(Some("tmpfs"), self.0.path(), Some("tmpfs"), MsFlags::MS_REMOUNT, Some(size.as_str())).unwrap();
    }
}

impl Drop for Small {
    fn drop(&mut self) {
        umount2(self.0.path(), MntFlags::MNT_DETACH).unwrap();
    }
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_refuses_and_goes_on_when_there_is_room() {
    let small = Small::new("6m");
    let path = small.0.path().join("ledger.redb");
    let ledger = LedgerHandle::open(&path, NODE).await.unwrap();
    ledger.initialize(first()).await.unwrap();
    let mut taken = 0;
    let refused = loop {
        match ledger.propose(&submit(&format!("job{taken}"), 100 << 10)).await {
            Ok(_) => taken += 1,
            Err(error) => break error,
        }
        assert!(taken < 1000);
    };
    assert!(matches!(refused, ProposeError::Disk(DiskError::Full { .. })), "{refused}");
    assert!(refused.to_string().contains("free some"), "{refused}");
    assert!(taken > 5, "{taken}");
    // Acknowledged entries can still be read.
    assert!(ledger.state().jobs.len() >= taken);

    // Still full: rejected again, also if the core has restarted meanwhile.
    let again = ledger.propose(&submit("again", 200 << 10)).await.unwrap_err();
    assert!(matches!(again, ProposeError::Disk(_)), "{again}");

    small.grow("64m");
    let mut role = ledger.role();
    let led = role.wait_for(|role| role.is_leader()).await.map(|role| *role).unwrap();
    assert!(matches!(led, Role::Leader { start: 2.., .. }), "{led:?}");
    ledger.propose(&submit("later", 100 << 10)).await.unwrap();
    let before = ledger.state();
    assert!(before.jobs.len() > taken);
    ledger.shutdown().await;

    let ledger = LedgerHandle::open(&path, NODE).await.unwrap();
    assert_eq!(ledger.state(), before);
    ledger.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run by make long"]
async fn the_log_is_limited_in_bytes_however_few_entries_it_has() {
    let (_dir, path) = place();
    let ledger = LedgerHandle::open(&path, NODE).await.unwrap();
    ledger.initialize(first()).await.unwrap();
    // The job is rejected, so the ledger stays small. There are far fewer entries than openraft waits for.
    let large = submit("large", 1 << 20);
    let interval = crate::state::log_limit::MIN_SNAPSHOT_INTERVAL_BYTES >> 20;
    for _ in 0..2 * interval + 2 {
        ledger.propose(&large).await.unwrap();
    }
    let mut metrics = ledger.core().unwrap().raft.metrics();
    let is_purged = metrics.wait_for(|now| now.purged.is_some_and(|last| last.index >= interval as u64));
    tokio::time::timeout(std::time::Duration::from_secs(60), is_purged).await.unwrap().unwrap();
    ledger.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_level_replaces_all_older_entries_with_a_snapshot() {
    let (_dir, path) = place();
    filled(&path, 3).await;
    let ledger = LedgerHandle::open(&path, NODE).await.unwrap();
    let raise = ledger::Command::RaiseLevel { level: ledger::level::LEVEL };
    ledger.propose(&ledger::Entry::new(None, 0, raise)).await.unwrap();
    let mut metrics = ledger.core().unwrap().raft.metrics();
    let is_purged = metrics.wait_for(|now| now.purged.is_some() && now.purged == now.last_applied);
    tokio::time::timeout(std::time::Duration::from_secs(60), is_purged).await.unwrap().unwrap();
    let before = ledger.state();
    ledger.shutdown().await;
    let ledger = LedgerHandle::open(&path, NODE).await.unwrap();
    assert_eq!(ledger.state(), before);
    ledger.shutdown().await;
}

/// Otherwise the loss of the next commit would not be noticed.
#[tokio::test(flavor = "multi_thread")]
async fn a_cleared_file_keeps_its_number_of_commits() {
    let (_dir, path) = place();
    let file = LedgerFile::open(&path, NODE).unwrap();
    for change in [DiskChange::Clear, DiskChange::PurgeUpTo(0)] {
        file.write(vec![change]).await.unwrap();
    }
    assert_eq!(fs::read_to_string(CommitCount::path(&path)).unwrap().parse(), Ok(2));
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_another_writer_keeps_full_costs_no_entry_snapshot_or_restart() {
    let small = Small::new("256m,nr_inodes=16");
    let path = small.0.path().join("ledger.redb");
    let mut ledger = LedgerHandle::open(&path, NODE).await.unwrap();
    ledger.initialize(first()).await.unwrap();
    let mut hog = fs::File::create(small.0.path().join("hog")).unwrap();
    // Allocating is quicker than writing.
    nix::fcntl::posix_fallocate(&hog, 0, 240 << 20).unwrap();
    hog.seek(io::SeekFrom::End(0)).unwrap();
    let mut fill = || io::copy(&mut io::repeat(0), &mut hog).unwrap_err().kind();
    assert!((0..16).any(|name| fs::File::create(small.0.path().join(format!("{name}"))).is_err()));

    // Together, the entries are larger than the reserve.
    let entry = submit("web", 60 << 10);
    for _ in 0..2 {
        for _ in 0..100 {
            assert_eq!(fill(), io::ErrorKind::StorageFull);
            ledger.propose(&entry).await.unwrap();
        }
        let before = ledger.state();
        ledger.shutdown().await;
        assert_eq!(fill(), io::ErrorKind::StorageFull);
        ledger = LedgerHandle::open(&path, NODE).await.unwrap();
        assert_eq!(ledger.state(), before);
    }
    ledger.shutdown().await;
}
