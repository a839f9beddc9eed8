//! Server-sent events, either for one route or for several multiplexed over one connection. Nothing runs
//! without a reader, and a slow reader delays only its own stream.

use std::{convert::Infallible, time::Duration};

use axum::{
    body::{Body, Bytes},
    http::{Method, header::CONTENT_TYPE},
    response::{IntoResponse, Response},
};
use futures_util::{StreamExt, stream};
use model::error::{ErrorCode, Refusal};
use serde_json::json;
use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::{
    answer::{self, Follower},
    backend::{Client, busy},
    error::{invalid, misuse},
    input::Input,
    route::{Context, Plan},
    routes::{PathEvent, ROUTES},
};

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// The polling interval for a document without `refresh_ms`, and the retry interval after an error.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// A refusal within this time becomes the response's HTTP status. A later one is sent as an event.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(500);
/// The maximum number of paths in one stream.
const MAX_PATHS: usize = 32;
/// The maximum number of distinct paths that are polled for one login.
const MAX_POLLED: usize = 256;

type Events = mpsc::Sender<Bytes>;

/// Responds to a request with `follow`.
pub(crate) async fn respond(context: Context) -> Result<Response, Refusal> {
    let (events, received) = mpsc::channel(1);
    let mut tasks = JoinSet::new();
    let client = context.client.clone();
    if let Plan::Multiplex(paths) = context.plan().await? {
        if paths.len() > MAX_PATHS {
            return Err(invalid(format_args!("a stream has at most {MAX_PATHS} paths")));
        }
        for path in paths {
            tasks.spawn(send_path(client.clone(), path, events.clone()));
        }
    } else {
        let mut follower = Follower::start(&context).await?;
        let first = timeout(REFUSAL_TIMEOUT, follower.next(&context)).await.ok().transpose()?;
        tasks.spawn(async move {
            let last = match send_items(&context, follower, first, &events).await {
                Ok(()) => "event: end\ndata: {}\n\n".into(),
                Err(error) => format!("event: error\ndata: {}\n\n", json!({"error": error})),
            };
            // Sending fails only if the client has disconnected.
            let _ = events.send(last.into()).await;
        });
    }
    // The body owns the tasks, so they end with the connection.
    let body = stream::unfold((received, tasks), |(mut received, tasks)| async {
        let event = timeout(HEARTBEAT_INTERVAL, received.recv()).await.unwrap_or(Some(":\n\n".into()))?;
        Some((Ok::<Bytes, Infallible>(event), (received, tasks)))
    });
    let body = body.take_until(async move { client.ended().await });
    Ok(([(CONTENT_TYPE, "text/event-stream")], Body::from_stream(body)).into_response())
}

/// Sends the follower's items as events. `first` is the result of `next`, if that has already been called.
async fn send_items(
    context: &Context,
    mut follower: Follower,
    first: Option<Option<answer::Item>>,
    events: &Events,
) -> Result<(), Refusal> {
    let mut next = if let Some(first) = first { first } else { follower.next(context).await? };
    while let Some((data, id)) = next {
        let id = id.map(|id| format!("id: {id}\n")).unwrap_or_default();
        // Sending fails only if the client has disconnected, which also aborts this task.
        let _ = events.send(context.client.account.buffer(format!("{id}data: {data}\n\n"))?).await;
        next = follower.next(context).await?;
    }
    Ok(())
}

fn event(data: PathEvent<'_>) -> String {
    format!("data: {}\n\n", serde_json::to_string(&data).unwrap_or_default())
}

fn error_event(path: &str, error: &Refusal) -> Bytes {
    event(PathEvent { of: path, error: Some(error), ..Default::default() }).into()
}

fn resolve(client: &Client, target: &str) -> Result<Context, Refusal> {
    let path = target.split('?').next().unwrap_or_default();
    // Polled documents are shared within a login, but the session differs for each key, so it is excluded.
    let mut routes = ROUTES.iter().filter(|route| route.method == Method::GET && route.path != "/v1/session");
    let route = routes.find(|route| route.matches(path).is_some());
    let route =
        route.ok_or_else(|| misuse(ErrorCode::NotFound, format_args!("a stream has no route GET {path}")))?;
    route.context(client.clone(), target, Input::default())
}

/// Sends the events of one path of a multiplexed stream.
async fn send_path(client: Client, path: String, events: Events) {
    let mut after = None;
    let mut reported = None;
    loop {
        let result = match resolve(&client, &path) {
            Ok(context) if context.follow => follow(context, &path, &mut after, &events).await,
            Ok(context) => subscribe(context, &path, &events).await,
            Err(error) => Err(error),
        };
        let Err(error) = result else { break };
        let state = Some((error.clone(), after.clone()));
        if reported != state {
            // Sending fails only if the client has disconnected, which also aborts this task.
            let _ = events.send(error_event(&path, &error)).await;
        }
        reported = state;
        sleep(POLL_INTERVAL).await;
    }
    // Sending fails only if the client has disconnected.
    let _ = events.send(event(PathEvent { of: &path, end: true, ..Default::default() }).into()).await;
}

async fn follow(
    mut context: Context,
    path: &str,
    after: &mut Option<String>,
    events: &Events,
) -> Result<(), Refusal> {
    context.after = after.clone().or(context.after);
    let mut follower = Follower::start(&context).await?;
    while let Some((data, id)) = follower.next(&context).await? {
        let text = event(PathEvent { of: path, id: id.as_deref(), data: Some(data), ..Default::default() });
        // Sending fails only if the client has disconnected, which also aborts this task.
        let _ = events.send(context.client.account.buffer(text)?).await;
        *after = id;
    }
    Ok(())
}

/// Sends the newest version of a document whenever the reader can take one.
async fn subscribe(context: Context, path: &str, events: &Events) -> Result<(), Refusal> {
    let account = context.client.account.clone();
    let mut versions = {
        let mut polled = account.polled.lock();
        match polled.get(path) {
            Some(sender) => sender.subscribe(),
            None if polled.len() >= MAX_POLLED => {
                return Err(busy(format!(
                    "you are already watching {MAX_POLLED} documents here, the maximum"
                )));
            }
            None => {
                let (sender, receiver) = watch::channel(Bytes::new());
                polled.insert(path.into(), sender.clone());
                tokio::spawn(poll_while_read(context, path.into(), sender));
                receiver
            }
        }
    };
    versions.mark_changed();
    while versions.changed().await.is_ok()
        && let Ok(place) = events.reserve().await
    {
        let newest = versions.borrow_and_update().clone();
        if !newest.is_empty() {
            place.send(newest);
        }
    }
    Ok(())
}

async fn poll_while_read(context: Context, path: String, versions: watch::Sender<Bytes>) {
    loop {
        tokio::select! {
            () = versions.closed() => {}
            () = poll(&context, &path, &versions) => {}
        }
        let mut polled = context.client.account.polled.lock();
        // A new reader may have subscribed in the meantime.
        if versions.is_closed() {
            polled.remove(&path);
            return;
        }
    }
}

async fn poll(context: &Context, path: &str, versions: &watch::Sender<Bytes>) {
    loop {
        let mut interval = POLL_INTERVAL;
        let read = answer::document(context).await.and_then(|data| {
            interval = interval.max(Duration::from_millis(data["refresh_ms"].as_u64().unwrap_or(0)));
            let text = event(PathEvent { of: path, data: Some(data), ..Default::default() });
            context.client.account.buffer(text)
        });
        let new = read.unwrap_or_else(|error| error_event(path, &error));
        versions.send_if_modified(|old| std::mem::replace(old, new) != *old);
        sleep(interval).await;
    }
}
