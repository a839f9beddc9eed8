//! Nodes join a single-node cell, over loopback and with real files. Tests which are admitted, and which
//! errors the others get.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, SystemTime},
};

use agent_member::{
    dir::DataDir,
    identity::{Identity, IdentityHandle},
    join::{self, JoinError, admit},
};
use gossip::{
    join::{answer, request_join},
    tls::{Authority, Key, NODE_CERTIFICATE_LIFETIME, Verify},
    token::Token,
    transport::{Event, Transport},
};
use ledger::{Answer, Command, Entry, Role};
use raft::LedgerHandle;
use tempfile::TempDir;
use wire::{
    PublicKey,
    join::{JoinCredentials, JoinResponse},
};

/// A node that holds the authority and leads, at an address.
struct Founder {
    _temp: TempDir,
    held: IdentityHandle,
    ledger: LedgerHandle,
    addr: SocketAddr,
    _transport: Transport,
}

fn entry(command: Command) -> Entry {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap();
    Entry::new(None, u64::try_from(now.as_millis()).unwrap(), command)
}

fn dir() -> (TempDir, DataDir) {
    let temp = tempfile::tempdir().unwrap();
    let dir = DataDir::open(temp.path()).unwrap();
    (temp, dir)
}

impl Founder {
    async fn new() -> Founder {
        let (temp, dir) = dir();
        let identity = Identity::open(&dir, Some("n1"), Some("home")).unwrap();
        let held = IdentityHandle::new(&dir, identity.clone()).unwrap();
        let ledger = LedgerHandle::open(&dir.join("ledger.redb"), identity.node).await.unwrap();
        let found = Command::CreateCell { cell: identity.cell.clone(), name: "home".into(), generation: 1 };
        let admitted = Command::Admit { node: identity.node, name: "n1".into() };
        ledger.initialize(vec![entry(found), entry(admitted)]).await.unwrap();
        let listen = "127.0.0.1:0".parse().unwrap();
        let (transport, mut events) = Transport::bind(listen, &identity.credentials().unwrap()).unwrap();
        let addr = transport.local_addr().unwrap();
        let serving = held.clone();
        let book = ledger.clone();
        tokio::spawn(async move {
            while let Some(event) = events.recv().await {
                let Event::Joining { stream, binding, .. } = event else { continue };
                let held = serving.clone();
                let ledger = book.clone();
                tokio::spawn(async move {
                    let decide = |wanted| async move {
                        let authority = held.authority();
                        let members = vec!["10.0.0.9:7411".parse().unwrap()];
                        admit(&ledger, authority.as_deref(), &wanted, members, SystemTime::now())
                            .await
                            .unwrap_or_else(JoinResponse::Refused)
                    };
                    answer(stream, binding, decide).await
                });
            }
        });
        Founder { _temp: temp, held, ledger, addr, _transport: transport }
    }

    /// Creates a token for a role that can be used `uses` times.
    async fn token(&self, role: Role, name: Option<&str>, uses: u32) -> Token {
        let mut secret = [0; 16];
        ring::rand::SecureRandom::fill(&ring::rand::SystemRandom::new(), &mut secret).unwrap();
        let token = Token::new(self.held.identity().cell, secret);
        let hash = Token::hash(token.secret());
        let made = Command::Token { hash, role, name: name.map(Into::into), uses, ttl_ms: 60_000 };
        self.propose(made).await;
        token
    }

    async fn propose(&self, command: Command) {
        let answer = self.ledger.propose(&entry(command)).await.unwrap();
        assert!(matches!(answer, Answer::Done { .. }), "{answer:?}");
    }

    fn at(&self) -> Vec<String> {
        vec![self.addr.to_string()]
    }

    fn authority(&self) -> Arc<Authority> {
        self.held.authority().unwrap()
    }
}

async fn enter(dir: &DataDir, at: &[String], token: &Token, name: &str) -> Result<Identity, JoinError> {
    join::join(dir, at, token, Some(name), None, |_| {}).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_lets_a_node_in() {
    let founder = Founder::new().await;
    let token = founder.token(Role::Node, None, 1).await;
    let (_temp, dir) = dir();
    let node = enter(&dir, &founder.at(), &token, "n2").await.unwrap();
    let state = founder.ledger.state();
    assert_eq!(state.roster[&node.node].name, "n2");
    assert_eq!(node.admitted, Some(state.activation));
    assert_eq!((node.cell_name.as_str(), &node.cell), ("home", &founder.held.identity().cell));
    assert_eq!(node.members, [founder.addr, "10.0.0.9:7411".parse().unwrap()]);
    // The node can prove its identity, but does not hold the authority.
    assert_eq!(node.credentials().unwrap().subject.node, node.node);
    assert_eq!(Identity::open(&dir, None, Some("home")).unwrap(), node);
    assert!(node.authority(&dir).unwrap().is_none());
}

/// The ledger admitted the node, but the response was lost or the node's disk was full.
#[tokio::test(flavor = "multi_thread")]
async fn a_join_that_was_cut_short_is_repeated_as_the_same_node() {
    let founder = Founder::new().await;
    let token = founder.token(Role::Node, None, 1).await;
    let (_temp, dir) = dir();
    let key = Identity::joining_key(&dir).unwrap();
    let whom = JoinCredentials::Node { secret: token.secret().into(), name: "n2".into(), cell: None };
    let lost = request_join(founder.addr, &token.cell, &key, whom).await.unwrap();
    assert!(matches!(lost, JoinResponse::Node(_)), "{lost:?}");
    let node = enter(&dir, &founder.at(), &token, "n2").await.unwrap();
    assert_eq!(node.node, key.node());
    assert_eq!(founder.ledger.state().roster.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn whoever_may_not_in_is_told_why_and_leaves_no_trace() {
    let founder = Founder::new().await;
    let good = founder.token(Role::Node, None, 1).await;
    let (_temp, dir) = dir();
    let refused = async |token: &Token, name: &str, cell: Option<&str>| {
        let error = join::join(&dir, &founder.at(), token, Some(name), cell, |_| {}).await.unwrap_err();
        assert!(!dir.join("identity.json").exists());
        error.to_string()
    };
    let says = |text: String, words: &[&str]| assert!(words.iter().all(|w| text.contains(w)), "{text}");
    let unknown = Token::new(good.cell.clone(), [1; 16]);
    let applied = founder.ledger.state().applied;
    says(refused(&unknown, "n2", None).await, &["does not know this token", "`covey cell token`"]);
    let login = JoinCredentials::Principal { secret: unknown.secret().into() };
    let answer = request_join(founder.addr, &good.cell, &Key::generate().unwrap(), login).await.unwrap();
    says(format!("{answer:?}"), &["does not know this token", "covey user add"]);
    assert_eq!(founder.ledger.state().applied, applied, "a stranger has written to the ledger");
    says(refused(&good, "n1", None).await, &["name `n1` belongs to", "--name"]);
    says(refused(&good, "n2", Some("lab")).await, &["the cell `home`, not `lab`", "--cell"]);
    says(refused(&good, "9x", None).await, &["cannot be a node's name"]);
    let user = founder.token(Role::User, Some("ann"), 1).await;
    says(refused(&user, "n2", None).await, &["for `covey login`"]);
    let foreign = Token::new(Founder::new().await.held.identity().cell, [1; 16]);
    says(refused(&foreign, "n2", None).await, &["belongs to another cell", "same cell"]);
    // None of these attempts has consumed the valid token. A successful join does.
    enter(&dir, &founder.at(), &good, "n2").await.unwrap();
    let (_temp, other) = self::dir();
    let error = enter(&other, &founder.at(), &good, "n3").await.unwrap_err().to_string();
    says(error, &["used up", "`covey cell token`"]);
    assert_eq!(founder.ledger.state().roster.len(), 2);
    assert!(matches!(enter(&other, &[], &good, "n3").await, Err(JoinError::NoAddress)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_clock_is_before_the_certificates_of_the_cell_is_told_to_set_it() {
    let founder = Founder::new().await;
    let token = founder.token(Role::Node, None, 1).await;
    let key = Key::from_pem(&founder.held.identity().key).unwrap();
    let tomorrow = SystemTime::now() + Duration::from_secs(86_400);
    let certificate = founder.authority().issue(key.public(), "n1", tomorrow).unwrap();
    let credentials = founder.held.store_certificate(certificate).unwrap();
    let (member, _events) = Transport::bind("127.0.0.1:0".parse().unwrap(), &credentials).unwrap();
    let (_temp, dir) = dir();
    let error = enter(&dir, &[member.local_addr().unwrap().to_string()], &token, "n2").await.unwrap_err();
    assert!(matches!(error, JoinError::Clock { .. }) && error.to_string().contains("timedatectl"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_that_is_not_there_is_passed_over() {
    let founder = Founder::new().await;
    let token = founder.token(Role::Node, None, 1).await;
    let (_temp, dir) = dir();
    let at = [vec!["not an address".to_string()], founder.at()].concat();
    enter(&dir, &at, &token, "n2").await.unwrap();
}

/// While the cell has no quorum, a joining node waits and reports why. It is admitted once there is a quorum.
#[tokio::test(flavor = "multi_thread")]
async fn without_a_majority_a_newcomer_waits() {
    let founder = Founder::new().await;
    let token = founder.token(Role::Node, None, 1).await;
    let key = founder.held.authority_key().unwrap().unwrap();
    founder.held.drop_authority().unwrap();
    let (_temp, dir) = dir();
    let mut told = Vec::new();
    let setback = |why: &str| {
        told.push(why.to_string());
        founder.held.keep_authority(&key).unwrap();
    };
    join::join(&dir, &founder.at(), &token, Some("n2"), None, setback).await.unwrap();
    assert!(told.len() == 1 && told[0].contains("cannot commit changes now"), "{told:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_whose_certificate_expired_comes_back() {
    let founder = Founder::new().await;
    let token = founder.token(Role::Node, None, 1).await;
    let (_temp, dir) = dir();
    let node = enter(&dir, &founder.at(), &token, "n2").await.unwrap();
    let key = Key::from_pem(&node.key).unwrap();
    let long_ago = SystemTime::now() - NODE_CERTIFICATE_LIFETIME * 3;
    let old = founder.authority().issue(key.public(), "n2", long_ago).unwrap();
    let held = IdentityHandle::new(&dir, node.clone()).unwrap();
    let credentials = held.store_certificate(old).unwrap();
    assert!(credentials.validity().unwrap().1 < SystemTime::now());
    let (renewed, _) = join::come_back(&held.identity(), &founder.at()).await.unwrap();
    let (from, until) = held.store_certificate(renewed).unwrap().validity().unwrap();
    assert!(from < SystemTime::now() && until > SystemTime::now() + NODE_CERTIFICATE_LIFETIME / 2);
    // Also by a token, as anybody else, under its own name and id; this one may be used up by others.
    let again = founder.token(Role::Node, None, 1).await;
    let whom = JoinCredentials::Node { secret: again.secret().into(), name: "n2".into(), cell: None };
    let joined = request_join(founder.addr, &again.cell, &key, whom).await.unwrap();
    assert!(matches!(joined, JoinResponse::Node(ref new) if Some(new.promise) == node.admitted));
    // A removed node cannot return by any means.
    founder.propose(Command::Remove { node: node.node, proof: None }).await;
    let error = join::come_back(&held.identity(), &founder.at()).await.unwrap_err();
    let JoinError::Removed { proof } = error else { panic!("{error}") };
    assert!(!held.store_removal_proof("00").unwrap() && held.store_removal_proof(&proof).unwrap());
    assert!(!held.store_removal_proof(&proof).unwrap(), "it is known");
    assert_eq!(Identity::read(&dir).unwrap().unwrap().removed, Some(proof));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_nodes_of_the_roster_are_renewed_and_by_the_name_they_have_there() {
    let founder = Founder::new().await;
    let renew =
        |key: &PublicKey| join::renew(&founder.ledger.state(), &founder.authority(), key, SystemTime::now());
    let stranger = Key::generate().unwrap();
    let refusal = renew(stranger.public()).unwrap_err();
    assert!(refusal.message.contains("has no node") && refusal.hint.is_some(), "{refusal:?}");
    founder.propose(Command::Admit { node: stranger.node(), name: "n2".into() }).await;
    assert!(renew(stranger.public()).is_ok());
}

/// Finding two keys with the same id would take too long, so the member with the stranger's id gets the hash
/// of another key.
#[tokio::test(flavor = "multi_thread")]
async fn another_key_with_the_id_of_a_member_gets_no_certificate() {
    let founder = Founder::new().await;
    let [member, stranger] = [(); 2].map(|()| Key::generate().unwrap());
    let node = stranger.node();
    founder.propose(Command::Admit { node, name: "n2".into() }).await;
    // The first key stays.
    for key in [&member, &stranger] {
        let key_hash = Some(key.public().hash());
        founder.propose(Command::Address { node, addr: "127.0.0.1:7411".into(), key_hash }).await;
    }
    let token = founder.token(Role::Node, None, 2).await;
    let secret = || token.secret().to_owned();
    for credentials in [
        JoinCredentials::Returning,
        JoinCredentials::Rejoining { secret: secret() },
        JoinCredentials::Node { secret: secret(), name: "n3".into(), cell: None },
    ] {
        let answer = request_join(founder.addr, &token.cell, &stranger, credentials).await.unwrap();
        let JoinResponse::Refused(refusal) = answer else { panic!("{answer:?}") };
        assert_eq!(refusal.message, format!("the node {node} has another key"));
    }
    assert_eq!(founder.ledger.state().roster[&node].name, "n2");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_makes_a_user() {
    let founder = Founder::new().await;
    let token = founder.token(Role::User, Some("ann"), 1).await;
    let key = Key::generate().unwrap();
    let whom = || JoinCredentials::Principal { secret: token.secret().into() };
    for _ in 0..2 {
        let joined = request_join(founder.addr, &token.cell, &key, whom()).await.unwrap();
        let JoinResponse::Principal(new) = joined else { panic!("{joined:?}") };
        assert_eq!((new.principal.0.as_str(), new.role, new.cell.as_str()), ("ann", Role::User, "home"));
    }
    let other = Key::generate().unwrap();
    let joined = request_join(founder.addr, &token.cell, &other, whom()).await.unwrap();
    assert!(
        matches!(&joined, JoinResponse::Refused(refusal) if refusal.message.contains("used up")),
        "{joined:?}"
    );
    let nodes = founder.token(Role::Node, None, 1).await;
    let whom = JoinCredentials::Principal { secret: nodes.secret().into() };
    let joined = request_join(founder.addr, &nodes.cell, &other, whom).await.unwrap();
    assert!(
        matches!(&joined, JoinResponse::Refused(refusal) if refusal.message.contains("token is for nodes")),
        "{joined:?}"
    );
}

/// The rate limit allows each address a burst of ten attempts.
#[tokio::test(flavor = "multi_thread")]
async fn who_knocks_too_often_waits_and_gets_in() {
    let founder = Founder::new().await;
    let token = founder.token(Role::Node, None, 1).await;
    let stranger = Key::generate().unwrap();
    let mut refused = 0;
    while refused == 0 {
        let whom = JoinCredentials::Principal { secret: "no".into() };
        refused += usize::from(request_join(founder.addr, &token.cell, &stranger, whom).await.is_err());
    }
    let (_temp, dir) = dir();
    let mut told = Vec::new();
    let at = founder.at();
    let joined = join::join(&dir, &at, &token, Some("n2"), None, |why| told.push(why.to_string()));
    let joined = tokio::time::timeout(Duration::from_secs(60), joined).await.unwrap();
    assert!(joined.is_ok(), "{joined:?}");
    assert!(told.iter().all(|why| why.contains("again in")), "{told:?}");
}
