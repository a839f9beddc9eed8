//! The limits of API tokens, and the key `cell`.

use ledger::{Answer, ApiToken, Command, Entry, Expect, LogForwarding, RequestStamp, Role, Sealed};
use model::ids::{CellId, Principal, RequestId};
use serde_json::json;

use super::identity::{cell, grant, lacks, may, run, user};
use crate::world::{World, document, job};

const TTL_MS: u64 = 1 << 30;

pub(super) fn ci(owner: &str, stack: Option<&str>, rights: &[&str]) -> ApiToken {
    let rights = rights.iter().map(ToString::to_string).collect();
    ApiToken {
        name: "ci".into(),
        owner: owner.into(),
        stack: stack.map(String::from),
        read_only: false,
        rights,
    }
}

/// Lets the admin ops create a token whose hash repeats `digit`.
pub(super) fn create(world: &mut World, digit: &str, token: ApiToken) -> Option<Principal> {
    let hash = digit.repeat(64);
    let index = world.ledger.applied + 1;
    let stamp = RequestStamp { principal: user("ops"), id: RequestId(index.to_string()), node: None };
    let command = Command::ApiToken { hash: hash.clone(), token, ttl_ms: TTL_MS };
    world.ledger.apply(index, &Entry::new(Some(stamp), 0, command));
    world.ledger.api_principal(&hash)
}

#[test]
fn a_token_of_root_is_no_admin_and_admits_nobody() {
    let mut world = cell();
    let token = create(&mut world, "a", ci("root", None, &[])).unwrap();
    assert_eq!(token.name(), "ci@root");
    assert_eq!(world.ledger.role(&token), Some(Role::User));
    assert_eq!(may(&world, &token, &run("root", "web", json!({"band": "production"}))), "yes");
    lacks(&world, &token, &run("root", "web", json!({"publish": ["80:80"]})), "ports:80");
    for command in [
        run("ann", "web", json!({})),
        Command::Stop { job: job("root", "covey-proxy"), index: None },
        Command::ApiToken { hash: "b".repeat(64), token: ci("root", None, &[]), ttl_ms: 1 },
    ] {
        assert_ne!(may(&world, &token, &command), "yes", "{command:?}");
    }
    let login = Command::Login { key_hash: "c".repeat(64), token_hash: "a".repeat(64) };
    let index = world.ledger.applied + 1;
    assert!(matches!(world.ledger.apply(index, &Entry::new(None, 0, login)), Answer::Refused(_)));
}

#[test]
fn a_token_has_a_right_only_while_its_owner_has_it() {
    let mut world = cell();
    for right in ["privileged", "jobs:shop", "nonsense"] {
        assert_eq!(create(&mut world, "a", ci("ann", None, &[right])), None, "{right}");
    }
    let token = create(&mut world, "a", ci("ann", None, &["host.path:/srv"])).unwrap();
    assert!(world.ledger.has_right(&token, "host.path:/srv/a"));
    assert!(!world.ledger.has_right(&token, "kernel.host_users"));
    assert!(!world.ledger.may_read(&token, "shop"));
    grant(&mut world, "ann", &[], &["host.path:/srv"]);
    assert!(!world.ledger.has_right(&token, "host.path:/srv/a"));
}

#[test]
fn a_token_ends_with_its_lifetime_its_revocation_its_owner_or_its_creator() {
    for end in [
        Command::RemoveToken { hash: "a".repeat(64) },
        Command::RemoveUser { principal: user("ann"), login: None },
        Command::RemoveUser { principal: user("ops"), login: None },
    ] {
        let mut world = cell();
        let token = create(&mut world, "a", ci("ann", None, &[])).unwrap();
        assert!(world.ledger.check_api_token(&token, 1).is_ok());
        assert!(world.ledger.check_api_token(&token, 2 * TTL_MS).is_err());
        world.entry(end);
        // A new token of the same name does not revive the old one's certificates.
        create(&mut world, "b", ci("ann", None, &[]));
        assert!(may(&world, &token, &run("ann", "web", json!({}))).contains("was revoked"));
    }
}

#[test]
fn a_token_for_a_stack_reaches_nothing_else_of_its_owner() {
    let mut world = cell();
    world.submit("ann", "shop-admin", json!({"domain": "admin.example.org", "task.ports": ["http"]}));
    world.submit("ann", "shop-control", json!({"stack": "shop", "identity": true}));
    let token = create(&mut world, "a", ci("ann", Some("shop"), &[])).unwrap();
    let web = |keys| run("ann", "shop-web", keys);
    let inside = web(json!({"stack": "shop", "networks": ["back"], "task.secrets": ["shop.key"]}));
    assert_eq!(may(&world, &token, &inside), "yes");
    for command in [
        web(json!({})),
        web(json!({"stack": "shop", "identity": true})),
        web(json!({"stack": "shop", "networks": ["/default"]})),
        web(json!({"stack": "shop", "task.secrets": ["key"]})),
        web(json!({"stack": "shop", "task.volumes_of": "shop-admin"})),
        web(json!({"stack": "shop", "domain": "admin.example.org/login", "task.ports": ["http"]})),
        run("ann", "db", json!({"stack": "shop"})),
        run("ann", "shop-admin", json!({"stack": "shop"})),
        Command::Stop { job: job("ann", "shop-admin"), index: None },
        Command::RemoveSecret { secret: job("ann", "key") },
    ] {
        let said = may(&world, &token, &command);
        assert!(said.contains("is limited to the stack shop"), "{command:?}: {said}");
    }
    for name in ["shop-admin", "shop-control"] {
        assert!(world.ledger.authorize_entry(&token, &job("ann", name)).is_err(), "{name}");
    }
    assert!(!world.ledger.may_read_job(&token, &job("ann", "shop-admin")));
    assert!(world.ledger.check_stack_image(&token, "shop-web:1").is_ok());
    for image in ["postgres:17", "shop-admin:1", "shop-web:5000/db"] {
        assert!(world.ledger.check_stack_image(&token, image).is_err(), "{image}");
    }

    let shared = json!({"stack": "shop", "networks": ["/default"]});
    world.submit("ann", "shop-web", shared.clone());
    assert_eq!(may(&world, &token, &web(shared)), "yes", "the owner has added the network");
}

#[test]
fn a_token_can_neither_mount_nor_remove_the_headers_for_the_log_store() {
    let mut world = cell();
    let token = create(&mut world, "a", ci("root", None, &[])).unwrap();
    let headers = Some(job("root", "log-store"));
    world.ledger.settings.log_forwarding =
        Some(LogForwarding { url: "http://logs".into(), headers, since_ms: 0 });
    for command in [
        run("root", "web", json!({"task.secrets": ["log-store"]})),
        Command::RemoveSecret { secret: job("root", "log-store") },
    ] {
        assert!(may(&world, &token, &command).contains("logs-headers"), "{command:?}");
        assert_eq!(may(&world, &user("ops"), &command), "yes");
    }
}

#[test]
fn not_even_root_can_submit_a_job_that_names_another_cell() {
    let world = cell();
    let name = &world.ledger.cell.as_ref().unwrap().name;
    assert_eq!(may(&world, &user("root"), &run("root", "web", json!({"cell": name}))), "yes");
    let said = may(&world, &user("root"), &run("root", "web", json!({"cell": "elsewhere"})));
    assert!(said.contains("is meant for the cell `elsewhere`"), "{said}");
}

#[test]
fn a_token_for_a_stack_cannot_mount_the_secret_of_a_route() {
    let mut world = cell();
    let sealed = Sealed { authority: CellId("c".into()), text: "text".into() };
    world.entry(Command::SetSecret { secret: job("ann", "wildcard"), sealed, bytes: 4, by_run: false });
    let route = json!({"name": "shop.example.org", "tls": {"secret": "wildcard"}});
    let mut keys = json!({"stack": "shop", "domain": route, "task.ports": ["http=8080"]});
    world.submit("ann", "shop-web", keys.clone());
    let token = create(&mut world, "a", ci("ann", Some("shop"), &[])).unwrap();
    assert_eq!(may(&world, &token, &run("ann", "shop-web", keys.clone())), "yes");
    keys["task.secrets"] = json!(["wildcard"]);
    let said = may(&world, &token, &run("ann", "shop-web", keys));
    assert!(said.contains("may not use the secret wildcard"), "{said}");
}

/// Applies a command in the name of `by`, without checking their rights.
pub(super) fn apply_as(world: &mut World, by: &Principal, command: Command) -> Answer {
    let index = world.ledger.applied + 1;
    let stamp = RequestStamp { principal: by.clone(), id: RequestId(index.to_string()), node: None };
    world.ledger.apply(index, &Entry::new(Some(stamp), 0, command))
}

#[test]
fn a_token_for_a_stack_does_not_reach_a_stack_whose_name_begins_alike() {
    let mut world = cell();
    world.submit("ann", "shop-admin-web", json!({"stack": "shop-admin"}));
    let token = create(&mut world, "a", ci("ann", Some("shop"), &[])).unwrap();
    for command in [
        run("ann", "shop-admin-web", json!({"stack": "shop"})),
        run("ann", "shop-admin-db", json!({"stack": "shop"})),
        run("ann", "shop-web", json!({"stack": "shop", "task.volumes_of": "shop-admin-db"})),
        run("ann", "shop-web", json!({"stack": "shop", "task.secrets": ["shop-admin.key"]})),
    ] {
        let said = may(&world, &token, &command);
        assert!(said.contains("is limited to the stack shop"), "{command:?}: {said}");
    }
    assert_eq!(may(&world, &token, &run("ann", "shop-administration", json!({"stack": "shop"}))), "yes");
    for image in ["shop-admin:1", "shop-admin-web:1", "shop-admin-db:1"] {
        assert!(world.ledger.check_stack_image(&token, image).is_err(), "{image}");
        assert!(
            world.ledger.is_image_of_other_stack(&token, &format!("ann.user.invalid/{image}")),
            "{image}"
        );
    }
    for image in ["ann.user.invalid/shop-web:1", "ann.user.invalid/base:1"] {
        assert!(!world.ledger.is_image_of_other_stack(&token, image), "{image}");
    }
}

#[test]
fn a_user_manages_a_limited_number_of_tokens_for_their_own_jobs() {
    let mut world = cell();
    let ann = user("ann");
    let new = |number: u32, owner: &str| Command::ApiToken {
        hash: format!("f{number:063}"),
        token: ci(owner, Some("shop"), &[]),
        ttl_ms: TTL_MS,
    };
    assert_eq!(may(&world, &ann, &new(0, "ann")), "yes");
    for owner in ["root", "shop"] {
        assert!(may(&world, &ann, &new(0, owner)).contains("may not create an API token"), "{owner}");
    }
    for number in 0..=20 {
        let answer = apply_as(&mut world, &ann, new(number, "ann"));
        assert_eq!(matches!(answer, Answer::Refused(_)), number == 20, "{number}");
    }
    create(&mut world, "a", ci("root", None, &[])).unwrap();
    assert_eq!(may(&world, &ann, &Command::RemoveToken { hash: format!("f{:063}", 0) }), "yes");
    assert!(may(&world, &ann, &Command::RemoveToken { hash: "a".repeat(64) }).contains("may not revoke"));
}

#[test]
fn a_version_from_a_token_of_an_admin_has_the_limits_of_a_tenant() {
    let mut world = cell();
    let token = create(&mut world, "a", ci("root", None, &[])).unwrap();
    for (name, by) in [("own", user("root")), ("from-ci", token)] {
        let key = job("root", name);
        let images = [("hello:1".into(), "sha256:00".into())].into();
        let command = Command::submit(key.clone(), document(name, json!({})), images, Expect::Any);
        apply_as(&mut world, &by, command);
        let version = world.ledger.jobs.get(&key).unwrap().version;
        assert_eq!(world.ledger.token_ceilings(&key, version).is_some(), by.is_api_token(), "{name}");
    }
    assert_eq!(world.ledger.node_ceilings("root"), None, "the volumes stay where they are");
}
