//! The stack `shop` follows a branch.

use ledger::{
    Command, Submission,
    stacks::{Attempt, FollowStep, Following, NewFollowing, Report, Tried, credential_of, follower_of},
};
use model::error::Refusal;
use serde_json::json;

use super::{Shop, plain, secret, stack_key};

fn step(shop: &mut Shop, step: FollowStep) -> Result<bool, Refusal> {
    shop.apply(Command::Follow { stack: stack_key(), step })
}

pub(crate) fn begin(is_valid: bool) -> FollowStep {
    let job = plain("shop-covey-follow", "git:1");
    let document = json!({"name": "shop-covey-follow", "identity": true, "task": {"image": "git:1"}});
    let images = if is_valid { job.images.clone() } else { [].into() };
    FollowStep::Begin(Box::new(NewFollowing {
        following: Following { secret: Some("shop-covey-git".into()), ..Following::default() },
        credential: Some(secret("shop-covey-git", "key")),
        follower: Submission { document, images, ..job },
    }))
}

#[test]
fn the_record_the_credential_and_the_follower_come_and_go_together() {
    let parts = |shop: &Shop| {
        let ledger = shop.ledger();
        let has_secret = ledger.secrets.get(&credential_of(&stack_key())).is_some();
        [
            ledger.following(&stack_key()).is_some(),
            has_secret,
            ledger.jobs.contains_key(&follower_of(&stack_key())),
        ]
    };
    let mut shop = Shop::new();
    step(&mut shop, begin(false)).unwrap_err();
    assert_eq!(parts(&shop), [false; 3]);
    step(&mut shop, begin(true)).unwrap();
    assert_eq!(parts(&shop), [true; 3]);
    assert!(shop.up(vec![plain("shop-web", "code:1")]));
    step(&mut shop, FollowStep::End).unwrap();
    assert_eq!(parts(&shop), [false; 3]);
    assert_eq!(shop.ledger().members(&stack_key()).count(), 1);
}

#[test]
fn the_first_host_key_stays_and_only_a_good_commit_ends_a_failure() {
    let mut shop = Shop::new();
    step(&mut shop, begin(true)).unwrap();
    let mut report = |report: Report| {
        step(&mut shop, FollowStep::Report(report)).unwrap();
        shop.ledger().following(&stack_key()).cloned().unwrap()
    };
    for key in ["first", "second"] {
        let following = report(Report::Listed { host_key: Some(key.into()), branches: Vec::new() });
        assert_eq!(following.host_key.as_deref(), Some("first"));
    }
    let tried = |outcome| Report::Tried(Tried { commit: "a".into(), outcome });
    assert!(
        report(tried(Attempt::Failed { text: "no".into(), missing_variables: Vec::new() })).failed.is_some()
    );
    assert!(report(tried(Attempt::Running)).failed.is_some());
    assert!(report(tried(Attempt::Released { kept_changes: Vec::new() })).failed.is_none());
}
