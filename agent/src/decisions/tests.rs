#![allow(clippy::unwrap_used)]

use std::{
    fs,
    io::ErrorKind,
    os::unix::fs::MetadataExt,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering::Relaxed},
    },
};

use agent_core::place::{PlacerConfig, PlacerCore, PlacerEvent};
use placement::{
    ids::{CellId, JobKey, NodeId},
    ledger::{Command, Entry, Expect, Ledger, level::LEVEL},
    time::Now,
};
use serde_json::json;
use wire::{FromAgent, SessionId, documents::replay::Replayed};

use super::{
    file::{self, Damage, Selection},
    segments_between,
    store::{Limits, Store},
};

const SMALL: Limits = Limits { record: 60_000, segment: 4_000, kept: 10_000 };

/// A placer with one node, and its record.
struct Placer {
    core: PlacerCore,
    ledger: Ledger,
    store: Store,
    spare: Arc<AtomicI64>,
    dir: tempfile::TempDir,
}

impl Placer {
    fn new(limits: Limits) -> Placer {
        let (dir, spare) = (tempfile::tempdir().unwrap(), Arc::new(AtomicI64::new(i64::MAX)));
        let free = spare.clone();
        let store = Store::new(dir.path().into(), "n1", limits, Box::new(move || free.load(Relaxed)));
        let core = PlacerCore::new(PlacerConfig { records: true, ..PlacerConfig::default() });
        let (mut placer, node) = (Placer { core, ledger: Ledger::default(), store, spare, dir }, NodeId(1));
        placer.apply(Command::CreateCell { cell: CellId("c".into()), name: "c".into(), generation: 1 });
        placer.apply(Command::RaiseLevel { level: LEVEL });
        placer.apply(Command::Admit { node, name: "n1".into() });
        placer.apply(Command::Activate { node });
        let info = json!({
            "id": node, "name": "n1", "addr": "", "version": "", "labels": {},
            "capacity": {"cpu_milli": 1_000_000, "memory_bytes": 1u64 << 40},
        });
        let full = json!({"full": {"node": info, "allocations": {"bands": {}}, "usage": {}, "tasks": []}});
        let (session, report) = (SessionId { placer: 1, agent: 1 }, serde_json::from_value(full).unwrap());
        let message = Box::new(FromAgent { session, number: 0, report, profiles: Vec::new() });
        let (activation, ledger) = (placer.ledger.activation, Arc::new(placer.ledger.clone()));
        placer.handle(PlacerEvent::Activated { activation, ledger });
        placer.handle(PlacerEvent::SessionOpened { node, session });
        placer.handle(PlacerEvent::Report { node, message });
        placer
    }

    fn apply(&mut self, command: Command) {
        self.ledger.apply(self.ledger.applied + 1, &Entry::new(None, 0, command));
    }

    fn handle(&mut self, event: PlacerEvent) {
        self.core.handle(Now { mono_ms: 1, wall_ms: 1_000 * self.ledger.applied }, event);
    }

    /// Leads to one decision.
    fn submit(&mut self, number: usize) -> std::io::Result<()> {
        if self.store.take_wish_for_segment() {
            self.core.begin_segment();
        }
        let job = JobKey { owner: "ann".into(), name: format!("job{number}") };
        let document = json!({"name": job.name, "task": {"image": "a:1", "env": {"A": "s3cret"}}});
        let images = [("a:1".into(), "sha256:00".into())].into();
        self.apply(Command::Submit {
            job,
            document,
            images,
            expect: Expect::Any,
            again: false,
            force: false,
        });
        self.handle(PlacerEvent::Ledger(Arc::new(self.ledger.clone())));
        self.store.write(self.core.take_decisions())
    }

    fn record(&self) -> Vec<u8> {
        let segments = segments_between(self.dir.path(), None, None).unwrap();
        segments.iter().flat_map(|segment| fs::read(&segment.path).unwrap()).collect()
    }
}

fn replay(bytes: &[u8]) -> (Replayed, Option<Damage>) {
    file::replay(bytes, Selection::default())
}

fn three_decisions() -> Vec<u8> {
    let mut placer = Placer::new(Limits::default());
    (0..3).for_each(|number| placer.submit(number).unwrap());
    [file::header(None).unwrap(), placer.record(), file::end().unwrap()].concat()
}

/// As a person would with `zstd` and an editor.
fn edited(bytes: &[u8], edit: impl Fn(String) -> String) -> Vec<u8> {
    let text = String::from_utf8(zstd::decode_all(bytes).unwrap()).unwrap();
    zstd::encode_all(edit(text).as_bytes(), 1).unwrap()
}

/// Later versions must read it. `UPDATE=1` rewrites it, which only a new `FORMAT` may need.
#[test]
fn the_record_of_this_release_stays_readable() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/decisions.jsonl");
    if std::env::var_os("UPDATE").is_some() && fs::metadata(path).is_err() {
        fs::write(path, zstd::decode_all(&three_decisions()[..]).unwrap()).unwrap();
    }
    let (result, damage) = replay(&zstd::encode_all(&fs::read(path).unwrap()[..], 1).unwrap());
    assert!(damage.is_none(), "{damage:?}");
    assert_eq!((result.decisions, result.differences), (3, 0), "{result:?}");
}

#[test]
fn one_difference_does_not_cause_the_next() {
    let other_node = |text: String| {
        let second = text.match_indices(r#""node":"0000000000000001","detail""#).nth(1).unwrap().0;
        format!("{}{}", &text[..second], text[second..].replacen("01\"", "02\"", 1))
    };
    let (result, damage) = replay(&edited(&three_decisions(), other_node));
    assert!(damage.is_none(), "{damage:?}");
    assert_eq!((result.decisions, result.differences), (3, 1));
    assert!(!json!(result).to_string().contains("s3cret"));
    let first = result.first_difference.unwrap();
    let nodes = [&first.recorded, &first.replayed].map(|orders| (&*orders[0].job, orders[0].node.as_deref()));
    assert_eq!(nodes, [("job1", Some("0000000000000002")), ("job1", Some("n1"))]);
}

#[test]
fn each_cut_and_each_changed_byte_is_noticed_and_is_no_difference() {
    let whole = three_decisions();
    for at in 0..whole.len() {
        let (result, damage) = replay(&whole[..at]);
        assert!(matches!(damage, Some(Damage::CutShort | Damage::Foreign)), "{at}: {damage:?}");
        assert_eq!(result.differences, 0);
    }
    for at in (0..whole.len()).step_by(7) {
        let mut changed = whole.clone();
        changed[at] ^= 0x04;
        let (result, damage) = replay(&changed);
        // Some bits of a block have no meaning.
        assert!(result.differences == 0 && (damage.is_some() || result == replay(&whole).0), "{at}");
    }
    assert_eq!(replay(&whole[..whole.len() - 1]).0.decisions, 3, "what is before the damage is replayed");
    assert_eq!(file::intact_bytes(&whole[..whole.len() - 1]), whole.len() - file::end().unwrap().len());
}

#[test]
fn newer_and_incomplete_records_are_refused() {
    let whole = three_decisions();
    let damage = |edit: &dyn Fn(String) -> String| replay(&edited(&whole, edit)).1.unwrap().to_string();
    let newer_level = |text: String| text.replace(&format!("\"level\":{LEVEL}"), "\"level\":999");
    let without_second = |text: String| {
        text.split_inclusive('\n').filter(|line| !line.contains(r#"inputs":{"number":1"#)).collect()
    };
    assert!(damage(&|text| text.replace("\"format\":1", "\"format\":2")).contains("newer format"));
    assert!(damage(&newer_level).contains("newer format"));
    assert!(damage(&without_second).contains("lacks its decision 1"));
    assert!(damage(&|text| text.replace("\"number\":2", "\"number\":-")).contains("unreadable"));
    assert!(damage(&|_| "{}".into()).contains("not a record"));
}

#[test]
fn the_oldest_segments_go_and_the_others_can_be_replayed() {
    let mut placer = Placer::new(SMALL);
    for number in 0..100 {
        placer.submit(number).unwrap();
        assert!(placer.record().len() as u64 <= SMALL.record);
    }
    let selection = Selection { job: Some("job99".into()), ..Selection::default() };
    let (result, damage) = file::replay(&placer.record()[..], selection);
    assert!(damage.is_none() && (10..90).contains(&result.decisions), "{damage:?} {result:?}");
    assert_eq!((result.differences, result.unrecorded, &*result.orders[0].kind), (0, 0, "start"));
    let segments = segments_between(placer.dir.path(), None, None).unwrap();
    assert!(
        segments.len() > 1 && segments.iter().all(|one| fs::metadata(&one.path).unwrap().mode() & 0o77 == 0)
    );
}

#[test]
fn a_short_disk_gets_its_space_back_and_recording_goes_on_later() {
    let mut placer = Placer::new(SMALL);
    (0..30).for_each(|number| placer.submit(number).unwrap());
    assert!(placer.record().len() as u64 > SMALL.kept);
    placer.spare.store(-1, Relaxed);
    assert_eq!(placer.store.write(Vec::new()).unwrap_err().kind(), ErrorKind::StorageFull);
    assert!(placer.record().len() as u64 <= SMALL.kept);
    assert!(placer.submit(30).is_err());
    placer.core.pause_recording(true);
    assert!(placer.submit(31).is_err());
    placer.core.pause_recording(false);
    placer.spare.store(i64::MAX, Relaxed);
    placer.submit(32).unwrap();
    // A pause alone needs no new segment.
    placer.core.pause_recording(true);
    placer.submit(33).unwrap();
    placer.core.pause_recording(false);
    placer.submit(34).unwrap();
    let (result, damage) = replay(&placer.record());
    assert_eq!((result.unrecorded, result.differences, damage.is_none()), (3, 0, true), "{result:?}");
}
