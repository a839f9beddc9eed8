//! Reads the metrics of tasks over HTTP: for [`crate::eviction::signals`], [`crate::gates`] and [`crate::task_metrics`].

use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use agent_core::event::RunId;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

use crate::probe::status;

/// Size limit of an answer, in bytes. A part of one would lack series, and so seem to be without errors.
const MAX_ANSWER: u64 = 4 << 20;

/// How a task is reached from this host, or why it is not.
pub(crate) type AddressOf = Box<dyn Fn(RunId) -> Result<IpAddr, String> + Send + Sync>;

/// Returns the body of the answer.
///
/// # Errors
/// What was asked, and why there is no answer. A sentence.
pub(crate) async fn scrape(to: SocketAddr, path: &str, within: Duration) -> Result<String, String> {
    let answer = timeout(within, get(to, path)).await;
    let answer = answer.unwrap_or_else(|_| Err(format!("no answer within {} ms", within.as_millis())));
    answer.map_err(|why| format!("GET http://{to}{path}: {why}"))
}

async fn get(to: SocketAddr, path: &str) -> Result<String, String> {
    let failed = |why: std::io::Error| why.to_string();
    let mut stream = TcpStream::connect(to).await.map_err(failed)?;
    // The older version: then no answer comes in pieces.
    let request = format!("GET {path} HTTP/1.0\r\nhost: {to}\r\nuser-agent: covey-metrics\r\n\r\n");
    stream.write_all(request.as_bytes()).await.map_err(failed)?;
    let mut answer = Vec::new();
    stream.take(MAX_ANSWER + 1).read_to_end(&mut answer).await.map_err(failed)?;
    if answer.len() as u64 > MAX_ANSWER {
        return Err(format!("the answer has more than {} MiB", MAX_ANSWER >> 20));
    }
    let answer = String::from_utf8_lossy(&answer);
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or((&answer, ""));
    match status(head.lines().next().unwrap_or_default().as_bytes())? {
        200 if content_length(head).is_some_and(|length| body.len() < length) => {
            Err("the answer is cut short".into())
        }
        200 => Ok(body.to_string()),
        status => Err(format!("it answered {status}")),
    }
}

fn content_length(head: &str) -> Option<usize> {
    let mut headers = head.lines().filter_map(|line| line.split_once(':'));
    headers.find(|(name, _)| name.eq_ignore_ascii_case("content-length"))?.1.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use tokio::net::TcpListener;

    use super::*;

    async fn answer(answer: Vec<u8>) -> Result<String, String> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let to = listener.local_addr().unwrap();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let _ = stream.read(&mut [0; 512]).await;
            let _ = stream.write_all(&answer).await;
            if answer.is_empty() {
                std::future::pending::<()>().await;
            }
        });
        let read = scrape(to, "/metrics", Duration::from_millis(500)).await;
        read.map_err(|why| why.replace(&to.to_string(), "TO"))
    }

    #[tokio::test]
    async fn only_a_whole_and_good_answer_counts() {
        assert_eq!(answer(b"HTTP/1.1 200 OK\r\na: b\r\n\r\nr 1\n".to_vec()).await.unwrap(), "r 1\n");
        let large = [b"HTTP/1.1 200 OK\r\n\r\n".to_vec(), vec![b'x'; 4 << 20]].concat();
        for (text, why) in [
            (b"HTTP/1.1 404 No\r\n\r\nr 1\n".to_vec(), "it answered 404"),
            (b"r 1\n".to_vec(), "it does not speak HTTP: \"r 1\""),
            (b"\xff\r\n\r\n".to_vec(), "it does not speak HTTP: \"\u{fffd}\""),
            (large, "the answer has more than 4 MiB"),
            (Vec::new(), "no answer within 500 ms"),
        ] {
            assert_eq!(answer(text).await.unwrap_err(), format!("GET http://TO/metrics: {why}"));
        }
    }

    #[tokio::test]
    async fn an_answer_below_its_length_is_refused() {
        let with = |length| answer(format!("HTTP/1.0 200 OK\r\nContent-Length: {length}\r\n\r\nt 1").into());
        assert_eq!(with(3).await.unwrap(), "t 1");
        assert!(with(4).await.unwrap_err().contains("cut short"));
    }
}
