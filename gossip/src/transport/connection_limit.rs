//! Limits how many connections principals may have open, because each one can tie up several MiB of unread
//! data.

use std::{collections::BTreeMap, sync::Arc};

use model::ids::Principal;
use parking_lot::Mutex;

/// Maximum number of connections for one principal. A command uses one connection.
pub(super) const MAX_PER_PRINCIPAL: usize = 64;
/// Maximum number of connections for all principals together.
const MAX_TOTAL: usize = 512;

/// Number of open connections by principal. Clones share the same state.
#[derive(Clone, Default)]
pub(super) struct ConnectionLimit(Arc<Mutex<BTreeMap<Principal, usize>>>);

/// A permit for one connection, which is released when dropped.
pub(super) struct ConnectionPermit {
    open: ConnectionLimit,
    of: Principal,
}

impl ConnectionLimit {
    /// Acquires a permit, or returns `None` if a limit has been reached.
    pub(super) fn acquire(&self, of: &Principal) -> Option<ConnectionPermit> {
        let mut open = self.0.lock();
        if open.get(of).is_some_and(|own| *own >= MAX_PER_PRINCIPAL)
            || open.values().sum::<usize>() >= MAX_TOTAL
        {
            return None;
        }
        *open.entry(of.clone()).or_default() += 1;
        Some(ConnectionPermit { open: self.clone(), of: of.clone() })
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut open = self.open.0.lock();
        match open.get_mut(&self.of) {
            Some(own) if *own > 1 => *own -= 1,
            _ => drop(open.remove(&self.of)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_principal_has_a_share_and_all_have_a_bound() {
        let open = ConnectionLimit::default();
        let ask = |name: &str| open.acquire(&Principal(name.into()));
        let mut ann: Vec<_> = (0..MAX_PER_PRINCIPAL).map(|_| ask("ann")).collect();
        assert!(ann.iter().all(Option::is_some) && ask("ann").is_none());
        ann.pop();
        assert!(ask("ann").is_some(), "one has ended");
        let others: Vec<_> = (0..MAX_TOTAL).map(|n| ask(&format!("p{n}"))).collect();
        assert_eq!(others.iter().flatten().count(), MAX_TOTAL - MAX_PER_PRINCIPAL + 1);
        drop((ann, others));
        assert!(open.0.lock().is_empty());
    }
}
