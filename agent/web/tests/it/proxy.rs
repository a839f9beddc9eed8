//! Requests that arrive through the cell's proxy.

use std::sync::Arc;

use api::{Reply, Request};
use futures_util::{future::BoxFuture, stream::BoxStream};
use model::error::Refusal;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use web::{Backend, Caller, Channels, ProxyServer, TokenCaller};

use crate::support::{Script, ann};

const OURS: &str = "Host: covey.a.org\nAuthorization: Bearer good";

/// Knows the token `good`, and accepts only its user's calls.
#[derive(Default)]
struct WithToken(Script);

impl Backend for WithToken {
    fn call(&self, caller: &Caller, request: Request) -> BoxStream<'static, Reply> {
        assert_eq!(caller.user, ann().user);
        self.0.call(caller, request)
    }

    fn open(&self, caller: &Caller, request: Request) -> BoxFuture<'static, Result<Channels, Refusal>> {
        self.0.open(caller, request)
    }

    fn api_token(&self, text: &str) -> Option<TokenCaller> {
        (text == "good").then(|| TokenCaller { caller: ann(), is_read_only: false })
    }
}

fn server(domain: Option<&'static str>) -> ProxyServer {
    ProxyServer::new(Arc::new(WithToken::default()), Box::new(move || domain.map(str::to_owned)))
}

async fn send(server: &mut ProxyServer, path: &str, headers: &str) -> DuplexStream {
    let (mut client, stream) = duplex(4096);
    server.serve(stream);
    let head = format!("GET {path} HTTP/1.1\nConnection: close\n{headers}\n\n");
    client.write_all(head.replace('\n', "\r\n").as_bytes()).await.unwrap();
    client
}

async fn get(server: &mut ProxyServer, path: &str, headers: &str) -> String {
    let mut response = String::new();
    send(server, path, headers).await.read_to_string(&mut response).await.unwrap();
    response
}

#[tokio::test]
async fn a_request_needs_a_key_the_domain_and_the_same_origin() {
    let mut proxy = server(Some("covey.a.org"));
    for (path, headers, status) in [
        ("/v1/jobs", format!("{OURS}\nOrigin: https://covey.a.org\nSec-Fetch-Site: same-origin"), "200"),
        ("/", "Host: covey.a.org\nSec-Fetch-Site: cross-site".to_owned(), "200"),
        ("/v1/jobs", "Host: covey.a.org".to_owned(), "401"),
        ("/v1/jobs", OURS.replace("good", "bad"), "401"),
        ("/v1/jobs", OURS.replace("covey.a.org", "localhost"), "403"),
        ("/v1/jobs", format!("{OURS}\nOrigin: https://shop.a.org"), "403"),
        ("/v1/jobs", format!("{OURS}\nOrigin: http://covey.a.org"), "403"),
        ("/v1/jobs", format!("{OURS}\nSec-Fetch-Site: same-site"), "403"),
        ("/metrics", OURS.to_owned(), "404"),
    ] {
        let response = get(&mut proxy, path, &headers).await;
        assert_eq!(&response[9..12], status, "{path} {headers}");
        assert!(response.contains("cross-origin-opener-policy: same-origin"), "{response}");
    }
    assert_eq!(&get(&mut server(None), "/v1/jobs", OURS).await[9..12], "403");
}

#[tokio::test]
async fn strangers_evict_each_other_but_not_a_user() {
    let mut proxy = server(Some("covey.a.org"));
    let mut log = send(&mut proxy, "/v1/jobs/-/a/tasks/0/logs?follow", OURS).await;
    let mut status = [0; 12];
    log.read_exact(&mut status).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");

    let mut strangers = Vec::new();
    for _ in 0..1_000 {
        let (client, stream) = duplex(64);
        proxy.serve(stream);
        strangers.push(client);
    }
    assert_eq!(&get(&mut proxy, "/v1/jobs", OURS).await[9..12], "200");
    log.read_exact(&mut vec![0; 100_000]).await.unwrap();
    assert!(strangers[0].write_all(b"G").await.is_err());
    assert!(strangers[999].write_all(b"G").await.is_ok());
}
