//! Starts the listeners.

use std::sync::Arc;

use host::supervision::Supervisor;
use tokio::{net::UnixListener, task::AbortHandle};

use crate::{
    copies::removal,
    dispatch::state::Server,
    https::Port,
    listeners::{http, socket, task_socket},
    operations::drive,
    tags::Tags,
};

/// Starts accepting clients. Aborting the returned handle closes the local socket.
pub fn start(
    supervisor: &Supervisor,
    server: Arc<Server>,
    listener: UnixListener,
    https_port: Option<Port>,
) -> AbortHandle {
    if let Some(port) = https_port {
        supervisor.spawn("https", http::serve_https(port, server.clone()));
    }
    let shared = server.clone();
    supervisor.spawn("removal of copies", async move {
        removal::run(&shared.common, &shared.control.backups, &shared.images).await
    });
    supervisor.spawn("operations", drive::run(server.common.clone(), server.control.backups.clone()));
    let tags = Tags {
        common: server.common.clone(),
        images: server.images.clone(),
        backups: server.control.backups.clone(),
    };
    supervisor.spawn("following tags", tags.run());
    supervisor.spawn("sockets of tasks", task_socket::serve_tasks(server.clone()));
    supervisor.spawn("requests", socket::serve(listener, server)).abort_handle()
}
