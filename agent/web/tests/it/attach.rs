//! Terminals, the files of backups, and one-off commands.

use api::{
    Call, INPUT_WINDOW_BYTES, MAX_PART_BYTES, Part,
    calls::{BackupsCall, JobsCall, TasksCall},
    http::NewKey,
};
use futures_util::{SinkExt, StreamExt};
use model::error::Refusal;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::mpsc::{Receiver, Sender},
};
use tokio_tungstenite::{
    MaybeTlsStream, WebSocketStream, connect_async,
    tungstenite::{Message, client::IntoClientRequest},
};

use crate::support::{Answer, FULL, Site, ann};

const TASK: &str = "/v1/jobs/-/db/tasks/0";
/// The size of each file in a backup. It is more than a node accepts without acknowledging it.
const FILE_BYTES: usize = 2 * INPUT_WINDOW_BYTES;

type Socket = WebSocketStream<MaybeTlsStream<TcpStream>>;

/// The response to `ShowJob` for the job `db`.
pub(crate) fn db() -> Value {
    let volumes = json!([
        {"name": "data", "path": "/data"},
        {"name": "site", "path": "/www", "subpath": "public"},
        {"name": "cache", "path": "/data/cache", "read_only": true},
    ]);
    let task = json!({"image": "a", "command": ["serve"], "args": ["-v"], "ports": [80], "volumes": volumes});
    json!({"owner": "ann", "document": {"name": "db", "task": task}})
}

/// Plays the node of a call that streams parts.
pub(crate) async fn node(call: Call, input: Receiver<Part>, output: Sender<Part>) -> Option<()> {
    match call {
        Call::Backups(BackupsCall::FetchBackup(call)) => send_file(&call.path, output).await,
        Call::Tasks(TasksCall::CopyIn(_)) => receive_file(input, output).await,
        _ => echo(input, output).await,
    }
}

async fn send_file(path: &str, output: Sender<Part>) -> Option<()> {
    let pieces = if path == "data/none" { 0 } else { FILE_BYTES / MAX_PART_BYTES };
    for _ in 0..pieces {
        output.send(Part::Out(vec![b'x'; MAX_PART_BYTES])).await.ok()?;
    }
    let last = match path {
        "data/none" => Part::Failed(Refusal::not_found("no such file", "")),
        "data/cut" => return None,
        _ => Part::End(json!({})),
    };
    output.send(last).await.ok()
}

/// Acknowledges as late as possible, so that a client that ignores the window is noticed.
async fn receive_file(mut input: Receiver<Part>, output: Sender<Part>) -> Option<()> {
    let mut bytes = 0_usize;
    while let Part::In(piece) = input.recv().await? {
        bytes += piece.len();
        if bytes.is_multiple_of(INPUT_WINDOW_BYTES) {
            tokio::task::yield_now().await;
            assert!(input.is_empty());
            output.send(Part::Taken(INPUT_WINDOW_BYTES as u32)).await.ok()?;
        }
    }
    output.send(Part::End(json!({"files": 1, "bytes": bytes}))).await.ok()
}

async fn echo(mut input: Receiver<Part>, output: Sender<Part>) -> Option<()> {
    loop {
        let part = match input.recv().await? {
            Part::In(bytes) if bytes == b"exit" => Part::End(json!({"code": 7})),
            Part::In(bytes) => Part::Out(bytes),
            Part::Resize(size) => Part::Out(format!("{}x{}", size.rows, size.columns).into_bytes()),
            _ => continue,
        };
        output.send(part).await.ok()?;
    }
}

/// Opens a terminal as a browser does, and returns its first message.
pub(crate) async fn terminal(site: &Site) -> (Socket, Value) {
    let url = format!("ws://{}{TASK}/terminal?rows=30&columns=100", site.address);
    let mut request = url.into_client_request().unwrap();
    let protocols = format!("covey.terminal, covey.key.{}", site.key);
    request.headers_mut().insert("sec-websocket-protocol", protocols.parse().unwrap());
    let (mut socket, response) = connect_async(request).await.unwrap();
    assert_eq!(response.headers()["sec-websocket-protocol"], "covey.terminal");
    let first = event(&mut socket).await;
    (socket, first)
}

async fn event(socket: &mut Socket) -> Value {
    serde_json::from_slice(&socket.next().await.unwrap().unwrap().into_data()).unwrap()
}

pub(crate) async fn restore(site: &Site, path: &str) -> Answer {
    site.send(&format!("POST {TASK}/backups/b/restore-file"), &json!({"path": path}).to_string()).await
}

#[tokio::test]
async fn a_terminal_passes_bytes_sizes_and_the_exit_code() {
    let site = Site::start(FULL).await;
    let (mut socket, first) = terminal(&site).await;
    assert_eq!(first, json!({"started": true}));
    assert_eq!(site.calls()[0]["tasks"]["exec"]["terminal"], json!({"rows": 30, "columns": 100}));
    for (sent, echoed) in [(Message::binary("ls"), "ls"), (Message::text(r#"{"rows":5,"columns":6}"#), "5x6")]
    {
        socket.send(sent).await.unwrap();
        assert_eq!(socket.next().await.unwrap().unwrap(), Message::binary(echoed));
    }
    socket.send(Message::binary("exit")).await.unwrap();
    assert_eq!(event(&mut socket).await, json!({"ended": {"code": 7, "signal": null}}));
}

#[tokio::test]
async fn terminals_are_limited_and_end_with_their_socket_or_key() {
    let site = Site::start(FULL).await;
    let mut sockets = Vec::new();
    for _ in 0..10 {
        sockets.push(terminal(&site).await.0);
    }
    assert_eq!(terminal(&site).await.1["error"]["code"], "busy");
    drop(sockets);
    site.script.open.closed().await;

    let (mut socket, _) = terminal(&site).await;
    site.keys.end_all(&ann().user).unwrap();
    assert_eq!(event(&mut socket).await["error"]["code"], "unauthenticated");
    site.script.open.closed().await;
}

#[tokio::test]
async fn other_sites_streams_and_read_only_keys_open_nothing() {
    let site = Site::start(FULL).await;
    assert_eq!(site.status(&format!("GET {TASK}/terminal\nOrigin: http://app.localhost:1")).await, 403);
    let mut stream = site.send(&format!("GET /v1/stream?of={TASK}/terminal"), "").await;
    assert_eq!(stream.event().await["error"]["code"], "invalid");
    assert!(site.calls().is_empty());

    let site = Site::start(NewKey { read_only: true, ..FULL }).await;
    assert_eq!(terminal(&site).await.1["error"]["code"], "denied");
    assert_eq!(site.status(&format!("GET {TASK}/backups/b/download?path=data/file")).await, 403);
    assert!(site.calls().is_empty());
}

#[tokio::test]
async fn a_download_has_its_last_chunk_only_if_it_is_complete() {
    let site = Site::start(FULL).await;
    assert_eq!(site.status(&format!("GET {TASK}/backups/b/download?path=data/none")).await, 404);
    for (path, is_complete) in [("data/file", true), ("data/cut", false)] {
        let mut stream = TcpStream::connect(site.address).await.unwrap();
        let headers = format!("Host: localhost\r\nConnection: close\r\nAuthorization: Bearer {}", site.key);
        let request = format!("GET {TASK}/backups/b/download?path={path} HTTP/1.1\r\n{headers}\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert!(response.contains("content-disposition: attachment"));
        assert_eq!(response.ends_with("\r\n0\r\n\r\n"), is_complete, "{path}");
    }
}

#[tokio::test]
async fn a_file_is_restored_to_where_the_task_mounts_it() {
    let site = Site::start(FULL).await;
    for (path, directory) in [("data/file", "/data"), ("site/public/img/logo", "/www/img")] {
        assert_eq!(restore(&site, path).await.json().await["bytes"], FILE_BYTES);
        assert_eq!(site.calls().last().unwrap()["tasks"]["copy_in"]["path"], directory);
    }
    assert_eq!(restore(&site, "data/cut").await.status, 503);
    for path in ["data", "data/../etc", "data/cache/a", "cache/a", "site/private/a", "other/a"] {
        assert_eq!(restore(&site, path).await.status, 404, "{path}");
    }
}

#[tokio::test]
async fn a_one_off_command_replaces_the_program_and_keeps_the_image_and_volumes() {
    let site = Site::start(FULL).await;
    let head = "POST /v1/jobs/-/db/run\nIdempotency-Key: 1";
    assert_eq!(site.send(head, r#"{"command": []}"#).await.status, 400);
    let body = r#"{"command": ["echo", "$A"]}"#;
    let started = site.send(head, body).await.json().await;
    assert_eq!(site.send(head, body).await.json().await, started);
    let last = site.script.requests.lock().unwrap().pop().unwrap();
    let Call::Jobs(JobsCall::RunAll(call)) = last.call else { panic!("no job was submitted") };
    let job = call.jobs[0].document.job().unwrap();
    assert!(call.keep_images && job.labels["one-off-of"] == "db");
    assert_eq!(started, json!({"owner": "ann", "job": job.name}));
    let task = &call.jobs[0].document.json()["task"];
    assert_eq!((&task["command"], &task["args"]), (&json!(["echo", "$$A"]), &Value::Null));
    assert_eq!(task["volumes_of"], "db");
}
