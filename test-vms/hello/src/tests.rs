#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::BTreeMap;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

use super::*;

/// A server on a free loopback port.
struct Server {
    at: SocketAddr,
    end: watch::Sender<Option<Ending>>,
    state: Arc<State>,
    done: JoinHandle<Ending>,
}

async fn server() -> Server {
    broken_server(None).await
}

async fn broken_server(broken: Option<Broken>) -> Server {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap();
    let (end, ending) = watch::channel(None);
    let state = Arc::new(State::new(end.clone(), broken));
    let done = tokio::spawn(serve(listener, state.clone(), ending));
    Server { at, end, state, done }
}

/// Status and body of one request on a connection of its own.
async fn get(at: SocketAddr, path: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(at).await.unwrap();
    stream
        .write_all(format!("GET {path} HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n").as_bytes())
        .await
        .unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).await.unwrap();
    let (head, body) = text.split_once("\r\n\r\n").expect("a head and a body");
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
}

fn args(given: &[&str]) -> Result<Args, Box<dyn Error>> {
    Args::parse(given.iter().map(ToString::to_string), None)
}

#[test]
fn parses_the_listen_address() {
    for (given, listen) in [
        (":8081", "0.0.0.0:8081"),
        ("127.0.0.1:1", "127.0.0.1:1"),
        ("localhost:2", "127.0.0.1:2"),
        ("[::1]:3", "[::1]:3"),
    ] {
        let listen = listen.parse().unwrap();
        let expected = Args { listen, listen_after: None, tick: None, exit_after: None, broken: None };
        assert_eq!(args(&["--listen", given]).unwrap(), expected);
        assert!(args(&[&format!("--listen={given}")]).is_ok());
    }
    let port = Args::parse([], Some("20001".to_owned())).unwrap();
    assert_eq!(port.listen, "0.0.0.0:20001".parse().unwrap());
    let batch = args(&["--exit-after", "500"]).unwrap();
    assert_eq!((batch.listen.port(), batch.exit_after), (0, Some(Duration::from_millis(500))));
    assert_eq!(args(&["--tick", "5"]).unwrap().tick, Some(Duration::from_millis(5)));
}

#[test]
fn invalid_arguments_are_named() {
    for (given, named) in [
        (&["--listen"][..], "--listen needs a value"),
        (&["--listen", "web"], "\"web\""),
        (&["--listen", ":http"], "\":http\""),
        (&["--tick", "0"], "\"0\""),
        (&["--port"], "\"--port\""),
        (&["--broken", "all"], "\"all\""),
    ] {
        assert!(args(given).unwrap_err().to_string().contains(named), "{given:?}");
    }
}

#[tokio::test]
async fn answers() {
    let server = server().await;
    assert_eq!(get(server.at, "/healthz").await, (200, "ok\n".to_owned()));
    assert_eq!(get(server.at, "/").await.0, 200);
    assert_eq!(get(server.at, "/nothing").await.0, 404);
    let environment: BTreeMap<String, String> =
        serde_json::from_str(&get(server.at, "/env").await.1).unwrap();
    assert_eq!(environment.get("PATH"), env::var("PATH").ok().as_ref());
    let (status, vars) = get(server.at, "/vars").await;
    assert_eq!(status, 200);
    assert!(vars.contains("\nhello_requests_total 5\n"), "{vars}");
    assert!(vars.contains("\nhello_healthy 1\n"), "{vars}");
}

#[tokio::test]
async fn counts_its_answers() {
    let good = server().await;
    for path in ["/", "/healthz", "/nothing", "/metrics", "/"] {
        get(good.at, path).await;
    }
    let counted =
        |text: &str| text.lines().filter(|line| !line.starts_with('#')).collect::<Vec<_>>().join(", ");
    let (status, text) = get(good.at, "/metrics").await;
    let wanted = r#"http_requests_total{code="200"} 2, http_requests_total{code="500"} 0"#;
    assert_eq!((status, counted(&text).as_str()), (200, wanted));

    let bad = broken_server(Some(Broken::Errors)).await;
    assert_eq!((get(bad.at, "/").await.0, get(bad.at, "/healthz").await.0), (500, 200));
    let wanted = r#"http_requests_total{code="200"} 0, http_requests_total{code="500"} 1"#;
    assert_eq!(counted(&get(bad.at, "/metrics").await.1), wanted);
}

#[tokio::test]
async fn is_broken_from_its_start_if_wanted() {
    assert_eq!(args(&["--broken", "exit"]).unwrap().broken, Some(Broken::Exit));
    let failing = broken_server(Some(Broken::Fail)).await;
    assert_eq!((get(failing.at, "/healthz").await.0, get(failing.at, "/").await.0), (500, 200));
    let hanging = broken_server(Some(Broken::Hang)).await;
    let answer = tokio::spawn(get(hanging.at, "/"));
    while hanging.state.open.load(Ordering::Relaxed) == 0 {
        tokio::task::yield_now().await;
    }
    assert!(!answer.is_finished());
    hanging.end.send_replace(Some(Ending::Signal("SIGTERM")));
    assert_eq!(answer.await.unwrap().0, 503);
}

#[tokio::test]
async fn keeps_allocated_memory() {
    let server = server().await;
    assert_eq!(get(server.at, "/alloc?mib=2").await, (200, "2 MiB kept\n".to_owned()));
    assert_eq!(get(server.at, "/alloc?mib=1").await, (200, "3 MiB kept\n".to_owned()));
    assert!(get(server.at, "/vars").await.1.contains("\nhello_kept_bytes 3145728\n"));
    assert_eq!(get(server.at, "/alloc").await.0, 400);
}

#[tokio::test]
async fn uses_cpu_and_writes_logs_on_request() {
    let server = server().await;
    assert_eq!(get(server.at, "/burn?cpu=0.5&seconds=0.02").await.0, 200);
    assert_eq!(get(server.at, "/burn?cpu=minus").await.0, 400);
    assert_eq!(get(server.at, "/wave?high=0.5&period=1&seconds=0.02").await.0, 200);
    assert_eq!(get(server.at, "/wave?high=0.5&period=0&seconds=1").await.0, 400);
    assert_eq!(get(server.at, "/work?us=100").await, (200, "worked 100 us\n".to_owned()));
    assert_eq!(get(server.at, "/burn?cpu=NaN").await.0, 400);
    assert_eq!(get(server.at, "/log?bytes=250").await, (200, "250 bytes written\n".to_owned()));
    assert!(get(server.at, "/vars").await.1.contains("\nhello_log_bytes_total 250\n"));
}

#[tokio::test]
async fn runs_antagonists_on_request() {
    let server = server().await;
    assert_eq!(get(server.at, "/write?seconds=1").await, (400, "mib=N is missing\n".to_owned()));
    let hidden = get(server.at, "/hide?mib=1&at=/dev/shm").await;
    let at = get(server.at, "/hide?mib=1&at=/no").await;
    assert_eq!((hidden.0, at.0), (200, 400));
    assert_eq!(get(server.at, "/reveal").await, (200, "1 files given back\n".to_owned()));
}

#[tokio::test]
async fn fails_health_checks_on_request() {
    let failing = server().await;
    assert_eq!(get(failing.at, "/fail").await.0, 200);
    assert_eq!(get(failing.at, "/healthz").await.0, 500);
    assert_eq!(get(failing.at, "/").await.0, 200);

    let hanging = server().await;
    assert_eq!(get(hanging.at, "/hang").await.0, 200);
    let probe = tokio::spawn(get(hanging.at, "/healthz"));
    while hanging.state.open.load(Ordering::Relaxed) == 0 {
        tokio::task::yield_now().await;
    }
    assert!(!probe.is_finished());
    // The shutdown answers the hanging request, so that the task needs no SIGKILL.
    hanging.end.send_replace(Some(Ending::Signal("SIGTERM")));
    assert_eq!(probe.await.unwrap().0, 503);
    assert_eq!(hanging.done.await.unwrap(), Ending::Signal("SIGTERM"));
}

#[tokio::test]
async fn exits_after_open_requests() {
    let server = server().await;
    // An idle connection must not prevent the shutdown.
    let idle = TcpStream::connect(server.at).await.unwrap();
    let mut late = TcpStream::connect(server.at).await.unwrap();
    let slow = tokio::spawn(get(server.at, "/sleep?seconds=0.2"));
    while server.state.open.load(Ordering::Relaxed) == 0 {
        tokio::task::yield_now().await;
    }
    server.end.send_replace(Some(Ending::Signal("SIGTERM")));
    while TcpStream::connect(server.at).await.is_ok() {}
    late.write_all(b"GET / HTTP/1.0\r\n\r\n").await.unwrap();
    assert!(late.read_to_end(&mut Vec::new()).await.unwrap() > 0, "a late first request has no answer");
    assert_eq!(slow.await.unwrap(), (200, "slept 0.2 s\n".to_owned()));
    assert_eq!(server.done.await.unwrap(), Ending::Signal("SIGTERM"));
    assert!(TcpStream::connect(server.at).await.is_err());
    drop(idle);
}

#[tokio::test]
async fn exits_with_the_code() {
    let server = server().await;
    assert_eq!(get(server.at, "/exit?code=300").await.0, 400);
    assert_eq!(get(server.at, "/exit?code=7").await, (200, "exiting with 7\n".to_owned()));
    assert_eq!(server.done.await.unwrap(), Ending::Code(7));
}
