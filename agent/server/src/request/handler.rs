//! The handler traits of the calls that the receiving node serves itself. The other routes have `read::ReadHandler`,
//! `change::ChangeHandler` and `attach::AttachHandler`.

use std::future::ready;

use agent_control::errors::invalid;
use api::{
    Response,
    calls::{Declaration, route},
};
use web::Caller;
use wire::peer_request::ForwardTarget;

use super::{
    connection::{Answered, Incoming, Out, Stopped},
    context::Context,
    sink::Sink,
};

/// The declared response of the call `C`, or why there is none.
pub(crate) type Responded<C> = Result<<C as Declaration>::Response, Stopped>;

/// The client that is waiting for a response.
pub(crate) struct Client<'a> {
    pub(crate) caller: &'a Caller,
    /// For progress reports.
    pub(crate) out: &'a mut Out,
}

/// Handles a call that has a single response.
pub(crate) trait DirectHandler: Declaration<Route = route::Direct, Response: Response> {
    /// What the handler needs besides the context, or `()`.
    type State: Sync + 'static;

    fn respond(
        self,
        cx: &Context<'_>,
        state: &Self::State,
        client: Client<'_>,
    ) -> impl Future<Output = Responded<Self>> + Send;
}

/// Handles a call that can stream items.
pub(crate) trait StreamHandler<Item>: Declaration<Route = route::Stream<Item>> {
    /// What the handler needs besides the context, or `()`.
    type State: Sync + 'static;

    /// Serves a client of this node.
    fn stream(
        self,
        cx: &Context<'_>,
        state: &Self::State,
        out: &mut Sink<'_, Self::Response, Item>,
    ) -> impl Future<Output = Answered> + Send;

    /// Serves a node whose `stream` has forwarded the call to the placer.
    fn serve_as_placer(
        self,
        _: &Context<'_>,
        _: &mut Sink<'_, Self::Response, Item>,
    ) -> impl Future<Output = Answered> + Send {
        ready(Err(wrong_node(ForwardTarget::Placer)))
    }

    /// Serves a node whose `stream` needs this node's share of the data.
    fn serve_as_node(
        self,
        _: &Context<'_>,
        _: &Self::State,
        _: &mut Out,
    ) -> impl Future<Output = Answered> + Send {
        ready(Err(wrong_node(ForwardTarget::Node)))
    }
}

/// Handles a call that is followed by a file.
pub(crate) trait UploadHandler: Declaration<Route = route::Upload> {
    /// What the handler needs besides the context, or `()`.
    type State: Sync + 'static;

    /// The client starts sending after [`Out::request_upload`].
    fn receive(
        self,
        cx: &Context<'_>,
        state: &Self::State,
        read: Incoming<'_>,
        out: &mut Out,
    ) -> impl Future<Output = Responded<Self>> + Send;
}

/// The error for a call that was forwarded although its route does not allow that.
pub(crate) fn wrong_node(target: ForwardTarget) -> Stopped {
    Stopped::Refused(invalid(match target {
        ForwardTarget::Placer => "this request cannot be forwarded to the placer",
        ForwardTarget::Node => "this request cannot be forwarded to another node",
    }))
}
