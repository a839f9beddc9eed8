//! Rejects clients of the local socket that are not root.

use std::time::Duration;

use gossip::frame::{self, FrameError};
use model::error::Refusal;
use serde::de::IgnoredAny;
use tokio::{io::AsyncReadExt, net::unix::OwnedReadHalf, time::timeout};

use crate::request::connection::{Out, finish};

/// The maximum number of bytes read from a request that will be refused.
pub(super) const MAX_REFUSED_BYTES: u64 = 64 << 10;

/// How long to wait for a request that will be refused.
pub(super) const REFUSED_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Refuses a user other than root on the local socket: such a user has no credential. The request is read
/// first, so that the client receives the reason. The limits on its size and time protect the agent.
pub(super) async fn refuse(uid: u32, read: &mut OwnedReadHalf, out: &mut Out) -> Result<(), FrameError> {
    let asked = &mut read.take(MAX_REFUSED_BYTES);
    // The client is refused whatever it sends, and also if it sends nothing.
    let _ = timeout(REFUSED_REQUEST_TIMEOUT, frame::read::<IgnoredAny>(asked)).await;
    finish(out, Err(not_root(uid).into())).await
}

pub(super) fn not_root(uid: u32) -> Refusal {
    let message = format!("user {uid} may not use this agent: only root may, on the local socket");
    Refusal::denied(message, "run it as root: sudo covey …")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use api::Reply;
    use model::error::ErrorCode;
    use tokio::net::UnixStream;

    use super::*;

    /// An endless message, or one of the maximum length, costs no more than any other.
    #[tokio::test]
    async fn a_stranger_is_refused_whatever_he_sends() {
        use tokio::io::AsyncWriteExt;
        let (client, server) = UnixStream::pair().unwrap();
        let (mut from, mut to) = client.into_split();
        let sending = tokio::spawn(async move {
            to.write_all(&(8_u32 << 20).to_be_bytes()).await.unwrap();
            // Ends when the server closes its end.
            while to.write_all(&[b' '; 4096]).await.is_ok() {}
        });
        let (mut read, write) = server.into_split();
        refuse(1000, &mut read, &mut Out::new(write)).await.unwrap();
        drop(read);
        let reply: Reply = frame::read(&mut from).await.unwrap().unwrap();
        assert!(matches!(reply, Reply::Error(refusal) if refusal.code == ErrorCode::Denied));
        sending.await.unwrap();
    }
}
