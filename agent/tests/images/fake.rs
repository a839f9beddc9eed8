//! A fake registry with errors on request. It implements HTTP itself, with one request per connection.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use oci_image::{content::Store, digest::Digest};
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::watch,
};

/// Blobs above this size are layers.
const MIN_LAYER_BYTES: usize = 64 << 10;

/// How the registry responds.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Answers {
    Well,
    /// This status for every request.
    Status(u16, &'static str),
    /// Never responds.
    Not,
    /// Responds to every request with this status and an endless body.
    Endless(u16),
    /// Corrupts one byte in this many layers.
    Wrong(u32),
    /// Truncates layers. The fields are the bytes to send, the number of layers to truncate, and whether
    /// range requests are supported.
    Cut(usize, u32, bool),
    /// Half of a layer; the rest follows after `Fake::go`.
    Held,
    /// The headers of a layer, and none of its bytes.
    Stalled,
    /// Requires this `Authorization`.
    Basic(&'static str),
    /// Requires this token. The registry issues it for the repository `team/web`.
    Token(&'static str),
    /// Like `Token`, with a lifetime in seconds. Any other token gets the status 400, as at ECR Public.
    StrictToken(&'static str, u32),
    /// Blobs begin only after this time, as in a cache that first fetches them itself.
    Late(Duration),
}

/// The content of a path.
#[derive(Clone)]
struct Document {
    media_type: String,
    bytes: Vec<u8>,
}

#[derive(Clone)]
pub(crate) struct Fake {
    /// `127.0.0.1:PORT`
    pub(crate) host: String,
    content: Arc<Mutex<BTreeMap<String, Document>>>,
    answers: Arc<Mutex<Answers>>,
    /// The `Range` headers of all requests for layers.
    layers: Arc<Mutex<Vec<String>>>,
    /// The method and the path of each request.
    requests: Arc<Mutex<Vec<String>>>,
    go: Arc<watch::Sender<bool>>,
    /// The bytes sent in endless responses.
    sent: Arc<AtomicUsize>,
}

impl Fake {
    pub(crate) async fn start() -> Fake {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let fake = Fake {
            host: listener.local_addr().unwrap().to_string(),
            content: Arc::default(),
            answers: Arc::new(Mutex::new(Answers::Well)),
            layers: Arc::default(),
            requests: Arc::default(),
            go: Arc::new(watch::Sender::new(false)),
            sent: Arc::default(),
        };
        let here = fake.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let here = here.clone();
                // The client may disconnect at any time.
                tokio::spawn(async move { drop(here.serve(stream).await) });
            }
        });
        fake
    }

    pub(crate) fn answers(&self, how: Answers) {
        *self.answers.lock().unwrap() = how;
    }

    pub(crate) fn go(&self) {
        self.go.send_replace(true);
    }

    /// Returns how many bytes of endless responses were read or are in socket buffers.
    pub(crate) fn sent(&self) -> usize {
        self.sent.load(Relaxed)
    }

    /// The `Range` headers of requests for layers since the last call.
    pub(crate) fn layers(&self) -> Vec<String> {
        std::mem::take(&mut *self.layers.lock().unwrap())
    }

    /// The requests since the last call whose paths contain `part`, such as `HEAD /v2/team/web/manifests/1`.
    pub(crate) fn requests(&self, part: &str) -> Vec<String> {
        let all = std::mem::take(&mut *self.requests.lock().unwrap());
        all.into_iter().filter(|request| request.contains(part)).collect()
    }

    pub(crate) fn put(&self, path: &str, media_type: &str, bytes: Vec<u8>) {
        let path = path.to_string();
        self.content.lock().unwrap().insert(path, Document { media_type: media_type.to_string(), bytes });
    }

    pub(crate) fn put_manifest(&self, repository: &str, tag: &str, media_type: &str, bytes: &[u8]) {
        for name in [tag.to_string(), Digest::of(bytes).to_string()] {
            self.put(&format!("/v2/{repository}/manifests/{name}"), media_type, bytes.to_vec());
        }
    }

    /// Publishes an image of a store as `repository:tag`. Returns its reference.
    pub(crate) fn publish(&self, store: &Store, image: &Digest, repository: &str, tag: &str) -> String {
        let read = |digest: &str| {
            let hex = digest.strip_prefix("sha256:").unwrap();
            std::fs::read(store.root().join("blobs/sha256").join(hex)).unwrap()
        };
        let manifest = read(&image.to_string());
        let document: Value = serde_json::from_slice(&manifest).unwrap();
        let layers = document["layers"].as_array().unwrap();
        for blob in layers.iter().chain([&document["config"]]) {
            let digest = blob["digest"].as_str().unwrap();
            let path = format!("/v2/{repository}/blobs/{digest}");
            self.put(&path, "application/octet-stream", read(digest));
        }
        self.put_manifest(repository, tag, "application/vnd.oci.image.manifest.v1+json", &manifest);
        format!("{}/{repository}:{tag}", self.host)
    }

    async fn serve(&self, mut stream: TcpStream) -> std::io::Result<()> {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await?);
        }
        let head = String::from_utf8(head).unwrap();
        let path = head.split_whitespace().nth(1).unwrap().to_string();
        let method = head.split_whitespace().next().unwrap();
        self.requests.lock().unwrap().push(format!("{method} {path}"));
        let header = |name: &str| {
            let mut lines = head.lines().filter_map(|line| line.split_once(':'));
            lines.find(|(n, _)| n.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim().to_string())
        };
        let answers = self.answers.lock().unwrap().clone();
        match &answers {
            Answers::Status(status, body) => return respond(&mut stream, *status, "", body.as_bytes()).await,
            Answers::Endless(status) => {
                let head = format!("HTTP/1.1 {status} X\r\nConnection: close\r\n\r\n");
                stream.write_all(head.as_bytes()).await?;
                let piece = vec![b' '; 1 << 16];
                // Ends when the client disconnects.
                loop {
                    stream.write_all(&piece).await?;
                    self.sent.fetch_add(piece.len(), Relaxed);
                }
            }
            Answers::Not => return std::future::pending().await,
            Answers::Basic(wanted) if header("authorization").as_deref() != Some(*wanted) => {
                let asks = "WWW-Authenticate: Basic realm=\"test\"\r\n";
                return respond(&mut stream, 401, asks, b"").await;
            }
            Answers::Token(token) if path.starts_with("/token") => {
                let asked = path == "/token?service=test&scope=repository%3Ateam%2Fweb%3Apull";
                let body = format!("{{\"access_token\": \"{token}\", \"expires_in\": 60}}");
                return respond(&mut stream, if asked { 200 } else { 403 }, "", body.as_bytes()).await;
            }
            Answers::StrictToken(token, seconds) if path.starts_with("/token") => {
                let body = format!("{{\"token\": \"{token}\", \"expires_in\": {seconds}}}");
                return respond(&mut stream, 200, "", body.as_bytes()).await;
            }
            Answers::StrictToken(token, _)
                if header("authorization").is_some_and(|it| !it.ends_with(token)) =>
            {
                return respond(&mut stream, 400, "", br#"{"errors": [{"code": "DENIED"}]}"#).await;
            }
            Answers::Late(delay) if path.contains("/blobs/") => tokio::time::sleep(*delay).await,
            Answers::Token(token) | Answers::StrictToken(token, _)
                if header("authorization") != Some(format!("Bearer {token}")) =>
            {
                let asks = format!(
                    "WWW-Authenticate: Bearer realm=\"http://{}/token\",service=\"test\"\r\n",
                    self.host
                );
                return respond(&mut stream, 401, &asks, b"").await;
            }
            _ => {}
        }
        let found = self.content.lock().unwrap().get(&path).cloned();
        let Some(Document { media_type, bytes }) = found else {
            let body = br#"{"errors": [{"code": "MANIFEST_UNKNOWN", "message": "manifest unknown"}]}"#;
            return respond(&mut stream, 404, "", body).await;
        };
        let kind = format!("Content-Type: {media_type}\r\n");
        if method == "HEAD" {
            let digest = format!("{kind}Docker-Content-Digest: {}\r\n", Digest::of(&bytes));
            return respond(&mut stream, 200, &digest, b"").await;
        }
        match bytes.len() < MIN_LAYER_BYTES {
            true => respond(&mut stream, 200, &kind, &bytes).await,
            false => self.serve_layer(stream, answers, &kind, bytes, header("range")).await,
        }
    }

    async fn serve_layer(
        &self,
        mut stream: TcpStream,
        answers: Answers,
        kind: &str,
        mut bytes: Vec<u8>,
        range: Option<String>,
    ) -> std::io::Result<()> {
        self.layers.lock().unwrap().push(range.clone().unwrap_or_default());
        let mut cut = None;
        let mut from = 0;
        let ranges = !matches!(answers, Answers::Cut(_, _, false));
        if let Some(range) = range.filter(|_| ranges) {
            from = range.strip_prefix("bytes=").unwrap().trim_end_matches('-').parse().unwrap();
        }
        match answers {
            Answers::Wrong(left) if left > 0 => {
                self.answers(Answers::Wrong(left - 1));
                *bytes.last_mut().unwrap() ^= 1;
            }
            Answers::Cut(after, left, ranges) if left > 0 && bytes.len() - from > after => {
                self.answers(Answers::Cut(after, left - 1, ranges));
                cut = Some(after);
            }
            _ => {}
        }
        let rest = &bytes[from..];
        let status = if from > 0 { 206 } else { 200 };
        let head = format!(
            "HTTP/1.1 {status} X\r\n{kind}Content-Length: {}\r\nConnection: close\r\n\r\n",
            rest.len()
        );
        stream.write_all(head.as_bytes()).await?;
        if answers == Answers::Stalled {
            return std::future::pending().await;
        }
        let first = cut.unwrap_or(if answers == Answers::Held { rest.len() / 2 } else { rest.len() });
        stream.write_all(&rest[..first]).await?;
        if answers == Answers::Held {
            let _ = self.go.subscribe().wait_for(|go| *go).await;
            stream.write_all(&rest[first..]).await?;
        }
        stream.shutdown().await
    }
}

async fn respond(stream: &mut TcpStream, status: u16, headers: &str, body: &[u8]) -> std::io::Result<()> {
    let head = format!(
        "HTTP/1.1 {status} X\r\n{headers}Content-Length: {}\r\nConnection: close\r\n\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes()).await?;
    stream.write_all(body).await?;
    stream.shutdown().await
}
