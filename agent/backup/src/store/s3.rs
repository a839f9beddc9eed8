//! A repository in a bucket on an S3-compatible server.

use std::{error::Error as _, io, thread::sleep, time::Duration};

use bytes::Bytes;
use reqwest::{Client, RequestBuilder, StatusCode, Url, header::RANGE, redirect::Policy};
use rusty_s3::{Bucket, Credentials, S3Action as _, UrlStyle, actions::ListObjectsV2};
use tokio::runtime::{Builder, Runtime};

use super::{Files, MAX_FILES, MAX_READ_BYTES, too_much};
use crate::Store;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The base timeout of a request. One second is added for every `MIN_BYTES_PER_SECOND` bytes to transfer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
const MIN_BYTES_PER_SECOND: u64 = 32 << 10;
/// The delay before each retry.
const RETRY_INTERVALS: [Duration; 3] =
    [Duration::from_millis(100), Duration::from_millis(500), Duration::from_secs(2)];
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(3600);
/// The maximum number of pages in one listing.
const MAX_PAGES: usize = 100_000;
const MAX_CODE_CHARS: usize = 64;

pub(super) struct S3 {
    bucket: Bucket,
    credentials: Credentials,
    /// The common prefix of the repository's object keys, ending with a slash.
    prefix: String,
    http: Client,
    runtime: Runtime,
}

impl S3 {
    /// Creates a client for `address`, which has the form `URL/BUCKET[/PREFIX]`.
    pub(super) fn new(store: &Store, address: &str, repository: &str) -> io::Result<S3> {
        let wrong = || io::Error::other("it must have the form s3:https://HOST/BUCKET[/PREFIX]");
        let mut url: Url = address.parse().map_err(|_| wrong())?;
        let path = url.path().to_owned();
        let mut parts = path.split('/').filter(|part| !part.is_empty());
        let name = parts.next().ok_or_else(wrong)?.to_owned();
        if path.contains('%')
            || url.query().is_some()
            || !url.username().is_empty()
            || url.password().is_some()
        {
            return Err(wrong());
        }
        let prefix = parts.chain([repository, ""]).collect::<Vec<_>>().join("/");
        url.set_path("");
        // This fails only if a provider is already installed.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let http = Client::builder()
            // With plain HTTP there is nothing to verify, and this machine needs no root certificates.
            .tls_danger_accept_invalid_certs(url.scheme() == "http")
            .redirect(Policy::none())
            .connect_timeout(CONNECT_TIMEOUT)
            .build()
            .map_err(transport_error)?;
        Ok(S3 {
            bucket: Bucket::new(url, UrlStyle::Path, name, store.region.clone()).map_err(|_| wrong())?,
            credentials: Credentials::new(&store.key_id, &store.secret_key),
            prefix,
            http,
            runtime: Builder::new_multi_thread().worker_threads(1).enable_all().build()?,
        })
    }

    /// Sends a request with retries, and returns the response body. `bytes` is the expected transfer size,
    /// which extends the timeout.
    fn send(&self, bytes: u64, request: impl Fn() -> RequestBuilder) -> io::Result<Vec<u8>> {
        let timeout = REQUEST_TIMEOUT + Duration::from_secs(bytes / MIN_BYTES_PER_SECOND);
        let mut pauses = RETRY_INTERVALS.iter();
        loop {
            let why = match self.runtime.block_on(fetch_response(request().timeout(timeout))) {
                Ok((status, body)) if status.is_success() => return Ok(body),
                Ok((status, body)) if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS => {
                    refused(status, &body)
                }
                Ok((status, body)) => return Err(refused(status, &body)),
                Err(why) => why,
            };
            sleep(*pauses.next().ok_or(why)?);
        }
    }

    fn key(&self, path: &str) -> String {
        format!("{}{path}", self.prefix)
    }
}

async fn fetch_response(request: RequestBuilder) -> io::Result<(StatusCode, Vec<u8>)> {
    let mut response = request.send().await.map_err(transport_error)?;
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(transport_error)? {
        body.extend_from_slice(&chunk);
        if body.len() as u64 > MAX_READ_BYTES {
            return Err(too_much());
        }
    }
    Ok((response.status(), body))
}

/// Reduces an HTTP client error to its root cause. The URL is omitted because it contains a signature.
fn transport_error(error: reqwest::Error) -> io::Error {
    let error = error.without_url();
    let cause = std::iter::successors(error.source(), |&cause| cause.source()).last();
    io::Error::other(cause.map_or_else(|| error.to_string(), ToString::to_string))
}

fn refused(status: StatusCode, body: &[u8]) -> io::Error {
    let body = String::from_utf8_lossy(body);
    let code = body.split_once("<Code>").map(|(_, rest)| rest).unwrap_or_default();
    let code: String = code.chars().take_while(char::is_ascii_alphanumeric).take(MAX_CODE_CHARS).collect();
    let code = if code.is_empty() { code } else { format!(" ({code})") };
    io::Error::other(format!("the server returned {status}{code}"))
}

impl Files for S3 {
    fn list(&self, path: &str) -> io::Result<Vec<(String, u64)>> {
        let mut found = Vec::new();
        let mut list = self.bucket.list_objects_v2(Some(&self.credentials));
        list.with_prefix(self.key(path));
        let mut next = list.clone();
        for _ in 0..MAX_PAGES {
            let body = self.send(0, || self.http.get(next.sign(SIGNATURE_LIFETIME)))?;
            let page = ListObjectsV2::parse_response(&String::from_utf8_lossy(&body));
            let page = page.map_err(|_| io::Error::other("the response is not an S3 object listing"))?;
            let name = |key: &str| key.rsplit('/').next().unwrap_or_default().to_owned();
            found.extend(page.contents.iter().map(|file| (name(&file.key), file.size.unwrap_or(0))));
            let Some(token) = page.next_continuation_token else { return Ok(found) };
            if found.len() > MAX_FILES {
                break;
            }
            next = list.clone();
            next.with_continuation_token(token);
        }
        Err(too_much())
    }

    fn read(&self, path: &str, part: Option<(u32, u32)>) -> io::Result<Vec<u8>> {
        let key = self.key(path);
        let get = self.bucket.get_object(Some(&self.credentials), &key);
        let request = || self.http.get(get.sign(SIGNATURE_LIFETIME));
        let Some((offset, length)) = part else { return self.send(0, request) };
        let range = format!("bytes={offset}-{}", (u64::from(offset) + u64::from(length)).saturating_sub(1));
        self.send(length.into(), || request().header(RANGE, &range))
    }

    fn write(&self, path: &str, content: &[Bytes]) -> io::Result<()> {
        let key = self.key(path);
        let body = Bytes::from(content.concat());
        let put = self.bucket.put_object(Some(&self.credentials), &key);
        self.send(body.len() as u64, || self.http.put(put.sign(SIGNATURE_LIFETIME)).body(body.clone()))
            .map(drop)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let key = self.key(path);
        let delete = self.bucket.delete_object(Some(&self.credentials), &key);
        self.send(0, || self.http.delete(delete.sign(SIGNATURE_LIFETIME))).map(drop)
    }
}
