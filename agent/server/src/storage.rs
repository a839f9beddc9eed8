//! Requests about stored data: images, volumes and backups.

pub(crate) mod backups;
pub(crate) mod images;
pub(crate) mod volumes;

// Makes the calls that a volume move needs on behalf of the user who requested it.

impl UserCalls for Common {
    fn list_nodes<'a>(&'a self, by: &'a Principal) -> BoxFuture<'a, Result<Vec<Node>, Refusal>> {
        Box::pin(async move {
            let cx = on_behalf(self, by, calls::ListNodes {}.into())?;
            Ok(gather::read(&cx, calls::ListNodes {}).await?.decode()?.items)
        })
    }

    fn stop<'a>(&'a self, by: &'a Principal, call: calls::Stop) -> BoxFuture<'a, Result<(), Refusal>> {
        Box::pin(submit(self, by, call))
    }

    fn restart<'a>(&'a self, by: &'a Principal, call: calls::Restart) -> BoxFuture<'a, Result<(), Refusal>> {
        Box::pin(submit(self, by, call))
    }
}

/// Makes a change on behalf of a user, as a request of its own.
pub(crate) async fn submit(common: &Common, by: &Principal, call: impl ChangeHandler) -> Result<(), Refusal> {
    change::submit(on_behalf(common, by, call.clone().into())?, call).await.map(drop)
}

/// Creates a request on behalf of a user.
pub(crate) fn on_behalf<'a>(common: &'a Common, by: &Principal, call: Call) -> Result<Context<'a>, Refusal> {
    let unique = format!("{} {} {call:?}", common.cell.me(), clock::now().wall_ms);
    let id = RequestId(api::hex(&digest(&SHA256, unique.as_bytes()).as_ref()[..16]));
    let request = Request::new(Some(by.clone()), id, call);
    let stamp = admit(&request, common.cell.me())?;
    Ok(Context::new(common, request, stamp))
}

use agent_control::backups::moving::UserCalls;
use api::{Call, Request, calls, documents::node::Node};
use futures_util::future::BoxFuture;
use host::clock;
use model::{
    error::Refusal,
    ids::{Principal, RequestId},
};
use ring::digest::{SHA256, digest};

use crate::request::{
    change::{self, ChangeHandler},
    context::{Common, Context},
    gather,
    limits::admit,
};
