//! Executes a route's plan, producing either one document or a stream of items.

use api::{LogStream, Reply, calls};
use model::{
    error::{ErrorCode, Refusal},
    job::document::hide_env,
};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

use crate::{
    backend::Replies,
    cursor::Cursor,
    error::invalid,
    route::{Context, Plan},
};

/// The size limit for a log that is requested without `follow`.
const MAX_LOG_BYTES: usize = 4 << 20;

/// The output of a task.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Log {
    items: Vec<LogPart>,
}

/// A part of a task's output. It may end in the middle of a line.
#[derive(Serialize, JsonSchema)]
pub(crate) struct LogPart {
    run: String,
    stream: LogStream,
    /// The offset of the first byte within this run and stream.
    offset: u64,
    text: String,
    /// The number of bytes before `offset` that the node has deleted.
    lost: u64,
    /// When the text was written, or a few seconds later, in milliseconds since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    time_ms: Option<u64>,
}

fn log_part(reply: Reply) -> Option<LogPart> {
    let Reply::Log { run, stream, offset, text, lost, time_ms, .. } = reply else { return None };
    Some(LogPart { run, stream, offset, text, lost, time_ms })
}

fn redacted(context: &Context, mut document: Value) -> Value {
    if context.hide_env {
        hide_env(&mut document);
    }
    document
}

/// Returns the response to a request without `follow`.
pub(crate) async fn document(context: &Context) -> Result<Value, Refusal> {
    match context.plan().await? {
        Plan::Document(document) => Ok(document),
        Plan::Call(call) if call.is::<calls::Logs>() => {
            log(context.client.send(*call, None, false).await?).await
        }
        Plan::Call(call) => Ok(redacted(context, context.document(*call).await?)),
        Plan::OneJob(call, only) => only(context.document(*call).await?).map_err(Refusal::failed),
        Plan::Multiplex(_) | Plan::Download(_) | Plan::Terminal(_) => Err(invalid("this route is a stream")),
    }
}

async fn log(mut replies: Replies) -> Result<Value, Refusal> {
    let mut items = Vec::new();
    let mut bytes = 0;
    while let Some(reply) = replies.next().await? {
        let Some(part) = log_part(reply).filter(|part| !part.text.is_empty() || part.lost > 0) else {
            continue;
        };
        bytes += part.text.len() + size_of::<LogPart>();
        if bytes > MAX_LOG_BYTES {
            let message = format!("the log is larger than {} MiB", MAX_LOG_BYTES >> 20);
            let hint = "use `tail`, `since_ms` or `follow`";
            return Err(Refusal::new(ErrorCode::TooLarge, message, Some(hint)));
        }
        items.push(part);
    }
    Ok(json!(Log { items }))
}

/// The streamed response to a request with `follow`.
pub(crate) struct Follower {
    replies: Replies,
    cursor: Cursor,
}

/// A document, and the id from which the stream can be resumed.
pub(crate) type Item = (Value, Option<String>);

impl Follower {
    pub(crate) async fn start(context: &Context) -> Result<Follower, Refusal> {
        let Plan::Call(mut call) = context.plan().await? else {
            return Err(invalid("this route cannot be part of a stream"));
        };
        let cursor = Cursor::resume(&mut call, context.after.as_deref())?;
        Ok(Follower { replies: context.client.send(*call, None, true).await?, cursor })
    }

    /// Returns the next item, or `None` at the end of the stream. Cancel-safe.
    pub(crate) async fn next(&mut self, context: &Context) -> Result<Option<Item>, Refusal> {
        while let Some(reply) = self.replies.next().await? {
            if self.cursor.advance(&reply, crate::now_ms()) {
                let document = match reply {
                    Reply::Item(document) => redacted(context, document),
                    other => json!(log_part(other)),
                };
                return Ok(Some((document, self.cursor.id())));
            }
        }
        Ok(None)
    }
}
