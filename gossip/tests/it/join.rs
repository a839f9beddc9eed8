//! A new client and a member on loopback: which requests are forwarded, and which are refused directly.

use std::{net::SocketAddr, time::Duration};

use api::PROTOCOL;
use gossip::{
    frame::FrameError,
    join::{self, RequestJoinError},
    tls::{Binding, Key},
    transport::{self, ConnectError, Event, IgnoredInvitation, Invitation, JoinError, Stream, Transport},
};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use wire::join::{CertificateRequest, JoinCredentials, JoinRequest, JoinResponse, MAX_REQUEST_BYTES};

use crate::cell::Cell;

/// A member that records its requests and renews certificates.
struct Member {
    addr: SocketAddr,
    asked: mpsc::UnboundedReceiver<CertificateRequest>,
    ended: mpsc::UnboundedReceiver<Result<(), FrameError>>,
    transport: Transport,
}

impl Member {
    fn new(cell: &Cell) -> Member {
        let (transport, mut events) =
            Transport::bind("127.0.0.1:0".parse().unwrap(), &cell.node("n1")).unwrap();
        let (tell, asked) = mpsc::unbounded_channel();
        let (end, ended) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            while let Some(event) = events.recv().await {
                let Event::Joining { stream, binding, .. } = event else { continue };
                let tell = tell.clone();
                let end = end.clone();
                tokio::spawn(async move {
                    let decide = |wanted: CertificateRequest| async move {
                        tell.send(wanted).unwrap();
                        JoinResponse::Renewed { certificate: "C".into(), authority: None }
                    };
                    end.send(join::answer(stream, binding, decide).await).unwrap();
                });
            }
        });
        Member { addr: transport.local_addr().unwrap(), asked, ended, transport }
    }

    /// Asserts that no request was forwarded.
    fn kept_it(&mut self) {
        assert!(self.asked.try_recv().is_err());
    }
}

fn secret() -> JoinCredentials {
    JoinCredentials::Principal { secret: "s".into() }
}

#[tokio::test]
async fn what_a_stranger_wants_is_passed_on_and_answered() {
    let cell = Cell::new("covey");
    let mut member = Member::new(&cell);
    let key = Key::generate().unwrap();
    let joined = join::request_join(member.addr, &cell.id(), &key, secret()).await.unwrap();
    assert_eq!(joined, JoinResponse::Renewed { certificate: "C".into(), authority: None });
    let wanted = member.asked.recv().await.unwrap();
    assert_eq!(wanted, CertificateRequest { public_key: key.public().clone(), credentials: secret() });
    assert!(!format!("{wanted:?}").contains("\"s\""));
    assert!(member.ended.recv().await.unwrap().is_ok());
}

#[tokio::test]
async fn a_cell_that_the_token_is_not_of_learns_nothing() {
    let mut member = Member::new(&Cell::new("covey"));
    let error =
        join::request_join(member.addr, &Cell::new("covey").id(), &Key::generate().unwrap(), secret()).await;
    let error = error.unwrap_err();
    assert!(
        matches!(&error, RequestJoinError::Connect(JoinError::Connect(ConnectError::Subject { .. }))),
        "{error:?}"
    );
    let text = error.to_string();
    assert!(text.contains(&member.addr.to_string()) && text.contains("belongs to another cell"), "{text}");
    member.kept_it();
}

#[tokio::test]
async fn a_waiting_machine_ignores_another_cell_and_joins_through_the_member_that_invites_it() {
    let cell = Cell::new("covey");
    let id = cell.id();
    let mut member = Member::new(&cell);
    let mut stranger = Member::new(&Cell::new("covey"));
    // No other test uses this address, and the kernel never allocates this port.
    let [_, a, b, c] = std::process::id().to_be_bytes();
    let listen = SocketAddr::from(([127, 128 + a, b, c], 17_474));
    let has_ignored = std::cell::Cell::new(false);
    let report = |ignored: IgnoredInvitation| {
        if matches!(ignored, IgnoredInvitation::OtherCell { .. }) {
            has_ignored.set(true);
        }
    };
    let invite = async {
        loop {
            let sender = if has_ignored.get() { &member } else { &stranger };
            sender.transport.invite(listen).unwrap();
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let invitation = tokio::select! {
        received = Invitation::receive(listen, &id, report) => received.unwrap(),
        _ = invite => unreachable!(),
    };
    assert_eq!(invitation.from, member.addr);
    assert_eq!(invitation.to, listen);

    let key = Key::generate().unwrap();
    join::request_join_from(Some(&invitation), invitation.from, &id, &key, secret()).await.unwrap();
    assert_eq!(member.asked.recv().await.unwrap().credentials, secret());
    stranger.kept_it();
    invitation.release_port().await;
    std::net::UdpSocket::bind(listen).unwrap();
}

#[tokio::test]
async fn nobody_there_is_said() {
    let closed = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let cell = Cell::new("covey").id();
    let error =
        join::request_join(closed.local_addr().unwrap(), &cell, &Key::generate().unwrap(), secret()).await;
    let text = error.unwrap_err().to_string();
    assert!(text.contains("does not answer"), "{text}");
}

/// A client that sends arbitrary bytes.
async fn say(member: &Member, cell: &Cell, message: impl FnOnce(&Binding) -> Value) -> JoinResponse {
    let (mut stream, binding) = transport::join(None, member.addr, &cell.id()).await.unwrap();
    stream.write(&message(&binding)).await.unwrap();
    stream.read().await.unwrap().unwrap()
}

fn refused(joined: JoinResponse, word: &str) {
    let JoinResponse::Refused(refusal) = joined else { panic!("{joined:?}") };
    assert!(refusal.message.contains(word), "{refusal:?}");
}

#[tokio::test]
async fn a_proof_is_of_the_own_key_and_of_this_connection() {
    let cell = Cell::new("covey");
    let mut member = Member::new(&cell);
    let mine = Key::generate().unwrap();
    let other = Key::generate().unwrap();
    let join = |proof: String| JoinRequest {
        protocol: PROTOCOL.into(),
        version: "0.1.0".into(),
        proof,
        request: CertificateRequest {
            public_key: mine.public().clone(),
            credentials: JoinCredentials::Returning,
        },
        time_ms: None,
    };
    let value = |proof: String| serde_json::to_value(join(proof)).unwrap();
    refused(say(&member, &cell, |here| value(other.prove(here).unwrap())).await, "holds the key");
    // A proof from another connection.
    let mut replayed = None;
    say(&member, &cell, |here| replayed.insert(value(mine.prove(here).unwrap())).clone()).await;
    member.asked.recv().await.unwrap();
    refused(say(&member, &cell, |_| replayed.unwrap()).await, "holds the key");
    member.kept_it();
}

#[tokio::test]
async fn a_node_whose_clock_is_a_day_off_is_refused_before_its_token_is_used() {
    let cell = Cell::new("covey");
    let mut member = Member::new(&cell);
    let key = Key::generate().unwrap();
    let now_ms = u64::try_from(std::time::UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap();
    for (time_ms, says) in
        [(now_ms + 86_400_000, "24.0 hours ahead"), (now_ms - 86_400_000, "24.0 hours behind")]
    {
        let credentials = JoinCredentials::Node { secret: "07".repeat(16), name: "n2".into(), cell: None };
        let join = |proof| JoinRequest {
            protocol: PROTOCOL.into(),
            version: "0.1.0".into(),
            proof,
            request: CertificateRequest { public_key: key.public().clone(), credentials },
            time_ms: Some(time_ms),
        };
        let message = |here: &_| serde_json::to_value(join(key.prove(here).unwrap())).unwrap();
        refused(say(&member, &cell, message).await, says);
    }
    member.kept_it();
}

#[tokio::test]
async fn another_version_is_told_which_one_is_spoken() {
    let cell = Cell::new("covey");
    let mut member = Member::new(&cell);
    for (protocol, version) in [("covey/1", "1.0.0"), ("covey/9", "9.0.0")] {
        let other = json!({"protocol": protocol, "version": version, "proof": 7, "door": "front"});
        let joined = say(&member, &cell, |_| other).await;
        refused(joined.clone(), "uses covey/2");
        refused(joined, &format!("{protocol} (covey {version})"));
    }
    let key = Key::generate().unwrap();
    let unknown = |here: &Binding| {
        let request = json!({"public_key": key.public(), "credentials": {"alien": {}}});
        json!({"protocol": PROTOCOL, "version": "1", "proof": key.prove(here).unwrap(), "request": request})
    };
    refused(say(&member, &cell, unknown).await, "invalid request to join: unknown variant `alien`");
    member.kept_it();
}

#[tokio::test]
async fn nonsense_is_answered_or_dropped_and_harms_nobody() {
    let cell = Cell::new("covey");
    let mut member = Member::new(&cell);
    let begin = async |bytes: &[u8]| -> Stream {
        let (mut stream, _) = transport::join(None, member.addr, &cell.id()).await.unwrap();
        stream.outgoing.write_all(bytes).await.unwrap();
        stream
    };
    // Too long, and invalid JSON: both are reported.
    let long = u32::try_from(MAX_REQUEST_BYTES + 1).unwrap().to_be_bytes();
    for (bytes, word) in [(&long[..], "too long"), (b"\0\0\0\x02{{", "invalid message")] {
        let mut stream = begin(bytes).await;
        refused(stream.read().await.unwrap().unwrap(), word);
        assert!(member.ended.recv().await.unwrap().is_ok());
    }
    // Truncated, and empty.
    for bytes in [&b"\0\0\0\x20{"[..], b""] {
        let mut stream = begin(bytes).await;
        stream.outgoing.finish().unwrap();
        assert!(matches!(stream.read::<JoinResponse>().await, Ok(None) | Err(FrameError::Broken(_))));
        member.ended.recv().await.unwrap().ok();
    }
    member.kept_it();
    join::request_join(member.addr, &cell.id(), &Key::generate().unwrap(), secret()).await.unwrap();
}
