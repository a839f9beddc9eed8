//! `covey snapshot save`.

use std::{
    fs,
    io::{self, Write},
    ops::ControlFlow,
    path::Path,
};

use placement::ledger::Refusal;
use serde_json::{Value, json};
use wire::{
    Call, Reply,
    snapshot::{MAX_SNAPSHOT_BYTES, SnapshotPart},
};

use crate::{
    document,
    failure::Failure,
    output::{Output, printable},
    session::{ReplyReader, Session},
    snapshot_file,
};

struct Download(Vec<u8>);

impl ReplyReader for Download {
    fn call(&self) -> Call {
        Call::Snapshot
    }

    fn read(&mut self, part: Reply) -> Result<ControlFlow<()>, Failure> {
        if let Reply::Item(part) = part {
            let SnapshotPart { offset, text } = document::read(&part)?;
            // After a broken connection a new snapshot begins.
            self.0.truncate(offset);
            self.0.extend_from_slice(text.as_bytes());
        }
        Ok(if self.0.len() as u64 > MAX_SNAPSHOT_BYTES {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        })
    }
}

pub(super) async fn save(path: &Path, session: &Session, out: &mut Output) -> Result<(), Failure> {
    let mut download = Download(Vec::new());
    session.follow(&mut download).await?;
    let (snapshot, file) = (snapshot_file::parse(&download.0, path)?, path.display().to_string());
    replace(path, &download.0)
        .map_err(|why| Refusal::new("io", format_args!("cannot write {file}: {why}"), None))?;
    let (jobs, nodes, missing) = (snapshot.ledger.jobs.len(), snapshot.reports.len(), snapshot.missing());
    let tasks: usize = snapshot.reports.iter().map(|report| report.tasks.len()).sum();
    let mut text = format!("saved {file} (nodes: {nodes}, jobs: {jobs}, tasks: {tasks})");
    if !missing.is_empty() {
        text += &format!("\nwithout an answer, and so counted as gone: {}", printable(&missing.join(", ")));
    }
    let saved = json!({"file": file, "bytes": download.0.len(), "nodes": nodes, "jobs": jobs, "tasks": tasks, "missing": missing});
    out.print(&saved, |_: &Value| text)
}

/// The file has the mode 0600. An older one stays until the new one is complete.
fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    if fs::symlink_metadata(path).is_ok_and(|there| !there.is_file()) {
        return Err(io::Error::other("it is not a regular file"));
    }
    let path = std::path::absolute(path)?;
    let directory = path.parent().unwrap_or(&path).canonicalize()?;
    let mut file = tempfile::NamedTempFile::new_in(directory)?;
    file.write_all(bytes)?;
    file.as_file().sync_all()?;
    Ok(file.persist(path).map(drop)?)
}
