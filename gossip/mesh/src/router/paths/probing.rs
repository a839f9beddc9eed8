//! Sends probes and responds to them.
//!
//! Hole punching takes one exchange through a relay (`short-probe-first`). The request carries the sender's outer
//! addresses. The peer opens its router towards them, and responds with its own. Only then does the sender open
//! its router and send a probe that travels the whole way.

use std::{collections::BTreeSet, net::SocketAddr};

use super::{
    Context, Paths, Received,
    link::Route,
    survey::Report,
    wire::{Body, Kind, MAX_RELAYS, Openness, Probe},
};
use crate::{
    keys::PublicKey,
    router::{Rejection, directory::canonical},
};

/// The number of other open peers that each round of a search tries as relays.
const SPARE_RELAYS_PER_ROUND: usize = 3;

impl Paths {
    /// Probes the current route, and the alternatives unless it is direct and works.
    pub(super) fn probe_round(&mut self, peer: PublicKey, context: &mut Context) {
        let now = context.now;
        let Some(link) = self.links.get_mut(&peer) else { return };
        link.begin_round(now);
        let deadline = link.deadline(now);
        let is_used = link.is_used(now);
        self.wake_at(deadline);
        self.probe_directly(peer, false, context);
        if is_used {
            self.probe_relays(peer, context);
        }
    }

    pub(super) fn probe_directly(&mut self, peer: PublicKey, has_knock: bool, context: &mut Context) {
        let Some(published) = context.directory.peer(&peer).map(|peer| &peer.reach) else { return };
        let last_address = self.contacts.of(peer).address;
        let Some(link) = self.link(peer, context) else { return };
        let mut addresses: BTreeSet<_> = link.route.address().into_iter().collect();
        if link.confirmed_address().is_none() || link.is_overdue(context.now) {
            addresses.insert(link.listed);
            // An early probe to a closed peer's router would spoil hole punching, which needs a relay.
            if !link.is_closed || (published.relays.is_empty() && link.relays.is_empty()) {
                addresses.extend(last_address);
                addresses.extend(published.outer_addresses.iter().take(MAX_RELAYS).copied().map(canonical));
            }
        }
        for address in addresses {
            self.request(peer, Route::Direct(address), Body { has_knock, ..Body::default() }, context);
        }
    }

    fn probe_relays(&mut self, peer: PublicKey, context: &mut Context) {
        let now = context.now;
        let Some(link) = self.links.get_mut(&peer) else { return };
        let current = link.route.relay();
        let is_punching = link.take_punch(self.me < peer, now);
        let expects_router = link.is_closed || !self.survey.relays.is_empty();
        let mut relays: BTreeSet<_> = current.into_iter().collect();
        if link.is_overdue(now) || (expects_router && !link.works(now)) {
            let published = context.directory.peer(&peer).into_iter().flat_map(|peer| &peer.reach.relays);
            relays.extend(published.take(MAX_RELAYS).chain(&link.relays).chain(&self.survey.relays));
        }
        if link.is_overdue(now) {
            let spare: Vec<_> = self
                .survey
                .spare_relays()
                .filter(|relay| *relay != peer && !relays.contains(relay))
                .collect();
            let first = link.rounds.wrapping_mul(SPARE_RELAYS_PER_ROUND) % spare.len().max(1);
            relays.extend(spare.iter().cycle().skip(first).take(SPARE_RELAYS_PER_ROUND));
            // The cause may be that this node is no longer open.
            self.survey.repeat(now);
        }
        relays.retain(|relay| *relay != peer && context.directory.may_relay(relay));
        for relay in relays {
            let punch =
                if is_punching && current == Some(relay) { self.punch_addresses(relay) } else { Vec::new() };
            self.request(peer, Route::Relay(relay), Body { punch, ..Body::default() }, context);
        }
    }

    /// This node's outer addresses. The one that the relay in use sees is the most recent.
    fn punch_addresses(&self, relay: PublicKey) -> Vec<SocketAddr> {
        let observed = self.links.get(&relay).and_then(|link| link.observed);
        let others = self.survey.outer_addresses().into_iter().filter(|address| Some(*address) != observed);
        observed.into_iter().chain(others).take(MAX_RELAYS).collect()
    }

    pub(super) fn request(&mut self, peer: PublicKey, route: Route, body: Body, context: &mut Context) {
        // A route through the mesh itself would be a loop.
        if route.address().is_some_and(|address| context.directory.is_inside(address)) {
            return;
        }
        let challenge = self.contacts.next_challenge();
        let request = self.sign(peer, Body { challenge, ..body });
        let Some(link) = self.links.get_mut(&peer) else { return };
        link.request_sent(route, challenge, context.now);
        self.transmit_on(route, peer, &request, context);
    }

    fn sign(&mut self, peer: PublicKey, body: Body) -> Vec<u8> {
        let probe = self.encode(peer, body);
        self.contacts.of(peer).sign(probe)
    }

    pub(super) fn encode(&mut self, peer: PublicKey, body: Body) -> Vec<u8> {
        let probe = Probe {
            sender: self.me.id(),
            recipient: peer.id(),
            serial: self.contacts.of(peer).next_serial(),
            openness: self.survey.openness,
            relays: self.survey.relays.iter().map(PublicKey::id).collect(),
            body,
        };
        probe.encode()
    }

    pub(super) fn receive_probe(
        &mut self,
        from: Route,
        datagram: &[u8],
        context: &mut Context,
    ) -> Result<Received<'static>, Rejection> {
        let mut probe = Probe::parse(datagram).ok_or(Rejection::Forged)?;
        // Neither case deserves a report: a new node probes before all others know it, and a probe for a private
        // address in another home reaches whoever has that address in this one.
        let Some(peer) = context.directory.key_of(probe.sender).filter(|_| probe.recipient == self.me.id())
        else {
            return Ok(Received::Nothing);
        };
        if from.address().is_some_and(|address| context.directory.is_inside(address)) {
            return Err(Rejection::WrongAddress);
        }
        self.contacts.of(peer).verify(datagram, probe.serial)?;
        if let Route::Direct(address) = from {
            context.output.pin_source(address, context.now);
        }
        // No peer may direct probes at this machine's local services or at tasks.
        probe.body.punch.retain(|address| {
            let ip = address.ip();
            !(ip.is_loopback()
                || ip.is_unspecified()
                || ip.is_multicast()
                || context.directory.is_inside(*address))
        });
        let link = self.link(peer, context).ok_or(Rejection::UnknownSender)?;
        let before = link.route;
        link.relays = probe.relays.iter().filter_map(|id| context.directory.key_of(*id)).collect();
        if probe.openness != Openness::Untested {
            link.is_closed = probe.openness == Openness::Closed;
        }
        match probe.body.kind {
            Kind::Request => self.respond(peer, from, &probe, context),
            Kind::Response => self.accept_response(peer, from, &probe, context),
            Kind::Knock if self.contacts.of(peer).has_recently_sent(probe.body.request) => {
                self.survey.knock_received(peer, context.now);
            }
            Kind::Knock | Kind::Opener => {}
        }
        if let Some(deadline) = self.survey.deadline() {
            self.wake_at(deadline);
        }
        let has_changed = self.links.get(&peer).is_some_and(|link| link.route != before);
        Ok(if has_changed { Received::NewRoute(peer) } else { Received::Nothing })
    }

    fn respond(&mut self, peer: PublicKey, from: Route, request: &Probe, context: &mut Context) {
        let Some(link) = self.links.get_mut(&peer) else { return };
        let mut body = Body {
            kind: Kind::Response,
            has_knock: request.body.has_knock,
            request: request.serial,
            challenge: request.body.challenge,
            observed: from.address(),
            listed: Some(link.listed),
            punch: Vec::new(),
        };
        let is_new_source = from.address().is_some_and(|address| !link.has_source(address));
        if link.request_received(from, context.now) {
            // The peer may have moved, so the current route needs a check too.
            if is_new_source && link.confirmed_address().is_some() && link.activate(context.now) {
                self.probe_round(peer, context);
            }
            // This precedes the response, so that the peer has proved its address before it sends envelopes.
            self.request(peer, from, Body::default(), context);
        }
        match from {
            Route::Direct(address) if body.has_knock => {
                let knock = self.sign(peer, Body { kind: Kind::Knock, ..body.clone() });
                context.output.knock(address, &knock);
            }
            Route::Relay(relay) if !request.body.punch.is_empty() => {
                self.open_router(peer, &request.body.punch, context);
                body.punch = self.punch_addresses(relay);
            }
            Route::Direct(_) | Route::Relay(_) => {}
        }
        let response = self.sign(peer, body);
        self.transmit_on(from, peer, &response, context);
    }

    fn accept_response(&mut self, peer: PublicKey, from: Route, response: &Probe, context: &mut Context) {
        let now = context.now;
        let body = &response.body;
        let Some(link) = self.links.get_mut(&peer) else { return };
        link.size_check.response_received(body.challenge);
        let Some(round_trip) = link.response_received(body.challenge, from, now) else { return };
        let Route::Direct(source) = from else {
            self.open_router(peer, &body.punch, context);
            for address in &body.punch {
                self.request(peer, Route::Direct(*address), Body::default(), context);
            }
            return;
        };
        self.by_source.insert(source, peer);
        link.observed = body.observed;
        if let Some(address) = link.confirmed_address() {
            self.contacts.of(peer).address = (!link.is_closed).then_some(address);
            link.release(now).for_each(|envelope| context.output.transmit(address, &envelope));
        }
        if let Some((observed, listed)) = body.observed.zip(body.listed) {
            let openness = response.openness;
            let report = Report { source, openness, round_trip, observed, listed, has_knock: body.has_knock };
            self.survey.response_received(peer, report, now);
        }
    }

    fn open_router(&mut self, peer: PublicKey, addresses: &[SocketAddr], context: &mut Context) {
        for address in addresses {
            let opener = self.sign(peer, Body { kind: Kind::Opener, ..Body::default() });
            context.output.transmit_short(*address, &opener);
        }
    }
}
