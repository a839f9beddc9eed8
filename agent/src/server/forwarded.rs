//! Requests from other nodes: forwarded client requests, and the nodes' own queries.

use api::calls::route::Kind;
use gossip::{
    frame::{self, FrameError},
    transport::Stream,
};
use host::clock;
use model::{error::Refusal, ids::NodeId};
use tracing::{Instrument, info_span};
use wire::peer_request::{ForwardedRequest, PeerRequest, PeerResponse};

use super::{
    Context, Out, PeerAnswer, Services, admit, advise, doctor, failed, finish, finish_stream, follow, gather,
    invalid, log, orphans, past, route::Dispatch, tolerance, volume,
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
    let stamp = match admitted {
        Ok(stamp) => stamp,
        Err(refusal) => return finish(&mut out, Err(refusal.into())).await,
    };
    let call = forwarded.request.call.metadata();
    let span =
        info_span!("forwarded", id = ?stamp.id.0, user = stamp.principal.name(), call = call.name, %from);
    let cx = Context { services, cell: &services.cell, forwarded, stamp };
    let dispatch = Dispatch { cx, client: None, read: &mut incoming, out: &mut out };
    let result = dispatch.run().instrument(span).await;
    match call.route {
        Kind::Attach => finish_stream(&mut out, result).await,
        _ => finish(&mut out, result).await,
    }
}

/// Refuses a removed node: its certificate remains valid for some time after the removal.
fn member(services: &Services, from: NodeId) -> Result<(), Refusal> {
    if !services.cell.state().removed.contains(&from) {
        return Ok(());
    }
    let hint = "it joins again with an empty data directory and a new token: covey token";
    Err(Refusal::denied(format!("node {from} was removed from this cell"), hint))
}

/// Handles another node's query about this node. Returns `None` if the query is of another kind.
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
            volume::find_or_remove_local(services, of, *remove).await.map(PeerResponse::Volumes)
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
