//! Requests from other nodes: forwarded client requests, and the nodes' own queries.

use gossip::{
    frame::{self, FrameError},
    transport::Stream,
};
use host::clock;
use placement::{
    ids::NodeId,
    ledger::{Refusal, RequestStamp},
};
use wire::{
    Call,
    peer_request::{ForwardTarget, ForwardedRequest, PeerRequest, PeerResponse},
};

use super::{
    Out, Services, Stopped, admit, advise, attach, change, doctor, end_of_way, events, finish, follow,
    gather, gone, invalid, log, orphans, past,
    read::{self, Read},
    volume, watch,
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
        Err(error) => return finish(&mut out, Err(invalid(error.to_string()).into())).await,
    };
    let admitted = member(services, from).and_then(|()| admit(&forwarded.request, from));
    let result = match admitted {
        Ok(stamp) if let Call::Attach(call) = &forwarded.request.call => {
            let call = call.clone();
            let result = attach::passed_on(services, forwarded, call, &stamp, &mut incoming, &mut out).await;
            return end_of_way(&mut out, result).await;
        }
        Ok(stamp) => tokio::select! {
            result = answer(forwarded, stamp, services, &mut out) => result,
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
    Err(Refusal {
        code: "denied".into(),
        message: format!("node {from} was removed from this cell"),
        hint: Some("it joins again with an empty data directory and a new token: covey token".into()),
    })
}

async fn answer(
    forwarded: ForwardedRequest,
    stamp: RequestStamp,
    services: &Services,
    out: &mut Out,
) -> Result<(), Stopped> {
    match forwarded.to {
        ForwardTarget::Placer => as_placer(forwarded, stamp, services, out).await,
        ForwardTarget::Node => as_node(forwarded, stamp, services, out).await,
    }
}

async fn as_placer(
    forwarded: ForwardedRequest,
    stamp: RequestStamp,
    services: &Services,
    out: &mut Out,
) -> Result<(), Stopped> {
    match &forwarded.request.call {
        Call::Read(call) => {
            let read = Read::of(call, &stamp, forwarded.images.as_ref());
            out.item(gather::as_placer(services, &read).await?).await
        }
        Call::Change(call) => {
            out.item(change::decide(services, &stamp, call, forwarded.images.as_ref()).await?).await
        }
        Call::Watch { job } => {
            let mut watching = watch::Watching::new(services, &change::key(&stamp, job));
            loop {
                let document = watching.next(services).await?;
                let settled = watch::settled(&document);
                out.item(document).await?;
                if settled {
                    return Ok(());
                }
            }
        }
        _ => Err(invalid("the placer does not answer this request".to_string()).into()),
    }
}

async fn as_node(
    forwarded: ForwardedRequest,
    stamp: RequestStamp,
    services: &Services,
    out: &mut Out,
) -> Result<(), Stopped> {
    match forwarded.request.call {
        Call::Events(call) => {
            events::here(services, events::EventFilter::of(services, &stamp, call)?, out).await
        }
        Call::Logs { job, index, follow, previous, tail, from, since_ms } => {
            let job = change::key(&stamp, &job);
            let task = match forwarded.task {
                Some(task) => task,
                None => read::task_key(&services.cell.state(), &job, index)?,
            };
            let run = forwarded.run.and_then(|run| run.parse().ok());
            let wanted = log::Wanted { follow, previous, tail, from, since_ms, run };
            log::here(services, task, &wanted, &mut None, out).await.map(drop)
        }
        Call::Decisions { since_ms, until_ms, .. } => {
            super::decisions::here(services, (since_ms, until_ms), out).await
        }
        _ => Err(invalid("this is not asked of a node itself".to_string()).into()),
    }
}

/// Answers another node's query about this node. Returns `None` if the query is of another kind.
pub(crate) async fn answer_peer_request(
    request: &PeerRequest,
    services: &Services,
) -> Option<Result<PeerResponse, Refusal>> {
    Some(match request {
        PeerRequest::Snapshot => {
            gather::own(services).await.map(|part| PeerResponse::Snapshot(Box::new(part)))
        }
        PeerRequest::Runs { task, job } => Ok(follow::runs(services, *task, job.clone()).await),
        PeerRequest::LastLine { task } => {
            log::last_line(services, *task).await.map(|text| PeerResponse::LastLine { text })
        }
        PeerRequest::Volumes { of, remove } => Ok(volume::answer_volumes(services, of, *remove).await),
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
            super::sql::answer_page(services, (**request).clone()).await.map(PeerResponse::Page)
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
        _ => return None,
    })
}
