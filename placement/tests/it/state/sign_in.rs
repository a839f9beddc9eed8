//! Sign-in links, browsers and read-only users.

use ledger::{Answer, BROWSER_TTL_MS, Command, LINK_TTL_MS, Role, SignInStep};
use model::{error::ErrorCode, ids::NodeId};

use super::identity::{cell, grant, may, user};
use crate::world::World;

fn hash(number: u32) -> String {
    format!("f{number:063x}")
}

fn add(name: &str, admin: bool, read_only: bool, link: u32) -> Command {
    Command::SignIn {
        user: user(name),
        step: SignInStep::AddUser { admin, read_only, link_hash: hash(link) },
    }
}

fn link(name: &str, link: u32) -> Command {
    Command::SignIn { user: user(name), step: SignInStep::Link { link_hash: hash(link) } }
}

fn redeem(name: &str, link: u32, key: u32) -> Command {
    let step = SignInStep::Redeem { link_hash: hash(link), key_hash: hash(key), label: "Firefox".into() };
    Command::SignIn { user: user(name), step }
}

fn attempt(world: &mut World, at_ms: u64, command: Command) -> Result<Answer, ErrorCode> {
    world.ledger.try_command(at_ms, command).map_err(|refusal| refusal.code)
}

#[test]
fn a_link_works_once_within_a_day_and_only_for_its_user() {
    let mut world = cell();
    world.entry(add("eve", false, false, 1));
    assert_eq!(attempt(&mut world, 0, redeem("ops", 1, 9)), Err(ErrorCode::NotFound));
    assert_eq!(attempt(&mut world, LINK_TTL_MS, redeem("eve", 1, 9)), Err(ErrorCode::NotFound));
    world.entry(redeem("eve", 1, 9));
    assert_eq!(attempt(&mut world, 0, redeem("eve", 1, 8)), Err(ErrorCode::NotFound));
    assert_eq!(world.ledger.browser(&hash(9), BROWSER_TTL_MS - 1).unwrap().0, &user("eve"));
    assert_eq!(world.ledger.browser(&hash(9), BROWSER_TTL_MS), None);
}

#[test]
fn links_and_browsers_are_no_tokens_and_no_logins() {
    let mut world = cell();
    world.entry(add("eve", true, false, 1));
    let login = Command::Login { key_hash: hash(9), token_hash: hash(1) };
    let join = Command::Join { node: NodeId(99), name: "new".into(), token_hash: hash(1), addr: None };
    for command in [login, join] {
        assert_eq!(attempt(&mut world, 0, command), Err(ErrorCode::Denied));
    }
    world.entry(Command::Token {
        hash: hash(2),
        role: Role::Admin,
        name: Some("eve".into()),
        uses: 1,
        ttl_ms: 9,
    });
    assert_eq!(attempt(&mut world, 0, redeem("eve", 2, 9)), Err(ErrorCode::NotFound));
    world.entry(redeem("eve", 1, 9));
    assert!(!world.ledger.has_login(&user("eve"), &hash(9)));
}

#[test]
fn adding_a_user_again_changes_no_rights() {
    let mut world = cell();
    world.entry(add("eve", false, true, 1));
    assert_eq!(attempt(&mut world, 0, add("eve", true, false, 2)), Err(ErrorCode::Conflict));
    assert_eq!(attempt(&mut world, 0, add("ann", false, true, 2)), Err(ErrorCode::Conflict));
    world.entry(add("eve", false, false, 2));
    assert!(world.ledger.is_read_only(&user("eve")) && world.ledger.may_read(&user("eve"), "ann"));
    assert_eq!(world.ledger.user_of_link(&hash(1), 0), None, "the new link replaces the old one");
    assert_eq!(may(&world, &user("ann"), &link("ann", 3)), "yes");
    for command in [link("ops", 3), add("ann", false, false, 3)] {
        assert_ne!(may(&world, &user("ann"), &command), "yes");
    }
    assert_eq!(attempt(&mut world, 0, link("root", 3)), Err(ErrorCode::Conflict));
}

#[test]
fn removing_a_user_ends_their_browsers_and_their_link() {
    let mut world = cell();
    world.entry(add("eve", false, false, 1));
    grant(&mut world, "eve", &["jobs:ann"], &[]);
    world.entry(redeem("eve", 1, 9));
    world.entry(link("eve", 2));
    world.entry(Command::RemoveUser { principal: user("eve"), login: None });
    assert_eq!(world.ledger.browsers(0).count(), 0);
    assert_eq!(world.ledger.user_of_link(&hash(2), 0), None);
}

#[test]
fn revoking_a_browser_cancels_the_users_own_link_but_not_that_of_an_admin() {
    let login = format!("{}:browser", hash(9));
    let sign_out = Command::SignIn { user: user("ann"), step: SignInStep::SignOut { login } };
    let remove_login = Command::RemoveUser { principal: user("ann"), login: Some(hash(9)) };
    for revoke in [sign_out, remove_login] {
        for (maker, survives) in [("ann", false), ("ops", true)] {
            let mut world = cell();
            world.entry(link("ann", 1));
            world.entry(redeem("ann", 1, 9));
            world.entry(link("ann", 2));
            world.ledger.tokens.get_mut(&hash(2)).unwrap().by = Some(user(maker));
            world.entry(revoke.clone());
            assert_eq!(world.ledger.user_of_link(&hash(2), 0).is_some(), survives, "{maker}");
        }
    }
}

#[test]
fn new_browsers_displace_old_ones_but_no_login() {
    let mut world = cell();
    for number in 0..120 {
        world.entry(link("ann", 1));
        world.entry(redeem("ann", 1, number));
    }
    assert_eq!(world.ledger.browsers(0).count(), 20);
    assert!(world.ledger.browser(&hash(119), 0).is_some());
    assert!(world.ledger.has_login(&user("ann"), &"0".repeat(64)));
}
