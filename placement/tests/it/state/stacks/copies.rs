//! Copies of the stack `shop`, under the name `try`.

use std::collections::BTreeSet;

use ledger::{
    Command, Entry, Submission, VolumeChange, VolumeCopy, VolumeStep, VolumeUpdate,
    stacks::{COPY_LEASE_MS, CopyState, CopyStep, Followed, Following, NewCopy, Previews},
};
use model::{
    error::Refusal,
    ids::{Generation, NodeId},
    volume::VolumeKey,
};
use serde_json::json;

use super::{Shop, key, plain, secret, service, with_volume};

const NODE: NodeId = NodeId(77);

fn shop() -> Shop {
    let mut shop = Shop::running(vec![with_volume("shop-db", "db:1"), plain("shop-web", "code:1")]);
    place(&mut shop, 0, Command::Admit { node: NODE, name: "n77".into() });
    set_secret(&mut shop, "shop.pw");
    add_volume(&mut shop, "shop-db");
    shop
}

/// Applies an entry of the placer.
fn place(shop: &mut Shop, at_ms: u64, command: Command) {
    let index = shop.ledger().applied + 1;
    shop.0.ledger.apply(index, &Entry::new(None, at_ms, command));
}

fn set_secret(shop: &mut Shop, name: &str) {
    let sealed = secret(name, "value").sealed;
    shop.apply(Command::SetSecret { secret: key(name), sealed, bytes: 1, by_run: false }).unwrap();
}

fn volume(job: &str) -> VolumeKey {
    VolumeKey { job: key(job), index: 0 }
}

fn add_volume(shop: &mut Shop, job: &str) {
    let copy = VolumeCopy { node: NODE, generation: Generation::default(), names: ["data".into()].into() };
    let change = VolumeChange::Current { copy, stack: None };
    let update = VolumeUpdate { key: volume(job), revision: None, change };
    place(shop, 0, Command::Volumes(VolumeStep::Update(vec![update])));
}

fn command(step: CopyStep) -> Command {
    Command::Copy { stack: key("try"), step }
}

fn begin(shop: &mut Shop) -> Result<bool, Refusal> {
    let new =
        NewCopy { original: "shop".into(), allow: Vec::new(), variables: None, steps_until_ms: Some(0) };
    shop.apply(command(CopyStep::Begin(new)))
}

fn in_copy(mut job: Submission) -> Submission {
    job.document["stack"] = json!("try");
    job
}

fn submit_confined(shop: &mut Shop, job: Submission) -> Result<bool, Refusal> {
    let mut job = in_copy(job);
    shop.ledger().confine_job("ann", &mut job.document, &BTreeSet::from([job.job.name.clone()]));
    shop.apply(Command::submit_all(vec![job]))
}

fn state(shop: &Shop) -> Option<CopyState> {
    shop.ledger().stack_copy(&key("try")).map(|copy| copy.state)
}

#[test]
fn a_copy_takes_no_name_that_anything_has() {
    let leftovers: [fn(&mut Shop); 4] = [
        |shop| add_volume(shop, "try-db"),
        |shop| set_secret(shop, "try.other"),
        |shop| assert!(shop.up(vec![plain("try-web", "code:1")])),
        |shop| assert!(begin(shop).unwrap()),
    ];
    for leave in leftovers {
        let mut shop = shop();
        leave(&mut shop);
        let refusal = begin(&mut shop).unwrap_err();
        assert!(refusal.message.contains("exists already"), "{refusal:?}");
    }
}

#[test]
fn nothing_unconfined_or_foreign_enters_a_copy() {
    let mut shop = shop();
    begin(&mut shop).unwrap();
    add_volume(&mut shop, "try-new");
    assert!(shop.apply(Command::submit_all(vec![in_copy(plain("try-web", "code:1"))])).is_err());
    assert!(shop.apply(Command::submit_all(vec![plain("try-db", "code:1")])).is_err());
    assert!(submit_confined(&mut shop, plain("try-new", "code:1")).is_err());
    let rename = VolumeStep::Rename { from: volume("try-new"), to: volume("try-db") };
    assert!(shop.apply(Command::Volumes(rename)).is_err());
    submit_confined(&mut shop, plain("try-web", "code:1")).unwrap();
}

#[test]
fn an_expired_copy_is_removed_with_only_its_own_jobs_secrets_and_volumes() {
    let mut shop = shop();
    add_volume(&mut shop, "try-unrelated");
    begin(&mut shop).unwrap();
    add_volume(&mut shop, "try-db");
    submit_confined(&mut shop, plain("try-web", "code:1")).unwrap();
    assert_eq!(shop.secret("try.pw"), Some("value"));

    place(&mut shop, COPY_LEASE_MS - 1, command(CopyStep::Expire));
    assert_eq!(state(&shop), Some(CopyState::Temporary { until_ms: COPY_LEASE_MS }));
    place(&mut shop, COPY_LEASE_MS, command(CopyStep::Expire));
    place(&mut shop, COPY_LEASE_MS, command(CopyStep::Forget));
    assert_eq!(state(&shop), Some(CopyState::Removing));
    assert!(shop.apply(command(CopyStep::Renew { keep: true })).is_err());
    assert_eq!(shop.ledger().volumes_of_copy(&key("try")), BTreeSet::from([volume("try-db")]));

    let deleted = VolumeStep::Deleted { key: volume("try-db"), node: NODE, names: ["data".into()].into() };
    shop.apply(Command::Volumes(deleted)).unwrap();
    place(&mut shop, COPY_LEASE_MS, command(CopyStep::Forget));
    assert_eq!((state(&shop), shop.secret("try.pw"), shop.secret("shop.pw")), (None, None, Some("value")));
    assert!(!shop.ledger().jobs.contains_key(&key("try-web")));
    assert!(shop.apply(Command::Copy { stack: key("shop"), step: CopyStep::End }).is_err());
    assert!(!shop.record("shop-web").is_ended());
}

#[test]
fn a_kept_copy_never_expires_and_stays_confined_while_it_has_volumes() {
    let mut shop = shop();
    begin(&mut shop).unwrap();
    shop.apply(command(CopyStep::Renew { keep: true })).unwrap();
    add_volume(&mut shop, "try-db");
    submit_confined(&mut shop, plain("try-web", "code:1")).unwrap();
    shop.apply(Command::Stop { job: key("try-web"), index: None }).unwrap();
    shop.apply(Command::Delete { job: key("try-web") }).unwrap();
    place(&mut shop, 2 * COPY_LEASE_MS, command(CopyStep::Expire));
    assert_eq!(state(&shop), Some(CopyState::Permanent));

    let deleted = VolumeStep::Deleted { key: volume("try-db"), node: NODE, names: ["data".into()].into() };
    shop.apply(Command::Volumes(deleted)).unwrap();
    assert_eq!(state(&shop), None);
}

#[test]
fn a_step_that_has_succeeded_in_the_original_runs_only_once_it_changes() {
    let step = |name: &str, image: &str| service(name, image, json!({"kind": "batch"}));
    let mut shop = Shop::running(vec![step("shop-migrate", "code:1")]);
    shop.end_step("shop-migrate", true);
    begin(&mut shop).unwrap();
    for (image, is_done) in [("code:1", true), ("code:1", true), ("code:2", false)] {
        submit_confined(&mut shop, step("try-migrate", image)).unwrap();
        assert_eq!(shop.record("try-migrate").is_finished(), is_done, "{image}");
    }
}

/// Lets `shop` have previews of all branches, and applies a listing.
fn list(shop: &mut Shop, branches: &[&str]) {
    let previews = Some(Previews { pattern: "*".into(), domain: "example.org".into() });
    let following =
        Following { source: Followed { previews, ..Followed::default() }, ..Following::default() };
    shop.0.ledger.followed.insert(key("shop"), following.into());
    let branches = branches.iter().map(ToString::to_string).collect();
    place(shop, 0, Command::Copy { stack: key("shop"), step: CopyStep::Previews { branches } });
}

fn preview_of(shop: &Shop, branch: &str) -> Option<String> {
    let original = key("shop");
    let found = shop.ledger().previews_of(&original).find(|(_, preview)| preview.branch == branch);
    found.map(|(stack, _)| stack.name.clone())
}

#[test]
fn a_preview_takes_a_free_name_and_lives_as_long_as_its_branch() {
    let mut shop = shop();
    list(&mut shop, &["a/b", "web"]);
    list(&mut shop, &["a-b", "a/b", "web"]);
    assert_eq!(preview_of(&shop, "a/b").unwrap(), "shop-a-b");
    assert!(preview_of(&shop, "a-b").unwrap().starts_with("shop-a-b-"));
    assert!(preview_of(&shop, "web").unwrap().starts_with("shop-web-"));
    assert!(shop.ledger().secrets.get(&key("shop-a-b.pw")).is_none());

    list(&mut shop, &["a-b", "web"]);
    assert_eq!(shop.ledger().stack_copy(&key("shop-a-b")).unwrap().state, CopyState::Removing);
    assert!(!shop.ledger().would_change_previews(&key("shop"), &["a-b".into(), "web".into()]));
}

#[test]
fn a_branch_beyond_the_bound_waits_and_displaces_no_preview() {
    let mut shop = shop();
    let branches = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k"];
    list(&mut shop, &branches[1..]);
    list(&mut shop, &branches);
    assert_eq!(shop.ledger().following(&key("shop")).unwrap().without_preview, ["a"]);
    list(&mut shop, &branches[..10]);
    assert_eq!(preview_of(&shop, "a").unwrap(), "shop-a");
}

#[test]
fn a_preview_reads_no_secret_of_production() {
    let mut shop = shop();
    list(&mut shop, &["a"]);
    let mut job = plain("shop-a-web", "code:1");
    job.document["stack"] = json!("shop-a");
    job.document["task"]["secrets"] = json!(["shop.pw"]);
    shop.ledger().confine_job("ann", &mut job.document, &BTreeSet::new());
    let refusal = shop.apply(Command::submit_all(vec![job])).unwrap_err();
    assert!(refusal.message.contains("may not read the secret shop.pw"), "{refusal:?}");
}
