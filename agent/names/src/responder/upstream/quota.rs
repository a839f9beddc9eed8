//! Limits the open queries, so that no client can take the share of another.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

/// Identifies a client's open query. Later queries have higher numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WaiterId(pub(super) u64);

pub(super) struct Quota {
    max_per_client: usize,
    max_total: usize,
    total: usize,
    clients: BTreeMap<Ipv4Addr, BTreeSet<WaiterId>>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Admission {
    Admitted,
    /// The query is admitted, and the caller must release this query of the busiest client.
    Displaces(WaiterId),
    Rejected,
}

impl Quota {
    pub(super) fn new(max_per_client: usize, max_total: usize) -> Quota {
        Quota { max_per_client, max_total, total: 0, clients: BTreeMap::new() }
    }

    pub(super) fn admit(&mut self, client: Ipv4Addr, id: WaiterId) -> Admission {
        let open = self.clients.get(&client).map_or(0, BTreeSet::len);
        if open >= self.max_per_client {
            return Admission::Rejected;
        }
        let mut admission = Admission::Admitted;
        if self.total >= self.max_total {
            let busiest = self.clients.values().max_by_key(|queries| queries.len());
            match busiest.filter(|queries| queries.len() > open).and_then(BTreeSet::first) {
                Some(oldest) => admission = Admission::Displaces(*oldest),
                None => return Admission::Rejected,
            }
        }
        self.clients.entry(client).or_default().insert(id);
        self.total += 1;
        admission
    }

    pub(super) fn release(&mut self, client: Ipv4Addr, id: WaiterId) {
        let Some(queries) = self.clients.get_mut(&client) else { return };
        if queries.remove(&id) {
            self.total -= 1;
        }
        if queries.is_empty() {
            self.clients.remove(&client);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_busiest_client_makes_room_for_the_others() {
        let busy = Ipv4Addr::new(10, 0, 0, 2);
        let quiet = Ipv4Addr::new(10, 0, 0, 3);
        let mut quota = Quota::new(3, 4);
        for id in 0..3 {
            assert_eq!(quota.admit(busy, WaiterId(id)), Admission::Admitted);
        }
        assert_eq!(quota.admit(busy, WaiterId(3)), Admission::Rejected);
        assert_eq!(quota.admit(quiet, WaiterId(4)), Admission::Admitted);
        assert_eq!(quota.admit(quiet, WaiterId(5)), Admission::Displaces(WaiterId(0)));
        quota.release(busy, WaiterId(0));
        assert_eq!(quota.admit(busy, WaiterId(6)), Admission::Rejected);
        quota.release(quiet, WaiterId(4));
        assert_eq!(quota.admit(busy, WaiterId(7)), Admission::Admitted);
    }
}
