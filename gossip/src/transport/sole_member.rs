//! Connections without a `Transport`: for joining, and for requests of principals.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use placement::ids::CellId;
use quinn::{Connection, Endpoint};
use tokio::time::timeout;

use super::{
    BindError, CONNECT_TIMEOUT, ConnectError, IDLE_TIMEOUT, JoinError, OnRenewal, Renewals, Stream,
    StreamKind, binding, client, duplicate_node, settings, workers,
};
use crate::tls::{self, Binding, ClientCredentials, Credentials, PinnedAuthority, Subject};

/// For a connection to a possible duplicate. The start of a node that has moved is delayed by it.
const DUPLICATE_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// Opens a stream for joining, for a client with a token and no certificate. Nothing is sent unless the server belongs
/// to `cell`.
pub async fn join(to: SocketAddr, cell: &CellId) -> Result<(Stream, Binding), JoinError> {
    let pinned = Arc::new(PinnedAuthority::new(cell.clone()));
    let connection = full_node(to, tls::pinned(Arc::clone(&pinned))?, cell, StreamKind::Join).await;
    let connection = connection.map_err(|error| match (error, pinned.other()) {
        (JoinError::Connect(ConnectError::Lost { to, .. }), Some(other)) => {
            ConnectError::Subject { to, source: other.clone() }.into()
        }
        (error, _) => error,
    })?;
    let broken = || ConnectError::Stream { to: to.to_string() };
    let binding = binding(&connection).ok_or_else(broken)?;
    Ok((begin(to, &connection, StreamKind::Join).await?, binding))
}

/// Opens a stream for one request of a principal.
pub async fn request(to: SocketAddr, me: &ClientCredentials) -> Result<Stream, JoinError> {
    let connection = full_node(to, me.client_config()?, &me.cell, StreamKind::Request).await?;
    begin(to, &connection, StreamKind::Request).await
}

/// The same for a client that takes new certificates during a rotation.
pub async fn request_with_renewals(
    to: SocketAddr,
    me: &ClientCredentials,
    take: OnRenewal,
) -> Result<(Stream, Renewals), JoinError> {
    let connection = full_node(to, me.client_config()?, &me.cell, StreamKind::Request).await?;
    Ok((begin(to, &connection, StreamKind::Request).await?, Renewals::listen(connection, take)))
}

/// Connects to `to`; if that is a worker, to a full node that it names.
async fn full_node(
    to: SocketAddr,
    tls: rustls::ClientConfig,
    cell: &CellId,
    kind: StreamKind,
) -> Result<Connection, JoinError> {
    let connection = alone(to, tls.clone(), cell).await?;
    if !workers::leads_to_worker(&connection) {
        return Ok(connection);
    }
    for other in workers::named_nodes(begin(to, &connection, kind).await?).await {
        match alone(other, tls.clone(), cell).await {
            Ok(connection) if !workers::leads_to_worker(&connection) => return Ok(connection),
            Ok(_) | Err(_) => {}
        }
    }
    Err(JoinError::Worker(to))
}

/// Opens a connection, which ends with the last of its streams.
async fn alone(to: SocketAddr, tls: rustls::ClientConfig, cell: &CellId) -> Result<Connection, JoinError> {
    let anywhere: SocketAddr = if to.is_ipv4() { ([0; 4], 0).into() } else { ([0u16; 8], 0).into() };
    let endpoint = Endpoint::client(anywhere).map_err(|source| BindError::Port { addr: anywhere, source })?;
    let mut config = client(tls)?;
    let mut settings = settings();
    // With `--follow` there may be long pauses between replies.
    settings.keep_alive_interval(Some(IDLE_TIMEOUT / 3));
    config.transport_config(Arc::new(settings));
    let connecting = endpoint
        .connect_with(config, to, &tls::any_server_name(cell))
        .map_err(|source| ConnectError::Dial { to: to.to_string(), source })?;
    let connected = timeout(CONNECT_TIMEOUT, connecting).await;
    let connected = connected.map_err(|_| ConnectError::Silent { to: to.to_string() })?;
    Ok(connected.map_err(|source| ConnectError::Lost { to: to.to_string(), source })?)
}

/// The uptime of an agent with this node's own key at this address. For use before the node itself starts, when any
/// agent that answers to this node's name is a duplicate.
pub async fn duplicate_at(to: SocketAddr, me: &Credentials) -> Result<Option<Duration>, BindError> {
    let anywhere: SocketAddr = if to.is_ipv4() { ([0; 4], 0).into() } else { ([0u16; 8], 0).into() };
    let endpoint = Endpoint::client(anywhere).map_err(|source| BindError::Port { addr: anywhere, source })?;
    let config = client(me.client_config()?)?;
    let name = Subject::server_name(me.subject.node, &me.cell);
    let Ok(connecting) = endpoint.connect_with(config, to, &name) else { return Ok(None) };
    let Ok(Ok(connection)) = timeout(DUPLICATE_CHECK_TIMEOUT, connecting).await else { return Ok(None) };
    Ok(Some(duplicate_node::age(&connection).await))
}

async fn begin(to: SocketAddr, connection: &Connection, kind: StreamKind) -> Result<Stream, JoinError> {
    let lost = |source| ConnectError::Lost { to: to.to_string(), source };
    let (send, recv) = connection.open_bi().await.map_err(lost)?;
    let stream = Stream::begin(send, recv, kind).await;
    stream.map_err(|_| ConnectError::Stream { to: to.to_string() }.into())
}
