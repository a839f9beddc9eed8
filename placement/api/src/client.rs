//! The requests that clients send to nodes.

use model::ids::{Principal, RequestId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    Call, PROTOCOL,
    bounds::{Bounded, TooLong},
};

/// A client's first frame on a stream. The node responds with `Reply` frames.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Request {
    pub protocol: String,
    /// The name that the client claims. The receiving node replaces it with the user authenticated by the
    /// kernel or the certificate.
    pub principal: Option<Principal>,
    /// An idempotency key chosen by the client. Repeating a request with the same id has no further effect.
    pub id: RequestId,
    pub call: Call,
    /// The user accepts what the cell would otherwise ask about with the error `unconfirmed`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub confirmed: bool,
}

impl Request {
    /// Creates a request in this version's protocol, without a confirmation.
    pub fn new(principal: Option<Principal>, id: RequestId, call: Call) -> Request {
        Request { protocol: PROTOCOL.into(), principal, id, call, confirmed: false }
    }

    /// Checks the length of each text and list.
    ///
    /// # Errors
    /// Returns the first field that is too long.
    pub fn check(&self) -> Result<(), TooLong> {
        let Request { protocol, principal, id: RequestId(id), call, confirmed: _ } = self;
        protocol.check("protocol", 2 * PROTOCOL.len())?;
        principal.check("principal", Principal::MAX_BYTES)?;
        id.check("id", RequestId::MAX_BYTES)?;
        call.rules().check_bounds()
    }
}
