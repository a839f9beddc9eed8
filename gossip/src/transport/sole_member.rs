//! Connections without a `Transport`: for joining, and for requests of principals.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use model::ids::CellId;
use quinn::{Connection, Endpoint};
use tokio::time::timeout;

use super::{
    BindError, ConnectError, IDLE_TIMEOUT, Invitation, JoinError, OnRenewal, Renewals, Stream, StreamKind,
    binding, client, connect, duplicate_node, settings, workers,
};
use crate::tls::{self, Binding, ClientCredentials, Credentials, Servers, Subject};

/// Timeout for connecting to a possible duplicate. It delays the startup of a node whose address has changed.
const DUPLICATE_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// Opens a stream for joining, for a client with a token and no certificate. Nothing is sent unless the server belongs
/// to `cell`. If there is an `invitation`, the stream uses the port on which it arrived.
pub async fn join(
    invitation: Option<&Invitation>,
    to: SocketAddr,
    cell: &CellId,
) -> Result<(Stream, Binding), JoinError> {
    let pinned = Arc::new(Servers::pinned(cell.clone()));
    let tls = tls::client_config(pinned.clone(), None)?;
    let connection = match invitation {
        Some(invitation) => connect_to_inviter(invitation, tls, cell).await,
        None => connect_to_full_node(to, tls, cell, StreamKind::Join).await,
    };
    let connection = connection.map_err(|error| match (error, pinned.other()) {
        (JoinError::Connect(ConnectError::Lost { to, .. }), Some(other)) => {
            ConnectError::Subject { to, source: other.clone() }.into()
        }
        (error, _) => error,
    })?;
    let broken = || ConnectError::Stream { to: to.to_string() };
    let binding = binding(&connection).ok_or_else(broken)?;
    Ok((Stream::open(&connection, to, StreamKind::Join).await?, binding))
}

/// Checks that the sender of an invitation is a full node of `cell`.
pub(super) async fn verify_member(invitation: &Invitation, cell: &CellId) -> Result<(), JoinError> {
    connect_to_inviter(invitation, tls::join_config(cell)?, cell).await.map(drop)
}

async fn connect_to_inviter(
    invitation: &Invitation,
    tls: rustls::ClientConfig,
    cell: &CellId,
) -> Result<Connection, JoinError> {
    let connection = connect_from(&invitation.endpoint, invitation.from, tls, cell).await?;
    // A worker must never see a token, with which it could join as a full node.
    if workers::peer_is_worker(&connection) {
        return Err(JoinError::Worker(invitation.from));
    }
    Ok(connection)
}

/// Opens a stream for one request by a principal. During a rotation, `take` is called with the principal's
/// new certificates.
pub async fn request(
    to: SocketAddr,
    me: &ClientCredentials,
    take: Option<OnRenewal>,
) -> Result<(Stream, Option<Renewals>), JoinError> {
    let connection = connect_to_full_node(to, me.client_config()?, &me.cell, StreamKind::Request).await?;
    let stream = Stream::open(&connection, to, StreamKind::Request).await?;
    Ok((stream, take.map(|take| Renewals::listen(connection, take))))
}

/// Connects to `to`. If that node is a worker, follows its redirect to a full node.
async fn connect_to_full_node(
    to: SocketAddr,
    tls: rustls::ClientConfig,
    cell: &CellId,
    kind: StreamKind,
) -> Result<Connection, JoinError> {
    let connection = connect_from(&endpoint_for(to)?, to, tls.clone(), cell).await?;
    if !workers::peer_is_worker(&connection) {
        return Ok(connection);
    }
    for other in workers::named_nodes(Stream::open(&connection, to, kind).await?).await {
        let Ok(endpoint) = endpoint_for(other) else { continue };
        match connect_from(&endpoint, other, tls.clone(), cell).await {
            Ok(connection) if !workers::peer_is_worker(&connection) => return Ok(connection),
            Ok(_) | Err(_) => {}
        }
    }
    Err(JoinError::Worker(to))
}

/// Opens a connection, which ends with the last of its streams.
async fn connect_from(
    endpoint: &Endpoint,
    to: SocketAddr,
    tls: rustls::ClientConfig,
    cell: &CellId,
) -> Result<Connection, JoinError> {
    let mut config = client(tls)?;
    let mut settings = settings();
    // With `--follow` there may be long pauses between replies.
    settings.keep_alive_interval(Some(IDLE_TIMEOUT / 3));
    config.transport_config(Arc::new(settings));
    Ok(connect(endpoint, config, to, &tls::any_server_name(cell), to).await?)
}

fn endpoint_for(to: SocketAddr) -> Result<Endpoint, BindError> {
    let anywhere: SocketAddr = if to.is_ipv4() { ([0; 4], 0).into() } else { ([0u16; 8], 0).into() };
    Endpoint::client(anywhere).map_err(|source| BindError::Port { addr: anywhere, source })
}

/// The uptime of an agent with this node's own key at this address. For use before the node itself starts, when any
/// agent that answers to this node's name is a duplicate.
pub async fn duplicate_at(to: SocketAddr, me: &Credentials) -> Result<Option<Duration>, BindError> {
    let endpoint = endpoint_for(to)?;
    let config = client(me.client_config()?)?;
    let name = Subject::server_name(me.subject.node, &me.cell);
    let Ok(connecting) = endpoint.connect_with(config, to, &name) else { return Ok(None) };
    let Ok(Ok(connection)) = timeout(DUPLICATE_CHECK_TIMEOUT, connecting).await else { return Ok(None) };
    Ok(Some(duplicate_node::age(&connection).await))
}
