use std::{fs, os::unix::fs::FileExt};

use nix::{
    mount::{MntFlags, MsFlags, mount, umount2},
    sys::statvfs::statvfs,
};
use wire::observe::history::{Batch, Position};

use super::*;
use crate::History;

const DAY: u64 = 86_400;

fn has_warned(node: &mut Directory, text: &str) -> bool {
    std::mem::take(&mut node.warnings).iter().any(|warning| warning.contains(text))
}

#[test]
fn a_damaged_file_is_replaced_and_its_copy_answers() {
    let damages: [fn(&fs::File) -> std::io::Result<()>; 3] = [
        |file| file.write_all_at(&[7; 100], 0),
        // Only a query detects this damage.
        |file| file.write_all_at(&[7; 40_000], 100_000),
        |file| file.set_len(0),
    ];
    for damage in damages {
        let temp = tempfile::tempdir().unwrap();
        let [mut node, mut keeper] = [1, 2].map(|node| open(temp.path(), node));
        node.record(&events(1..200), &[]);
        copy(&mut node, 1, &mut keeper);
        drop(node);
        let path = fs::read_dir(temp.path().join("n1")).unwrap().next().unwrap().unwrap().path();
        damage(&fs::File::options().write(true).open(&path).unwrap()).unwrap();

        let mut node = open(temp.path(), 1);
        assert_eq!(seqs(&mut [&mut node, &mut keeper]), Vec::from_iter(1..200));
        assert!(has_warned(&mut node, "was damaged") && !path.exists());
        node.record(&[event(200)], &[]);
        copy(&mut node, 1, &mut keeper);
        assert_eq!(seqs(&mut [&mut node, &mut keeper]), Vec::from_iter(1..=200));
    }
}

#[testing::needs(root)]
#[test]
fn the_history_gives_way_on_a_full_disk_and_goes_on_in_memory() {
    const KEPT_FREE: i64 = 2 << 20;
    let temp = tempfile::tempdir().unwrap();
    let other = tempfile::tempdir().unwrap();
    let disk = temp.path().to_owned();
    mount(Some("tmpfs"), &disk, Some("tmpfs"), MsFlags::empty(), Some("size=12m")).unwrap();
    let spare = move || (statvfs(&disk).unwrap().blocks_available() * 4096).cast_signed() - KEPT_FREE;
    let fill = |name, bytes: i64| fs::write(temp.path().join(name), vec![1; (spare() + bytes) as usize]);
    let mut node = Directory::open(&temp.path().join("n1"), NodeId(1), "n1", Box::new(spare.clone()));
    node.bounds.least = 500_000;
    node.record(&events(1..3_000), &[]);
    let mut peer = open(other.path(), 2);
    peer.record(&events(9_000..9_300), &[]);
    copy(&mut peer, 2, &mut node);

    fill("a", 100_000).unwrap();
    node.give_way();
    assert_eq!(seqs(&mut [&mut node]), Vec::from_iter(1..3_000), "copies go first");
    assert!(spare() >= 0 && has_warned(&mut node, "nearly full"));
    fill("b", 1_000_000).unwrap();
    assert!(node.store(NodeId(2), "n2", Batch::default(), &BTreeSet::new()).is_err());
    node.give_way();
    let left = seqs(&mut [&mut node]);
    assert!(
        spare() >= 0 && (900..2_500).contains(&left[0]) && left.last() == Some(&2_999),
        "{} {}",
        spare(),
        left[0]
    );

    fill("c", 2 * KEPT_FREE).unwrap_err();
    for first in (3_000..5_000).step_by(100) {
        node.record(&events(first..first + 100), &[]);
    }
    assert!(has_warned(&mut node, "kept in memory"));
    assert!(node.files.values().any(|file| file.is_in_memory && file.bytes <= 500_000));
    fs::remove_file(temp.path().join("a")).unwrap();
    node.record(&[event(5_000)], &[]);
    drop(node);
    assert!(seqs(&mut [&mut open(temp.path(), 1)]).ends_with(&Vec::from_iter(4_800..=5_000)));
    umount2(temp.path(), MntFlags::MNT_DETACH).unwrap();
}

#[test]
fn a_clock_that_jumps_deletes_nothing_and_stops_no_copy() {
    let temp = tempfile::tempdir().unwrap();
    let [mut node, mut keeper] = [1, 2].map(|node| open(temp.path(), node));
    // The clock jumps a year ahead, is corrected, and then goes back to a minute that was already recorded.
    for (seq, from, seconds) in [(1, 0, 60), (2, 365 * DAY, 120), (3, 60, 180), (4, 60, 180)] {
        let event = EventRecord { seq, ..event(from) };
        node.record(&[event], &slots(from, from + 60, |_| vec![task(0, 100)]));
        node.expire(T0 + from);
        copy(&mut node, 1, &mut keeper);
        for asked in [&mut node, &mut keeper] {
            assert_eq!((task_seconds(&mut [asked]), seqs(&mut [asked]).len()), (seconds, seq as usize));
        }
    }
}

#[test]
fn rows_and_copies_expire_after_a_week() {
    let temp = tempfile::tempdir().unwrap();
    let [mut node, mut gone] = [1, 2].map(|node| open(temp.path(), node));
    gone.record(&[event(5)], &slots(0, 60, |_| vec![task(1, 100)]));
    copy(&mut gone, 2, &mut node);
    node.record(&[event(1), event(DAY)], &[]);
    let minute = |number| wire::observe::history::Minute {
        seq: number,
        time_s: T0 + number * 60,
        rows: vec![task(0, 100)],
    };
    let minutes: Vec<_> = (1..=10_200).map(minute).collect();
    node.files.values_mut().next().unwrap().write(&[], &[], &minutes).unwrap();
    for now_s in [10_200 * 60, 365 * DAY] {
        node.expire(T0 + now_s);
        assert_eq!((seqs(&mut [&mut node]), task_seconds(&mut [&mut node])), (vec![DAY], 10_081 * 10));
        assert_eq!(node.files.len(), 1);
    }
}

#[test]
fn a_peer_that_floods_displaces_only_its_own_copies() {
    let temp = tempfile::tempdir().unwrap();
    let [mut node, mut peer] = [1, 2].map(|node| open(temp.path(), node));
    node.bounds.node = 500_000;
    node.record(&[event(1)], &[]);
    peer.record(&[event(2)], &[]);
    copy(&mut peer, 2, &mut node);
    let mut flood = |file, after, events| {
        let batch = Batch { file, after: Position { event: after, minute: 0 }, events, minutes: Vec::new() };
        let stored = node.store(NodeId(3), "n3", batch, &BTreeSet::new());
        assert!(
            node.of(NodeId(3)).map(|(_, file)| file.bytes).sum::<u64>() <= 500_000 && node.files.len() <= 6
        );
        stored.map(|position| position.event)
    };
    for file in 0..20 {
        assert_eq!(flood(file, 0, vec![event(99)]).unwrap(), 99);
    }
    for first in (100..1_500).step_by(200) {
        assert_eq!(flood(19, first - 1, events(first..first + 200)).unwrap(), first + 199);
    }
    assert!(flood(19, 1_499, events(1_500..2_100)).is_err());
    assert_eq!(flood(19, 7, vec![event(3_000)]).unwrap(), 1_499, "it does not continue the copy");
    let kept = seqs(&mut [&mut node]);
    assert!(kept.starts_with(&[1, 2]) && kept.ends_with(&[1_498, 1_499]));
}

#[tokio::test]
async fn a_peer_sends_one_batch_at_a_time() {
    let temp = tempfile::tempdir().unwrap();
    let (history, _) = History::open(temp.path(), NodeId(1), "n1", Box::new(|| i64::MAX)).unwrap();
    let store = |node| history.store(NodeId(node), "n".into(), Batch::default(), BTreeSet::new());
    let (first, second, other) = tokio::join!(store(2), store(2), store(3));
    assert!(first.is_ok() && second.is_err() && other.is_ok() && store(2).await.is_ok());
    history.close().await;
}
