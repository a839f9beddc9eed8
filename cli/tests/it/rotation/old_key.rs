//! Tests what the old key can do after a rotation, and what happens to a node that still trusts it.

use std::{
    fs,
    net::SocketAddr,
    path::Path,
    time::{Duration, SystemTime},
};

use agent_member::{
    dir::DataDir,
    identity::{Identity, IdentityHandle},
};
use api::{Call, PROTOCOL, Request, calls, rotation::RotateCall};
use gossip::{
    client,
    join::request_join,
    peer::Peer,
    tls::{Authority, ClientCredentials, Credentials, Key},
    token::Token,
    transport::{Event, StreamKind, Transport},
};
use ledger::Sealed;
use model::{
    error::ErrorCode,
    ids::{CellId, Principal, RequestId},
};
use nix::sys::signal::Signal;
use serde_json::json;
use wire::join::{JoinCredentials, JoinResponse};

use super::{NAMES, START_LONG, authority_of, findings, finish, restart, status, until_switched, user};
use crate::{
    access::{cell, done, until},
    cell::text,
};

/// A copy of what the voter n1 has on its disk.
fn steal(dir: &Path) -> IdentityHandle {
    let copy = DataDir::open(&dir.join("stolen")).unwrap();
    for file in ["identity.json", "authority.json"] {
        fs::copy(dir.join("n1").join(file), copy.join(file)).unwrap();
    }
    IdentityHandle::new(&copy, Identity::read(&copy).unwrap().unwrap()).unwrap()
}

/// Returns whether the stolen key decrypts the receiver's URL, as stored in the ledger file for this
/// authority.
fn opens_url(dir: &Path, authority: &CellId, stolen: &IdentityHandle) -> bool {
    let file = String::from_utf8_lossy(&fs::read(dir.join("n1/ledger.redb")).unwrap()).into_owned();
    let (_, rest) = file.split_once(&format!(r#""authority":"{}","text":""#, authority.0)).unwrap();
    let text = rest.split('"').next().unwrap().into();
    agent_member::secrets::open(stolen, &Sealed { authority: stolen.identity().cell, text }).is_ok()
}

/// Requests a rotation as the admin `ops`, with a certificate from the old authority. Returns the error.
async fn rotate_as_admin(old: &Authority, at: SocketAddr) -> String {
    let key = Key::generate().unwrap();
    let certificate = old.issue_principal(key.public(), &Principal("ops".into()), SystemTime::now()).unwrap();
    let me = ClientCredentials::new(&key.pem(), &certificate, old.certificate()).unwrap();
    let call = Call::from(calls::Rotate { step: RotateCall::Finish });
    let request = Request {
        protocol: PROTOCOL.into(),
        principal: None,
        id: RequestId("1".into()),
        call,
        confirmed: false,
    };
    let take = std::sync::Arc::new(|_| panic!("he has got a certificate of the new authority"));
    match client::send_to(at, &me, &request, Some(take)).await {
        Ok(mut replies) => replies.next().await.unwrap_err().to_string(),
        Err(why) => why.to_string(),
    }
}

#[testing::needs(root, tools)]
#[tokio::test(flavor = "multi_thread")]
async fn the_old_key_alone_is_worth_nothing_afterwards() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let (nodes, addresses) = cell(temp.path(), &["n1"]);
    let node = &nodes[0];
    let at = addresses[0].parse::<SocketAddr>().unwrap();
    let admin = user(dir, node, &addresses[0], "admin", "ops");
    let tokens = [&["token"][..], &["token", "--role", "admin", "--name", "ops"]];
    let [for_node, for_admin] =
        tokens.map(|args| done(node.command(args)).parse::<Token>().unwrap().secret().to_owned());
    fs::write(dir.join("alerts.toml"), "[[receiver]]\nname = 'hook'\nwebhook = 'http://127.0.0.1:1/s3cret'")
        .unwrap();
    done(node.command(&["alert", "set", dir.join("alerts.toml").to_str().unwrap()]));
    let stolen = steal(dir);
    let old = stolen.authority().unwrap();
    let key = Key::generate().unwrap();
    assert!(opens_url(dir, old.cell(), &stolen));
    let certificate = old.issue(key.public(), "thief", SystemTime::now()).unwrap();
    let forged = Credentials::new(&key.pem(), &certificate, old.certificate()).unwrap();
    let (thief, mut heard) = Transport::bind("127.0.0.1:0".parse().unwrap(), &forged).unwrap();
    let peer = Peer::new(stolen.identity().node, at, 0);
    let thiefs_address = thief.local_addr().unwrap().to_string();

    done(node.command(&START_LONG));
    until_switched(node);
    assert!(rotate_as_admin(&old, at).await.contains("this login of `ops` was ended"));
    let _open = thief.open(peer, StreamKind::PeerRequest).await.unwrap();
    done(admin.command(&["cell", "rotate", "--finish"]));
    let new = CellId(authority_of(&admin).as_str().unwrap().into());
    assert_ne!(new, *old.cell());

    // The open connection is closed and new ones are rejected, so the thief cannot send a removal or a ledger
    // either.
    assert!(until_refused(&thief, peer).await);
    assert!(rotate_as_admin(&old, at).await.contains("certificate"));
    assert!(!opens_url(dir, &new, &stolen));
    for whom in [
        JoinCredentials::Node { secret: for_node.clone(), name: "thief".into(), cell: None },
        JoinCredentials::Principal { secret: for_admin },
        JoinCredentials::Rejoining { secret: for_node },
        JoinCredentials::Returning,
    ] {
        let answer = request_join(at, &new, &key, whom).await.unwrap();
        assert!(matches!(&answer, JoinResponse::Refused(why) if why.code == ErrorCode::Denied), "{answer:?}");
    }
    // Neither a user nor the holder of a new token trusts the thief.
    let token = done(node.command(&["token"])).parse().unwrap();
    let victim = DataDir::open(&dir.join("victim")).unwrap();
    let joined = agent_member::join::join(
        &victim,
        std::slice::from_ref(&thiefs_address),
        &token,
        Some("n2"),
        None,
        |_| (),
    )
    .await;
    assert!(joined.unwrap_err().to_string().contains("as the token says"));
    let asked = text(&admin.command(&["jobs", "--node", &thiefs_address]).output().unwrap());
    assert!(asked.contains("a different certificate authority than your login"), "{asked}");
    let trusted = text(&node.covey(&["recover", "trust", &thiefs_address, &old.cell().0]));
    assert!(trusted.contains("has retired this authority"), "{trusted}");
    while let Ok(event) = heard.try_recv() {
        assert!(!matches!(event, Event::Request { .. } | Event::Joining { .. }), "{event:?}");
    }
}

/// Retries until the connection is closed, which takes a moment. The retries keep it from timing out on its
/// own.
async fn until_refused(thief: &Transport, peer: Peer) -> bool {
    let refused = async {
        while thief.open(peer, StreamKind::PeerRequest).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), refused).await.is_ok()
}

/// The node is a voter, and its certificate has expired.
#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn a_node_that_was_off_for_a_week_and_two_rotations_needs_a_token() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let (mut nodes, addresses) = cell(temp.path(), &NAMES);
    super::placer(&nodes[0]);
    let old = steal(dir).authority().unwrap();
    let old_token = done(nodes[0].command(&["token"]));
    nodes.remove(2).end(Signal::SIGKILL);
    let path = dir.join("n3/identity.json");
    let mut identity: Identity = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    let week_ago = SystemTime::now() - Duration::from_secs(8 * 24 * 3600);
    identity.certificate = old.issue(Key::from_pem(&identity.key).unwrap().public(), "n3", week_ago).unwrap();
    fs::write(&path, serde_json::to_vec(&identity).unwrap()).unwrap();
    let mut new = String::new();
    for node in &nodes {
        until("it has begun", || node.covey(&START_LONG).status.success());
        let ended = finish(node);
        assert_eq!(ended["missed"], json!(["n3"]));
        new = ended["authority"].as_str().unwrap().into();
    }

    let off = restart(dir, "n3");
    assert!(findings(&nodes[0]).contains(&"missed_rotation".into()));
    until("it says what is wrong", || findings(&off).contains(&"other_authority".into()));
    until("it does not recover the cell", || {
        text(&off.covey(&["recover"])).contains("uses a different certificate authority")
    });
    let trust = |with: &[&str]| text(&off.covey(&[&["recover", "trust", &addresses[0]], with].concat()));
    assert!(trust(&[&new]).contains("needs a new token"), "its own key is not enough");
    let repinned = old_token.replace(&old.cell().0, &new);
    assert!(trust(&["--token", &repinned]).contains("does not know this token"));
    let trusted = trust(&["--token", &done(nodes[0].command(&["token"]))]);
    assert!(trusted.contains("n3 trusts the new authority"), "{trusted}");
    off.together(&NAMES);
    until("it is a full voter again", || {
        status(&off)["missed"] == json!([]) && status(&off)["stage"] == "done"
    });
    assert!(dir.join("n3/authority.json").exists());
    assert_eq!(serde_json::from_slice::<Identity>(&fs::read(&path).unwrap()).unwrap().node, identity.node);
}
