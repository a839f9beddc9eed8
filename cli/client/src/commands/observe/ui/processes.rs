//! How `covey ui --end` finds the user's `covey ui` processes on Linux. Each listens on an abstract socket, which leaves no file behind.

use std::{
    collections::BTreeSet,
    fs,
    hash::{DefaultHasher, Hash, Hasher},
    io,
    time::Duration,
};

use nix::unistd::geteuid;
use tokio::{
    io::AsyncReadExt,
    net::{UnixListener, UnixStream},
    time::timeout,
};

use crate::context::ContextStore;

/// How long to wait for a process to exit.
const END_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the socket name prefix shared by all processes with the same user and context store.
fn prefix() -> String {
    let mut hash = DefaultHasher::new();
    ContextStore::open().ok().hash(&mut hash);
    format!("covey-ui-{}-{:x}-", geteuid(), hash.finish())
}

fn is_mine(stream: &UnixStream) -> bool {
    stream.peer_cred().is_ok_and(|peer| peer.uid() == geteuid().as_raw())
}

/// Registers this process as serving `port`. The future completes when the process is asked to exit.
pub(super) fn register(port: u16) -> io::Result<impl Future<Output = ()>> {
    let listener = UnixListener::bind(format!("\0{}{port}", prefix()))?;
    Ok(async move {
        loop {
            match listener.accept().await {
                // Leak the stream. The peer waits for it to close, which then happens only when this process
                // exits.
                Ok((stream, _)) if is_mine(&stream) => return std::mem::forget(stream),
                Ok(_) => {}
                Err(_) => tokio::time::sleep(END_TIMEOUT / 10).await,
            }
        }
    })
}

/// Ends the processes, and returns their number.
pub(super) async fn end_all() -> io::Result<usize> {
    let sockets = fs::read("/proc/net/unix")?;
    let prefix = prefix();
    let mut ended = 0;
    let sockets = String::from_utf8_lossy(&sockets);
    let names: BTreeSet<&str> = sockets.lines().filter_map(|line| Some(line.split_once(" @")?.1)).collect();
    for name in names.into_iter().filter(|name| name.starts_with(&prefix)) {
        if let Some(mut stream) = UnixStream::connect(format!("\0{name}")).await.ok().filter(is_mine) {
            // A timeout is fine, because a suspended process exits when it is resumed.
            let _ = timeout(END_TIMEOUT, stream.read(&mut [0])).await;
            ended += 1;
        }
    }
    Ok(ended)
}
