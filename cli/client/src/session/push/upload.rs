//! Uploads a binary to a node.

use std::{future::pending, path::Path};

use api::Call;
use serde_json::Value;
use tokio::{
    fs::File,
    io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader, copy_buf},
};

use super::{last_document, progress::Progress};
use crate::{failure::Failure, session::Session};

const BUFFER_BYTES: usize = 256 << 10;

/// Uploads a file and returns the node's final document. `call` builds the request from the file's size in
/// bytes.
pub(crate) async fn send<C: Into<Call>>(
    path: &Path,
    call: impl FnOnce(u64) -> C,
    session: &Session,
) -> Result<Value, Failure> {
    let unreadable = Failure::system("read the file to send");
    let file = File::open(path).await.map_err(unreadable)?;
    let bytes = file.metadata().await.map_err(unreadable)?.len();
    let (_, (mut from, mut to)) = session.open_stream(call(bytes)).await?;
    let sending = async {
        let mut file = BufReader::with_capacity(BUFFER_BYTES, file.take(bytes));
        // If sending fails, the node reports the reason or the connection ends, and `last_document` sees either.
        let _ = copy_buf(&mut file, &mut to).await;
        // A broken connection is reported by `last_document`.
        let _ = to.flush().await;
        pending().await
    };
    let progress = Progress::new();
    tokio::select! {
        done = last_document(&mut from, &progress) => done,
        never = sending => never,
    }
}
