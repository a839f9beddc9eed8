#![allow(clippy::unwrap_used)]
use std::{fs, io::ErrorKind};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use redb::Database;

use super::*;

type Answers = mpsc::Receiver<(Ticket, Result<(), Arc<StoreError>>)>;

fn start(path: &Path) -> (Store, StoredState, Answers) {
    let (sender, results) = mpsc::channel();
    let stored = Box::new(move |ticket, result| {
        let _ = sender.send((ticket, result));
    });
    let (store, state) = Store::open(path, true, 0, stored).unwrap();
    (store, state, results)
}

/// redb closes its file when the thread has ended. Then it can be opened again.
fn reopen(path: &Path, store: Store, results: Answers) -> (Store, StoredState, Answers) {
    drop(store);
    while results.recv().is_ok() {}
    start(path)
}

#[tokio::test]
async fn what_was_stored_is_there_at_the_next_start() {
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("agent.redb");
    let (store, state, results) = start(&path);
    assert_eq!((state.epoch, state.promise, state.records.len()), (1, Activation::default(), 0));
    let promise = Activation { cell: 1, index: 7 };
    store.write(3, vec![StoreChange::Promise(promise)]);
    assert!(matches!(results.recv().unwrap(), (3, Ok(()))));
    assert_eq!(store.owner_id_range("ann".into()).await.unwrap(), 0);
    assert_eq!(store.owner_id_range("bob".into()).await.unwrap(), 1);
    assert_eq!(store.owner_id_range("ann".into()).await.unwrap(), 0);

    let (store, state, results) = reopen(&path, store, results);
    assert_eq!((state.epoch, state.promise), (2, promise));
    assert_eq!(store.owner_id_range("bob".into()).await.unwrap(), 1);
    reopen(&path, store, results);
}

#[test]
fn a_directory_that_is_older_than_the_machine_remembers_is_told_from_its_own_next_start() {
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("agent.redb");
    let epochs = [(0, 1, false), (1, 2, false), (0, 3, false), (7, 8, true), (8, 9, false)];
    for (known, epoch, restored) in epochs {
        let (results, gone) = mpsc::channel();
        let stored = Box::new(move |ticket, result| drop(results.send((ticket, result))));
        let (store, state) = Store::open(&path, true, known, stored).unwrap();
        assert_eq!((state.epoch, state.restored), (epoch, restored));
        drop(store);
        // The thread has ended and closed the file.
        assert!(gone.recv().is_err());
    }
}

#[test]
fn a_record_that_cannot_be_read_is_put_aside_and_named() {
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("agent.redb");
    {
        let db = Database::create(&path).unwrap();
        let write = db.begin_write().unwrap();
        write.open_table(TASKS).unwrap().insert("1.7.0", b"{\"key\":".as_slice()).unwrap();
        write.commit().unwrap();
    }
    let (store, state, results) = start(&path);
    assert_eq!(state.quarantined.len(), 1);
    assert_eq!(state.quarantined[0].0, "1.7.0");
    let (_store, state, _told) = reopen(&path, store, results);
    assert!(state.quarantined.is_empty() && state.records.is_empty());
}

#[testing::needs(root)]
#[test]
fn a_full_disk_refuses_and_the_store_goes_on_when_there_is_room() {
    let temp = tempfile::tempdir().unwrap();
    let disk = temp.path();
    let options = Some("size=2m");
    mount(Some("tmpfs"), disk, Some("tmpfs"), MsFlags::empty(), options).unwrap();
    let (store, _, results) = start(&disk.join("agent.redb"));
    let kept = Activation { cell: 1, index: 7 };
    store.write(1, vec![StoreChange::Promise(kept)]);
    assert!(matches!(results.recv().unwrap(), (1, Ok(()))));

    let hog = disk.join("hog");
    let full = fs::write(&hog, vec![1; 4 << 20]).unwrap_err();
    assert_eq!(full.kind(), ErrorKind::StorageFull);
    let mut ticket = 1;
    let mut change = |index| {
        ticket += 1;
        store.write(ticket, vec![StoreChange::Promise(Activation { cell: 1, index })]);
        results.recv().unwrap()
    };
    // The file has some free pages. It grows with the number of owners.
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let refused =
        (0..100_000).find_map(|n| runtime.block_on(store.owner_id_range(format!("owner-{n:01000}"))).err());
    assert!(matches!(refused.as_deref(), Some(StoreError::Full { .. })), "{refused:?}");

    fs::remove_file(&hog).unwrap();
    let (_, result) = change(8);
    result.unwrap();
    let (store, state, _told) = reopen(&disk.join("agent.redb"), store, results);
    assert_eq!(state.promise, Activation { cell: 1, index: 8 });
    drop(store);
    umount2(disk, MntFlags::MNT_DETACH).unwrap();
}
