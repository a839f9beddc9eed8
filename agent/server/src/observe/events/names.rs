//! Distinguishes a misspelt name from a filter that simply matches no events. A name exists if it is in the
//! cell or in its history.

use agent_control::roster::find_node;
use api::EventsCall;
use model::{
    error::{ErrorCode, Refusal},
    ids::JobKey,
    util::text::nearest,
};

use super::EventFilter;
use crate::{jobs::locate::exists, observe::cell_history::Queries, request::context::Context};

/// The kinds of events that no call declares. One that is missing here is still accepted if the history has such an event.
const KINDS: &str = "\
    alert_fired alert_resolved accepted agent_failed agent_started agent_stopped certificate_failed tenant_limit \
    certificate_issued changed cpu_restored cpu_throttled device_found device_lost devices disk_full disk_short \
    file_system_repaired sleeping waking woke \
    io_throttled io_restored \
    disk_well duplicate_node evicted exited failed fetched file_changed gate_failed gave_way healthy held \
    image_copied image_damaged \
    image_kept image_loaded image_mismatch image_pulled image_removed image_resolved image_superseded \
    images_collected initializing killed leased ledger_behind log_lost logs_deleted moved names_restored \
    new_authority no_notice node_alive node_avoided node_gone node_described worker_refused not_changed not_ready \
    oom_kill orphans_ended over_disk placer placer_failed port_busy preempted readopted ready recovered refused \
    registry_login reload_failed reloaded removed rotation_done restarting rules_restored session shutdown \
    start_failed started stopping store_failed succeeded successor_failed took_over unhealthy \
    autoscaled unknown_container unpacked update_halted upgrade_done upgrade_failed upgraded upgrading backed_up \
    backup_failed secrets_saved snapshot_saved volume_moved volume_restored move_failed volume_lost voter_added \
    voter_removed warning connection_refused dns_overloaded volume_size_failed log_gap \
    release_began release_done release_failed release_rolled_back release_superseded";

/// Checks the names of a filter that has selected no event.
///
/// # Errors
/// `not_found`: the node, the kind or the job is unknown.
pub(super) async fn check(cx: &Context<'_>, queries: &Queries, filter: &EventFilter) -> Result<(), Refusal> {
    let call = &filter.call;
    let any = EventsCall { last: Some(1), ..EventsCall::default() };
    let mut unknown = Vec::new();
    if let Some(Err(refusal)) = call.about.as_ref().map(|node| find_node(&cx.ledger(), node)) {
        unknown.push((refusal, EventsCall { about: call.about.clone(), ..any.clone() }));
    }
    if let Some(refusal) = call.kind.as_deref().and_then(unknown_kind) {
        unknown.push((refusal, EventsCall { kind: call.kind.clone(), ..any.clone() }));
    }
    // A follower may wait for a job that is submitted later.
    if let Some(job) = call.job.as_ref().filter(|_| !call.follow) {
        let job = JobKey { owner: job.owner.clone().unwrap_or_default(), name: job.name.clone() };
        let refusal = exists(cx, &job).await.err().filter(|why| why.code == ErrorCode::NotFound);
        unknown.extend(refusal.map(|refusal| (refusal, EventsCall { job: call.job.clone(), ..any })));
    }
    for (refusal, call) in unknown {
        let past = EventFilter { call, ..filter.clone() };
        if past.gather(queries).await?.answer.events.is_empty() {
            return Err(refusal);
        }
    }
    Ok(())
}

fn unknown_kind(kind: &str) -> Option<Refusal> {
    let of_calls = api::calls::all().flat_map(|call| call.events).copied();
    let mut kinds: Vec<&str> = KINDS.split_whitespace().chain(of_calls).collect();
    kinds.sort_unstable();
    kinds.dedup();
    if kinds.contains(&kind) {
        return None;
    }
    // One or two letters are part of too many kinds.
    let has_part = |known: &&str| kind.len() > 2 && known.contains(kind);
    let mut similar: Vec<&str> = kinds.iter().copied().filter(has_part).collect();
    similar.extend(nearest(kind, &kinds).filter(|near| !has_part(near)));
    let hint = match similar.is_empty() {
        true => "`covey report events` shows kinds in its fourth column, such as exited, moved or node_gone"
            .into(),
        false => format!("did you mean {}?", similar.join(" or ")),
    };
    Some(Refusal::not_found(format_args!("unknown event kind `{kind}`"), &hint))
}
