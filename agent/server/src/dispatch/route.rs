//! Passes each call to its handler, in the way that the call's declared route prescribes. Responses are serialized here.
//!
//! A new call needs no change in this file, but [`Dispatch`] does not compile until the call has a handler.

use std::io::ErrorKind;

use agent_core::explain::documents;
use api::{
    Envelope,
    calls::{Accept, Declaration, Visit, Visitor, route},
};
use futures_util::future::BoxFuture;
use gossip::frame::FrameError;
use serde::Serialize;
use web::Caller;
use wire::peer_request::ForwardTarget;

use crate::{
    dispatch::state::{HandlerState, Server},
    request::{
        change::{self, ChangeHandler},
        connection::{Answered, Incoming, Out, Stopped, wait_for_disconnect},
        context::Context,
        gather,
        handler::{Client, DirectHandler, StreamHandler, UploadHandler, wrong_node},
        read::{Read, ReadHandler},
        sink::Sink,
    },
    storage::images::registries,
    tasks::attach::{self, AttachHandler},
};

type Serving<'a> = BoxFuture<'a, Answered>;

/// A request that has passed the checks of this node.
pub(super) struct Dispatch<'a> {
    pub(super) server: &'a Server,
    pub(super) cx: Context<'a>,
    /// `None` if another node has forwarded the request.
    pub(super) client: Option<&'a Caller>,
    pub(super) read: Incoming<'a>,
    pub(super) out: &'a mut Out,
}

impl<'a> Dispatch<'a> {
    /// Checks the registries that the call names, runs the handler, and sends its response.
    pub(super) fn run(self) -> Serving<'a> {
        Box::pin(async move {
            // A forwarded request was checked by the node that received it from the client.
            if self.client.is_some() {
                registries::check(&self.cx, &self.server.images).await?;
            }
            self.cx.forwarded.request.call.clone().accept(self).await
        })
    }
}

impl<'a> Visitor for Dispatch<'a> {
    type Output = Serving<'a>;
}

impl<'a, C: Declaration<Route: Serve<C>>> Visit<C> for Dispatch<'a> {
    fn visit(self, call: C) -> Serving<'a> {
        let Dispatch { server, cx, client, read, out } = self;
        match client {
            Some(client) => C::Route::client(call, cx, server, client, read, out),
            None => C::Route::forwarded(call, cx, server, read, out),
        }
    }
}

/// How a route serves the call `C`.
trait Serve<C> {
    fn client<'a>(
        call: C,
        cx: Context<'a>,
        server: &'a Server,
        client: &'a Caller,
        read: Incoming<'a>,
        out: &'a mut Out,
    ) -> Serving<'a>;

    fn forwarded<'a>(_: C, cx: Context<'a>, _: &'a Server, _: Incoming<'a>, _: &'a mut Out) -> Serving<'a> {
        Box::pin(std::future::ready(Err(wrong_node(cx.forwarded.to))))
    }
}

impl<C: ReadHandler<State: HandlerState>> Serve<C> for route::Read {
    fn client<'a>(
        call: C,
        cx: Context<'a>,
        server: &'a Server,
        _: &'a Caller,
        read: Incoming<'a>,
        out: &'a mut Out,
    ) -> Serving<'a> {
        while_connected(
            read,
            Box::pin(async move {
                let response = call.receive(cx, C::State::select(server)).await?;
                out.send(&response.into_reply()).await
            }),
        )
    }

    fn forwarded<'a>(
        call: C,
        cx: Context<'a>,
        _: &'a Server,
        read: Incoming<'a>,
        out: &'a mut Out,
    ) -> Serving<'a> {
        while_connected(
            read,
            Box::pin(async move {
                check_sent_to_placer(&cx)?;
                let response = gather::serve_as_placer(cx.surveyor, &Read::new(&cx, call)).await?;
                out.send(&response.into_reply()).await
            }),
        )
    }
}

impl<C: ChangeHandler<State: HandlerState>> Serve<C> for route::Change {
    fn client<'a>(
        call: C,
        cx: Context<'a>,
        server: &'a Server,
        _: &'a Caller,
        read: Incoming<'a>,
        out: &'a mut Out,
    ) -> Serving<'a> {
        while_connected(
            read,
            Box::pin(async move {
                let response = call.receive(cx, C::State::select(server), out).await?;
                out.release = response.release();
                out.send(&response.into_reply()).await
            }),
        )
    }

    fn forwarded<'a>(
        call: C,
        cx: Context<'a>,
        _: &'a Server,
        read: Incoming<'a>,
        out: &'a mut Out,
    ) -> Serving<'a> {
        while_connected(
            read,
            Box::pin(async move {
                check_sent_to_placer(&cx)?;
                let response = change::decide(&cx, &call).await?;
                out.send(&response.into_reply()).await
            }),
        )
    }
}

impl<C: DirectHandler<State: HandlerState>> Serve<C> for route::Direct {
    fn client<'a>(
        call: C,
        cx: Context<'a>,
        server: &'a Server,
        client: &'a Caller,
        read: Incoming<'a>,
        out: &'a mut Out,
    ) -> Serving<'a> {
        while_connected(
            read,
            Box::pin(async move {
                let frozen = documents::frozen(&cx.ledger());
                let response =
                    call.respond(&cx, C::State::select(server), Client { caller: client, out }).await?;
                out.item(Envelope::new(response, frozen, false)).await
            }),
        )
    }
}

impl<Item: Serialize + Send + 'static, C: StreamHandler<Item, State: HandlerState>> Serve<C>
    for route::Stream<Item>
{
    fn client<'a>(
        call: C,
        cx: Context<'a>,
        server: &'a Server,
        _: &'a Caller,
        read: Incoming<'a>,
        out: &'a mut Out,
    ) -> Serving<'a> {
        while_connected(
            read,
            Box::pin(async move {
                let mut sink = Sink::new(out, documents::frozen(&cx.ledger()));
                call.stream(&cx, C::State::select(server), &mut sink).await
            }),
        )
    }

    fn forwarded<'a>(
        call: C,
        cx: Context<'a>,
        server: &'a Server,
        read: Incoming<'a>,
        out: &'a mut Out,
    ) -> Serving<'a> {
        while_connected(
            read,
            Box::pin(async move {
                match cx.forwarded.to {
                    ForwardTarget::Placer => call.serve_as_placer(&cx, &mut Sink::new(out, None)).await,
                    ForwardTarget::Node => call.serve_as_node(&cx, C::State::select(server), out).await,
                }
            }),
        )
    }
}

impl<C: UploadHandler<State: HandlerState>> Serve<C> for route::Upload {
    fn client<'a>(
        call: C,
        cx: Context<'a>,
        server: &'a Server,
        _: &'a Caller,
        read: Incoming<'a>,
        out: &'a mut Out,
    ) -> Serving<'a> {
        Box::pin(async move {
            let response = call.receive(&cx, C::State::select(server), read, out).await?;
            out.item(response).await
        })
    }
}

impl<C: AttachHandler> Serve<C> for route::Attach {
    fn client<'a>(
        call: C,
        cx: Context<'a>,
        server: &'a Server,
        _: &'a Caller,
        read: Incoming<'a>,
        out: &'a mut Out,
    ) -> Serving<'a> {
        Box::pin(async move { attach::serve_client(cx, &server.tasks, call, read, out).await })
    }

    fn forwarded<'a>(
        call: C,
        cx: Context<'a>,
        server: &'a Server,
        read: Incoming<'a>,
        out: &'a mut Out,
    ) -> Serving<'a> {
        Box::pin(async move { attach::serve_forwarded(&cx, &server.tasks, call, read, out).await })
    }
}

fn check_sent_to_placer(cx: &Context<'_>) -> Answered {
    match cx.forwarded.to {
        ForwardTarget::Placer => Ok(()),
        ForwardTarget::Node => Err(wrong_node(ForwardTarget::Node)),
    }
}

/// Cancels `work` when the client disconnects.
fn while_connected<'a>(read: Incoming<'a>, work: Serving<'a>) -> Serving<'a> {
    Box::pin(async move {
        tokio::select! {
            result = work => result,
            () = wait_for_disconnect(read) => Err(Stopped::Frame(FrameError::Broken(ErrorKind::ConnectionAborted.into()))),
        }
    })
}
