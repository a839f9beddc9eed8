//! Redirects the late connections of a task that is stopping to another task of its job. They come from nodes that
//! have not heard of the stop yet.

use std::{collections::BTreeMap, net::SocketAddrV4};

use crate::{
    ALL_PORTS,
    nftables::elements::{Change, Data, Elements, Set, data, endpoint_key, key},
};

/// Where late connections go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Redirect {
    /// The other task. The port is [`ALL_PORTS`] if the redirect is for a whole address.
    pub to: SocketAddrV4,
    /// Whether to redirect only the connections that were made to a service address or a published port. Clients
    /// that ask for this particular task then never reach another one. It applies to all ports of the address.
    pub only_balanced: bool,
}

/// Adds to `change` what is needed to replace all redirects.
pub(crate) fn change(change: &mut Change, now: &Elements, redirects: &BTreeMap<SocketAddrV4, Redirect>) {
    let mut addresses = BTreeMap::new();
    let mut ports = BTreeMap::new();
    let mut pinned = BTreeMap::new();
    for (from, redirect) in redirects {
        let map = if from.port() == ALL_PORTS { &mut addresses } else { &mut ports };
        map.insert(endpoint_key(*from), data(redirect.to));
        if redirect.only_balanced {
            pinned.insert(key([&from.ip().octets()]), Data::default());
        }
    }
    let stopping = ports.keys().map(|from| (*from, Data::default())).collect();
    change.replace(now, Set::StoppingPorts, &[], &stopping);
    for (set, wanted) in [(Set::Moved, addresses), (Set::MovedPorts, ports), (Set::Pinned, pinned)] {
        change.replace(now, set, &[], &wanted);
    }
}
