use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::UNIX_EPOCH,
};

use api::{
    Call, LogStream, Reply, Request,
    calls::{self, AccessCall, ObserveCall, TasksCall},
    http::NewKey,
};
use futures_util::{
    StreamExt,
    future::{BoxFuture, ready},
    stream::{self, BoxStream},
};
use model::{
    error::{ErrorCode, Refusal},
    ids::Principal,
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    sync::{mpsc, watch},
};
use web::{Backend, BrowserLogin, Caller, Channels, Keys, Server};

pub(crate) const FULL: NewKey = NewKey { for_page: false, read_only: false, ttl_ms: 3_600_000 };

/// Logs never end, events never come, the list of tasks is large, and all other calls get the same job.
#[derive(Default)]
pub(crate) struct Script {
    pub(crate) requests: Mutex<Vec<Request>>,
    /// Other responses, by the name of the call.
    pub(crate) responses: Mutex<BTreeMap<&'static str, Value>>,
    /// Has a receiver for each call that is open.
    pub(crate) open: watch::Sender<()>,
    /// How long ago the browser signed in.
    pub(crate) browser_age_ms: AtomicU64,
    pub(crate) is_signed_out: AtomicBool,
}

impl Backend for Script {
    fn call(&self, _: &Caller, request: Request) -> BoxStream<'static, Reply> {
        let item = |document| stream::iter([Reply::Item(document), Reply::End]).boxed();
        let log = |offset| Reply::Log {
            run: "r".into(),
            stream: LogStream::Stdout,
            offset,
            text: "x".repeat(10_000),
            bytes: vec![],
            lost: 0,
            time_ms: None,
            version: None,
        };
        let job = json!({"name": "a", "task": {"image": "a", "env": {"A": "s3cret"}}});
        let replies = match &request.call {
            Call::Tasks(TasksCall::Logs(calls::Logs { from, .. })) => {
                stream::iter((from.as_ref().map_or(0, |from| from.stdout)..).step_by(10_000).map(log)).boxed()
            }
            Call::Observe(ObserveCall::ListEvents(calls::ListEvents { filter: call })) if call.follow => {
                stream::pending().boxed()
            }
            Call::Tasks(TasksCall::ListTasks(calls::ListTasks { job: Some(job) })) if job.name == "large" => {
                item(json!("x".repeat(33 << 20)))
            }
            Call::Access(AccessCall::ShowCaller(_)) => item(json!({"user": "ann", "is_admin": true})),
            Call::Jobs(calls::JobsCall::ShowJob(call)) if call.job.name == "db" => item(crate::attach::db()),
            call => {
                let response = self.responses.lock().unwrap().get(call.metadata().name).cloned();
                item(response.unwrap_or_else(|| json!({"document": job, "refresh_ms": 3_600_000})))
            }
        };
        self.requests.lock().unwrap().push(request);
        let open = self.open.subscribe();
        replies.inspect(move |_| drop(open.borrow())).boxed()
    }

    fn open(&self, _: &Caller, request: Request) -> BoxFuture<'static, Result<Channels, Refusal>> {
        let (input, from_client) = mpsc::channel(1);
        let (to_client, output) = mpsc::channel(1);
        let node = crate::attach::node(request.call.clone(), from_client, to_client);
        self.requests.lock().unwrap().push(request);
        let open = self.open.subscribe();
        tokio::spawn(async move {
            node.await;
            drop(open);
        });
        Box::pin(std::future::ready(Ok((input, output))))
    }

    fn user_of_link(&self, code: &str) -> BoxFuture<'static, Result<Principal, Refusal>> {
        Box::pin(ready(if code == "a" { Ok(ann().user) } else { Err(unknown()) }))
    }

    fn browser(&self, _: &str) -> BoxFuture<'static, Result<BrowserLogin, Refusal>> {
        let now_ms = UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
        let signed_in_ms = now_ms - self.browser_age_ms.load(Ordering::Relaxed);
        let browser = BrowserLogin { caller: ann(), id: "b".into(), signed_in_ms };
        Box::pin(ready(if self.is_signed_out.load(Ordering::Relaxed) { Err(unknown()) } else { Ok(browser) }))
    }
}

fn unknown() -> Refusal {
    Refusal::new(ErrorCode::Unauthenticated, "unknown", None)
}

pub(crate) struct Site {
    pub(crate) script: Arc<Script>,
    pub(crate) keys: Arc<Keys>,
    /// The API key sent with each request.
    pub(crate) key: String,
    pub(crate) address: SocketAddr,
}

pub(crate) fn ann() -> Caller {
    Caller { user: Principal("ann".into()), login: None }
}

impl Site {
    pub(crate) async fn start(options: NewKey) -> Site {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let script = Arc::<Script>::default();
        let keys = Arc::<Keys>::default();
        let address = listener.local_addr().unwrap();
        tokio::spawn(Server::listen(listener, None, script.clone(), keys.clone()));
        Site { key: keys.create(ann(), options).unwrap(), script, keys, address }
    }

    /// Sends a request. `head` holds the method and path, followed by any header lines that override the
    /// defaults.
    pub(crate) async fn send(&self, head: &str, body: &str) -> Answer {
        let head = format!(
            "{head}\nHost: localhost:1\nAuthorization: Bearer {}\nContent-Type: application/json\n",
            self.key
        );
        let head = head.replacen('\n', " HTTP/1.0\n", 1) + &format!("Content-Length: {}\n\n", body.len());
        let mut stream = BufReader::new(TcpStream::connect(self.address).await.unwrap());
        stream.write_all((head.replace('\n', "\r\n") + body).as_bytes()).await.unwrap();
        let mut head = String::new();
        while stream.read_line(&mut head).await.unwrap() > 2 {}
        Answer { status: head[9..12].parse().unwrap(), head, stream }
    }

    pub(crate) async fn status(&self, head: &str) -> u16 {
        self.send(head, "").await.status
    }

    pub(crate) fn calls(&self) -> Vec<Value> {
        self.script.requests.lock().unwrap().iter().map(|request| json!(request.call)).collect()
    }
}

pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) head: String,
    stream: BufReader<TcpStream>,
}

impl Answer {
    pub(crate) async fn bytes(mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.stream.read_to_end(&mut bytes).await.unwrap();
        bytes
    }

    pub(crate) async fn json(self) -> Value {
        serde_json::from_slice(&self.bytes().await).unwrap()
    }

    /// The data of the next event.
    pub(crate) async fn event(&mut self) -> Value {
        loop {
            let line = (&mut self.stream).lines().next_line().await.unwrap().expect("an event");
            if let Some(data) = line.strip_prefix("data: ") {
                return serde_json::from_str(data).unwrap();
            }
        }
    }
}
