//! `covey image push`, and `covey image load` from another machine.

use std::{io, path::Path};

use serde_json::Value;

use super::piped;
use crate::{
    failure::Failure,
    session::{
        Session,
        push::{self, Archive, Audience, engine},
    },
};

/// Pushes an archive if `source` names one, and otherwise an image of Docker or Podman.
pub(super) async fn image(source: &str, name: Option<String>, session: &Session) -> Result<Value, Failure> {
    let path = Path::new(source);
    // A project often has a directory or a program with the same name as its image.
    let is_archive = source.starts_with(['-', '.', '/'])
        || path.join("oci-layout").is_file()
        || (path.is_file() && path.extension().is_some());
    if is_archive {
        return archive(path, name, Audience::Private, session).await;
    }
    push::send(&engine::export(source)?, name.as_deref().unwrap_or(source), session).await
}

/// Pushes a file, a directory, or standard input if the path is `-`.
pub(super) async fn archive(
    path: &Path,
    name: Option<String>,
    audience: Audience,
    session: &Session,
) -> Result<Value, Failure> {
    let archive = if path.as_os_str() == "-" {
        piped::reject_terminal()?;
        Archive::from_stream(io::stdin().lock()).map_err(Failure::system("read standard input"))?
    } else {
        Archive::open(path).map_err(Failure::file("read", path))?
    };
    let mut names = Vec::from_iter(archive.names());
    if names.len() > 1 {
        let message = format!("the archive contains {}: save and push one image at a time", names.join(", "));
        return Err(Failure::Arguments(message));
    }
    let Some(name) = name.or(names.pop()) else {
        return Err(Failure::Arguments("the archive does not name its image: add --name NAME:TAG".into()));
    };
    push::send_for(audience, &archive, &name, session).await
}
