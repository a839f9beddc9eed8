//! What makes a large ledger cheap: the index of the jobs, and what clones and the placer share.

use std::{
    alloc::{GlobalAlloc, Layout, System},
    cell::Cell,
    sync::Arc,
};

use ledger::{Answer, Command, Entry, Expect, Ledger, NewBounds, NewQuota, RequestStamp};
use model::{
    ids::{Principal, RequestId},
    job::Band,
    resources::Resources,
};
use placement::intent::Intent;
use proptest::{collection::vec, prelude::*};
use serde_json::{Value, json};

use crate::world::{World, document, job};

thread_local! {
    /// The allocations of this thread, and the bytes that it holds.
    static ALLOCATED: Cell<(u64, i64)> = const { Cell::new((0, 0)) };
}

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: passes all calls on to the system's allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATED.set((ALLOCATED.get().0 + 1, ALLOCATED.get().1 + layout.size() as i64));
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        ALLOCATED.set((ALLOCATED.get().0, ALLOCATED.get().1 - layout.size() as i64));
        unsafe { System.dealloc(at, layout) }
    }
}

/// Creates a ledger in which ann may have `jobs` jobs and has a quota of `cores` cores.
fn ledger(jobs: u64, cores: u64) -> Ledger {
    let mut world = World::new(&[("n1", 16, 64)]);
    let bounds = NewBounds { jobs: Some(jobs), ..NewBounds::default() };
    world.entry(Command::SetBounds { owner: "ann".into(), bounds });
    let limits = Resources::new(cores * 1000, 1 << 50);
    let quota = NewQuota { limits, until_ms: None, force: true, capacity: Resources::default() };
    world.entry(Command::SetQuota { owner: "ann".into(), band: Band::Batch, quota });
    world.ledger
}

fn submit(name: &str, mut keys: Value) -> Command {
    (keys["band"], keys["task.cpu"]) = (json!("batch"), json!("1"));
    let job = job("ann", name);
    let document = document(name, keys);
    let images = [("hello:1".to_string(), "sha256:00".to_string())].into();
    Command::submit(job, document, images, Expect::Any)
}

fn apply(ledger: &mut Ledger, command: Command) -> Answer {
    let index = ledger.applied + 1;
    let stamp =
        RequestStamp { principal: Principal("ann".into()), id: RequestId(index.to_string()), node: None };
    ledger.apply(index, &Entry::new(Some(stamp), index, command))
}

fn accept(ledger: &mut Ledger, command: Command) {
    let answer = apply(ledger, command);
    assert!(matches!(answer, Answer::Done { changed: true, .. }), "{answer:?}");
}

/// Adds jobs and stops every second one, while a placer reads the ledger after each. Returns the allocations for that.
fn grow(ledger: &mut Ledger, intent: &mut Intent, numbers: std::ops::Range<u32>) -> u64 {
    let before = ALLOCATED.get().0;
    for number in numbers {
        let read = ledger.clone();
        let name = format!("j{number}");
        accept(ledger, submit(&name, json!({})));
        if number % 2 == 0 {
            accept(ledger, Command::Stop { job: job("ann", &name), index: None });
        }
        assert!(intent.update(&read, ledger).len() <= 2);
    }
    ALLOCATED.get().0 - before
}

#[test]
#[ignore = "slow: run by make long"]
fn a_submission_allocates_about_as_much_among_2500_jobs_as_among_100() {
    let mut ledger = ledger(10_000, 10_000);
    let mut intent = Intent::default();
    let [_, small, _, large] =
        [0..100, 100..120, 120..2_500, 2_500..2_520].map(|numbers| grow(&mut ledger, &mut intent, numbers));
    assert!(large < 2 * small, "{small} allocations, then {large}");
    assert_eq!(ledger.jobs.values().filter(|record| record.summary.is_some()).count(), 260);
    assert_eq!(intent, Intent::read(&ledger, &Intent::default()));
}

#[test]
fn a_document_is_parsed_once_whatever_has_versions_and_clones_of_it() {
    let held = || ALLOCATED.get().1;
    let variables = |version: u32| json!({"task.env": Value::from_iter((0..200).map(|number| (format!("V{number}"), version.to_string())))});
    let mut ledger = ledger(10, 10);
    // The owner's record is not part of what a job costs.
    Arc::make_mut(&mut ledger.teams).entry("ann".into()).or_default();
    let start = held();
    let parsed = document("web", variables(0));
    let parsed_bytes = held() - start;
    let parsed_job = model::job::Job::from_document(&parsed).unwrap();
    let job_bytes = held() - start - parsed_bytes + size_of_val(&parsed_job) as i64;
    drop(parsed_job);
    drop(parsed);
    (0..30).for_each(|version| accept(&mut ledger, submit("web", variables(version))));
    // On the stack, so that only what a clone allocates is counted, and not the fields of `Ledger`.
    let clones = [ledger.clone(), ledger.clone(), ledger.clone()];
    let record = &clones[2].jobs[&job("ann", "web")];
    let texts: usize = record.versions.iter().map(|version| version.document.to_string().len()).sum();
    // The rest is for the records of 20 versions and the responses to 30 requests.
    let most = parsed_bytes + job_bytes + texts as i64 + (40 << 10);
    assert!(held() - start < most && most < 10 * parsed_bytes, "{} of {most} bytes", held() - start);
    let intent = Intent::read(&ledger, &Intent::default());
    let desired = &intent.jobs[&job("ann", "web")];
    assert!(Arc::ptr_eq(&desired.record, record));
    assert!(Arc::ptr_eq(desired.job.as_ref().unwrap(), &record.job().unwrap()));
}

fn command() -> impl Strategy<Value = Command> {
    let keys = prop_oneof![
        (0..4u32, 0..2u32)
            .prop_map(|(count, version)| json!({"count": count, "task.env": {"V": version.to_string()}})),
        Just(json!({"kind": "system"})),
        Just(json!({"kind": "batch", "schedule": "0 * * * *"})),
        Just(json!({"kind": "batch", "deadline": "1h", "after": ["j0"]})),
    ];
    (0..5u32, 0..8u32, keys).prop_map(|(number, verb, keys)| {
        let name = format!("j{number}");
        let job = job("ann", &name);
        match verb {
            0 | 1 => Command::Stop { job, index: None },
            2 => Command::Delete { job },
            3 => Command::Scale { job, count: number, expect: Expect::Any },
            _ => submit(&name, keys),
        }
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    #[test]
    fn an_index_that_followed_all_changes_answers_like_a_new_one(commands in vec(command(), 1..40)) {
        let mut ledger = ledger(4, 5);
        let mut intent = Intent::default();
        for command in commands {
            let before = ledger.clone();
            let mut without_index = Ledger { index: Default::default(), ..ledger.clone() };
            prop_assert_eq!(apply(&mut ledger, command.clone()), apply(&mut without_index, command));
            prop_assert_eq!((&ledger, ledger.share_of("ann")), (&without_index, without_index.share_of("ann")));
            let asked = ledger.demand("ann").get(&Band::Batch).map_or(0, |demand| demand.get("cpu_milli"));
            prop_assert!(asked <= 5_000 && ledger.share_of("ann").jobs <= 4);
            intent.update(&before, &ledger);
            prop_assert_eq!(&intent, &Intent::read(&ledger, &Intent::default()));
        }
    }
}
