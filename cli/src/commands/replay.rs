//! `covey replay`.

use std::{fs::File, io::BufReader, ops::ControlFlow, os::unix::fs::FileExt as _};

use ::agent::decisions::file::{self, Damage, Selection};
use base64::{Engine, engine::general_purpose::STANDARD};
use placement::ledger::Refusal;
use serde_json::json;
use wire::{
    Call, ReadCall,
    documents::{
        List,
        node::{Node, NodeState},
        replay::RecordPart,
    },
};

use crate::{
    args::replay::Replay,
    document,
    failure::Failure,
    new_file::NewFile,
    output::{self, Output, joined},
    session::Session,
};

/// More than a node keeps.
const MAX_NODE_BYTES: u64 = 512 << 20;

/// Needs no agent.
pub(super) fn replay(args: Replay, out: &Output) -> Result<(), Failure> {
    let input = File::open(&args.file).map_err(|why| Refusal::new("io", why, None))?;
    let (index, job) = (args.of.as_ref().and_then(|of| of.index), args.of.map(|of| of.job));
    let (owner, job) = job.map_or((None, None), |job| (job.owner, Some(job.name)));
    let (since_ms, until_ms, lists) = (args.since.map(|it| it.0), args.until.map(|it| it.0), job.is_some());
    let (result, damage) =
        file::replay(BufReader::new(input), Selection { since_ms, until_ms, job, owner, index });
    if let Some(damage) = damage.as_ref().filter(|_| result.decisions == 0) {
        let (code, hint) = match damage {
            Damage::Newer(_) => ("invalid", Some("use that version")),
            Damage::Io(_) => ("io", None),
            _ => ("invalid", Some("`covey replay --save FILE` writes one")),
        };
        return Err(Refusal::new(code, damage, hint).into());
    }
    out.print(&json!(result), |result| output::replayed(result, lists))?;
    if result.differences > 0 || damage.is_some() { Err(Failure::CommandExited(1)) } else { Ok(()) }
}

/// Writes `bytes` at an offset, and removes all behind them.
fn write_at(new: &NewFile, offset: u64, bytes: &[u8]) -> Result<(), Failure> {
    let written = new.file().set_len(offset).and_then(|()| new.file().write_all_at(bytes, offset));
    // Not a `Refusal`, which would count as that of one node.
    written.map_err(Failure::file("write the file:", &new.path))
}

/// Writes the record of one node to the file from `start` on. Returns its length.
async fn download(call: Call, new: &NewFile, start: u64, session: &Session) -> Result<u64, Failure> {
    let mut length = 0;
    let write = |part| {
        let RecordPart { offset, base64 } = document::read(&part)?;
        // After a broken connection it begins again.
        let bytes = STANDARD.decode(base64).ok().filter(|_| offset <= MAX_NODE_BYTES.min(length));
        let bytes = bytes.ok_or_else(|| document::invalid("a part of a record"))?;
        length = offset + bytes.len() as u64;
        write_at(new, start + offset, &bytes).map(ControlFlow::Continue)
    };
    session.each_item(call, write).await?;
    Ok(length)
}

/// Fetches the records of the nodes into one file.
pub(super) async fn save(args: Replay, session: &Session) -> Result<(), Failure> {
    let (path, is_all) = (&args.file, args.from.is_empty());
    let (mut names, mut missing) = (args.from.clone(), Vec::new());
    if is_all {
        for node in session.read::<List<Node>>(ReadCall::Nodes).await?.items {
            if node.state.is(NodeState::Gone) { missing.push(node.name) } else { names.push(node.name) }
        }
    }
    let failed = Failure::file("write the file:", path);
    let (header, end) = (file::header(None).map_err(failed)?, file::end().map_err(failed)?);
    let new = NewFile::create(path).map_err(failed)?;
    write_at(&new, 0, &header)?;
    let mut bytes = header.len() as u64;
    let mut placers = Vec::new();
    for name in names {
        let (since_ms, until_ms) = (args.since.map(|it| it.0), args.until.map(|it| it.0));
        let call = Call::Decisions { node: name.clone(), since_ms, until_ms };
        match download(call, &new, bytes, session).await {
            Ok(0) => {}
            Ok(length) => {
                bytes += length;
                placers.push(name);
            }
            // It does not answer, or has a version without records.
            Err(Failure::Refused(refusal)) if is_all && refusal.code != "denied" => missing.push(name),
            Err(other) => return Err(other),
        }
    }
    write_at(&new, bytes, &end)?;
    bytes += end.len() as u64;
    new.finish().map_err(failed)?;
    let (file, kilobytes) = (path.display().to_string(), bytes.div_ceil(1000));
    let mut text = match placers.is_empty() {
        true => format!("saved {file}, but no node has decisions of that time"),
        false => {
            format!("saved {file} ({kilobytes} kB) with the decisions of {}", joined(&placers, ", "))
        }
    };
    if !missing.is_empty() {
        text += &format!(
            "\nnote: no record from {}; if one of them was the placer, its decisions are missing",
            joined(&missing, ", ")
        );
    }
    let saved = json!({"file": file, "bytes": bytes, "placers": placers, "missing": missing});
    session.out.print_either(&saved, &text)
}

/// What the verb does, for errors.
pub(super) fn describe(args: &Replay) -> String {
    if args.save { "save the placer's decisions".into() } else { format!("replay {}", args.file.display()) }
}
