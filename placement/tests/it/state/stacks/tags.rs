//! The decisions about followed tags.

use std::collections::BTreeMap;

use ledger::stacks::{FollowedTag, TagOutcome, TagVerdict};
use model::image::Pinned;

use super::*;

const TAG: &str = "code:1";
const NEW: &str = "sha256:new";
const HOUR_MS: u64 = 3_600_000;

fn following() -> Shop {
    let web = service("web", TAG, json!({"pull_every": "1h"}));
    let pinned = service("pinned", &format!("db@sha256:{}", "0f".repeat(32)), json!({"pull_every": "1h"}));
    Shop::running(vec![web, pinned, plain("worker", TAG), plain("cache", "cache:1")])
}

impl Shop {
    fn tag(&self) -> FollowedTag {
        self.ledger().followed_tags(&stack_key())[TAG].clone()
    }

    fn verdict(&self, image: &str) -> TagVerdict {
        self.tag().verdict(self.stack(), TAG, Pinned(image))
    }

    fn checked(&mut self, outcome: TagOutcome) {
        let outcomes = [(TAG.to_owned(), outcome)].into();
        self.apply(Command::CheckTags { stack: stack_key(), outcomes }).unwrap();
    }

    fn follow(&mut self, image: &str) {
        let moved = BTreeMap::from([(TAG.to_owned(), image.to_owned())]);
        let new = self.ledger().release_of_tags(&stack_key(), &moved).unwrap();
        self.apply(Command::Submit(new)).unwrap();
    }
}

#[test]
fn a_moved_tag_makes_one_release_of_the_jobs_that_use_it() {
    let mut shop = following();
    assert_eq!(Vec::from_iter(shop.ledger().followed_tags(&stack_key()).into_keys()), [TAG]);
    assert_eq!(shop.verdict(NEW), TagVerdict::Moved);
    assert!(shop.ledger().may_follow_tags(&stack_key()));
    shop.follow(NEW);
    assert_eq!(shop.latest().changed, names(&["web", "worker"]));
    assert_eq!(shop.latest().message.as_deref(), Some("code:1 moved to sha256:new"));
    assert_eq!(shop.ledger().deployer(&stack_key()), Some(user("ann")));
    assert!(!shop.ledger().may_follow_tags(&stack_key()));
    assert_eq!(shop.verdict(NEW), TagVerdict::Current);
}

#[test]
fn an_undone_image_is_held_until_the_tag_moves_again() {
    let mut shop = following();
    let old = shop.record("web").images[TAG].clone();
    shop.follow(NEW);
    shop.follow(&old);
    assert_eq!(shop.verdict(NEW), TagVerdict::Held, "also if no check was recorded");
    shop.checked(TagOutcome::Settled { pinned: NEW.into() });
    assert_eq!(shop.verdict(NEW), TagVerdict::Held);
    assert_eq!(shop.verdict("sha256:newer"), TagVerdict::Moved);
}

#[test]
fn a_tag_that_returns_to_an_earlier_image_is_followed() {
    let mut shop = following();
    let old = shop.record("web").images[TAG].clone();
    shop.follow(NEW);
    shop.checked(TagOutcome::Settled { pinned: NEW.into() });
    assert_eq!(shop.verdict(&old), TagVerdict::Moved);
}

#[test]
fn a_failed_check_is_repeated_early_and_becomes_a_problem_after_a_while() {
    let mut shop = following();
    assert_eq!(shop.tag().due_ms(), 0);
    shop.checked(TagOutcome::Failed { text: "no route".into() });
    assert!((1..HOUR_MS).contains(&shop.tag().due_ms()));
    assert!(shop.tag().lasting_trouble(HOUR_MS / 2).is_none());
    assert!(shop.tag().lasting_trouble(2 * HOUR_MS).is_some());
    shop.checked(TagOutcome::Released);
    assert_eq!(shop.tag().due_ms(), 0);
    shop.checked(TagOutcome::Settled { pinned: NEW.into() });
    assert!(shop.tag().due_ms() >= HOUR_MS);
    assert!(shop.tag().lasting_trouble(2 * HOUR_MS).is_none());
}
