//! The files of a repository, in a directory or in a bucket.

mod directory;

use std::{
    error::Error as _,
    io,
    path::Path,
    sync::{
        OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    thread::sleep,
    time::Duration,
};

use bytes::Bytes;
use reqwest::{Client, RequestBuilder, StatusCode, Url, header::RANGE, redirect::Policy};
use rustic_core::{BytesList, ErrorKind, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend};
use rusty_s3::{Bucket, Credentials, S3Action as _, UrlStyle, actions::ListObjectsV2};
use tokio::runtime::{Builder, Runtime};

use crate::{Error, FIRST_REPOSITORY, Fault, Result, Store};

/// The maximum size of a single read. Packs are far smaller.
const MAX_READ_BYTES: u64 = 512 << 20;
/// The maximum number of files of one type.
const MAX_FILES: usize = 4_000_000;
/// The least that a file counts against an allowance, because it takes an inode.
const MIN_FILE_BYTES: u64 = 16 << 10;

/// Storage for files, addressed by relative path.
trait Files: Send + Sync {
    /// Returns the name and size of every file at or below `path`.
    fn list(&self, path: &str) -> io::Result<Vec<(String, u64)>>;
    /// Reads a whole file, or only the offset and length given in `part`.
    fn read(&self, path: &str, part: Option<(u32, u32)>) -> io::Result<Vec<u8>>;
    /// Writes a file atomically and durably.
    fn write(&self, path: &str, content: &[Bytes]) -> io::Result<()>;
    /// Deletes a file. Succeeds if the file does not exist.
    fn remove(&self, path: &str) -> io::Result<()>;
}

/// Adapts a repository's files to rustic's backend traits.
pub(crate) struct Backend {
    files: Box<dyn Files>,
    url: String,
    /// The first failure. It is recorded because rustic often reports only a follow-on error.
    failure: OnceLock<String>,
    /// How many more bytes may be written.
    room: AtomicU64,
    out_of_room: AtomicBool,
}

/// Rejects a directory that does not contain the store, so that a missing mount cannot send backups to the
/// local disk.
pub(crate) fn check_mounted(store: &Store) -> Result<()> {
    let url = &store.url;
    if !url.starts_with('/') || Path::new(url).join(FIRST_REPOSITORY).join("config").exists() {
        return Ok(());
    }
    let text =
        format_args!("the store {url} is not on this node: all nodes must have the same directory there");
    Err(Error::new(Fault::Store, text))
}

impl Backend {
    pub(crate) fn new(store: &Store, repository: &str) -> Result<Backend> {
        let url = &store.url;
        let files: io::Result<Box<dyn Files>> = match url.strip_prefix("s3:") {
            Some(address) => S3::new(store, address, repository).map(|files| Box::new(files) as _),
            None if url.starts_with('/') => {
                directory::Directory::new(Path::new(url), repository).map(|files| Box::new(files) as _)
            }
            None => Err(io::Error::other("a store is an absolute path, or s3:https://HOST/BUCKET")),
        };
        let unusable = |why| Error::new(Fault::Settings, format_args!("cannot use the store {url}: {why}"));
        Ok(Backend {
            files: files.map_err(unusable)?,
            url: url.clone(),
            failure: OnceLock::new(),
            room: AtomicU64::new(u64::MAX),
            out_of_room: AtomicBool::new(false),
        })
    }

    /// Returns the size of all files, including those of repositories further down.
    pub(crate) fn total_bytes(&self) -> Result<u64> {
        let files = self.checked(self.record_failure("list", self.files.list("")))?;
        Ok(files.into_iter().map(|(_, size)| size.max(MIN_FILE_BYTES)).fold(0, u64::saturating_add))
    }

    /// Limits how many more bytes may be written.
    pub(crate) fn set_room(&self, bytes: u64) {
        self.room.store(bytes, Relaxed);
    }

    pub(crate) fn has_run_out_of_room(&self) -> bool {
        self.out_of_room.load(Relaxed)
    }

    fn take_room(&self, content: &[Bytes]) -> io::Result<()> {
        let size = content.iter().map(|bytes| bytes.len() as u64).sum::<u64>().max(MIN_FILE_BYTES);
        if self.room.try_update(Relaxed, Relaxed, |room| room.checked_sub(size)).is_ok() {
            return Ok(());
        }
        // No smaller file may follow, because it could refer to the missing one.
        self.set_room(0);
        self.out_of_room.store(true, Relaxed);
        Err(too_much())
    }

    /// Converts a rustic error into a user-facing error.
    pub(crate) fn checked<T>(&self, result: RusticResult<T>) -> Result<T> {
        let url = &self.url;
        result.map_err(|error| match self.failure() {
            Some(failure) => failure,
            None if error.is_incorrect_password() => {
                Error::new(Fault::Settings, format_args!("the store {url} has a different password"))
            }
            None => Error::new(Fault::Store, format_args!("the store {url}: {}", error.display_log())),
        })
    }

    /// Returns the error of the first failed read or write.
    pub(crate) fn failure(&self) -> Option<Error> {
        self.failure.get().map(|text| Error::new(Fault::Store, text))
    }

    fn record_failure<T>(&self, what: &str, result: io::Result<T>) -> RusticResult<T> {
        result.map_err(|why| {
            let text = format!("cannot {what} the store {}: {why}", self.url);
            self.failure.get_or_init(|| text.clone());
            RusticError::new(ErrorKind::Backend, text)
        })
    }
}

fn path(kind: FileType, id: &Id) -> String {
    let hex = id.to_hex();
    let hex = hex.as_str();
    match kind {
        FileType::Config => kind.dirname().into(),
        FileType::Pack => format!("data/{}/{hex}", &hex[..2]),
        _ => format!("{}/{hex}", kind.dirname()),
    }
}

fn too_much() -> io::Error {
    io::Error::other("the repository exceeds a size limit")
}

impl ReadBackend for Backend {
    fn location(&self) -> String {
        self.url.clone()
    }

    fn list_with_size(&self, kind: FileType) -> RusticResult<Vec<(Id, u32)>> {
        let known = |(name, size): (String, u64)| {
            let id = match kind {
                FileType::Config => (name == kind.dirname()).then(Id::default),
                _ => name.parse().ok(),
            };
            Some((id?, u32::try_from(size).ok()?))
        };
        Ok(self
            .record_failure("list", self.files.list(kind.dirname()))?
            .into_iter()
            .filter_map(known)
            .collect())
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        self.record_failure("read from", self.files.read(&path(kind, id), None)).map(Bytes::from)
    }

    fn read_partial(
        &self,
        kind: FileType,
        id: &Id,
        _: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        let read = self.files.read(&path(kind, id), Some((offset, length)));
        let whole = read.and_then(|bytes| match bytes.len() == length as usize {
            true => Ok(bytes.into()),
            false => Err(io::Error::other(format!("{} is truncated", path(kind, id)))),
        });
        self.record_failure("read from", whole)
    }

    fn warmup_path(&self, kind: FileType, id: &Id) -> String {
        path(kind, id)
    }
}

impl WriteBackend for Backend {
    fn write_bytes(&self, kind: FileType, id: &Id, _: bool, content: BytesList) -> RusticResult<()> {
        self.record_failure("write to", self.take_room(content.slice()))?;
        self.record_failure("write to", self.files.write(&path(kind, id), content.slice()))
    }

    fn remove(&self, kind: FileType, id: &Id, _: bool) -> RusticResult<()> {
        self.record_failure("delete from", self.files.remove(&path(kind, id)))
    }
}

// A repository in a bucket on an S3-compatible server.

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

struct S3 {
    bucket: Bucket,
    credentials: Credentials,
    /// The common prefix of the repository's object keys, ending with a slash.
    prefix: String,
    http: Client,
    runtime: Runtime,
}

impl S3 {
    /// Creates a client for `address`, which has the form `URL/BUCKET[/PREFIX]`.
    fn new(store: &Store, address: &str, repository: &str) -> io::Result<S3> {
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
        #[expect(deprecated, reason = "ring is the only provider in the binary")]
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
