//! Finds out whether a route carries packets of the full size (`probed-size`). Like RFC 8899, this relies on padded
//! probes rather than on ICMP, which many networks drop.

use std::{collections::VecDeque, time::Instant};

use super::{
    Context, Paths,
    contacts::TAG_BYTES,
    link::{PROBE_INTERVAL, Route},
    wire::{Body, Challenge},
};
use crate::{device::MTU, keys::PublicKey};

/// The size of the WireGuard message for the largest packet.
const FULL_MESSAGE_BYTES: usize = MTU as usize + 32;
/// A route loses its confirmation when this many probes in a row are without a response.
const MAX_PENDING: usize = 4;

/// What the padded probes on one route have shown.
pub(super) struct SizeCheck {
    route: Route,
    is_confirmed: bool,
    pending: VecDeque<Challenge>,
    next_probe: Instant,
}

impl SizeCheck {
    pub(super) fn new(route: Route, now: Instant) -> SizeCheck {
        SizeCheck { route, is_confirmed: false, pending: VecDeque::new(), next_probe: now }
    }

    fn request_sent(&mut self, challenge: Challenge, now: Instant) {
        self.next_probe = now + PROBE_INTERVAL;
        self.pending.truncate(MAX_PENDING - 1);
        self.pending.push_front(challenge);
        if self.pending.len() == MAX_PENDING {
            self.is_confirmed = false;
        }
    }

    pub(super) fn response_received(&mut self, challenge: Challenge) {
        if self.pending.contains(&challenge) {
            self.pending.clear();
            self.is_confirmed = true;
        }
    }
}

impl Paths {
    /// Returns whether the route to a peer is known to carry large packets, and sends a padded probe if one is due.
    pub(in crate::router) fn check_size(&mut self, peer: PublicKey, context: &mut Context) -> bool {
        let now = context.now;
        let Some(link) = self.links.get_mut(&peer).filter(|link| link.works(now)) else { return false };
        let route = link.route;
        let check = &mut link.size_check;
        if check.route != route {
            *check = SizeCheck::new(route, now);
        }
        if now < check.next_probe {
            return check.is_confirmed;
        }
        let challenge = self.contacts.next_challenge();
        check.request_sent(challenge, now);
        let is_confirmed = check.is_confirmed;
        let mut request = self.encode(peer, Body { challenge, ..Body::default() });
        request.resize(FULL_MESSAGE_BYTES - TAG_BYTES, 0);
        let request = self.contacts.of(peer).sign(request);
        self.transmit_on(route, peer, &request, context);
        is_confirmed
    }
}
