//! Pins the formats that outlive a binary: the files of a copy, the control socket and the connection.
#![allow(clippy::unwrap_used)]

use std::{env, fs, io};

use mirror_core::{Baseline, Digest, Greeting, PairRequest, Request, Response, Stored};
use model::{
    ids::NodeId,
    mirror::{Epoch, Pair, PairChange, Position, Progress},
};
use serde::Serialize;

use crate::{
    frames::{self, Inbox},
    handshake::{Challenges, MAGIC, Side},
    mark,
    orders::{Call, End, Endpoint, Orders, Role, Status, Verification},
};

const TRACKED: Baseline = Baseline::Tracked { epoch: Epoch(7), serial: 2 };
const STORED: Stored = Stored { epoch: Epoch(7), consistent: true, baseline: Some(TRACKED) };
const PROGRESS: Progress = Progress {
    reached: Position { epoch: Epoch(7), writes: 9 },
    acknowledged: Position { epoch: Epoch(7), writes: 8 },
};

fn assert_golden(name: &str, lines: &[String]) {
    let path = format!("{}/tests/golden/{name}.txt", env!("CARGO_MANIFEST_DIR"));
    let text = lines.join("\n") + "\n";
    if env::var_os("UPDATE").is_some() {
        fs::write(&path, &text).unwrap();
    }
    assert_eq!(fs::read_to_string(path).unwrap(), text, "if the change is compatible, run with UPDATE=1");
}

fn json(values: &[impl Serialize]) -> Vec<String> {
    values.iter().map(|value| serde_json::to_string(value).unwrap()).collect()
}

#[test]
fn the_files_keep_their_format() {
    let states = [Stored::default(), STORED, Stored { baseline: Some(Baseline::Sealed(Epoch(7))), ..STORED }];
    let ends = [
        End::Stopped,
        End::Aborted,
        End::Deposed,
        End::Abandoned,
        End::DiskError("why".into()),
        End::Failed("why".into()),
    ];
    assert_golden(
        "files",
        &[json(&states), json(&ends), vec![hex::encode(mark::encode(Some(PROGRESS)).unwrap())]].concat(),
    );
}

#[test]
fn the_control_socket_keeps_its_format() {
    let pair = Pair::new(NodeId(1));
    let endpoint = Endpoint { address: "10.0.0.1:4000".parse().unwrap(), secret: [1; 32] };
    let status = Status {
        role: Role::Primary { pair },
        epoch: Epoch(7),
        consistent: true,
        stalled: false,
        bytes: 4096,
        request: Some(PairRequest { revision: 9, change: PairChange::MarkInSync }),
        endpoint: Some(endpoint),
        connected: true,
        awaits_primary: false,
        resync_percent: Some(50),
        verification: Some(Verification::Interrupted),
        problem: Some("why".into()),
    };
    let orders = Orders { pair, bytes: 4096, endpoint: Some((NodeId(2), endpoint)) };
    let lines = [
        json(&[
            Call::Status,
            Call::Update(orders),
            Call::Wait(status.clone()),
            Call::Verify { repair: true, in_background: false },
            Call::Stop,
            Call::Abort,
        ]),
        json(&[Ok(status), Err("why")]),
        json(&[Role::Secondary { address: endpoint.address.ip() }]),
        json(&[Verification::Running { percent: 5 }, Verification::Done { differing_blocks: 1 }]),
    ];
    assert_golden("control", &lines.concat());
}

#[test]
fn the_connection_keeps_its_format() {
    let challenges = Challenges { primary: [1; 32], secondary: [2; 32] };
    let mut lines = vec![hex::encode(MAGIC)];
    lines.extend([Side::Secondary, Side::Primary].map(|side| hex::encode(challenges.proof(&[3; 32], side))));
    for request in [
        Request::Hello { epoch: Epoch(7) },
        Request::Begin { baseline: TRACKED, bytes: 4096, resync: true },
        Request::Write { offset: 512, data: vec![1, 2, 3] },
        Request::Grow { bytes: 8192 },
        Request::Compare { first: 1, count: 2, digest: Digest::Hash([4; 32]) },
        Request::Ping,
        Request::Checkpoint,
        Request::Flush,
        Request::Seal,
        Request::FlushAt(PROGRESS),
    ] {
        let frame = frames::request_frame(request.clone()).unwrap().concat();
        assert_eq!(Inbox::new(&frame[..]).request().unwrap(), request);
        lines.push(format!("{} {request:?}", hex::encode(frame)));
    }
    for response in [
        Response::Welcome(Greeting { stored: STORED, progress: None }),
        Response::Welcome(Greeting { stored: STORED, progress: Some(PROGRESS) }),
        Response::Fenced,
        Response::Compared { differing: 5 },
        Response::Done,
        Response::Heartbeat,
        Response::Failed,
    ] {
        let frame = frames::response_frame(response).unwrap();
        assert_eq!(Inbox::new(&frame[..]).response().unwrap(), response);
        lines.push(format!("{} {response:?}", hex::encode(frame)));
    }
    assert_golden("connection", &lines);
}

#[test]
fn an_oversized_frame_is_rejected() {
    assert_eq!(Inbox::new(io::repeat(0xff)).request().unwrap_err().kind(), io::ErrorKind::InvalidData);
}
