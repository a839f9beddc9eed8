//! Selects the node that answers each client request: the placer, the task's node, or the node that received
//! the request. The match is exhaustive, so a new call does not compile until it is handled here.

use estimate::advice::AdviceOptions;
use placement::{ids::JobKey, ledger::RequestStamp};
use serde_json::json;
use wire::{
    Call, ChangeCall, JobName, ReadCall, Request,
    backup::BackupChange,
    image::Login,
    peer_request::{ForwardTarget, ForwardedRequest, VolumeSelector},
};

use super::{
    Out, Services, Stopped, access, advise, audit, backups, change, doctor, endpoints, events, follow,
    forward, gather, image, invalid, leave, locate::exists, log, orphans, past, reach, read::Read, recover,
    registries, snapshot, stop_here, upgrade, usage, volume, watch,
};
use crate::removed;

/// Answers a request from a client of this node.
pub(super) async fn route(
    request: Request,
    stamp: RequestStamp,
    client: &super::Client,
    services: &Services,
    out: &mut Out,
) -> Result<(), Stopped> {
    registries::check(services, &stamp.principal, &request.call).await?;
    let images = change::images(services, &stamp, &request.call).await?;
    let forwarded = ForwardedRequest { request, to: ForwardTarget::Placer, images, task: None, run: None };
    let call = &forwarded.request.call;
    // The placer says it in its own answers: this node's ledger may be behind.
    if !matches!(call, Call::Read(_) | Call::Change(_) | Call::Watch { .. }) {
        out.frozen = crate::api::frozen(&services.cell.state());
    }
    answer(services, (&forwarded, &stamp), client, out).await
}

/// The placer answers the first three calls. This node answers the others, and asks other nodes if it lacks data.
async fn answer(
    services: &Services,
    (forwarded, stamp): (&ForwardedRequest, &RequestStamp),
    client: &super::Client,
    out: &mut Out,
) -> Result<(), Stopped> {
    let key = |job| change::key(stamp, &job);
    let named = |job: Option<JobName>| existing(services, forwarded, job.map(key));
    match forwarded.request.call.clone() {
        Call::Read(call) => read(services, forwarded, stamp, &call, out).await,
        Call::Change(call) => submit(services, forwarded, stamp, &call, out).await,
        Call::Watch { job } => watch::watch(services, forwarded, &key(job), out).await,
        Call::Events(call) => {
            events::all(services, forwarded, events::EventFilter::of(services, stamp, call)?, out).await
        }
        Call::Series(call) => out.item(past::series(services, stamp, call).await?).await,
        Call::UsageSince(call) => out.item(past::usage_since(services, stamp, call).await?).await,
        Call::Sql(call) => super::sql::sql(services, &stamp.principal, call, out).await,
        Call::Export(call) => super::sql::export(services, &stamp.principal, call, out).await,
        Call::SqlCatalog => out.item(json!(query::catalog())).await,
        Call::Audit { filter, follow } => audit::show(services, filter, follow, out).await,
        Call::Endpoints { job, follow } => {
            endpoints::endpoints(services, named(job).await?, follow, out).await
        }
        Call::Logs { job, index, follow, previous, tail, from, since_ms } => {
            let wanted = log::Wanted { follow, previous, tail, from, since_ms, run: None };
            follow::logs(services, forwarded, follow::Index { job: &key(job), index }, wanted, out).await
        }
        Call::Metrics { job, index, select } => {
            out.item(super::metrics::of_task(services, forwarded, (key(job), index), select).await?).await
        }
        Call::ImageLoad { path, name } => image::load(services, path, name, out).await,
        Call::ImageLs => out.item(image::list(services).await?).await,
        Call::ImagePorts { reference } => out.item(image::ports(services, stamp, &reference).await?).await,
        Call::SecretLs => out.item(super::secret::list(services, stamp.principal.clone()).await?).await,
        Call::ImageRm { reference } => out.item(image::remove(services, reference).await?).await,
        Call::ImagePull { reference } => image::pull(services, stamp, reference, out).await,
        Call::ImagePrune { unused_ms } => out.item(image::prune(services, unused_ms).await).await,
        Call::ImageLogin { registry, user, password } => {
            out.item(image::login(services, &registry, Login { user, password }).await?).await
        }
        Call::ImageLogout { registry } => out.item(image::logout(services, &registry).await?).await,
        Call::VolumeRm { job, index, name, on } => {
            let of = VolumeSelector { job: key(job), index, name };
            out.item(volume::remove(services, stamp, of, on.as_deref()).await?).await
        }
        Call::Advise { job, risk, enough_ms } => {
            let wish = AdviceOptions { max_risk: risk.clamp(0.0, 1.0), min_history_ms: enough_ms };
            out.item(advise::advise(services, named(job).await?, wish).await?).await
        }
        Call::Usage { by } => out.item(usage::usage(services, by).await?).await,
        Call::Top => out.item(usage::top(services).await?).await,
        Call::Leave { deadline_ms } => leave::leave(services, &forwarded.request, deadline_ms, out).await,
        Call::Recover(call) => {
            out.item(json!(recover::recover(services, &call, &stamp.principal.0).await?)).await
        }
        Call::Trust { address, fingerprint, secret } => {
            out.item(json!(recover::trust(services, address, fingerprint, secret).await?)).await
        }
        Call::Rotation { wait_for } => super::rotation::show(services, wait_for, out).await,
        Call::StopHere { job, index } => stop_here::stop(services, stamp, (key(job), index), out).await,
        Call::NodePrune { node } => out.item(orphans::prune(services, node.as_deref()).await?).await,
        Call::NewHttpKey(options) => out.item(super::http::new_key(services, client, options)?).await,
        Call::EndHttpKeys => out.item(super::http::end_keys(services, client)?).await,
        Call::Snapshot => snapshot::save(services, stamp, snapshot::Extra::Machines, out).await,
        Call::UpgradeStatus => {
            let status = json!(upgrade::status(&services.cell.state()));
            out.item(super::freeze::noted(status, out.frozen.as_deref())).await
        }
        Call::Decisions { node, since_ms, until_ms } => {
            super::decisions::of_node(services, forwarded, (&node, (since_ms, until_ms)), out).await
        }
        Call::Backup(call) => Box::pin(backups::answer(services, (forwarded, stamp), call, out)).await,
        Call::Doctor => out.item(doctor::doctor(services).await).await,
        // Handled where the request is read, because it needs the client's stream.
        Call::Attach(_) | Call::UpgradeUpload { .. } | Call::ImageUpload { .. } => {
            Err(invalid("this request opens a stream".to_string()).into())
        }
    }
}

/// Refuses a job that is named and does not exist.
async fn existing(
    services: &Services,
    forwarded: &ForwardedRequest,
    job: Option<JobKey>,
) -> Result<Option<JobKey>, Stopped> {
    if let Some(job) = &job {
        exists(services, forwarded, job).await?;
    }
    Ok(job)
}

async fn submit(
    services: &Services,
    forwarded: &ForwardedRequest,
    stamp: &RequestStamp,
    call: &ChangeCall,
    out: &mut Out,
) -> Result<(), Stopped> {
    if let ChangeCall::Backup(BackupChange::SetStore(new)) = call {
        backups::store::try_new(services, stamp, new, out).await?;
    }
    let here = || change::decide(services, stamp, call, forwarded.images.as_ref());
    out.item(forward::forward_with_retry(&services.cell, forwarded, here).await?).await
}

async fn read(
    services: &Services,
    forwarded: &ForwardedRequest,
    stamp: &RequestStamp,
    call: &ReadCall,
    out: &mut Out,
) -> Result<(), Stopped> {
    let read = Read::of(call, stamp, forwarded.images.as_ref());
    let mut document = match services.cell.peers.is_worker_here() {
        true => super::worker::read(services, &read).await?,
        false => gather::gather(services, forwarded, &read).await?,
    };
    match call {
        ReadCall::Why { job, index: None } => {
            let job = change::key(stamp, job);
            document = reach::add(services, &job, stamp.principal.owner(), document).await;
        }
        ReadCall::Job { job } => {
            let (ledger, owner) = (services.cell.state(), change::key(stamp, job).owner);
            document = access::redact(&ledger, &stamp.principal, &owner, document);
        }
        ReadCall::Diff { .. } => {
            document = super::freeze::noted(document, crate::api::frozen(&services.cell.state()).as_deref());
        }
        _ => {}
    }
    out.item(removed::noted(&services.identity, document)).await
}
