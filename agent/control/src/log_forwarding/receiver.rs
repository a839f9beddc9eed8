//! Sends requests to the receiver, and applies OTLP's rules for retries.

use std::time::{Duration, SystemTime};

use host::{clock, root_cause::root_cause};
use reqwest::{
    Client, StatusCode, Url,
    header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, RETRY_AFTER},
    redirect::Policy,
};

use super::otlp::{self, NANOS_PER_MS, Records, Sender};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(30);
/// The longest pause that a receiver can ask for.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(600);
/// Even with a last line of maximum length, a request stays below the 1 MiB that many proxies allow.
const MAX_BATCH_BYTES: usize = 512 << 10;
const MIN_BATCH_BYTES: usize = 16 << 10;
const MAX_RESPONSE_BYTES: usize = 16 << 10;
const MAX_HEADER_BYTES: usize = 16 << 10;
const LOGS_PATH: &str = "/v1/logs";

/// The receiver's final decision about a batch.
pub(super) enum Verdict {
    Accepted,
    /// The receiver has accepted all but this number of records.
    Partial(u64),
    Rejected(StatusCode),
}

/// A failure after which the lines are sent again.
pub(super) struct Failure {
    pub(super) why: String,
    pub(super) retry_after: Duration,
}

impl Failure {
    pub(super) fn new(why: impl Into<String>) -> Failure {
        Failure { why: why.into(), retry_after: Duration::ZERO }
    }

    fn of_status(status: StatusCode) -> Failure {
        Failure::new(format!("it responded with {status}"))
    }

    fn of_request(error: reqwest::Error) -> Failure {
        Failure::new(root_cause(&error.without_url()).replace(char::is_control, " "))
    }

    /// The pause after `earlier` other failures in a row. `jitter` keeps the nodes from retrying at the same time.
    pub(super) fn pause(&self, earlier: u32, jitter: u8) -> Duration {
        let half = FIRST_PAUSE.saturating_mul(2u32.saturating_pow(earlier)).min(MAX_PAUSE) / 2;
        half.max(self.retry_after.min(MAX_RETRY_AFTER)) + half * u32::from(jitter) / u32::from(u8::MAX)
    }
}

pub(super) struct Receiver {
    client: Client,
    url: Url,
    /// Shrinks when the receiver rejects a request as too large.
    pub(super) batch_bytes: usize,
    /// Whether the receiver rejects every request, for example because of a wrong token or path.
    rejects_all: bool,
}

impl Receiver {
    /// Creates the HTTP client. Blocks, because it reads the machine's root certificates.
    pub(super) fn new(url: &str, headers: &[u8]) -> Result<Receiver, Failure> {
        let mut url = Url::parse(url).map_err(|why| Failure::new(format!("the URL is not valid: {why}")))?;
        if !url.path().ends_with(LOGS_PATH) {
            let path = format!("{}{LOGS_PATH}", url.path().trim_end_matches('/'));
            url.set_path(&path);
        }
        let headers = parse_headers(headers).ok_or_else(|| {
            Failure::new(
                "the secret in logs-headers must have lines of the form `Name: value` (limit 16 KiB)",
            )
        })?;
        let client = Client::builder()
            // A redirect could take the logs and the headers to another host.
            .redirect(Policy::none())
            // With plain HTTP there is nothing to verify, and this machine needs no root certificates.
            .tls_danger_accept_invalid_certs(url.scheme() == "http")
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(REQUEST_TIMEOUT)
            .user_agent(concat!("covey/", env!("CARGO_PKG_VERSION")))
            .default_headers(headers)
            .build()
            .map_err(Failure::of_request)?;
        Ok(Receiver { client, url, batch_bytes: MAX_BATCH_BYTES, rejects_all: false })
    }

    /// Sends a batch. OTLP forbids repeating a rejected request, but an expired token must not cost any lines.
    /// A rejection is therefore final only if the receiver accepts a test record.
    pub(super) async fn deliver(&mut self, body: Vec<u8>, sender: &Sender) -> Result<Verdict, Failure> {
        if self.rejects_all {
            self.send_test_record(sender).await?;
        }
        let verdict = self.post(body).await?;
        if let Verdict::Rejected(status) = verdict {
            if status == StatusCode::PAYLOAD_TOO_LARGE && self.batch_bytes > MIN_BATCH_BYTES {
                self.batch_bytes /= 2;
                return Err(Failure::of_status(status));
            }
            self.send_test_record(sender).await?;
        }
        Ok(verdict)
    }

    async fn send_test_record(&mut self, sender: &Sender) -> Result<(), Failure> {
        let mut records = Records::default();
        let time_ns = clock::now().wall_ms.saturating_mul(NANOS_PER_MS);
        records.push(time_ns, "covey: testing the receiver after it rejected a request", &[]);
        let mut body = Vec::new();
        records.append_to(&mut body, sender, None);
        self.rejects_all = true;
        if let Verdict::Rejected(status) = self.post(body).await? {
            return Err(Failure::of_status(status));
        }
        self.rejects_all = false;
        Ok(())
    }

    async fn post(&self, body: Vec<u8>) -> Result<Verdict, Failure> {
        let request = self.client.post(self.url.clone()).header(CONTENT_TYPE, "application/x-protobuf");
        let mut response = request.body(body).send().await.map_err(Failure::of_request)?;
        let status = response.status();
        if matches!(status.as_u16(), 429 | 502..=504) {
            let header = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok());
            let retry_after = header.and_then(|text| parse_retry_after(text, SystemTime::now()));
            return Err(Failure {
                retry_after: retry_after.unwrap_or_default(),
                ..Failure::of_status(status)
            });
        }
        // The receiver's message is not shown, because it may quote the headers or another owner's lines.
        if !status.is_success() {
            return Ok(Verdict::Rejected(status));
        }
        let mut start: Vec<u8> = Vec::new();
        while start.len() < MAX_RESPONSE_BYTES {
            let Some(chunk) = response.chunk().await.map_err(Failure::of_request)? else { break };
            start.extend_from_slice(&chunk);
        }
        Ok(otlp::rejected_records(&start).map_or(Verdict::Accepted, Verdict::Partial))
    }
}

/// Parses a number of seconds or an HTTP date.
pub(super) fn parse_retry_after(text: &str, now: SystemTime) -> Option<Duration> {
    match text.parse::<u64>() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => httpdate::parse_http_date(text).ok()?.duration_since(now).ok(),
    }
}

pub(super) fn parse_headers(secret: &[u8]) -> Option<HeaderMap> {
    let text = str::from_utf8(secret).ok().filter(|text| text.len() <= MAX_HEADER_BYTES)?;
    let mut headers = HeaderMap::new();
    for line in text.lines().filter(|line| !line.trim().is_empty()) {
        let (name, value) = line.split_once(':')?;
        let mut value = HeaderValue::from_str(value.trim()).ok()?;
        value.set_sensitive(true);
        headers.insert(HeaderName::from_bytes(name.trim().as_bytes()).ok()?, value);
    }
    Some(headers)
}
