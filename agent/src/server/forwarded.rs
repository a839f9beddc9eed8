//! Requests from other nodes: forwarded client requests, and the nodes' own queries.

use gossip::{
    frame::{self, FrameError},
    transport::Stream,
};
use host::clock;
use placement::{ids::NodeId, ledger::Refusal};
use wire::{
    Call,
    peer_request::{ForwardTarget, ForwardedRequest, PeerRequest, PeerResponse},
};

use super::{
    Answered, Context, Out, PeerAnswer, Services, admit, advise, attach, change, doctor, end_of_way, events,
    failed, finish, follow, gather, gone, invalid, log, orphans, past,
    read::{self, Read},
    tolerance, volume, watch,
};

/// Serves a client's request that was forwarded by the node `from`. That node has authenticated the client.
/// The request is not forwarded again.
pub(crate) async fn answer_forwarded(
    stream: Stream,
    from: NodeId,
    services: &Services,
) -> Result<(), FrameError> {
    let Stream { outgoing, mut incoming } = stream;
    let mut out = Out::new(outgoing);
    let forwarded = match frame::read::<ForwardedRequest>(&mut incoming).await {
        Ok(Some(forwarded)) => forwarded,
        Ok(None) => return Ok(()),
        Err(FrameError::Broken(error)) => return Err(FrameError::Broken(error)),
        Err(error) => return finish(&mut out, Err(invalid(error).into())).await,
    };
    let admitted = member(services, from).and_then(|()| admit(&forwarded.request, from));
    let result = match admitted.map(|stamp| Context { services, cell: &services.cell, forwarded, stamp }) {
        Ok(ref cx) if let Call::Attach(call) = &cx.forwarded.request.call => {
            let result = attach::passed_on(cx, call.clone(), &mut incoming, &mut out).await;
            return end_of_way(&mut out, result).await;
        }
        Ok(cx) => tokio::select! {
            result = answer(&cx, &mut out) => result,
            () = gone(&mut incoming) => return Ok(()),
        },
        Err(refusal) => Err(refusal.into()),
    };
    finish(&mut out, result).await
}

/// Refuses a removed node: its certificate remains valid for some time after the removal.
fn member(services: &Services, from: NodeId) -> Result<(), Refusal> {
    if !services.cell.state().removed.contains(&from) {
        return Ok(());
    }
    let hint = "it joins again with an empty data directory and a new token: covey token";
    Err(Refusal::denied(format!("node {from} was removed from this cell"), hint))
}

async fn answer(cx: &Context<'_>, out: &mut Out) -> Answered {
    if cx.forwarded.to == ForwardTarget::Node {
        return as_node(cx, out).await;
    }
    match &cx.forwarded.request.call {
        Call::Read(call) => out.item(gather::as_placer(cx.services, &Read::of(cx, call)).await?).await,
        Call::Change(call) => out.item(change::decide(cx, call).await?).await,
        Call::Watch { job } => {
            let mut watching = watch::Watching::new(cx.services, &cx.key(job));
            loop {
                let document = watching.next(cx.services).await?;
                let settled = watch::settled(&document);
                out.item(document).await?;
                if settled {
                    return Ok(());
                }
            }
        }
        _ => Err(invalid("the placer does not answer this request").into()),
    }
}

async fn as_node(cx: &Context<'_>, out: &mut Out) -> Answered {
    match cx.forwarded.request.call.clone() {
        Call::Events(call) => events::here(cx, call, out).await,
        Call::Logs { job, index, follow, previous, tail, from, since_ms } => {
            let task = read::task_key(cx, &cx.key(&job), index)?;
            let run = cx.forwarded.run.as_ref().and_then(|run| run.parse().ok());
            let wanted = log::Wanted { follow, previous, tail, from, since_ms, run };
            log::here(cx.services, task, &wanted, &mut None, out).await
        }
        _ => Err(invalid("this is not asked of a node itself").into()),
    }
}

/// Answers another node's query about this node. Returns `None` if the query is of another kind.
pub(crate) async fn answer_peer_request(request: &PeerRequest, services: &Services) -> Option<PeerAnswer> {
    Some(match request {
        PeerRequest::Snapshot => {
            gather::own(services).await.map(|part| PeerResponse::Snapshot(Box::new(part)))
        }
        PeerRequest::Runs { task, job } => follow::runs(services, *task, job.clone()).await,
        PeerRequest::LastLine { task } => {
            log::last_line(services, *task).await.map(|text| PeerResponse::LastLine { text })
        }
        PeerRequest::Volumes { of, remove } => {
            volume::here(services, of, *remove).await.map(PeerResponse::Volumes)
        }
        PeerRequest::History { job } => advise::answer_history(services, job.clone()).await,
        PeerRequest::StoreAudit { entries } => {
            let stored = services.audit.store(entries.clone()).await;
            stored.map(|positions| PeerResponse::AuditStored { positions })
        }
        PeerRequest::Audit { filter, after } => {
            let read = services.audit.read(filter.clone(), after.clone()).await;
            read.map(|(entries, positions)| PeerResponse::Audit { entries, positions })
        }
        PeerRequest::ReadPage(request) => {
            let page = services.journal.history().page((**request).clone()).await;
            page.map(PeerResponse::Page).map_err(|error| failed(format!("cannot read the history: {error}")))
        }
        PeerRequest::ReadHistory { query, others, copy } => {
            Ok(PeerResponse::HistoryRead(Box::new(past::answer_query(services, query, others, *copy).await)))
        }
        PeerRequest::Monitoring(request) => {
            super::alerts::answer(services, request.clone()).await.map(PeerResponse::Monitoring)
        }
        PeerRequest::Ping => Ok(PeerResponse::Pong {
            wall_ms: clock::now().wall_ms,
            applied: Some(services.cell.state().applied),
        }),
        PeerRequest::EndOrphans => orphans::here(services).await.map(PeerResponse::Orphans),
        PeerRequest::Diagnose => Ok(PeerResponse::Diagnosis(Box::new(doctor::examine(services).await))),
        PeerRequest::Readiness(request) => {
            Ok(PeerResponse::Readiness(tolerance::readiness(services, request).await))
        }
        _ => return None,
    })
}
