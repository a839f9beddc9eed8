//! The schema of the messages between nodes, generated from their types and compared with `golden/messages.schema.json`.
//!
//! It includes forwarded requests and ledger entries. Job documents, the documents in replies and the ledger's stored records
//! and rejections are opaque here, and have golden files of their own.

use std::{env, fs, path::Path};

use gossip::membership::StateSync;
use raft::{RaftCall, RaftReply};
use schemars::JsonSchema;
use serde_json::{Value, json};
use wire::{
    FromAgent, ToAgent, Welcome,
    join::{JoinRequest, JoinResponse},
    peer_request::{ForwardedRequest, PeerRequest, PeerResponse},
    standby::{FirstReport, Greeting},
};

use crate::schema_changes::{Changes, schema_of};

/// The types that nodes write to their streams.
#[derive(JsonSchema)]
#[allow(dead_code, reason = "only its schema is used")]
enum Message {
    ForwardedRequest(Box<ForwardedRequest>),
    Reply(Box<api::Reply>),
    PeerRequest(Box<PeerRequest>),
    PeerResponse(Box<PeerResponse>),
    Greeting(Box<Greeting>),
    Welcome(Box<Welcome>),
    FirstReport(Box<FirstReport>),
    ToAgent(Box<ToAgent>),
    FromAgent(Box<FromAgent>),
    JoinRequest(Box<JoinRequest>),
    JoinResponse(Box<JoinResponse>),
    StateSync(Box<StateSync>),
    RaftCall(Box<RaftCall>),
    RaftReply(Box<RaftReply>),
}

/// An agent of 2.1.0 refuses an unknown call, but ignores an unknown field, and would then do something else than it was asked to.
fn new_fields_of_calls(golden: &Value) -> Vec<String> {
    let calls = json!({"$defs": golden["$defs"], "$ref": "#/$defs/Call"});
    let added = Changes::between(&calls, &schema_of::<api::Call>()).new_fields;
    added
        .iter()
        .map(|path| format!("{path}: a cell of 2.1.0 ignores this field, so declare a new call"))
        .collect()
}

#[test]
fn messages_between_nodes_stay_compatible() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/messages.schema.json");
    let current = schema_of::<Message>();
    let is_updating = env::var_os("UPDATE").is_some();
    if path.exists() || !is_updating {
        let text = fs::read_to_string(&path).expect("UPDATE=1 creates the golden file");
        let golden: Value = serde_json::from_str(&text).unwrap();
        let Changes { mut breaking, compatible, .. } = Changes::between(&golden, &current);
        breaking.extend(new_fields_of_calls(&golden));
        assert!(
            breaking.is_empty(),
            "these changes break a rolling upgrade: {breaking:#?}\n\
             If no release has the old format, delete {} and run this test with UPDATE=1.",
            path.display()
        );
        assert!(
            is_updating || compatible.is_empty(),
            "record these compatible changes with UPDATE=1: {compatible:#?}"
        );
    }
    if is_updating {
        fs::write(&path, format!("{current:#}\n")).unwrap();
    }
}
