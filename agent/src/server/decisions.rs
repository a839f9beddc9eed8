//! `covey replay --save`: a node sends its record of decisions.

use std::{fs, io};

use base64::{Engine, engine::general_purpose::STANDARD};
use placement::ledger::Refusal;
use serde_json::json;
use wire::{
    documents::replay::RecordPart,
    peer_request::{ForwardTarget, ForwardedRequest},
};

use super::{
    Answered, Context, Out, Services, blocking,
    forward::{ForwardError, pass},
    member,
};
use crate::decisions::{file::intact_bytes, segments_between};

const MAX_PART_BYTES: usize = 1 << 20;

/// The first and the last time that is asked for, in milliseconds since 1970.
type Times = (Option<u64>, Option<u64>);

/// Answers for a client of this node.
pub(super) async fn of_node(cx: &Context<'_>, name: &str, times: Times, out: &mut Out) -> Answered {
    let node = member::find(&cx.ledger(), name)?;
    if node == cx.cell.me() {
        return here(cx.services, times, out).await;
    }
    let failed = |error| match error {
        ForwardError::Refused(refusal) => refusal,
        other => Refusal::new("no_quorum", format_args!("{name} does not send its record: {other}"), None),
    };
    let question = ForwardedRequest { to: ForwardTarget::Node, ..cx.forwarded.clone() };
    let mut answer = pass(cx.cell, node, &question).await.map_err(failed)?;
    while let Some(part) = answer.next().await.map_err(failed)? {
        out.send(&part).await?;
    }
    Ok(())
}

pub(super) async fn here(services: &Services, (since_ms, until_ms): Times, out: &mut Out) -> Answered {
    let directory = services.recorder.flushed().await;
    let mut offset = 0;
    for segment in
        blocking(move || segments_between(&directory, since_ms, until_ms)).await.map_err(unreadable)?
    {
        let read = move || match fs::read(segment.path) {
            // It was the oldest one.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            read => read.map(|mut bytes| {
                bytes.truncate(intact_bytes(&bytes));
                bytes
            }),
        };
        for part in blocking(read).await.map_err(unreadable)?.chunks(MAX_PART_BYTES) {
            out.item(json!(RecordPart { offset, base64: STANDARD.encode(part) })).await?;
            offset += part.len() as u64;
        }
    }
    Ok(())
}

fn unreadable(why: Refusal) -> Refusal {
    Refusal::new("io", format_args!("cannot read the record of decisions: {why}"), None)
}
