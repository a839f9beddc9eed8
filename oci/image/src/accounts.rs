//! Counts the disk space that each tenant's images use. Space is reserved before it is written, so concurrent
//! transfers cannot exceed a limit together.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use parking_lot::Mutex;

/// The least that a file or directory counts. ext4 has one inode for this many bytes, so a limit on bytes is also
/// a limit on the same fraction of the inodes.
pub const INODE_BYTES: u64 = 16 << 10;

/// The tenant who is charged for new content.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Payer {
    pub owner: String,
    pub limit_bytes: u64,
}

/// New content does not fit into its payer's limit.
#[derive(Debug, thiserror::Error)]
#[error(
    "the images of `{owner}` would exceed their limit of {limit_mib} MiB on this node; remove one with \
     `covey image rm`, or ask an admin for more: covey user quota set {owner} node-images=SIZE"
)]
pub struct NoAllowance {
    owner: String,
    limit_mib: u64,
}

/// The accounts of all tenants. Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct Accounts(Arc<Mutex<BTreeMap<String, Account>>>);

#[derive(Debug, Default)]
struct Account {
    used_bytes: u64,
    was_refused: bool,
}

impl Accounts {
    /// Starts an empty reservation.
    pub fn reserve(&self, payer: &Payer) -> Reservation {
        Reservation { accounts: self.clone(), payer: payer.clone(), bytes: AtomicU64::new(0) }
    }

    /// Returns the sum of an owner's reservations.
    pub fn used_bytes(&self, owner: &str) -> u64 {
        self.0.lock().get(owner).map_or(0, |account| account.used_bytes)
    }

    /// Returns whether the owner was refused space since the last call.
    pub fn take_refusal(&self, owner: &str) -> bool {
        self.0.lock().get_mut(owner).is_some_and(|account| std::mem::take(&mut account.was_refused))
    }
}

/// Space that counts against a tenant's limit until this value is dropped.
#[derive(Debug)]
pub struct Reservation {
    accounts: Accounts,
    payer: Payer,
    bytes: AtomicU64,
}

impl Reservation {
    /// Reserves more space. On failure, the reservation keeps its size.
    pub fn grow(&self, bytes: u64) -> Result<(), NoAllowance> {
        let Payer { owner, limit_bytes } = &self.payer;
        let mut accounts = self.accounts.0.lock();
        let account = accounts.entry(owner.clone()).or_default();
        if bytes > limit_bytes.saturating_sub(account.used_bytes) {
            account.was_refused = true;
            return Err(NoAllowance { owner: owner.clone(), limit_mib: *limit_bytes >> 20 });
        }
        account.used_bytes += bytes;
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    pub(crate) fn owner(&self) -> &str {
        &self.payer.owner
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if let Some(account) = self.accounts.0.lock().get_mut(&self.payer.owner) {
            account.used_bytes = account.used_bytes.saturating_sub(self.bytes());
        }
    }
}
