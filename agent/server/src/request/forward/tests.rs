//! Scripted nodes over loopback, and a node that forwards a request to them.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::sync::{Arc, Mutex};

use agent_member::cell::{Acting, peers::Peers};
use api::{Call, JobName, PROTOCOL, Request, calls};
use gossip::{
    peer::{Members, Peer},
    tls::{Authority, Credentials, Key},
    transport::{Event, Transport},
};
use ledger::{Command, Entry};
use model::{
    error::ErrorCode,
    ids::{Activation, CellId, Principal, RequestId},
};
use raft::LedgerHandle;
use serde_json::json;
use tempfile::TempDir;
use tokio::sync::{mpsc, watch};
use wire::peer_request::ForwardTarget;

use super::*;

/// The reaction of a node to a forwarded request.
#[derive(Clone)]
enum Does {
    Answers(Encoded),
    Refuses(ErrorCode),
    /// The node is not the placer, and responds with the placer's id.
    Names(Option<NodeId>),
    /// Accepts the request, and does not answer.
    KeepsSilent,
    /// Accepts the request, and closes the stream.
    BreaksOff,
}

/// A scripted node.
struct Node {
    id: NodeId,
    peer: Peer,
    does: Arc<Mutex<Does>>,
    /// Ids of the received requests.
    came: mpsc::UnboundedReceiver<RequestId>,
    _transport: Transport,
}

impl Node {
    async fn asked(&mut self) -> RequestId {
        self.came.recv().await.unwrap()
    }

    fn now(&self, does: Does) {
        *self.does.lock().unwrap() = does;
    }
}

/// The node that receives the client's request, with the membership that it sees.
struct Scene {
    cell: Cell,
    members: watch::Sender<Members>,
    activations: u64,
    _temp: TempDir,
}

impl Scene {
    async fn new<const N: usize>(does: [Does; N]) -> (Scene, [Node; N]) {
        let made = Authority::create("home").unwrap();
        let authority = Authority::open(&made, "home").unwrap();
        let bind = |name: &str| {
            let key = Key::generate().unwrap();
            let certificate = authority.issue(key.public(), name, std::time::SystemTime::now()).unwrap();
            let me = Credentials::new(&key.pem(), &certificate, &made.certificate).unwrap();
            let (transport, events) = Transport::bind("127.0.0.1:0".parse().unwrap(), &me).unwrap();
            (me.subject.node, transport, events)
        };
        let nodes = does.map(|does| {
            let (id, transport, events) = bind("other");
            let does = Arc::new(Mutex::new(does));
            let (tell, came) = mpsc::unbounded_channel();
            tokio::spawn(play(events, does.clone(), tell));
            let peer = Peer::new(id, transport.local_addr().unwrap(), 1);
            Node { id, peer, does, came, _transport: transport }
        });
        let (me, transport, _) = bind("n1");
        let here = nodes.iter().map(|node| (node.id, node.peer)).collect();
        let (members, seen) = watch::channel(here);
        let temp = tempfile::tempdir().unwrap();
        let ledger = LedgerHandle::open(&temp.path().join("ledger.redb"), me).await.unwrap();
        let cell = Cell::new(Peers::new(me, transport, seen), ledger);
        (Scene { cell, members, activations: 0, _temp: temp }, nodes)
    }

    /// Announces `node` as the placer, with a newer activation than all before.
    fn acts(&mut self, node: NodeId) {
        self.activations += 1;
        self.cell.record_placer(Acting { node, activation: Activation { cell: 1, index: self.activations } });
    }

    /// Forwards the request in a task. This node is never the placer.
    fn insist(&self) -> tokio::task::JoinHandle<Result<Encoded, Refusal>> {
        let cell = self.cell.clone();
        tokio::spawn(async move {
            forward_with_retry(&cell, &stop(), || async { Err(ForwardError::NotPlacer(None)) }).await
        })
    }
}

async fn play(
    mut events: mpsc::Receiver<Event>,
    does: Arc<Mutex<Does>>,
    tell: mpsc::UnboundedSender<RequestId>,
) {
    let mut silent = Vec::new();
    while let Some(event) = events.recv().await {
        let Event::Stream { kind: StreamKind::Request, mut stream, .. } = event else { continue };
        let forwarded: ForwardedRequest = stream.read().await.unwrap().unwrap();
        assert_eq!(forwarded.to, ForwardTarget::Placer);
        let does = does.lock().unwrap().clone();
        let replies = match does {
            Does::Answers(document) => vec![document.into_reply(), Reply::End],
            Does::Refuses(code) => {
                let refusal = Refusal { code, message: "no".into(), hint: None, cause: None };
                vec![Reply::Error(refusal)]
            }
            Does::Names(placer) => vec![Reply::NotPlacer { placer }],
            Does::KeepsSilent => {
                silent.push(stream);
                let _ = tell.send(forwarded.request.id);
                continue;
            }
            Does::BreaksOff => Vec::new(),
        };
        for reply in replies {
            stream.write(&reply).await.unwrap();
        }
        let _ = tell.send(forwarded.request.id);
        tokio::spawn(stream.finish());
    }
}

fn stop() -> ForwardedRequest {
    let request = Request {
        protocol: PROTOCOL.into(),
        confirmed: false,
        principal: Some(Principal("ann".into())),
        id: RequestId("7".into()),
        call: Call::from(calls::Stop {
            job: JobName { owner: None, name: "web".into() },
            index: None,
            prune: false,
        }),
    };
    ForwardedRequest { request, to: ForwardTarget::Placer, images: None, task: None, run: None, rights: None }
}

fn done() -> Encoded {
    Encoded::received(json!({"changed": true}))
}

#[tokio::test]
async fn the_placer_decides() {
    let (mut scene, [mut a]) = Scene::new([Does::Answers(done())]).await;
    scene.acts(a.id);
    assert_eq!(scene.insist().await.unwrap().unwrap(), done());
    assert_eq!(a.asked().await.0, "7");

    a.now(Does::Refuses(ErrorCode::Conflict));
    assert_eq!(scene.insist().await.unwrap().unwrap_err().code, ErrorCode::Conflict);
    a.asked().await;
    // A refusal is a decision, so the request is not retried.
    assert!(a.came.try_recv().is_err());
}

#[tokio::test]
async fn a_placer_that_shows_itself_is_asked_at_once() {
    let (mut scene, [mut a, mut b]) = Scene::new([Does::KeepsSilent, Does::Answers(done())]).await;
    // No placer is known yet.
    let insisting = scene.insist();
    scene.acts(a.id);
    let first = a.asked().await;
    // The first placer does not answer and is not known to be dead. Another placer replaces it.
    scene.acts(b.id);
    assert_eq!(insisting.await.unwrap().unwrap(), done());
    // The request has the same id, so that it is applied once.
    assert_eq!(b.asked().await, first);
}

#[tokio::test]
async fn who_breaks_off_is_asked_again() {
    let (mut scene, [mut a]) = Scene::new([Does::BreaksOff]).await;
    scene.acts(a.id);
    let insisting = scene.insist();
    a.asked().await;
    a.now(Does::Refuses(ErrorCode::NoQuorum));
    // `no_quorum` is not a decision, so the request is retried.
    while a.asked().await.0.is_empty() {}
    a.now(Does::Answers(done()));
    assert_eq!(insisting.await.unwrap().unwrap(), done());
}

#[tokio::test]
async fn who_does_not_place_names_who_does() {
    let (mut scene, [mut a, mut b]) = Scene::new([Does::Names(None), Does::Answers(done())]).await;
    a.now(Does::Names(Some(b.id)));
    scene.acts(a.id);
    assert_eq!(scene.insist().await.unwrap().unwrap(), done());
    assert_eq!((a.asked().await.0, b.asked().await.0), ("7".into(), "7".into()));
    // A node without a known address cannot be reached.
    scene.members.send_replace(Members::new());
    b.now(Does::Refuses(ErrorCode::Unknown("gone".into())));
    assert!(matches!(
        forward_to(&scene.cell, NodeId(1), &stop()).await.map(drop),
        Err(ForwardError::Broken(why)) if why.contains("its address is unknown")
    ));
}

#[tokio::test]
async fn nodes_that_name_each_other_are_asked_with_pauses() {
    let (mut scene, [mut a, b]) = Scene::new([Does::Names(None), Does::Names(None)]).await;
    a.now(Does::Names(Some(b.id)));
    b.now(Does::Names(Some(a.id)));
    scene.acts(a.id);
    let begun = Instant::now();
    let insisting = scene.insist();
    for _ in 0..4 {
        a.asked().await;
    }
    assert!(begun.elapsed() >= 3 * RETRY_INTERVAL);
    b.now(Does::Answers(done()));
    assert_eq!(insisting.await.unwrap().unwrap(), done());
}

#[tokio::test]
async fn a_node_that_comes_to_lead_decides_itself() {
    let (mut scene, [a]) = Scene::new([Does::KeepsSilent]).await;
    scene.acts(a.id);
    let (tell, mut called) = mpsc::unbounded_channel();
    let cell = scene.cell.clone();
    let insisting = tokio::spawn(async move {
        let here = || async {
            let _ = tell.send(());
            Ok(done())
        };
        forward_with_retry(&cell, &stop(), here).await
    });
    let found = Command::CreateCell { cell: CellId("ab".repeat(32)), name: "home".into(), generation: 1 };
    scene.cell.ledger.initialize(vec![Entry::new(None, 0, found)]).await.unwrap();
    assert_eq!(insisting.await.unwrap().unwrap(), done());
    assert!(called.recv().await.is_some());
}

#[tokio::test]
async fn without_a_placer_it_is_said_what_to_do() {
    let (mut scene, [mut a]) = Scene::new([Does::Answers(done())]).await;
    let forwarded = stop();
    let insist = |scene: &Scene| {
        let cell = scene.cell.clone();
        let forwarded = forwarded.clone();
        async move {
            let nobody = || async { Err(ForwardError::NotPlacer(None)) };
            forward_with_retry_for(Duration::from_millis(300), &cell, &forwarded, nobody).await.unwrap_err()
        }
    };
    let refusal = insist(&scene).await;
    assert_eq!(refusal.code, ErrorCode::NoQuorum);
    assert!(refusal.message.contains("no placer is known"), "{refusal}");
    assert!(!refusal.message.contains("may still take effect"), "{refusal}");
    assert!(refusal.hint.unwrap().contains("repeat the command"));

    // On a busy machine, the handshake alone can take longer than the request waits.
    scene.acts(a.id);
    scene.insist().await.unwrap().unwrap();
    a.asked().await;
    a.now(Does::Refuses(ErrorCode::NoQuorum));
    let refusal = insist(&scene).await;
    a.asked().await;
    assert!(refusal.message.contains(&a.id.to_string()), "{refusal}");
    assert!(refusal.message.contains("may still take effect"), "{refusal}");
}

#[test]
fn the_smaller_side_of_a_cut_says_that_it_has_no_majority() {
    let nodes = |ids: &[u64]| ids.iter().map(|id| NodeId(*id)).collect::<BTreeSet<_>>();
    let said = |voters: &[u64], alive: &[u64]| {
        minority(&nodes(voters), &nodes(alive), |node| format!("n{}", node.0)).map(|refusal| refusal.message)
    };
    assert_eq!(said(&[1, 2, 3], &[1, 2, 9]), None);
    assert_eq!(said(&[], &[1]), None, "a node that does not know the voters yet");
    let message = said(&[1, 2, 3], &[1, 9]).unwrap();
    assert!(message.contains("no majority: 1 of 3 voters") && message.contains("not n2, n3"), "{message}");
    assert!(said(&[1, 2], &[1]).is_some());
}
