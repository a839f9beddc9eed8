//! Which certificate is ordered when (PROTOCOL 171 to 173). All times are milliseconds since 1970.

use placement::ledger::{DomainRecord, DomainStep, JobRoute, MAX_CELL_ROUTES, Order};

use super::Domains;

const HOUR_MS: u64 = 3_600_000;
/// An order fails if it takes longer. It is less than the shortest pause, so that two orders of a name are never open together.
pub const ORDER_TIMEOUT_MS: u64 = 90_000;
/// The pause doubles with each failure. So there are five orders in the first hour: Let's Encrypt allows five failures.
const MIN_PAUSE_MS: u64 = 120_000;
const MAX_PAUSE_MS: u64 = 6 * HOUR_MS;
/// New names of an owner in an hour. Let's Encrypt allows the whole cell 100 orders.
const MAX_NEW_NAMES: usize = 50;
/// How long after its order an unused certificate is kept. Let's Encrypt issues five for a name in this time.
const UNUSED_CERTIFICATE_MS: u64 = 7 * 24 * HOUR_MS;
/// With more records than this, unused certificates are not kept.
const MAX_RECORDS: usize = 2 * MAX_CELL_ROUTES;
/// How long the orders wait for all tasks of a new proxy. Later one is enough.
const PROXY_START_MS: u64 = 120_000;

/// What to do now, and for which name.
pub fn next(domains: &Domains, now_ms: u64) -> Option<(String, DomainStep)> {
    if let Some(name) = to_forget(domains, now_ms) {
        return Some((name.clone(), DomainStep::Forget));
    }
    let proxy = domains.proxy.as_ref().filter(|_| domains.ready_proxies > 0)?;
    if domains.ready_proxies < proxy.nodes.active() && proxy.created_ms.abs_diff(now_ms) < PROXY_START_MS {
        return None;
    }
    let order = |name: &str| domains.records.get(name).map(|record| &record.order);
    let due = domains.names().into_iter().filter(|(_, route)| due_ms(domains, route, now_ms) <= now_ms);
    // Renewals first, then the names that have failed least.
    let (name, route) =
        due.min_by_key(|(name, _)| (domains.certificate(name).is_none(), order(name).map(|it| it.attempts)))?;
    let owner = route.job.owner.clone();
    let server = domains.settings.acme().to_owned();
    let after_ms = order(name).map_or(0, |it| it.began_ms);
    Some((name.into(), DomainStep::Order { owner, server, after_ms }))
}

/// The oldest record that no route needs, if its time is over. Each stays for an hour, since it counts as a new name of its owner.
fn to_forget(domains: &Domains, now_ms: u64) -> Option<&String> {
    let is_over = |(name, record): &(&String, &DomainRecord)| {
        let is_kept = record.certificate.is_some() && domains.records.len() <= MAX_RECORDS;
        record.order.began_ms.abs_diff(now_ms) >= if is_kept { UNUSED_CERTIFICATE_MS } else { HOUR_MS }
            && domains.routes.iter().all(|it| it.route.name != **name)
    };
    let oldest = domains.records.iter().filter(is_over).min_by_key(|(_, record)| record.order.began_ms);
    oldest.map(|(name, _)| name)
}

/// When the next order for the name of this route is due.
pub fn due_ms(domains: &Domains, route: &JobRoute, now_ms: u64) -> u64 {
    let name = &route.route.name;
    let server = domains.settings.acme();
    let Some(DomainRecord { order, .. }) = domains.records.get(name) else {
        let is_recent =
            |order: &&Order| order.owner == route.job.owner && order.began_ms.abs_diff(now_ms) < HOUR_MS;
        let recent = domains.records.values().map(|record| &record.order).filter(is_recent);
        let oldest = recent.clone().map(|order| order.began_ms + HOUR_MS).min();
        return oldest.filter(|_| recent.count() >= MAX_NEW_NAMES).unwrap_or(0);
    };
    // After two thirds of its life, as Let's Encrypt recommends.
    let certificate = domains.certificate(name).filter(|certificate| certificate.server == server);
    let renewal_ms = certificate.map_or(0, |it| it.until_ms - it.until_ms.saturating_sub(it.from_ms) / 3);
    // An order far in the future was made by a wrong clock.
    if order.server != server || order.began_ms > now_ms + MAX_PAUSE_MS {
        return renewal_ms;
    }
    let mut pause_ms = (MIN_PAUSE_MS << order.attempts.saturating_sub(1).min(16)).min(MAX_PAUSE_MS);
    // Who has changed or restarted the job may have removed the cause. All his names together gain one order in the shortest pause.
    if route.changed_ms > order.began_ms {
        let has_failed = |it: &&DomainRecord| it.order.owner == order.owner && it.order.attempts > 0;
        pause_ms =
            pause_ms.min(MIN_PAUSE_MS * domains.records.values().filter(has_failed).count().max(1) as u64);
    }
    renewal_ms.max(order.began_ms + pause_ms)
}
