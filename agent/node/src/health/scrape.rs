//! Reads the metrics of tasks over HTTP: for [`crate::eviction::signals`], [`crate::observe::metrics::gates`] and [`crate::observe::metrics::task_metrics`].

use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use agent_core::event::RunId;
use model::error::Refusal;
use tokio::time::timeout;

use crate::health::http_get::Get;

/// The maximum size of a response body, in bytes. A larger body is rejected rather than truncated, because
/// missing series could hide errors.
const MAX_BODY_BYTES: usize = 4 << 20;

/// Returns the address at which this host reaches a run, or why it cannot.
pub(crate) type AddressOf = Box<dyn Fn(RunId) -> Result<IpAddr, Refusal> + Send + Sync>;

/// Fetches a task's metrics, and returns the response body.
///
/// # Errors
/// The message names the request and says why it failed.
pub(crate) async fn scrape(to: SocketAddr, path: &str, within: Duration) -> Result<String, Refusal> {
    let get = Get { to, host: None, path, user_agent: "covey-metrics" };
    let why = match timeout(within, get.body(MAX_BODY_BYTES)).await {
        Ok(Ok(body)) => return Ok(String::from_utf8_lossy(&body).into_owned()),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no response within {} ms", within.as_millis()),
    };
    Err(Refusal::failed(format!("GET http://{to}{path}: {why}")))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;

    async fn answer(answer: Vec<u8>) -> Result<String, Refusal> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let to = listener.local_addr().unwrap();
        // Only the silent server is meant to reach the timeout.
        let timeout = Duration::from_millis(if answer.is_empty() { 500 } else { 60_000 });
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let _ = stream.read(&mut [0; 512]).await;
            let _ = stream.write_all(&answer).await;
            if answer.is_empty() {
                std::future::pending::<()>().await;
            }
        });
        let read = scrape(to, "/metrics", timeout).await;
        read.map_err(|why| Refusal::failed(why.message.replace(&to.to_string(), "TO")))
    }

    #[tokio::test]
    async fn only_a_whole_and_good_answer_counts() {
        assert_eq!(answer(b"HTTP/1.1 200 OK\r\na: b\r\n\r\nr 1\n".to_vec()).await.unwrap(), "r 1\n");
        let large = [b"HTTP/1.1 200 OK\r\n\r\n".to_vec(), vec![b'x'; MAX_BODY_BYTES + 1]].concat();
        for (text, why) in [
            (b"HTTP/1.1 404 No\r\n\r\nr 1\n".to_vec(), "it answered 404"),
            (b"r 1\n".to_vec(), "it does not respond with HTTP: \"r 1\""),
            (b"\xff\r\n\r\n".to_vec(), "it does not respond with HTTP: \"\u{fffd}\""),
            (large, "response too large (limit 4 MiB)"),
            (Vec::new(), "no response within 500 ms"),
        ] {
            assert_eq!(answer(text).await.unwrap_err().message, format!("GET http://TO/metrics: {why}"));
        }
    }

    #[tokio::test]
    async fn a_chunked_response_counts_only_with_its_last_chunk() {
        let begin = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n3\r\nt 1\r\n";
        assert_eq!(answer(format!("{begin}0\r\n\r\n").into()).await.unwrap(), "t 1");
        assert!(answer(begin.into()).await.unwrap_err().message.contains("truncated"));
    }

    #[tokio::test]
    async fn an_answer_below_its_length_is_refused() {
        let with = |length| answer(format!("HTTP/1.0 200 OK\r\nContent-Length: {length}\r\n\r\nt 1").into());
        assert_eq!(with(3).await.unwrap(), "t 1");
        assert!(with(4).await.unwrap_err().message.contains("truncated"));
    }
}
