//! Connection handling: TLS, and timeouts for clients that stop sending or reading.

use std::{
    error::Error,
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use axum::Router;
use hyper::{
    Request,
    body::Incoming,
    server::conn::http1,
    service::{Service, service_fn},
};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use rustls::{
    ServerConfig,
    client::verify_server_name,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
    server::ParsedCertificate,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpListener,
    sync::watch,
    task::{AbortHandle, yield_now},
    time::{Sleep, sleep, timeout},
};
use tokio_rustls::TlsAcceptor;

use crate::admission::Connections;

/// The timeout for a TLS handshake, for the next request's headers, and for a body.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection is closed if its client reads nothing for this long.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// The size limit for a request's headers and for the write buffer.
const MAX_BUFFER_BYTES: usize = 32 << 10;
/// The delay after a failed `accept`, which usually means that file descriptors have run out.
const ACCEPT_INTERVAL: Duration = Duration::from_millis(100);

/// A server's certificate and key.
#[derive(Clone)]
pub struct Tls {
    acceptor: TlsAcceptor,
    certificate: CertificateDer<'static>,
    own_name: String,
}

impl Tls {
    /// Loads a PEM-encoded certificate `chain` and `key`. Requests may address the server by any name in the
    /// certificate, or by `own_name`.
    ///
    /// # Errors
    /// Fails if the chain or key cannot be parsed, or if they do not match.
    pub fn new(chain: &[u8], key: &[u8], own_name: String) -> Result<Tls, Box<dyn Error + Send + Sync>> {
        let chain = CertificateDer::pem_slice_iter(chain).collect::<Result<Vec<_>, _>>()?;
        let certificate = chain.first().ok_or("there is no certificate in PEM format")?.clone();
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| "there is no private key in PEM format")?;
        #[expect(deprecated, reason = "ring is the only provider in the binary")]
        let config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(chain, key)?;
        Ok(Tls { acceptor: Arc::new(config).into(), certificate, own_name })
    }

    pub(crate) fn has_name(&self, name: &str) -> bool {
        let parsed = ParsedCertificate::try_from(&self.certificate).ok().zip(ServerName::try_from(name).ok());
        name == self.own_name || parsed.is_some_and(|(ours, name)| verify_server_name(&ours, &name).is_ok())
    }
}

/// Serves the connections of a listener; does not return.
pub(crate) async fn accept(listener: TcpListener, tls: Option<Tls>, router: Router) {
    let mut open: Connections<AbortHandle> = Connections::default();
    loop {
        let Ok((stream, from)) = listener.accept().await else {
            sleep(ACCEPT_INTERVAL).await;
            continue;
        };
        let evicted = open.admit(from.ip(), |seat| {
            // This is only a latency optimization.
            let _ = stream.set_nodelay(true);
            let stream = with_write_timeout(Box::new(stream));
            let tls = tls.clone();
            let router = router.clone();
            let served = tokio::spawn(async move {
                let Some(tls) = tls else { return serve(stream, router, seat).await };
                if let Ok(Ok(stream)) = timeout(READ_TIMEOUT, tls.acceptor.accept(stream)).await {
                    serve(Box::new(stream), router, seat).await;
                }
            });
            served.abort_handle()
        });
        if let Some(task) = evicted {
            task.abort();
            // Let the evicted task close its socket before accepting the next connection.
            yield_now().await;
        }
    }
}

pub(crate) trait Io: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// Keeps [`serve`] from returning, so that an upgraded connection still counts against the limits of its listener.
#[derive(Clone)]
pub(crate) struct StillOpen {
    _receiver: watch::Receiver<()>,
}

/// Serves the requests on one connection, adding `seat` to each request's extensions.
pub(crate) async fn serve(stream: Box<dyn Io>, router: Router, seat: impl Clone + Send + Sync + 'static) {
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(READ_TIMEOUT).max_buf_size(MAX_BUFFER_BYTES);
    // Without this, hyper would copy each response, and the copy would not be charged to the login's memory
    // budget.
    http.writev(true);
    let router = TowerToHyperService::new(router);
    let upgraded = watch::Sender::new(());
    let with_seat = service_fn(|mut request: Request<Incoming>| {
        request.extensions_mut().insert(seat.clone());
        request.extensions_mut().insert(StillOpen { _receiver: upgraded.subscribe() });
        router.call(request)
    });
    // After an error nothing can be sent to the client.
    let _ = http.serve_connection(TokioIo::new(stream), with_seat).with_upgrades().await;
    upgraded.closed().await;
}

pub(crate) fn with_write_timeout(stream: Box<dyn Io>) -> Box<dyn Io> {
    Box::new(WriteTimeout { stream, limit: WRITE_TIMEOUT, blocked: None })
}

struct WriteTimeout {
    stream: Box<dyn Io>,
    limit: Duration,
    blocked: Option<Pin<Box<Sleep>>>,
}

impl AsyncRead for WriteTimeout {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, to)
    }
}

impl AsyncWrite for WriteTimeout {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let WriteTimeout { stream, limit, blocked } = &mut *self;
        let written = Pin::new(stream).poll_write_vectored(cx, parts);
        if written.is_ready() {
            *blocked = None;
            return written;
        }
        let waited = blocked.get_or_insert_with(|| Box::pin(sleep(*limit))).as_mut().poll(cx);
        waited.map(|()| Err(io::ErrorKind::TimedOut.into()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt, duplex};

    use super::*;
    use crate::admission::Seat;

    #[tokio::test]
    async fn the_connection_of_a_reader_who_never_reads_is_closed() {
        let (mut client, server) = duplex(1024);
        assert!(client.write_all(b"GET / HTTP/1.1\r\n\r\n").await.is_ok());
        let stream =
            WriteTimeout { stream: Box::new(server), limit: Duration::from_millis(1), blocked: None };
        let served =
            serve(Box::new(stream), Router::new().fallback(async || "x".repeat(1 << 20)), Seat::default());
        assert!(timeout(READ_TIMEOUT / 2, served).await.is_ok());
    }
}
