//! `covey node log-level`: changes how much the agent of a node logs.

use std::time::Duration;

use agent_control::roster::find_node;
use api::{
    calls,
    documents::node::{LogLevel, LogLevelSet},
};
use model::error::{ErrorCode, Refusal};
use tracing::Level;
use wire::peer_request::{ForwardTarget, ForwardedRequest};

use crate::request::{
    connection::{Answered, Out},
    context::Context,
    forward::{ForwardError, forward_to},
    handler::StreamHandler,
    sink::Sink,
};

/// The change ends by itself, so that a forgotten one does not fill the disk.
const DURATION_MS: u64 = 30 * 60_000;

impl StreamHandler<()> for calls::SetLogLevel {
    type State = ();

    async fn stream(self, cx: &Context<'_>, _: &(), out: &mut Sink<'_, Self::Response, ()>) -> Answered {
        let node = find_node(&cx.ledger(), &self.node)?;
        if node == cx.cell.me() {
            return out.respond(set_here(cx, self.level)).await;
        }
        let request = ForwardedRequest { to: ForwardTarget::Node, ..cx.forwarded.clone() };
        let failed = |error: ForwardError| match error {
            ForwardError::Refused(refusal) => refusal,
            error => {
                let message = format!("{} did not respond: {error}", cx.cell.name(node));
                Refusal::new(ErrorCode::Unreachable, message, Some("run the command on the node itself"))
            }
        };
        let mut response = forward_to(cx.cell, node, &request).await.map_err(failed)?;
        let set: LogLevelSet = response.document().await.map_err(failed)?.decode_as()?;
        out.respond(set).await
    }

    async fn serve_as_node(self, cx: &Context<'_>, _: &(), out: &mut Out) -> Answered {
        out.item(set_here(cx, self.level)).await
    }
}

fn set_here(cx: &Context<'_>, level: LogLevel) -> LogLevelSet {
    let most_verbose = match level {
        LogLevel::Info => Level::INFO,
        LogLevel::Debug => Level::DEBUG,
    };
    host::log_level::set_for(most_verbose, Duration::from_millis(DURATION_MS));
    tracing::info!("{} set the log level to {level}", cx.by());
    tracing::debug!("debug lines are logged from now on");
    LogLevelSet { name: cx.cell.own_name(), for_ms: DURATION_MS }
}
