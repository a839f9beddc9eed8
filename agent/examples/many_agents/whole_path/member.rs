//! Makes a simulated node a member of a real cell.

use std::{
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use agent_member::cell::peers::Peers;
use futures_util::{StreamExt, stream};
use gossip::{
    join::request_join,
    membership::StateSync,
    peer::Peer,
    tls::{Credentials, Key},
    transport::{Event, Stream, StreamKind, Transport},
};
use model::{
    error::{ErrorCode, Refusal},
    ids::NodeId,
};
use tokio::{
    runtime::Handle,
    sync::{mpsc, watch},
    time::sleep,
};
use wire::{
    images::{ImageRequest, ImageResponse},
    join::{CertificateRequest, JoinCredentials, JoinResponse},
    observe::history::{Batch, Position},
    peer_request::{PeerRequest, PeerResponse, Pong, ask},
};

use super::{
    probes::Responder,
    voters::{NODE_NETWORK, Voters},
};
use crate::{
    Members, NODE_CORES,
    node::{self, Node},
};

/// Only the simulated nodes have this label. The jobs require it, which keeps their tasks off the voters.
pub(super) const LABEL: &str = "simulated";
const PORT: u16 = 7411;
const CONCURRENT_JOINS: usize = 16;

pub(super) struct Member {
    pub(super) node: Node,
    peers: Peers,
    /// Keeps the list of members in `peers` open.
    _voters: watch::Sender<Members>,
}

/// Adds `count` nodes to the cell. The voters limit the rate of joins from one address, so only the first node contacts a voter.
/// It forwards the other nodes' requests to the placer, as any member would.
pub(super) async fn join_all(voters: &Voters, threads: &[Handle], count: usize) -> Vec<Member> {
    let token = voters.token(count);
    let peers = voters.peers();
    let placer = peers[&voters.placer()];
    let credentials = |number: usize| JoinCredentials::Node {
        secret: token.secret().into(),
        name: format!("node{number}"),
        cell: None,
    };
    let start = async |number: usize, key: Key, response: JoinResponse| {
        let JoinResponse::Node(new) = response else { panic!("a node was not admitted: {response:?}") };
        let me = Credentials::new(&key.pem(), &new.certificate, &new.authority).unwrap();
        threads[number % threads.len()].spawn(Member::start(me, number, peers.clone())).await.unwrap()
    };
    let key = Key::generate().unwrap();
    let response = request_join(placer.addr, &token.cell, &key, credentials(0)).await.unwrap();
    let first = start(0, key, response).await;
    let join = async |number: usize| {
        let key = Key::generate().unwrap();
        let request =
            CertificateRequest { public_key: key.public().clone(), credentials: credentials(number) };
        start(number, key, first.forward_join(request).await).await
    };
    let mut members: Vec<Member> =
        stream::iter(1..count).map(&join).buffer_unordered(CONCURRENT_JOINS).collect().await;
    members.push(first);
    members
}

impl Member {
    async fn start(me: Credentials, number: usize, voters: Members) -> Member {
        let id = me.subject.node;
        let ip = Ipv4Addr::from_bits(NODE_NETWORK.to_bits() + 1 + number as u32);
        let addr = SocketAddr::from((ip, PORT));
        let node = Node::new(id, NODE_CORES);
        node.with_model(|model| {
            let info = &mut model.info;
            info.name.clone_from(&me.subject.name);
            info.addr = addr.to_string();
            info.version = env!("CARGO_PKG_VERSION").into();
            info.labels.insert(LABEL.into(), "yes".into());
            info.network.mesh_key = format!("{:016x}", id.0).repeat(4);
            info.network.addresses.push(ip);
        });
        let (transport, events) = Transport::bind(addr, &me).unwrap();
        let responder = Responder::new(transport.clone(), Peer::new(id, addr, 1));
        let voters = watch::Sender::new(voters);
        let peers = Peers::new(id, transport, voters.subscribe());
        let (sessions, opened) = mpsc::channel(4);
        node::connect(node.clone(), peers.clone(), opened).await;
        voters.borrow().values().for_each(|voter| responder.announce(*voter));
        tokio::spawn(serve(events, responder, sessions));
        Member { node, peers, _voters: voters }
    }

    pub(super) fn id(&self) -> NodeId {
        self.peers.me()
    }

    /// The index of the last entry that a voter has applied.
    pub(super) async fn ledger_index(&self, voter: NodeId) -> u64 {
        let pong = self.peers.ask(voter, &ask::Ping).await.expect("the voter responds to a ping");
        pong.applied.expect("a voter has a ledger")
    }

    /// Sends a join request to the placer. Retries, because the placer can change on a busy machine.
    async fn forward_join(&self, request: CertificateRequest) -> JoinResponse {
        let request = ask::Join(Box::new(request));
        for _ in 0..super::TIMEOUT.as_secs() {
            for voter in self.peers.members().keys() {
                if let Ok(response) = self.peers.ask(*voter, &request).await
                    && !matches!(&*response, JoinResponse::Refused(why) if why.code == ErrorCode::NoQuorum)
                {
                    return *response;
                }
            }
            sleep(Duration::from_secs(1)).await;
        }
        panic!("timed out waiting for a placer that admits a node");
    }
}

/// Handles what the voters send, and passes sessions on to the node.
async fn serve(mut events: mpsc::Receiver<Event>, mut responder: Responder, sessions: mpsc::Sender<Event>) {
    while let Some(event) = events.recv().await {
        match event {
            Event::Datagram { bytes, .. } => responder.handle(&bytes),
            Event::Stream { kind: StreamKind::Session, .. } => sessions.send(event).await.unwrap(),
            Event::Stream { kind, stream, .. } => drop(tokio::spawn(respond(kind, stream))),
            _ => {}
        }
    }
}

async fn respond(kind: StreamKind, mut stream: Stream) -> Option<()> {
    if kind == StreamKind::StateSync {
        // In a settled cell, all nodes know the same members.
        stream.read::<StateSync>().await.ok()?;
        stream.write(&StateSync::Same).await.ok()?;
    } else {
        let request = stream.read().await.ok()??;
        stream.write(&response_to(request)).await.ok()?;
    }
    stream.finish().await;
    Some(())
}

fn response_to(request: PeerRequest) -> PeerResponse {
    match request {
        PeerRequest::Ping => {
            PeerResponse::Pong(Pong { applied: None, wall_ms: host::clock::now().wall_ms, cell_ms: None })
        }
        PeerRequest::StoreHistory(batch) => PeerResponse::HistoryStored(end_of(&batch)),
        PeerRequest::Image(ImageRequest::Names { .. }) => {
            PeerResponse::Image(ImageResponse::Names { names: Vec::new() })
        }
        // This includes the authority's key, without which the node does not become a voter.
        _ => PeerResponse::Refused(Refusal::new(ErrorCode::Invalid, "the node is simulated", None)),
    }
}

fn end_of(batch: &Batch) -> Position {
    Position {
        minute: batch.minutes.last().map_or(batch.after.minute, |minute| minute.seq),
        event: batch.events.last().map_or(batch.after.event, |event| event.seq),
    }
}
