//! `covey replay`.

use std::{
    fs::{self, File},
    io::{self, BufReader, Seek, SeekFrom, Write},
    ops::ControlFlow,
    path::Path,
};

use ::agent::decisions::file::{self, Damage, Selection};
use base64::{Engine, engine::general_purpose::STANDARD};
use placement::ledger::Refusal;
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use wire::{
    Call, ReadCall, Reply,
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
    output::{self, Output, printable},
    session::{ReplyReader, Session},
};

/// More than a node keeps.
const MAX_NODE_BYTES: u64 = 512 << 20;

/// Needs no agent.
pub(super) fn replay(args: Replay, out: &mut Output) -> Result<(), Failure> {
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

/// Appends the record of one node to a file.
struct Download<'a> {
    call: Call,
    file: &'a mut File,
    path: &'a Path,
    /// Where it begins in the file, and its length so far.
    start: u64,
    bytes: u64,
}

impl Download<'_> {
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<(), Failure> {
        let at = self.start + offset;
        let done = self.file.set_len(at).and_then(|()| self.file.seek(SeekFrom::Start(at)));
        done.and_then(|_| self.file.write_all(bytes)).map_err(|why| unwritable(self.path, why))?;
        self.bytes = offset + bytes.len() as u64;
        Ok(())
    }
}

impl ReplyReader for Download<'_> {
    fn call(&self) -> Call {
        self.call.clone()
    }

    fn read(&mut self, part: Reply) -> Result<ControlFlow<()>, Failure> {
        if let Reply::Item(part) = part {
            let RecordPart { offset, base64 } = document::read(&part)?;
            // After a broken connection it begins again.
            let bytes = STANDARD.decode(base64).ok().filter(|_| offset <= self.bytes.min(MAX_NODE_BYTES));
            let invalid =
                || Failure::InvalidAnswer { place: "the node".into(), what: "a part of a record".into() };
            self.write_at(offset, &bytes.ok_or_else(invalid)?)?;
        }
        Ok(ControlFlow::Continue(()))
    }
}

/// Not a `Refusal`, which would count as that of one node.
fn unwritable(path: &Path, why: io::Error) -> Failure {
    let source = io::Error::new(why.kind(), format!("{}: {why}", path.display()));
    Failure::System { what: "write the file", source }
}

/// The file has the mode 0600. An older one stays until the new one is complete.
pub(super) async fn save(args: Replay, session: &Session, out: &mut Output) -> Result<(), Failure> {
    let (path, is_all) = (&args.file, args.from.is_empty());
    let (mut names, mut missing) = (args.from.clone(), Vec::new());
    if is_all {
        for node in document::read::<List<Node>>(&session.ask(Call::Read(ReadCall::Nodes)).await?)?.items {
            if node.state.is(NodeState::Gone) { missing.push(node.name) } else { names.push(node.name) }
        }
    }
    let (mut new, mut bytes) = begin(path).map_err(|why| unwritable(path, why))?;
    let mut placers = Vec::new();
    for name in names {
        let (since_ms, until_ms) = (args.since.map(|it| it.0), args.until.map(|it| it.0));
        let call = Call::Decisions { node: name.clone(), since_ms, until_ms };
        let mut download = Download { call, file: new.as_file_mut(), path, start: bytes, bytes: 0 };
        match session.follow(&mut download).await {
            Ok(()) => placers.extend((download.bytes > 0).then_some(name)),
            // It does not answer, or has a version without records.
            Err(Failure::Refused(refusal)) if is_all && refusal.code != "denied" => {
                download.write_at(0, &[])?;
                missing.push(name);
            }
            Err(other) => return Err(other),
        }
        bytes += download.bytes;
    }
    bytes += finish(new, path).map_err(|why| unwritable(path, why))?;
    let (file, list) =
        (path.display().to_string(), |names: &[String]| printable(&names.join(", ")).into_owned());
    let mut text = match placers.is_empty() {
        true => format!("saved {file}, but no node has decisions of that time"),
        false => {
            format!("saved {file} ({} kB) with the decisions of {}", bytes.div_ceil(1000), list(&placers))
        }
    };
    if !missing.is_empty() {
        text += &format!(
            "\nnote: no record from {}; if one of them was the placer, its decisions are missing",
            list(&missing)
        );
    }
    out.print(&json!({"file": file, "bytes": bytes, "placers": placers, "missing": missing}), |_: &Value| {
        text
    })
}

/// Returns the new file and its length.
fn begin(path: &Path) -> io::Result<(NamedTempFile, u64)> {
    if fs::symlink_metadata(path).is_ok_and(|there| !there.is_file()) {
        return Err(io::Error::other("it is not a regular file"));
    }
    let (path, header) = (std::path::absolute(path)?, file::header(None)?);
    let mut new = NamedTempFile::new_in(path.parent().unwrap_or(&path).canonicalize()?)?;
    new.write_all(&header)?;
    Ok((new, header.len() as u64))
}

/// Returns how many bytes it has added.
fn finish(mut new: NamedTempFile, path: &Path) -> io::Result<u64> {
    let end = file::end()?;
    new.write_all(&end)?;
    new.as_file().sync_all()?;
    new.persist(path)?;
    Ok(end.len() as u64)
}
