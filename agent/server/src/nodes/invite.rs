//! `covey node invite`: keeps this node's router open for a new machine until that machine's agent has connected
//! (PROTOCOL invitation).

use std::{net::SocketAddr, time::Duration};

use agent_member::cell::Cell;
use api::{calls, documents::node::Invited};
use model::error::Refusal;
use tokio::{
    net::lookup_host,
    time::{Instant, sleep},
};

use super::Nodes;
use crate::request::{
    context::Context,
    handler::{Client, DirectHandler, Responded},
};

const INVITE_TIMEOUT: Duration = Duration::from_secs(60);
const INVITE_INTERVAL: Duration = Duration::from_millis(500);

impl DirectHandler for calls::Invite {
    type State = Nodes;

    async fn respond(self, _: &Context<'_>, nodes: &Nodes, client: Client<'_>) -> Responded<Self> {
        let out = client.out;
        let cell = &nodes.cell;
        let candidates = resolve(&self.address).await?;
        let begun = Instant::now();
        loop {
            let to = send(cell, &candidates)?;
            if let Some(invited) = member_at(cell, to) {
                return Ok(invited);
            }
            if begun.elapsed() >= INVITE_TIMEOUT {
                return Err(not_joined(to).into());
            }
            // This fails once the client has gone, which ends the invitation.
            out.progress("seconds waited", begun.elapsed().as_secs(), INVITE_TIMEOUT.as_secs()).await?;
            sleep(INVITE_INTERVAL).await;
        }
    }
}

/// IPv4 addresses come first, because the new node advertises the invited address and more machines have IPv4.
async fn resolve(address: &str) -> Result<Vec<SocketAddr>, Refusal> {
    let found = lookup_host(address).await;
    let found = found.map_err(|why| Refusal::invalid(format!("cannot resolve {address}: {why}")))?;
    let mut candidates: Vec<SocketAddr> = found.collect();
    candidates.sort_by_key(SocketAddr::is_ipv6);
    Ok(candidates)
}

/// Invites the first address to which this node can send, and returns that address.
fn send(cell: &Cell, candidates: &[SocketAddr]) -> Result<SocketAddr, Refusal> {
    let mut message = "the name has no IP address".to_owned();
    for to in candidates {
        match cell.peers.transport().invite(*to) {
            Ok(()) => return Ok(*to),
            Err(why) => message = format!("{} cannot send to {to}: {why}", cell.own_name()),
        }
    }
    let hint = "check the address, and this node's routes, firewall and `listen` setting";
    Err(Refusal::failed(message).with_hint(hint))
}

/// The live member at this address, once this node's ledger knows its name.
fn member_at(cell: &Cell, address: SocketAddr) -> Option<Invited> {
    let transport = cell.peers.transport();
    let members = cell.peers.members();
    let peer = members
        .values()
        .find(|peer| peer.addr == address || transport.connected_address(peer.id) == Some(address))?;
    let name = cell.state().roster.get(&peer.id)?.name.clone();
    Some(Invited { id: peer.id, name, addr: address.to_string() })
}

fn not_joined(to: SocketAddr) -> Refusal {
    let port = to.port();
    let message =
        format!("no node has connected from {} on UDP {port} within {} s", to.ip(), INVITE_TIMEOUT.as_secs());
    let hint = format!(
        "run `covey join --wait --token TOKEN` there. If it reports no invitation, open UDP {port} on that machine, or \
         forward the port on its router. If the port is open, a network in between blocks UDP"
    );
    Refusal::failed(message).with_hint(&hint)
}
