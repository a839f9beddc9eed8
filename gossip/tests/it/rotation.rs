//! Nodes with two authorities, and connections that outlive one.

use std::time::SystemTime;

use api::{
    Call, Secret, calls,
    rotation::{RenewedLogin, RotateCall},
};
use gossip::{
    peer::Peer,
    tls::{Authority, Credentials, Key},
    transport::{Event, Refused, Stream, StreamKind, Transport},
};
use model::ids::{CellId, Principal};
use rcgen::{CertificateParams, DistinguishedName, DnType, Issuer, KeyPair};
use tokio::sync::mpsc::Receiver;
use wire::{
    join::JoinCredentials,
    peer_request::{PeerRequest, PeerResponse},
    rotation::Authorities,
};

use crate::{
    cell::Cell,
    golden::{frozen, lines},
};

fn bind(me: &Credentials) -> (Transport, Receiver<Event>) {
    Transport::bind("127.0.0.1:0".parse().unwrap(), me).unwrap()
}

/// Both ends of a new stream.
async fn stream(from: &Transport, to: Peer, events: &mut Receiver<Event>) -> (Stream, Stream) {
    let near = from.open(to, StreamKind::Request).await.unwrap();
    match events.recv().await.unwrap() {
        Event::Stream { stream, .. } => (near, stream),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn both_authorities_are_accepted_and_then_only_members_keep_their_connections() {
    let old = Cell::new("covey");
    let new = Cell::new("covey");
    let key = Key::generate().unwrap();
    let of = |cell: &Cell| cell.credentials(&key, "n1", SystemTime::now());
    let (node, mut events) = bind(&of(&new).with_other(of(&old)));
    let peer = Peer::new(key.node(), node.local_addr().unwrap(), 1);
    let others = [old.node("member"), old.node("thief"), new.node("switched")];
    let [member, thief, switched] = others.each_ref().map(bind);
    let (mut of_member, mut from_member) = stream(&member.0, peer, &mut events).await;
    let (mut of_thief, _from_thief) = stream(&thief.0, peer, &mut events).await;
    stream(&switched.0, peer, &mut events).await;

    node.trust(&of(&new), [others[0].subject.node].into()).unwrap();
    assert!(of_thief.read::<u8>().await.is_err());
    of_member.write(&1).await.unwrap();
    assert_eq!(from_member.read::<u8>().await.unwrap(), Some(1));
    assert!(thief.0.open(peer, StreamKind::Request).await.is_err());
    let to_thief = Peer::new(others[1].subject.node, thief.0.local_addr().unwrap(), 1);
    assert!(node.open(to_thief, StreamKind::Request).await.is_err());
}

/// Otherwise, the attacker's connection would be attributed to the new authority and stay open.
#[tokio::test]
async fn the_old_authority_cannot_write_the_names_of_the_new_one() {
    let stolen = Authority::create("covey").unwrap();
    let new = Cell::new("covey");
    let key = Key::generate().unwrap();
    let old = Cell { authority: Authority::open(&stolen, "covey").unwrap(), certificate: stolen.certificate };
    let of = |cell: &Cell| cell.credentials(&key, "n1", SystemTime::now());
    let (node, mut events) = bind(&of(&new).with_other(of(&old)));
    let mut issuer = CertificateParams::default();
    issuer.distinguished_name = DistinguishedName::new();
    issuer.distinguished_name.push(DnType::CommonName, "covey cell covey");
    let issuer = Issuer::new(issuer, KeyPair::from_pem(&stolen.key).unwrap());
    let own = Key::generate().unwrap();
    for (cell, is_accepted) in [(&old, true), (&new, false)] {
        let names = [own.node().to_string(), "thief.name".into()]
            .map(|name| format!("{name}.{:.32}.covey", cell.id().0));
        let forged = CertificateParams::new(names)
            .unwrap()
            .signed_by(&KeyPair::from_pem(&own.pem()).unwrap(), &issuer);
        let (thief, _) =
            bind(&Credentials::new(&own.pem(), &forged.unwrap().pem(), &cell.certificate).unwrap());
        let _stream =
            thief.open(Peer::new(key.node(), node.local_addr().unwrap(), 1), StreamKind::Request).await;
        match events.recv().await.unwrap() {
            Event::Stream { .. } => assert!(is_accepted),
            other => {
                assert!(!is_accepted && matches!(other, Event::Refused { why: Refused::Handshake(_), .. }))
            }
        }
    }
}

#[test]
fn the_old_authority_signs_removals_only_while_it_is_accepted() {
    let old = Cell::new("covey");
    let new = Cell::new("covey");
    let key = Key::generate().unwrap();
    let of = |cell: &Cell| cell.credentials(&key, "n1", SystemTime::now());
    let [by_old, by_new] = [&old, &new].map(|cell| cell.authority.prove_removal(key.node()).unwrap());
    let both = of(&new).with_other(of(&old));
    assert!(both.is_removal(&by_old) && both.is_removal(&by_new));
    assert!(!of(&new).is_removal(&by_old));
}

#[test]
fn formats() {
    let public_key = || format!("04{}", "ab".repeat(64)).parse().unwrap();
    let cell = |name: &str| CellId(name.into());
    let mut all = lines(vec![
        Call::from(calls::Rotate { step: RotateCall::Start { grace_ms: 1 } }),
        Call::from(calls::Rotate { step: RotateCall::Finish }),
        Call::from(calls::Rotate { step: RotateCall::Dismiss }),
        Call::from(calls::ShowRotation { wait_for: Some(7) }),
        Call::from(calls::Trust {
            address: "n1:7411".into(),
            fingerprint: "b".into(),
            secret: Some(Secret("s".into())),
        }),
    ]);
    all.extend(lines(vec![
        PeerRequest::Renew { public_key: public_key(), authority: Some(cell("b")) },
        PeerRequest::RenewLogin { principal: Principal("ann".into()), public_key: public_key() },
        PeerRequest::Authorities,
    ]));
    let has = Authorities { present: cell("a"), other: Some(cell("b")), keys: vec![cell("a")] };
    all.extend(lines(vec![PeerResponse::Authorities(has)]));
    all.extend(lines(vec![JoinCredentials::Rejoining { secret: "s".into() }]));
    all.extend(lines(vec![RenewedLogin { certificate: "C".into(), authority: "A".into() }]));
    frozen("rotation", &all);
}
