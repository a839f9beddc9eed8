//! The format of join requests and of requests about certificates. `UPDATE=1` rewrites the golden file.

use api::PROTOCOL;
use ledger::Role;
use model::{
    error::{ErrorCode, Refusal},
    ids::{Activation, Principal},
};
use wire::{
    AuthorityKey, PublicKey,
    join::{CertificateRequest, JoinCredentials, JoinRequest, JoinResponse, NewNode, NewPrincipal},
    peer_request::{PeerRequest, PeerResponse},
};

use crate::golden::{frozen, lines};

fn key() -> PublicKey {
    format!("04{}", "ab".repeat(64)).parse().unwrap()
}

fn wanted(whom: JoinCredentials) -> CertificateRequest {
    CertificateRequest { public_key: key(), credentials: whom }
}

fn joins() -> Vec<JoinRequest> {
    let secret = "07".repeat(16);
    let name = "n2".to_string();
    let whom = [
        JoinCredentials::Node { secret: secret.clone(), name: name.clone(), cell: None },
        JoinCredentials::Node { secret: secret.clone(), name, cell: Some("covey".into()) },
        JoinCredentials::Principal { secret },
        JoinCredentials::Returning,
    ];
    let join = |whom| JoinRequest {
        protocol: PROTOCOL.into(),
        version: "0.1.0".into(),
        proof: "30".into(),
        request: wanted(whom),
        time_ms: Some(1_777_896_000_000),
    };
    whom.into_iter().map(join).collect()
}

fn joined() -> Vec<JoinResponse> {
    let certificate = "C".to_string();
    let authority = "A".to_string();
    let cell = "covey".to_string();
    let nodes = vec!["10.0.0.1:7411".parse().unwrap(), "[2001:db8::1]:7411".parse().unwrap()];
    let node = NewNode {
        certificate: certificate.clone(),
        authority: authority.clone(),
        cell: cell.clone(),
        promise: Activation { cell: 1, index: 9 },
        members: nodes.clone(),
    };
    let principal = NewPrincipal {
        principal: Principal("ann".into()),
        role: Role::User,
        certificate: certificate.clone(),
        authority,
        cell,
        nodes,
    };
    let hint = Some("`covey token` on a member prints a new one".to_string());
    let refusal =
        Refusal { code: ErrorCode::Denied, message: "the token is used up".into(), hint, cause: None };
    vec![
        JoinResponse::Node(Box::new(node)),
        JoinResponse::Principal(Box::new(principal)),
        JoinResponse::Renewed { certificate, authority: None },
        JoinResponse::Refused(refusal),
        JoinResponse::Removed { proof: "30".into() },
    ]
}

fn questions() -> Vec<PeerRequest> {
    let authority = AuthorityKey { version: 1, key: "K".into(), certificate: "A".into() };
    vec![
        PeerRequest::Join(Box::new(wanted(JoinCredentials::Returning))),
        PeerRequest::Renew { public_key: key(), authority: None },
        PeerRequest::StoreAuthority(Box::new(authority)),
    ]
}

fn told() -> Vec<PeerResponse> {
    let joined = JoinResponse::Renewed { certificate: "C".into(), authority: None };
    vec![
        PeerResponse::Joined(Box::new(joined)),
        PeerResponse::Renewed { certificate: "C".into() },
        PeerResponse::Done,
    ]
}

#[test]
fn the_wire_is_as_it_was() {
    frozen("join", &[lines(joins()), lines(joined()), lines(questions()), lines(told())].concat());
}

#[test]
fn secrets_do_not_get_into_logs() {
    let shown = format!("{:?} {:?}", joins(), questions());
    assert!(!shown.contains(&"07".repeat(16)) && !shown.contains("\"K\""), "{shown}");
}
