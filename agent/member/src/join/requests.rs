//! Join requests from outside the cell, and requests of other nodes about certificates.

use gossip::{
    frame::FrameError,
    join::answer,
    tls::{Binding, Verify},
    transport::Stream,
};
use model::{
    error::{ErrorCode, Refusal},
    ids::NodeId,
};
use wire::{
    AuthorityKey,
    join::{CertificateRequest, JoinResponse},
    peer_request::{PeerRequest, PeerResponse},
};

use super::{
    admit::{admit, members, renew, temporary_refusal},
    decide, logins,
};
use crate::{
    cell::Cell,
    identity::{IdentityError, IdentityHandle},
};

/// Handles a join request (`Event::Joining`) and sends the response. `record` is called with the decision.
pub async fn handle_join(
    cell: &Cell,
    held: &IdentityHandle,
    stream: Stream,
    binding: Binding,
    record: impl FnOnce(&CertificateRequest, &JoinResponse),
) -> Result<(), FrameError> {
    answer(stream, binding, |wanted| async move {
        let response = decide(cell, held, wanted.clone()).await;
        record(&wanted, &response);
        response
    })
    .await
}

/// Handles a request from the node `from`. Returns `None` if the request is not about joins or certificates.
pub async fn asked(
    cell: &Cell,
    held: &IdentityHandle,
    from: NodeId,
    question: &PeerRequest,
) -> Option<PeerResponse> {
    let now = host::clock::system_time();
    let authority = held.authority();
    let renewed = |certificate| PeerResponse::Renewed { certificate };
    let answer = match question {
        // The request was already forwarded once, so a node that is not the leader rejects it instead of
        // forwarding it again.
        PeerRequest::Join(wanted) => {
            let joined = admit(&cell.ledger, authority.as_deref(), wanted, members(cell), now).await;
            Ok(PeerResponse::Joined(Box::new(joined.unwrap_or_else(JoinResponse::Refused))))
        }
        PeerRequest::Renew { public_key, .. } if public_key.node() != from => {
            let message = format_args!("the node {from} asks for a certificate of {}", public_key.node());
            Err(Refusal::new(ErrorCode::Denied, message, None))
        }
        PeerRequest::Renew { public_key, authority: wanted } => {
            match wanted.as_ref().map_or(authority, |it| held.authority_of(it)) {
                None => Err(temporary_refusal(format_args!("{} is not a voter", cell.name(cell.me())))),
                Some(authority) => renew(&cell.state(), &authority, public_key, now).map(renewed),
            }
        }
        PeerRequest::RenewLogin { principal, public_key } => {
            logins::issue(&cell.state(), held, principal, public_key).map(renewed)
        }
        PeerRequest::Authorities => Ok(PeerResponse::Authorities(held.authorities())),
        PeerRequest::StoreAuthority(key) => match keep_key(cell, held, key) {
            // The placer sends the key to a node that it is about to make a learner.
            Ok(()) => {
                cell.ledger.admit();
                Ok(PeerResponse::Done)
            }
            Err(error) => Err(Refusal::invalid(error)),
        },
        _ => return None,
    };
    Some(answer.unwrap_or_else(PeerResponse::Refused))
}

/// Stores the key of this node's authority, or of one that its ledger names for a rotation.
fn keep_key(cell: &Cell, held: &IdentityHandle, key: &AuthorityKey) -> Result<(), IdentityError> {
    match (held.keep_authority(key), cell.state().running_rotation()) {
        (Err(IdentityError::OtherAuthority), Some(rotation)) => {
            held.keep_rotation_key(rotation, key, false).map(drop)
        }
        (kept, _) => kept,
    }
}
