//! Sends images to the cell: those that were built, and those that hold large files.

use std::path::Path;

use wire::Call;

use crate::{failure::Failure, output::printable, session::Session};

/// Returns when the nodes have loaded the archive as the image `name`.
pub(super) async fn send(archive: &Path, name: &str, session: &Session) -> Result<(), Failure> {
    let call = |bytes: u64| {
        say!("sending the image {} ({} MiB)", printable(name), bytes.div_ceil(1 << 20));
        Call::ImageUpload { name: name.into(), bytes }
    };
    crate::upload::send(archive, call, session).await.map(drop)
}
