//! Limits the rate of each tenant's requests to this node.
//!
//! Each request has a cost, expressed as a time. A tenant may spend [`BURST_MS`] ahead of the clock, and further requests wait for
//! the clock. Tenants have separate accounts, so nobody waits for another tenant's requests.

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use api::{Call, calls::route::Kind};
use host::{clock, sync::locked};
use ledger::{Ledger, ROOT};
use model::{error::Refusal, ids::Principal};
use tokio::time::sleep;

const READ_COST_MS: u64 = 5;
/// The cost of a list of jobs or tasks, which the placer's loop has to build.
const LIST_COST_MS: u64 = 20;
const CHANGE_COST_MS: u64 = 20;
/// A change also pays for its size, because all voters write it to their logs even if the ledger rejects it.
const CHANGE_BYTES_PER_MS: u64 = 2 << 10;
const BURST_MS: u64 = 10_000;
/// A request is refused if it would wait longer, because its client would time out.
const MAX_DELAY_MS: u64 = 8_000;

/// Returns whether the principal is a tenant or a task of a tenant. An API token or a limited task counts
/// as a tenant even if its owner is an admin (PROTOCOL api-token).
pub(crate) fn is_tenant(ledger: &Ledger, principal: &Principal) -> bool {
    ledger.acts_as_token(principal)
        || (principal.owner() != ROOT && ledger.node_ceilings(principal.owner()).is_some())
}

/// The monotonic time up to which each account has spent. An owner's tasks share an account that is separate from the owner's, so
/// the owner can still stop a runaway task.
#[derive(Default)]
pub(crate) struct Pace(Mutex<BTreeMap<Principal, u64>>);

impl Pace {
    /// Waits until a tenant's call may proceed.
    pub(crate) async fn wait(&self, tenant: &Principal, call: &Call) -> Result<(), Refusal> {
        let Some(delay_ms) = self.charge(tenant, cost_ms(call), clock::now().mono_ms) else {
            let message = format!("`{}` sends requests faster than this node accepts them", tenant.owner());
            return Err(Refusal::over_quota(message, "send fewer requests at once, and try again"));
        };
        if delay_ms > 0 {
            sleep(Duration::from_millis(delay_ms)).await;
        }
        Ok(())
    }

    /// Returns the delay of a request. Returns `None`, and charges nothing, if the delay would be too long.
    fn charge(&self, tenant: &Principal, cost_ms: u64, now_ms: u64) -> Option<u64> {
        let mut accounts = locked(&self.0);
        accounts.retain(|_, spent_until| *spent_until > now_ms);
        let spent_until = accounts.entry(tenant.account()).or_insert(now_ms);
        let delay_ms = (*spent_until + cost_ms).saturating_sub(now_ms + BURST_MS);
        if delay_ms > MAX_DELAY_MS {
            return None;
        }
        *spent_until += cost_ms;
        Some(delay_ms)
    }
}

fn cost_ms(call: &Call) -> u64 {
    if call.metadata().route == Kind::Change {
        let bytes = serde_json::to_vec(call).map_or(0, |json| json.len() as u64);
        CHANGE_COST_MS + bytes / CHANGE_BYTES_PER_MS
    } else if call.rules().is_large() {
        LIST_COST_MS
    } else {
        READ_COST_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_delayed_and_then_refused_while_other_tenants_do_not_wait() {
        let pace = Pace::default();
        let eve = Principal("eve".into());
        assert_eq!(pace.charge(&eve, BURST_MS, 0), Some(0));
        assert_eq!(pace.charge(&eve, 20, 0), Some(20));
        assert_eq!(pace.charge(&eve, MAX_DELAY_MS, 0), None);
        assert_eq!(pace.charge(&eve, 20, 0), Some(40));
        assert_eq!(pace.charge(&Principal("ann".into()), 20, 0), Some(0));
        assert_eq!(pace.charge(&eve, 20, 60), Some(0));
    }

    #[test]
    fn a_token_of_root_is_paced_like_a_tenant() {
        let ledger = Ledger::at_newest_level();
        assert!(is_tenant(&ledger, &Principal("ci@root#0123456789ab".into())));
        assert!(!is_tenant(&ledger, &Principal(ROOT.into())));
    }

    #[test]
    fn an_idle_tenant_saves_up_only_one_burst() {
        let pace = Pace::default();
        let eve = Principal("eve".into());
        assert_eq!(pace.charge(&eve, 20, 0), Some(0));
        assert_eq!(pace.charge(&eve, BURST_MS + 5, 1_000_000), Some(5));
    }
}
