//! Requests from other nodes: forwarded client requests, and the nodes' own queries.

use agent_control::{
    alerts,
    doctor::{self, tolerance},
    errors::{failed, invalid},
    survey::{reports, task_logs},
};
use agent_member::cell::Cell;
use api::calls::route::Kind;
use gossip::{
    frame::{self, FrameError},
    transport::Stream,
};
use host::clock;
use model::{error::Refusal, ids::NodeId};
use tracing::{Instrument, info_span};
use wire::peer_request::{AuditPage, ForwardedRequest, PeerRequest, PeerResponse, Pong};

use super::route::Dispatch;
use crate::{
    access::node_limits,
    cell::propagation,
    dispatch::state::Server,
    explain::advise,
    nodes::prune_local_orphans,
    observe::cell_history,
    request::{
        connection::{Out, PeerAnswer, finish, finish_stream},
        context::Context,
        limits::admit,
    },
    tasks::logs,
};

/// Serves a client's request that was forwarded by the node `from`. That node has authenticated the client.
/// The request is not forwarded again.
pub async fn answer_forwarded(stream: Stream, from: NodeId, server: &Server) -> Result<(), FrameError> {
    let Stream { outgoing, mut incoming, .. } = stream;
    let mut out = Out::new(outgoing);
    let forwarded = match frame::read::<ForwardedRequest>(&mut incoming).await {
        Ok(Some(forwarded)) => forwarded,
        Ok(None) => return Ok(()),
        Err(FrameError::Broken(error)) => return Err(FrameError::Broken(error)),
        Err(error) => return finish(&mut out, Err(invalid(error).into())).await,
    };
    let admitted =
        check_not_removed(&server.common.cell, from).and_then(|()| admit(&forwarded.request, from));
    let stamp = match admitted {
        Ok(stamp) => stamp,
        Err(refusal) => return finish(&mut out, Err(refusal.into())).await,
    };
    let call = forwarded.request.call.metadata();
    let span =
        info_span!("forwarded", id = ?stamp.id.0, user = stamp.principal.name(), call = call.name, %from);
    let cx = Context::forwarded(&server.common, forwarded, stamp);
    let dispatch = Dispatch { server, cx, client: None, read: &mut incoming, out: &mut out };
    let result = dispatch.run().instrument(span).await;
    match call.route {
        Kind::Attach => finish_stream(&mut out, result).await,
        _ => finish(&mut out, result).await,
    }
}

/// Refuses a removed node: its certificate remains valid for some time after the removal.
fn check_not_removed(cell: &Cell, from: NodeId) -> Result<(), Refusal> {
    if !cell.state().removed.contains(&from) {
        return Ok(());
    }
    let hint = "it joins again with an empty data directory and a new token: covey cell token";
    Err(Refusal::denied(format!("node {from} was removed from this cell"), hint))
}

/// Handles another node's query about this node. Returns `None` if the query is of another kind.
pub async fn answer_peer_request(request: &PeerRequest, server: &Server) -> Option<PeerAnswer> {
    Some(match request {
        PeerRequest::Snapshot => reports::own_report(&server.common.surveyor)
            .await
            .map(|part| PeerResponse::Snapshot(Box::new(part))),
        PeerRequest::Runs { task, job } => logs::runs(&server.tasks, *task, job.clone()).await,
        PeerRequest::LastLine { task } => task_logs::last_line(&server.node, &server.containers, *task)
            .await
            .map(|text| PeerResponse::LastLine { text }),
        PeerRequest::Volumes { of, remove } => {
            server.control.backups.find_or_remove(of, *remove).await.map(PeerResponse::Volumes)
        }
        PeerRequest::TenantUse { owner, ceilings } => {
            node_limits::measure(&server.containers, owner.clone(), **ceilings)
                .await
                .map(PeerResponse::TenantUse)
        }
        PeerRequest::History { job } => advise::answer_history(&server.node, job.clone()).await,
        PeerRequest::StoreAudit { entries } => {
            let stored = server.audit.store(entries.clone()).await;
            stored.map(|positions| PeerResponse::AuditStored { positions })
        }
        PeerRequest::Audit { filter, after } => {
            let read = server.audit.read(filter.clone(), after.clone()).await;
            read.map(|(entries, positions)| PeerResponse::Audit(AuditPage { entries, positions }))
        }
        PeerRequest::ReadPage(request) => {
            let page = server.common.journal.history().page((**request).clone()).await;
            page.map(PeerResponse::Page).map_err(|error| failed(format!("cannot read the history: {error}")))
        }
        PeerRequest::ReadHistory { query, others, copy } => Ok(PeerResponse::HistoryRead(Box::new(
            cell_history::answer_query(&server.queries, query, others, *copy).await,
        ))),
        PeerRequest::Monitoring(request) => {
            alerts::answer(&server.control.alerts, request.clone()).await.map(PeerResponse::Monitoring)
        }
        PeerRequest::Ping => Ok(PeerResponse::Pong(Pong {
            wall_ms: clock::machine_now().wall_ms,
            cell_ms: clock::confirmed_ms(),
            applied: Some(server.common.cell.state().applied),
        })),
        PeerRequest::ConfirmApplied { index, jobs } => {
            propagation::confirm(&server.containers, *index, jobs).await.map(|()| PeerResponse::Done)
        }
        PeerRequest::EndOrphans => prune_local_orphans(&server.nodes).await.map(PeerResponse::Orphans),
        PeerRequest::Diagnose => {
            Ok(PeerResponse::Diagnosis(Box::new(doctor::examine(&server.control.examiner).await)))
        }
        PeerRequest::Readiness(request) => Ok(PeerResponse::Readiness(
            tolerance::readiness(&server.common.cell, &server.common.identity, request).await,
        )),
        _ => return None,
    })
}
