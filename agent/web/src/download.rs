//! Responds with a file from a backup.

use api::Part;
use axum::{
    body::Body,
    http::header::{CONTENT_DISPOSITION, CONTENT_TYPE},
    response::{IntoResponse, Response},
};
use futures_util::{StreamExt, stream};
use model::error::Refusal;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::{
    backend::Client,
    error::internal,
    opened::Opened,
    route::{Context, Plan},
};

pub(crate) async fn respond(context: Context) -> Result<Response, Refusal> {
    let Plan::Download(call) = context.plan().await? else { return Err(internal("the route has no file")) };
    let name = call.path.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
    let name = utf8_percent_encode(name, NON_ALPHANUMERIC).to_string();
    let suffix = if call.as_archive { ".tar" } else { "" };
    let headers = [
        (CONTENT_TYPE, "application/octet-stream".to_owned()),
        (CONTENT_DISPOSITION, format!("attachment; filename*=UTF-8''{name}{suffix}")),
    ];
    let client = context.client;
    let mut opened = client.open((*call).into()).await?;
    // The node notices a wrong path only now, and that error should still be the response's status.
    let Some(first) = next_piece(&mut opened, &client).await? else {
        return Ok((headers, Body::empty()).into_response());
    };
    // An error makes hyper close the connection without the last chunk, so a cut file never looks complete.
    let rest = stream::try_unfold((opened, client), |(mut opened, client)| async move {
        let piece = next_piece(&mut opened, &client).await;
        piece.map(|piece| piece.map(|bytes| (bytes, (opened, client))))
    });
    Ok((headers, Body::from_stream(stream::iter([Ok(first)]).chain(rest))).into_response())
}

/// Returns the next bytes of the file, or `None` once the node has confirmed that it is complete.
async fn next_piece(opened: &mut Opened, client: &Client) -> Result<Option<Vec<u8>>, Refusal> {
    loop {
        let part = tokio::select! {
            refusal = client.ended() => Err(refusal),
            part = opened.next() => part,
        };
        match part? {
            Part::Out(bytes) => return Ok(Some(bytes)),
            Part::End(_) => return Ok(None),
            _ => {}
        }
    }
}
