#![allow(clippy::unwrap_used)]

use std::{fs, os::unix::fs::PermissionsExt, time::Duration};

use gossip::tls::NODE_CERTIFICATE_LIFETIME;

use super::*;

const KEY: &str = include_str!("../../tests/golden/key.pem");
/// An identity without its optional fields.
const GOLDEN: &str = include_str!("../../tests/golden/identity.json");

fn temp() -> (tempfile::TempDir, DataDir) {
    let temp = tempfile::tempdir().unwrap();
    let dir = DataDir::open(temp.path()).unwrap();
    (temp, dir)
}

/// The id of a known key must never change: nodes and cells are identified by it on disk and on the wire.
#[test]
fn ids_are_the_hash_of_the_public_key() {
    let golden = include_str!("../../tests/golden/ids.txt");
    let (node, cell) = golden.trim_end().split_once('\n').unwrap();
    assert_eq!(Key::from_pem(KEY).unwrap().node().to_string(), node);
    let found = Authority::create("covey").unwrap();
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(rcgen::DnType::CommonName, "covey cell covey");
    let certificate = params.self_signed(&rcgen::KeyPair::from_pem(KEY).unwrap()).unwrap().pem();
    let known = AuthorityKey { key: KEY.to_string(), certificate, ..found };
    assert_eq!(Authority::open(&known, "covey").unwrap().cell().0, cell);
}

#[test]
fn an_identity_is_made_once() {
    let (_temp, dir) = temp();
    assert_eq!(Identity::read(&dir).unwrap(), None);
    let first = Identity::open(&dir, Some("n1"), None).unwrap();
    assert_eq!((first.name.as_str(), first.cell_name.as_str()), ("n1", "covey"));
    assert_eq!(Identity::read(&dir).unwrap().as_ref(), Some(&first));
    assert_eq!(Identity::open(&dir, None, Some("covey")).unwrap(), first);
    let error = Identity::open(&dir, None, Some("other")).unwrap_err().to_string();
    assert!(error.contains("belongs to the cell `covey`, not `other`"), "{error}");
    assert!(matches!(Identity::open(&dir, Some("9x"), None), Err(IdentityError::Name(_))));
    let shown = first.credentials().unwrap();
    assert_eq!(
        (shown.subject.node, shown.subject.name.as_str(), &shown.cell),
        (first.node, "n1", &first.cell)
    );
    assert!(!format!("{first:?}").contains("PRIVATE KEY"));
}

#[test]
fn a_refused_name_leaves_no_identity() {
    let (_temp, dir) = temp();
    assert!(matches!(Identity::open(&dir, Some("a b"), None), Err(IdentityError::Name(_))));
    assert!(matches!(Identity::open(&dir, None, Some("_")), Err(IdentityError::CellName(_))));
    assert!(!dir.join(IDENTITY).exists() && !dir.join(AUTHORITY).exists());
}

#[test]
fn whoever_holds_the_authority_renews_its_own_certificate() {
    let (_temp, dir) = temp();
    let now = SystemTime::now();
    let first = Identity::open_at(&dir, Some("n1"), None, now).unwrap();
    assert_eq!(Identity::open_at(&dir, None, None, now + NODE_CERTIFICATE_LIFETIME / 3).unwrap(), first);
    // The node was off for weeks, or its clock was two years ahead at its first start.
    for later in [now + NODE_CERTIFICATE_LIFETIME * 5, now - Duration::from_secs(2 * 365 * 24 * 3600)] {
        let renewed = Identity::open_at(&dir, None, None, later).unwrap();
        let (from, until) = renewed.credentials().unwrap().validity().unwrap();
        assert!(from < later && later < until);
        assert_eq!((renewed.node, &renewed.cell), (first.node, &first.cell));
    }
}

#[test]
fn a_node_keeps_its_name() {
    let (_temp, dir) = temp();
    let first = Identity::open(&dir, Some("n1"), None).unwrap();
    let error = Identity::open(&dir, Some("n2"), None).unwrap_err().to_string();
    assert!(error.contains("belongs to the node `n1`, not `n2`"), "{error}");
    assert_eq!(Identity::open(&dir, Some("n1"), None).unwrap(), first);
}

#[test]
fn the_authority_comes_and_goes_with_the_vote() {
    let (_temp, dir) = temp();
    let node = Identity::open(&dir, Some("n1"), None).unwrap();
    let held = IdentityHandle::new(&dir, node.clone()).unwrap();
    let key = held.authority_key().unwrap().unwrap();
    held.drop_authority().unwrap();
    assert!(!dir.join("authority.copy").exists());
    held.drop_authority().unwrap();
    assert!(held.authority().is_none() && held.authority_key().unwrap().is_none());
    assert_eq!(Identity::open(&dir, None, None).unwrap(), node);
    // The authority of another cell with the same name.
    let other = Authority::create("covey").unwrap();
    assert!(matches!(held.keep_authority(&other), Err(IdentityError::OtherAuthority)));
    assert!(held.authority().is_none() && held.authority_key().unwrap().is_none());
    held.keep_authority(&key).unwrap();
    assert_eq!(held.authority().unwrap().cell(), &node.cell);
    let file = fs::metadata(dir.join(AUTHORITY)).unwrap();
    assert_eq!(file.permissions().mode() & 0o777, 0o600);
    assert!(IdentityHandle::new(&dir, node.clone()).unwrap().authority().is_some());
    // Files that were copied from another cell.
    twice::write(&dir.join(AUTHORITY), &other).unwrap();
    let error = Identity::open(&dir, None, None).unwrap_err().to_string();
    assert!(error.contains("authority.json of") && error.contains("Restore"), "{error}");
}

#[test]
fn a_renewed_certificate_is_kept_and_a_foreign_one_is_not() {
    let (_temp, dir) = temp();
    let node = Identity::open(&dir, Some("n1"), None).unwrap();
    let held = IdentityHandle::new(&dir, node.clone()).unwrap();
    let authority = held.authority().unwrap();
    let mine = Key::from_pem(&node.key).unwrap();
    let renewed = authority.issue(mine.public(), "n1", SystemTime::now()).unwrap();
    held.store_certificate(renewed.clone()).unwrap();
    assert_eq!(held.identity().certificate, renewed);
    let foreign = authority.issue(Key::generate().unwrap().public(), "n1", SystemTime::now()).unwrap();
    assert!(held.store_certificate(foreign).is_err() && held.store_certificate("nonsense".into()).is_err());
    assert_eq!(held.identity().certificate, renewed);
    assert_eq!(Identity::read(&dir).unwrap(), Some(held.identity()));
}

#[test]
fn a_join_that_is_begun_again_is_the_same_node() {
    let (_temp, dir) = temp();
    let key = Identity::joining_key(&dir).unwrap();
    assert_eq!(Identity::joining_key(&dir).unwrap().node(), key.node());
    assert_eq!(Identity::read(&dir).unwrap(), None);
    let made = Authority::create("home").unwrap();
    let authority = Authority::open(&made, "home").unwrap();
    let new = NewNode {
        certificate: authority.issue(key.public(), "n2", SystemTime::now()).unwrap(),
        authority: made.certificate.clone(),
        cell: "home".into(),
        promise: Activation { cell: 1, index: 9 },
        members: vec!["10.0.0.1:7411".parse().unwrap()],
    };
    // A certificate for another key, or from another cell, does not make the node a member.
    let elsewhere = Authority::open(&Authority::create("home").unwrap(), "home").unwrap();
    let other = Key::generate().unwrap();
    assert!(Identity::joined(&dir, &other, "n2", authority.cell(), new.clone()).is_err());
    assert!(Identity::joined(&dir, &key, "n2", elsewhere.cell(), new.clone()).is_err());
    assert_eq!(Identity::read(&dir).unwrap(), None);
    let joined = Identity::joined(&dir, &key, "n2", authority.cell(), new).unwrap();
    assert_eq!((joined.node, joined.admitted), (key.node(), Some(Activation { cell: 1, index: 9 })));
    assert_eq!(Identity::open(&dir, None, Some("home")).unwrap(), joined);
    assert!(!dir.join(JOINING).exists() && !dir.join(AUTHORITY).exists());
}

/// Detects changes to the fields of the file.
#[test]
fn the_file_is_as_it_was() {
    let old: Identity = serde_json::from_str(GOLDEN).unwrap();
    assert_eq!(serde_json::to_string_pretty(&old).unwrap() + "\n", GOLDEN);
    let new = Identity {
        admitted: Some(Activation { cell: 1, index: 9 }),
        members: vec!["10.0.0.1:7411".parse().unwrap()],
        removed: Some("30".into()),
        ..old
    };
    let text = serde_json::to_string(&new).unwrap();
    let added = r#""certificate":"C","authority":"A","admitted":{"cell":1,"index":9},"members":["10.0.0.1:7411"],"removed":"30"}"#;
    assert!(text.ends_with(added), "{text}");
}

#[test]
fn hosts_whose_names_are_no_node_names_still_get_different_ones() {
    let hosts = ["Web1.example.org", "rpi_node1", "_rpi_node2_", "10-0-0-5.example.org", ""];
    assert_eq!(hosts.map(name_of_host), ["Web1", "rpi-node1", "rpi-node2", "node-10-0-0-5", "node"]);
}
