//! `covey volume verify`. The primary's mirror process compares the copies, and this node polls it.

use std::{sync::Arc, time::Duration};

use agent_control::errors::invalid;
use agent_core::explain::mirrors;
use agent_member::cell::peers::AskError;
use agent_node::runner::Containers;
use api::{
    calls,
    documents::mirrors::{MirrorState, VolumesVerified},
};
use model::{error::Refusal, ids::NodeId};
use tokio::time::sleep;
use wire::{
    mirrors::{MirrorRequest, MirrorResponse, Verification},
    peer_request::ask,
};

use super::{holder, read_state};
use crate::request::{
    context::Context,
    handler::{Client, DirectHandler, Responded},
};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl DirectHandler for calls::VerifyVolumes {
    type State = Arc<Containers>;

    async fn respond(self, cx: &Context<'_>, local: &Arc<Containers>, client: Client<'_>) -> Responded<Self> {
        let mirror = read_state(cx, &self.job, self.index).await?.document;
        if !mirror.status.state.is(MirrorState::InSync) && mirror.status.differing_bytes.is_none() {
            let message = format!("the volumes are {}", mirror.status.summary());
            return Err(Refusal::conflict(
                message,
                "try again when `covey volume ls` shows that they are in sync",
            )
            .into());
        }
        cx.cell.catch_up().await;
        let key = holder(cx, &self.job, self.index);
        let record = mirrors::find(&cx.ledger().volumes, &key)?.clone();
        let mut start = true;
        loop {
            let request = MirrorRequest::Verify { id: record.id, start, repair: self.repair };
            match ask(cx, local, record.pair.primary, request).await? {
                Verification::Running { percent } => {
                    client
                        .out
                        .progress(&format!("comparing the copies: {percent} %"), percent.into(), 100)
                        .await?;
                }
                Verification::Finished { differing_bytes } => {
                    let identical = differing_bytes == 0;
                    let repairing = self.repair && !identical;
                    return Ok(VolumesVerified { mirror, identical, differing_bytes, repairing });
                }
            }
            start = false;
            sleep(POLL_INTERVAL).await;
        }
    }
}

async fn ask(
    cx: &Context<'_>,
    local: &Containers,
    primary: NodeId,
    request: MirrorRequest,
) -> Result<Verification, Refusal> {
    let response = match primary == cx.cell.me() {
        true => Ok(local.mirrors.answer(primary, request).await?),
        false => cx.cell.peers.ask(primary, &ask::Mirror(request)).await,
    };
    match response {
        Ok(MirrorResponse::Verification(verification)) => Ok(verification),
        Ok(_) => Err(invalid("unexpected response")),
        Err(AskError::Refused { refusal, .. }) => Err(refusal),
        Err(error) => {
            let message = format!("cannot query {}: {}", cx.cell.name(primary), error.without_node_name());
            Err(Refusal::unreachable(message, "`covey node ls` shows whether it is alive"))
        }
    }
}
