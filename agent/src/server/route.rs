//! Selects the node that answers each client request: the placer, the task's node, or the node that received
//! the request. The match is exhaustive, so a new call does not compile until it is handled here.

use estimate::advice::AdviceOptions;
use placement::ids::JobKey;
use serde_json::json;
use wire::{
    Call, ChangeCall, JobName, ReadCall, backup::BackupChange, image::Login, peer_request::VolumeSelector,
};

use super::{
    Answered, Context, Out, Stopped, access, advise, audit, backups, change, doctor, endpoints, events,
    follow, gather, image, invalid, leave, locate::exists, log, orphans, past, reach, read::Read, recover,
    registries, shutdown, snapshot, stop_here, tolerance, upgrade, volume, watch,
};
use crate::removed;

/// Answers a request from a client of this node.
pub(super) async fn route(mut cx: Context<'_>, client: &super::Caller, out: &mut Out) -> Answered {
    let call = &cx.forwarded.request.call;
    registries::check(cx.services, &cx.stamp.principal, call).await?;
    cx.forwarded.images = change::images(&cx).await?;
    // The placer says it in its own answers: this node's ledger may be behind.
    if !matches!(call, Call::Read(_) | Call::Change(_) | Call::Watch { .. }) {
        out.frozen = crate::api::frozen(&cx.ledger());
    }
    let notes = change::add_image_volumes(&mut cx).await?;
    answer(&cx, client, notes, out).await
}

/// The placer answers the first three calls. This node answers the others, and asks other nodes if it lacks data.
async fn answer(cx: &Context<'_>, client: &super::Caller, notes: Vec<String>, out: &mut Out) -> Answered {
    let services = cx.services;
    let images = &cx.services.storage.images;
    let key = |job| cx.key(&job);
    let named = |job: Option<JobName>| existing(cx, job.map(key));
    match cx.forwarded.request.call.clone() {
        Call::Read(call) => read(cx, &call, out).await,
        Call::Change(call) => submit(cx, &call, notes, out).await,
        Call::Watch { job } => watch::watch(cx, &key(job), out).await,
        Call::Events(call) => events::all(cx, call, out).await,
        Call::Series(call) => out.item(past::series(cx, call).await?).await,
        Call::UsageSince(call) => out.item(past::usage_since(cx, call).await?).await,
        Call::Sql(call) => super::sql::sql(cx, call, out).await,
        Call::Export(call) => super::sql::export(cx, call, out).await,
        Call::SqlCatalog => out.item(json!(query::catalog())).await,
        Call::Audit { filter, follow } => audit::show(services, filter, follow, out).await,
        Call::Endpoints { job, follow } => {
            endpoints::endpoints(services, named(job).await?, follow, out).await
        }
        Call::Logs { job, index, follow, previous, tail, from, since_ms } => {
            let wanted = log::Wanted { follow, previous, tail, from, since_ms, run: None };
            follow::logs(cx, follow::Index { job: &key(job), index }, wanted, out).await
        }
        Call::Metrics { job, index, select } => {
            out.item(super::metrics::of_task(cx, key(job), index, select).await?).await
        }
        Call::ImageLoad { path, name } => image::load(services, path, name, out).await,
        Call::ImageLs => out.item(image::list(services).await?).await,
        Call::ImagePorts { reference } => out.item(image::ports(cx, &reference).await?).await,
        Call::SecretLs => out.item(super::secret::list(services, cx.stamp.principal.clone()).await?).await,
        Call::ImageRm { reference } => out.item(image::remove(services, reference).await?).await,
        Call::ImagePull { reference } => image::pull(cx, reference, out).await,
        Call::ImagePrune { unused_ms, loaded } => {
            out.item(image::prune(services, unused_ms, loaded).await).await
        }
        Call::ImageLogin { registry, user, password } => {
            out.item(json!(images.login(&registry, Login { user, password }).await?)).await
        }
        Call::ImageLogout { registry } => out.item(json!(images.logout(&registry).await?)).await,
        Call::VolumeLs => out.item(removed::noted(&services.identity, json!(volume::list(cx).await?))).await,
        Call::VolumeRm { job, index, name, on, dry_run } => {
            let of = VolumeSelector { job: key(job), index, name };
            let removal = volume::Removal::find(cx, of, on.as_deref()).await?;
            out.item(json!(if dry_run { removal.preview() } else { removal.carry_out().await? })).await
        }
        Call::Advise { job, risk, enough_ms } => {
            let wish = AdviceOptions { max_risk: risk.clamp(0.0, 1.0), min_history_ms: enough_ms };
            out.item(advise::advise(services, named(job).await?, wish).await?).await
        }
        Call::Usage { by } => out.item(json!(gather::usage(services).await?.usage(by))).await,
        Call::Top => out.item(json!(gather::usage(services).await?.top())).await,
        Call::Leave { deadline_ms } => leave::leave(cx, deadline_ms, out).await,
        Call::Recover(call) => out.item(json!(recover::recover(services, &call, cx.by()).await?)).await,
        Call::Trust { address, fingerprint, secret } => {
            out.item(json!(recover::trust(services, address, fingerprint, secret).await?)).await
        }
        Call::Rotation { wait_for } => super::rotation::show(services, wait_for, out).await,
        Call::NodeShutdown => shutdown::shut_down(cx.services, out).await,
        Call::StopHere { job, index } => stop_here::stop(cx, key(job), index, out).await,
        Call::NodePrune { node } => out.item(orphans::prune(services, node.as_deref()).await?).await,
        Call::NewHttpKey(options) => out.item(super::http::new_key(services, client, options)?).await,
        Call::EndHttpKeys => out.item(super::http::end_keys(services, client)?).await,
        Call::Snapshot => snapshot::save(cx, snapshot::Extra::Machines, out).await,
        Call::UpgradeStatus => {
            let status = json!(upgrade::status(&cx.ledger()));
            out.item(super::freeze::noted(status, out.frozen.as_deref())).await
        }
        Call::Backup(call) => Box::pin(backups::answer(cx, call, out)).await,
        Call::Doctor => out.item(doctor::doctor(services).await).await,
        // Handled where the request is read, because it needs the client's stream.
        Call::Attach(_) | Call::UpgradeUpload { .. } | Call::ImageUpload { .. } => {
            Err(invalid("this request opens a stream").into())
        }
    }
}

/// Refuses a job that is named and does not exist.
async fn existing(cx: &Context<'_>, job: Option<JobKey>) -> Result<Option<JobKey>, Stopped> {
    if let Some(job) = &job {
        exists(cx, job).await?;
    }
    Ok(job)
}

async fn submit(cx: &Context<'_>, call: &ChangeCall, notes: Vec<String>, out: &mut Out) -> Answered {
    if let ChangeCall::Backup(BackupChange::SetStore(new)) = call {
        backups::store::try_new(cx, new, out).await?;
    }
    let mut response = change::submit(cx, call).await?;
    if let Some(fields) = response.as_object_mut().filter(|_| !notes.is_empty()) {
        fields.insert("notes".into(), json!(notes));
    }
    out.item(response).await
}

async fn read(cx: &Context<'_>, call: &ReadCall, out: &mut Out) -> Answered {
    let read = Read::of(cx, call);
    let mut document = match cx.cell.peers.is_worker_here() {
        true => super::worker::read(cx.services, &read).await?,
        false => gather::gather(cx, &read).await?,
    };
    match call {
        ReadCall::Cell => {
            if let Some(tolerance) = tolerance::of_cell(cx.services).await {
                document["tolerance"] = json!(tolerance);
            }
        }
        ReadCall::Why { job, index: None } => {
            let job = cx.key(job);
            document = reach::add(cx.services, &job, cx.stamp.principal.owner(), document).await;
        }
        ReadCall::Job { job } => {
            let ledger = cx.ledger();
            let owner = cx.key(job).owner;
            document = access::redact(&ledger, &cx.stamp.principal, &owner, document);
        }
        ReadCall::Diff { .. } => {
            document = super::freeze::noted(document, crate::api::frozen(&cx.ledger()).as_deref());
        }
        _ => {}
    }
    out.item(removed::noted(&cx.services.identity, document)).await
}
