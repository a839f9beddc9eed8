//! Connections during and after a rotation of the cell's authority (PROTOCOL old-credentials).

use std::{collections::BTreeSet, future::pending, sync::Arc, time::Duration};

use api::rotation::RenewedLogin;
use model::ids::{CellId, NodeId, Principal};
use quinn::{ClientConfig, Connection};
use tokio::{
    sync::oneshot,
    task::AbortHandle,
    time::{sleep, timeout},
};
use wire::{PublicKey, join::MAX_REQUEST_BYTES};

use super::{BindError, CloseCode, Event, Stream, Transport};
use crate::tls::{Clients, Credentials};

/// Time allowed for the agent to obtain a user's new certificate and for the client to accept it.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(3);
const RENEWAL_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The authorities and peers that a node trusts.
pub(super) struct Trusted {
    /// The fingerprint of the authority used for outgoing connections.
    pub(super) cell: CellId,
    client: ClientConfig,
    pub(super) lean_server: Arc<quinn::ServerConfig>,
    pub(super) verifier: Arc<Clients>,
    /// Connections to these nodes stay open even after the authority that issued their certificates is
    /// retired.
    members: BTreeSet<NodeId>,
}

impl Trusted {
    pub(super) fn of(me: &Credentials) -> Result<Trusted, BindError> {
        let client = super::client(me.client_config()?)?;
        let lean_server = Arc::new(super::server(me, super::lean::settings())?);
        Ok(Trusted {
            cell: me.cell.clone(),
            client,
            lean_server,
            verifier: me.verifier()?,
            members: BTreeSet::new(),
        })
    }

    /// The authority and the configuration for a new connection.
    pub(super) fn dialling(&self) -> (CellId, ClientConfig) {
        (self.cell.clone(), self.client.clone())
    }
}

impl Transport {
    /// Uses a renewed certificate for new connections. Existing connections stay open.
    pub fn renew(&self, me: &Credentials) -> Result<(), BindError> {
        let members = self.shared.trusted.borrow().members.clone();
        self.trust(me, members)
    }

    /// Trusts only the authorities of `me` from now on, and closes connections that were authenticated by any
    /// other authority.
    ///
    /// Connections to `members` and to users who have received a new certificate stay open, because the
    /// handshake proved that they hold their keys.
    pub fn trust(&self, me: &Credentials, members: BTreeSet<NodeId>) -> Result<(), BindError> {
        let server = super::server(me, super::settings())?;
        self.shared.trusted.send_replace(Trusted { members, ..Trusted::of(me)? });
        self.shared.mesh_listener.lock().set_server_config(server.clone());
        self.shared.endpoint.set_server_config(Some(server));
        Ok(())
    }

    /// Waits until the connection to `node`, whose certificate was signed by `issuer`, must be closed.
    pub(super) async fn retired(&self, node: NodeId, issuer: &CellId) {
        let mut trusted = self.shared.trusted.subscribe();
        // This cannot fail, because `self` keeps the sender alive.
        let _ = trusted.wait_for(|it| !it.verifier.accepts(issuer) && !it.members.contains(&node)).await;
    }
}

/// Closes a connection whose certificate was issued by an authority that is no longer trusted.
pub(super) fn turn_away(connection: &Connection) {
    CloseCode::NotAMember.close(connection, "the cell's authority was replaced: a new token is needed");
}

/// The connection of a user.
pub(super) struct Login<'a> {
    pub(super) transport: &'a Transport,
    pub(super) connection: &'a Connection,
    pub(super) who: Principal,
    pub(super) key: Option<PublicKey>,
    /// The authority of the newest certificate that the user has.
    pub(super) issuer: CellId,
}

impl Login<'_> {
    /// Offers the user a certificate from this node's authority if they need one. Returns whether they now
    /// have one.
    pub(super) async fn renew(&mut self) -> bool {
        let present = self.transport.cell();
        if self.issuer != present && timeout(RENEWAL_TIMEOUT, self.offer()).await == Ok(Some(true)) {
            self.issuer = present.clone();
        }
        self.issuer == present
    }

    /// Renews the certificate at each rotation. Returns when the connection has to be closed.
    pub(super) async fn follow(&mut self) {
        let mut trusted = self.transport.shared.trusted.subscribe();
        loop {
            if trusted.wait_for(|it| it.cell != self.issuer).await.is_err() {
                return pending().await;
            }
            if self.renew().await {
                continue;
            }
            if !trusted.borrow_and_update().verifier.accepts(&self.issuer) {
                return;
            }
            tokio::select! {
                // This cannot fail, because the transport keeps the sender alive.
                _ = trusted.changed() => {}
                () = sleep(RENEWAL_RETRY_INTERVAL) => {}
            }
        }
    }

    async fn offer(&self) -> Option<bool> {
        let (answer, renewed) = oneshot::channel();
        let event = Event::OldLogin { from: self.who.clone(), key: self.key.clone()?, answer };
        self.transport.send_event(event).await;
        let renewed = renewed.await.ok()?;
        let (outgoing, incoming) = self.connection.open_bi().await.ok()?;
        let mut stream = Stream::new(outgoing, incoming);
        stream.write(&renewed).await.ok()?;
        stream.read_at_most(MAX_REQUEST_BYTES).await.ok()?
    }
}

/// Callback that receives a user's new certificate and returns whether the client will use it from now on.
pub type OnRenewal = Arc<dyn Fn(RenewedLogin) -> bool + Send + Sync>;

/// The client's listener for renewed certificates from the node. It keeps the connection open until it is
/// dropped.
pub struct Renewals(AbortHandle);

impl Renewals {
    pub(super) fn listen(connection: Connection, take: OnRenewal) -> Renewals {
        let listen = async move {
            while let Ok((outgoing, incoming)) = connection.accept_bi().await {
                let mut stream = Stream::new(outgoing, incoming);
                if let Ok(Some(renewed)) = stream.read_at_most(MAX_REQUEST_BYTES).await {
                    // If the acknowledgement is lost, the node closes the connection and the client
                    // reconnects.
                    let _ = stream.write(&take(renewed)).await;
                }
            }
        };
        Renewals(tokio::spawn(listen).abort_handle())
    }
}

impl Drop for Renewals {
    fn drop(&mut self) {
        self.0.abort();
    }
}
