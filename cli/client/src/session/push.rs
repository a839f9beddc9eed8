//! Sends an image to the cell. The client lists the files of the image's archive, and the node asks for those that
//! the cell lacks.

mod archive;
pub(crate) mod engine;
mod progress;
pub(crate) mod upload;

use std::{
    future::pending,
    io::{self, Read as _},
};

use api::{Reply, calls, documents::images::MissingFiles};
use gossip::frame;
use indicatif::HumanBytes;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};

use self::{archive::Content, progress::Progress};
use crate::{document, failure::Failure, output::printable, session::Session};

pub(crate) use self::archive::Archive;

const CHUNK_BYTES: u64 = 256 << 10;

/// Who may run an image that an admin sends. The images of other users are always private.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Audience {
    Private,
    AllUsers,
}

/// Pushes an archive as a private image.
pub(crate) async fn send(archive: &Archive, name: &str, session: &Session) -> Result<Value, Failure> {
    send_for(Audience::Private, archive, name, session).await
}

/// Pushes an archive, and waits until the nodes have stored it as the image `name`. Returns the node's response.
pub(crate) async fn send_for(
    audience: Audience,
    archive: &Archive,
    name: &str,
    session: &Session,
) -> Result<Value, Failure> {
    let call = calls::UploadImage {
        name: name.to_owned(),
        files: archive.files(),
        share: audience == Audience::AllUsers,
    };
    let (_, (mut from, mut to)) = session.open_stream(call).await?;
    let wanted = next_document(&mut from, &Progress::new()).await?;
    let wanted: MissingFiles = document::parse(&wanted.unwrap_or_default())?;
    let mut missing = Vec::new();
    for digest in &wanted.digests {
        let unknown =
            || Failure::invalid_answer("the node", "it asks for a file that the image does not have");
        missing.push(archive.content(digest).ok_or_else(unknown)?);
    }
    let bytes: u64 = missing.iter().map(|content| content.bytes).sum();
    say!("sending the image {} ({})", printable(name), describe_upload(bytes, archive.bytes()));

    let progress = Progress::new();
    let sending = async {
        match send_files(&missing, &mut to, |done| progress.show("uploading", done, bytes)).await {
            Ok(()) => pending::<Failure>().await,
            Err(why) => Failure::system("read the image")(why),
        }
    };

    tokio::select! {
        response = last_document(&mut from, &progress) => response,
        failure = sending => Err(failure),
    }
}

fn describe_upload(missing_bytes: u64, total_bytes: u64) -> String {
    let missing = HumanBytes(missing_bytes);
    match total_bytes.saturating_sub(missing_bytes) {
        0 => format!("{missing} to upload"),
        reused => format!("{missing} to upload, {} already in the cell", HumanBytes(reused)),
    }
}

/// Fails only if a file cannot be read. If the node stops receiving, its response gives the reason.
async fn send_files(
    files: &[&Content],
    to: &mut (impl AsyncWrite + Unpin),
    report: impl Fn(u64),
) -> io::Result<()> {
    let mut done = 0;
    for content in files {
        let mut file = content.open()?;
        while file.limit() > 0 {
            let mut chunk = vec![0; file.limit().min(CHUNK_BYTES) as usize];
            file.read_exact(&mut chunk)?;
            if to.write_all(&chunk).await.is_err() || to.flush().await.is_err() {
                return Ok(());
            }
            done += chunk.len() as u64;
            report(done);
        }
    }
    Ok(())
}

/// Shows the node's progress until its response ends.
async fn last_document(from: &mut (impl AsyncRead + Unpin), progress: &Progress) -> Result<Value, Failure> {
    let mut last = Value::Null;
    while let Some(document) = next_document(from, progress).await? {
        last = document;
    }
    Ok(last)
}

/// Shows the node's progress until it sends a document. Returns `None` at the end of the response.
async fn next_document(
    from: &mut (impl AsyncRead + Unpin),
    progress: &Progress,
) -> Result<Option<Value>, Failure> {
    loop {
        match frame::read(&mut *from).await.map_err(Failure::stream_broke)? {
            Some(Reply::Item(document)) => return Ok(Some(document)),
            Some(Reply::End) => return Ok(None),
            Some(Reply::Error(refusal)) => return Err(refusal.into()),
            Some(Reply::Progress { what, done, total }) => progress.show(&what, done, total),
            Some(_) => {}
            None => return Err(Failure::stream_broke(io::ErrorKind::UnexpectedEof)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_announcement_of_an_upload_does_not_read_like_progress() {
        assert_eq!(describe_upload(30, 30), "30 B to upload");
        assert_eq!(describe_upload(10, 30), "10 B to upload, 20 B already in the cell");
    }
}
