//! Connects a WebSocket to a terminal in a task.

use std::time::Duration;

use api::{INPUT_WINDOW_BYTES, Part, calls, documents::attach::ExecEnded};
use axum::{
    body::Bytes,
    extract::{
        FromRequestParts,
        ws::{Message, WebSocket, WebSocketUpgrade},
    },
    http::{HeaderMap, HeaderValue, header::AUTHORIZATION, request::Parts},
    response::Response,
};
use model::error::Refusal;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;
use tokio::time::{Instant, interval_at, timeout};

use crate::{
    backend::Client,
    connection::{READ_TIMEOUT, StillOpen},
    error::{internal, invalid},
    guard::header,
    route::{Context, Plan},
};

const PROTOCOL: &str = "covey.terminal";
const KEY_PROTOCOL_PREFIX: &str = "covey.key.";
/// The size limit for a message from the client, which may be a pasted text.
const MAX_MESSAGE_BYTES: usize = INPUT_WINDOW_BYTES / 2;
const PING_INTERVAL: Duration = Duration::from_secs(15);
/// A client that has sent nothing for this long, not even the response to a ping, is considered gone.
const MAX_SILENCE: Duration = Duration::from_secs(60);

/// A text message from a terminal. It has `started`, `ended` or `error`.
#[serde_with::skip_serializing_none]
#[derive(Default, Serialize, JsonSchema)]
pub(crate) struct TerminalEvent {
    started: Option<bool>,
    ended: Option<ExecEnded>,
    error: Option<Refusal>,
}

/// Turns the subprotocol `covey.key.KEY` into the header `Authorization`, which a browser cannot set for a WebSocket.
pub(crate) fn adopt_key(headers: &mut HeaderMap) {
    let offered = header(headers, "sec-websocket-protocol").unwrap_or_default();
    let key = offered.split(',').find_map(|name| name.trim().strip_prefix(KEY_PROTOCOL_PREFIX));
    let bearer = key.and_then(|key| HeaderValue::try_from(format!("Bearer {key}")).ok());
    if let Some(bearer) = bearer {
        headers.insert(AUTHORIZATION, bearer);
    }
}

/// Accepts the WebSocket before it makes the call, because a browser cannot read why a handshake has failed.
pub(crate) async fn respond(context: Context, mut head: Parts) -> Result<Response, Refusal> {
    let Plan::Terminal(call) = context.plan().await? else {
        return Err(internal("the route has no terminal"));
    };
    let upgrade = WebSocketUpgrade::from_request_parts(&mut head, &()).await;
    let upgrade = upgrade.map_err(|why| invalid(format_args!("this route needs a WebSocket: {why}")))?;
    let upgrade = upgrade
        .protocols([PROTOCOL])
        .max_frame_size(MAX_MESSAGE_BYTES)
        .max_message_size(MAX_MESSAGE_BYTES)
        .max_write_buffer_size(MAX_MESSAGE_BYTES);
    let still_open = head.extensions.remove::<StillOpen>();
    let client = context.client;
    Ok(upgrade.on_upgrade(move |socket| async move {
        serve(socket, client, *call).await;
        drop(still_open);
    }))
}

async fn serve(mut socket: WebSocket, client: Client, call: calls::Exec) {
    let ended = tokio::select! {
        refusal = client.ended() => Err(refusal),
        ended = relay(&mut socket, &client, call) => ended,
    };
    let last = TerminalEvent { started: None, ended: ended.as_ref().ok().copied(), error: ended.err() };
    let close = async {
        send(&mut socket, text(&last)).await?;
        send(&mut socket, Message::Close(None)).await?;
        // Closing with unread input would reset the connection, and the client could lose the last messages.
        while let Some(Ok(_)) = socket.recv().await {}
        Ok::<(), Refusal>(())
    };
    // This fails only if the client is gone.
    let _ = timeout(READ_TIMEOUT, close).await;
}

/// Runs the command until it exits. If this returns earlier or is cancelled, the node hangs up on the command.
async fn relay(socket: &mut WebSocket, client: &Client, call: calls::Exec) -> Result<ExecEnded, Refusal> {
    let mut opened = client.open(call.into()).await?;
    send(socket, text(&TerminalEvent { started: Some(true), ..TerminalEvent::default() })).await?;
    let mut heard = Instant::now();
    let mut pings = interval_at(heard + PING_INTERVAL, PING_INTERVAL);
    loop {
        tokio::select! {
            part = opened.next() => match part? {
                Part::Out(bytes) => send(socket, Message::Binary(bytes.into())).await?,
                Part::End(status) => return serde_json::from_value(status).map_err(internal),
                _ => {}
            },
            message = socket.recv(), if opened.has_room(MAX_MESSAGE_BYTES) => {
                heard = Instant::now();
                match message.transpose().map_err(invalid)? {
                    Some(Message::Binary(bytes)) => opened.write(&bytes).await,
                    Some(Message::Text(size)) => {
                        let size = serde_json::from_str(size.as_str()).map_err(invalid)?;
                        opened.send(Part::Resize(size)).await;
                    }
                    Some(Message::Ping(_) | Message::Pong(_)) => {}
                    Some(Message::Close(_)) | None => return Err(Refusal::failed("the connection was closed")),
                }
            }
            _ = pings.tick() => {
                if heard.elapsed() > MAX_SILENCE {
                    return Err(Refusal::failed("the client does not respond, or the command does not read its input"));
                }
                send(socket, Message::Ping(Bytes::new())).await?;
            }
        }
    }
}

fn text(event: &TerminalEvent) -> Message {
    Message::Text(json!(event).to_string().into())
}

async fn send(socket: &mut WebSocket, message: Message) -> Result<(), Refusal> {
    socket.send(message).await.map_err(Refusal::failed)
}
