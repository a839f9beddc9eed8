//! The local socket, for clients on this machine.

use std::{
    fs, io,
    os::unix::fs::{FileTypeExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::Duration,
};

use agent_member::settings::SOCKET;
use tokio::net::{UnixListener, UnixStream};

use super::{Services, answer};

/// Why the agent cannot listen on its local socket.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    #[error("another agent answers on {0}: name another socket (--socket), or end that agent")]
    Taken(PathBuf),
    #[error("{0} exists and is not a socket: choose another path (--socket)")]
    NoSocket(PathBuf),
    #[error("cannot {what} {path}: {source}")]
    Io { what: &'static str, path: PathBuf, source: io::Error },
}

/// Listens on `path`. Only root is served. A socket on which no process listens any more is replaced.
pub(crate) async fn listen(path: &Path) -> Result<UnixListener, ServerError> {
    let failed = |what| move |source| ServerError::Io { what, path: path.to_path_buf(), source };
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir).map_err(failed("create the directory of"))?;
        // Restrict only the default directory, which belongs to the agent. A user with write access to it
        // could replace the socket.
        if path == Path::new(SOCKET) {
            let mode = fs::Permissions::from_mode(0o755);
            fs::set_permissions(dir, mode).map_err(failed("restrict the directory of"))?;
        }
    }
    if UnixStream::connect(path).await.is_ok() {
        return Err(ServerError::Taken(path.to_path_buf()));
    }
    match fs::symlink_metadata(path) {
        Ok(found) if !found.file_type().is_socket() => return Err(ServerError::NoSocket(path.to_path_buf())),
        Ok(_) => fs::remove_file(path).map_err(failed("replace"))?,
        Err(e) if e.kind() == io::ErrorKind::NotFound => {}
        Err(e) => return Err(failed("look at")(e)),
    }
    let listener = UnixListener::bind(path).map_err(failed("listen on"))?;
    // All users may connect, so that a user other than root receives a refusal with an explanation.
    fs::set_permissions(path, fs::Permissions::from_mode(0o666)).map_err(failed("open to all"))?;
    Ok(listener)
}

/// Accepts connections; does not return.
pub(crate) async fn serve(listener: UnixListener, services: Arc<Services>) {
    let web = Arc::new(OnceLock::new());
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                let services = services.clone();
                let web = web.clone();
                tokio::spawn(async move {
                    if let Err(error) = answer(stream, &services, &web).await {
                        // The client has disconnected, or did not use the protocol: no error can be sent to
                        // it.
                        tracing::debug!("a request on the local socket failed: {error}");
                    }
                });
            }
            Err(error) => {
                tracing::warn!("cannot accept on the local socket: {error}");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn only_a_socket_that_nobody_answers_on_is_replaced() {
        let temp = tempfile::tempdir().unwrap();
        let file = temp.path().join("job.toml");
        fs::write(&file, "precious").unwrap();
        assert!(matches!(listen(&file).await, Err(ServerError::NoSocket(_))));
        assert_eq!(fs::read_to_string(&file).unwrap(), "precious");

        let socket = temp.path().join("made/agent.sock");
        let first = listen(&socket).await.unwrap();
        assert!(matches!(listen(&socket).await, Err(ServerError::Taken(_))));
        drop(first);
        listen(&socket).await.unwrap();
    }
}
