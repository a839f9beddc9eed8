//! Requests that the cell's proxy forwards from the page's domain. Anybody on the internet can send them.

use std::{net::Ipv4Addr, sync::Arc};

use axum::Router;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    task::AbortHandle,
};

use crate::{
    admission::Connections,
    backend::Backend,
    connection,
    guard::{PageDomain, Place},
    server::router,
};

/// Serves the API and the page to the proxy. It accepts only the keys that the backend knows.
pub struct ProxyServer {
    router: Router,
    open: Connections<AbortHandle>,
}

impl ProxyServer {
    /// Creates a server that refuses all requests for other names than `domain`.
    pub fn new(backend: Arc<dyn Backend>, domain: PageDomain) -> ProxyServer {
        ProxyServer {
            router: router(Place::Proxy(domain), backend, Arc::default()),
            open: Connections::default(),
        }
    }

    /// Serves a connection in the background. The proxy must not use it for more than one client.
    pub fn serve(&mut self, stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) {
        // All clients count as one address. The proxy itself limits the connections of each.
        let evicted = self.open.admit(Ipv4Addr::LOCALHOST.into(), |seat| {
            let stream = connection::with_write_timeout(Box::new(stream));
            tokio::spawn(connection::serve(stream, self.router.clone(), seat)).abort_handle()
        });
        if let Some(task) = evicted {
            task.abort();
        }
    }
}
