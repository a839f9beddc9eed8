//! Sends images to the cell: those that were built, and those that hold large files.

use std::{future::pending, io, path::Path};

use gossip::frame;
use tokio::{
    fs::File,
    io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader, copy_buf},
};
use wire::{Call, Reply};

use crate::{failure::Failure, output::printable, session::Session};

const BUFFER_BYTES: usize = 256 << 10;

/// Returns when the nodes have loaded the archive as the image `name`.
pub(super) async fn send(archive: &Path, name: &str, session: &Session) -> Result<(), Failure> {
    let unreadable = |source| Failure::System { what: "read the archive of an image", source };
    let file = File::open(archive).await.map_err(unreadable)?;
    let bytes = file.metadata().await.map_err(unreadable)?.len();
    say!("sending the image {} ({} MiB)", printable(name), bytes.div_ceil(1 << 20));
    let (_, (mut from, mut to)) = session.open_stream(Call::ImageUpload { name: name.into(), bytes }).await?;
    let sending = async {
        let mut file = BufReader::with_capacity(BUFFER_BYTES, file.take(bytes));
        // After a failure the node says why, or the connection has ended.
        let _ = copy_buf(&mut file, &mut to).await;
        let _ = to.flush().await;
        pending().await
    };
    let answer = async {
        let why = loop {
            match frame::read::<Reply>(&mut from).await {
                Ok(Some(Reply::End)) => return Ok(()),
                Ok(Some(Reply::Error(refusal))) => return Err(refusal.into()),
                Ok(Some(_)) => {}
                Ok(None) => break io::ErrorKind::UnexpectedEof.to_string(),
                Err(error) => break error.to_string(),
            }
        };
        Err(Failure::ConnectionLost { place: "the node".into(), why, waited_s: 0 })
    };
    tokio::select! {
        done = answer => done,
        never = sending => never,
    }
}
