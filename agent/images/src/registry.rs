//! Image registries: names, manifests and blobs. Nothing that a registry sends is trusted: the caller verifies
//! it by its digest.

mod client;
mod credentials;
mod endpoint;
mod error;
pub(crate) mod login;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    str::FromStr,
    sync::Mutex,
    time::Duration,
};

use futures_util::{FutureExt, TryFutureExt};
use oci_image::{
    digest::Digest,
    manifest::{self, Selected, Variants, select},
    processor::ARCHITECTURES,
    reference::Reference,
};
use reqwest::{Certificate, Response, StatusCode, Url};
use serde_with::DeserializeFromStr;
use tokio::time::{Instant, timeout};
use wire::images::{Credential, Login};

use self::{
    client::Client,
    credentials::Credentials,
    endpoint::Endpoint,
    error::{RequestContext, RequestFailure},
};
use crate::{Images, locked};

pub(crate) use self::credentials::{CredentialsError, host};
pub use self::{
    endpoint::{DOCKER_HUB, Settings},
    error::{RegistriesError, RegistryError},
};

/// The maximum number of cached clients. The limit is needed because users can name any number of registries.
const MAX_CLIENTS: usize = 64;
/// The limits of the cache of manifests. An index of an official image has about 10 KiB.
const MAX_CACHED_MANIFESTS: usize = 256;
const MAX_CACHED_MANIFEST_BYTES: usize = 32 << 10;
/// A mirror that did not respond is tried last for this long.
const SILENT_MIRROR_INTERVAL: Duration = Duration::from_secs(60);

/// Which endpoints are tried first. The others serve as fallbacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    MirrorsFirst,
    RegistryFirst,
}

/// Access to registries, with credentials.
pub struct Registries {
    settings: Settings,
    roots: Vec<Certificate>,
    credentials: Credentials,
    /// The cached clients, keyed by host and by whether they use plain HTTP.
    clients: Mutex<BTreeMap<(String, bool), Client>>,
    /// The manifests and indexes that a repository has delivered, by `HOST/REPOSITORY@DIGEST`. Docker Hub counts
    /// each request for one against a limit.
    manifests: Mutex<BTreeMap<String, Vec<u8>>>,
    /// The hosts of mirrors that did not respond, each with the time until which it is tried last.
    silent_mirrors: Mutex<BTreeMap<String, Instant>>,
    /// The blobs that a registry failed to deliver, each with the earliest time for a retry. The key includes
    /// the image's name, so that one user's registry cannot block a blob for other users.
    failed: Mutex<BTreeMap<(String, Digest), (Instant, RegistryError)>>,
}

/// The download of a blob.
pub(crate) struct BlobDownload {
    /// The size of the whole blob, if the registry reports it.
    pub(crate) size: Option<u64>,
    pub(crate) is_from_mirror: bool,
    answer: Response,
    /// Bytes to skip at the start, if the registry does not support ranges.
    skip: u64,
    /// The time limit for the next chunk, and that for the chunks after it.
    next_timeout: Duration,
    later_timeout: Duration,
    context: RequestContext,
}

impl Registries {
    /// Loads the configured root certificates, and the cell's credentials from `file`.
    pub fn open(settings: Settings, file: &Path) -> Result<Registries, RegistriesError> {
        // reqwest uses the default crypto provider. Installing it fails only if the process already has one.
        #[expect(deprecated, reason = "ring is the only provider in the binary")]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let roots = settings.ca.iter().map(certificates).collect::<Result<Vec<_>, _>>()?;
        let credentials = Credentials::open(file, settings.auth_file.clone())?;
        Ok(Registries {
            settings,
            roots: roots.concat(),
            credentials,
            clients: Mutex::default(),
            manifests: Mutex::default(),
            silent_mirrors: Mutex::default(),
            failed: Mutex::default(),
        })
    }

    /// The image's reference, if its name has a registry.
    pub(crate) fn reference(&self, name: &str) -> Option<Reference> {
        let reference: Reference = name.parse().ok()?;
        (!self.settings.endpoints(&reference).is_empty()).then_some(reference)
    }

    /// Whether the configuration lists the registries from which users may pull.
    pub(crate) fn has_allow_list(&self) -> bool {
        self.settings.allow.is_some()
    }

    /// The registry of an image, if only admins may pull from it.
    pub(crate) fn restricted(&self, name: &str) -> Option<String> {
        Some(self.registry_host(&self.reference(name)?)).filter(|host| !self.settings.is_allowed(host))
    }

    /// The host of the reference's registry, for messages.
    pub(crate) fn registry_host(&self, reference: &Reference) -> String {
        self.settings.registry(reference).unwrap_or_default().to_string()
    }

    /// The time limit for work that includes the download of a small blob.
    pub(crate) fn small_blob_timeout(&self) -> Duration {
        self.settings.blob_timeout + self.settings.response_timeout
    }

    /// Fetches a manifest or an index, and verifies its digest if the reference has one.
    pub(crate) async fn manifest(&self, reference: &Reference) -> Result<Vec<u8>, RegistryError> {
        let limit = self.settings.response_timeout;
        self.try_endpoints(reference, Order::MirrorsFirst, limit, |endpoint, client| async move {
            let (repository, version) = endpoint.image(reference);
            let wanted = match reference.digest() {
                Some(digest) => Some(*digest),
                None => client.digest_of(&repository, &version).await?,
            };
            let key = |digest: Digest| format!("{}/{repository}@{digest}", endpoint.host);
            if let Some(known) = wanted.and_then(|digest| locked(&self.manifests).get(&key(digest)).cloned())
            {
                return Ok(known);
            }
            let version = wanted.map_or(version, |digest| digest.to_string());
            let bytes = client.manifest(&repository, &version).await?;
            let found = Digest::of(&bytes);
            if wanted.is_some_and(|digest| digest != found) {
                let why = format!("its manifest of {reference} does not match the digest");
                return Err(RequestFailure::InvalidResponse(why));
            }
            self.cache_manifest(key(found), &bytes);
            Ok(bytes)
        })
        .await
    }

    fn cache_manifest(&self, key: String, bytes: &[u8]) {
        let mut manifests = locked(&self.manifests);
        if manifests.len() >= MAX_CACHED_MANIFESTS {
            manifests.clear();
        }
        if bytes.len() <= MAX_CACHED_MANIFEST_BYTES {
            manifests.insert(key, bytes.to_vec());
        }
    }

    /// Starts downloading a blob at the offset `from`.
    pub(crate) async fn blob(
        &self,
        reference: &Reference,
        digest: &Digest,
        from: u64,
        order: Order,
    ) -> Result<BlobDownload, RegistryError> {
        let digest = &digest.to_string();
        self.try_endpoints(reference, order, self.settings.blob_timeout, |endpoint, client| async move {
            let (repository, _) = endpoint.image(reference);
            let context = endpoint.context(reference.to_string(), client.login());
            let answer = client.blob(&repository, digest, from).await?;
            let skip = if answer.status() == StatusCode::PARTIAL_CONTENT { 0 } else { from };
            let size = answer.content_length().map(|rest| rest + from - skip);
            Ok(BlobDownload {
                size,
                is_from_mirror: endpoint.is_mirror(),
                answer,
                skip,
                next_timeout: self.settings.blob_timeout,
                later_timeout: self.settings.response_timeout,
                context,
            })
        })
        .await
    }

    /// The last failure for this blob, if the registry should not be asked again yet.
    pub(crate) fn recent_failure(&self, image: &str, digest: &Digest) -> Option<RegistryError> {
        let mut failed = locked(&self.failed);
        failed.retain(|_, (until, _)| *until > Instant::now());
        failed.get(&(image.to_owned(), *digest)).map(|(_, error)| error.clone())
    }

    /// Forgets all failures, so that a user's new request reaches the registry.
    pub(crate) fn clear_failures(&self) {
        locked(&self.failed).clear();
    }

    pub(crate) fn note_failure(&self, image: &str, digest: &Digest, error: &RegistryError, quiet: Duration) {
        locked(&self.failed).insert((image.to_owned(), *digest), (Instant::now() + quiet, error.clone()));
    }

    /// Checks whether the registry accepts this user.
    pub(crate) async fn try_login(&self, registry: &str, login: &Login) -> Result<(), RegistryError> {
        let endpoint = self.settings.endpoint(registry);
        let context = endpoint.context(String::new(), Some(login));
        let limit = self.settings.response_timeout;
        let tried = async { within(limit, self.client(&endpoint, Some(login.clone()))?.try_login()).await };
        match tried.await.map_err(|why| why.with_context(&context)) {
            // The login was accepted; the address just has no content.
            Err(RegistryError::NotFound { .. }) => Ok(()),
            tried => tried,
        }
    }

    /// Adds credentials. For each registry the newest ones are kept. Returns whether anything changed.
    pub fn merge(&self, credentials: Vec<Credential>) -> Result<bool, CredentialsError> {
        let changed = self.credentials.merge(credentials)?;
        if changed {
            self.clear_failures();
            locked(&self.manifests).clear();
        }
        Ok(changed)
    }

    /// Replaces all credentials in memory without writing them to disk. Used on workers.
    pub(crate) fn replace_credentials(&self, credentials: Vec<Credential>) {
        if self.credentials.replace(credentials) {
            self.clear_failures();
        }
    }

    /// The hosts of an image's registry and of its mirrors.
    pub(crate) fn hosts_of(&self, name: &str) -> Vec<String> {
        let endpoints = self.reference(name).map(|reference| self.settings.endpoints(&reference));
        endpoints.into_iter().flatten().map(|endpoint| endpoint.host).collect()
    }

    /// All credentials of the cell, including removed ones.
    pub fn credentials(&self) -> Vec<Credential> {
        self.credentials.all()
    }

    fn ordered_endpoints(&self, reference: &Reference, order: Order) -> Vec<Endpoint> {
        let mut silent = locked(&self.silent_mirrors);
        silent.retain(|_, until| *until > Instant::now());
        let mut endpoints = self.settings.endpoints(reference);
        endpoints.sort_by_key(|endpoint| {
            endpoint.is_mirror() && (order == Order::RegistryFirst || silent.contains_key(&endpoint.host))
        });
        endpoints
    }

    /// Tries the mirrors and the registry itself. Returns the first success, or the registry's error. Each endpoint
    /// has the time `limit`.
    async fn try_endpoints<T, F: Future<Output = Result<T, RequestFailure>>>(
        &self,
        reference: &Reference,
        order: Order,
        limit: Duration,
        ask: impl Fn(Endpoint, Client) -> F,
    ) -> Result<T, RegistryError> {
        let mut last = RegistryError::NoRegistry { image: reference.to_string() };
        for endpoint in self.ordered_endpoints(reference, order) {
            let is_mirror = endpoint.is_mirror();
            let login = self.credentials.login_for(&endpoint.host);
            let context =
                endpoint.context(reference.to_string(), login.as_ref().ok().and_then(Option::as_ref));
            let client =
                login.map_err(RequestFailure::Credentials).and_then(|login| self.client(&endpoint, login));
            let answer = match client {
                Ok(client) => within(limit, ask(endpoint, client)).await,
                Err(why) => Err(why),
            };
            match answer {
                Ok(it) => return Ok(it),
                Err(why) if is_mirror => {
                    self.note_mirror_failure(&context.registry, &why.with_context(&context))
                }
                Err(why) => last = why.with_context(&context),
            }
        }
        if let RegistryError::Denied { registry, image, user: None } = &last
            && let Some(login) = self.credentials.unsupported_login(registry)
        {
            return Err(RegistryError::UnsupportedLogin {
                registry: registry.clone(),
                image: image.clone(),
                login,
            });
        }
        Err(last)
    }

    /// Logs a mirror's error, because users only see the registry's. A mirror that did not respond is tried
    /// last for a while.
    fn note_mirror_failure(&self, host: &str, error: &RegistryError) {
        tracing::info!("a mirror has failed: {error}");
        if error.is_unreachable() {
            locked(&self.silent_mirrors).insert(host.to_string(), Instant::now() + SILENT_MIRROR_INTERVAL);
        }
    }

    fn client(&self, endpoint: &Endpoint, login: Option<Login>) -> Result<Client, RequestFailure> {
        let mut clients = locked(&self.clients);
        let key = (endpoint.host.clone(), endpoint.plain_http);
        if let Some(client) = clients.get(&key).filter(|client| client.login() == login.as_ref()) {
            return Ok(client.clone());
        }
        let client = Client::new(endpoint, login, &self.roots, self.settings.response_timeout)?;
        if clients.len() >= MAX_CLIENTS {
            clients.clear();
        }
        clients.insert(key, client.clone());
        Ok(client)
    }
}

async fn within<T, F: Future<Output = Result<T, RequestFailure>>>(limit: Duration, request: F) -> F::Output {
    timeout(limit, request).await.unwrap_or(Err(RequestFailure::Timeout(limit)))
}

impl BlobDownload {
    /// The next bytes; `None` at the end.
    pub(crate) async fn next_chunk(&mut self) -> Result<Option<Vec<u8>>, RegistryError> {
        loop {
            let limit = std::mem::replace(&mut self.next_timeout, self.later_timeout);
            let chunk = self.answer.chunk().map_err(RequestFailure::Interrupted);
            let bytes = within(limit, chunk).await.map_err(|why| why.with_context(&self.context))?;
            let Some(bytes) = bytes else { return Ok(None) };
            let skip = usize::try_from(self.skip).unwrap_or(usize::MAX).min(bytes.len());
            self.skip -= skip as u64;
            if skip < bytes.len() {
                return Ok(Some(bytes[skip..].to_vec()));
            }
        }
    }
}

/// Reads all certificates of a file.
fn certificates(path: &PathBuf) -> Result<Vec<Certificate>, RegistriesError> {
    use rustls::pki_types::{CertificateDer, pem::PemObject};
    let failed = |why: String| RegistriesError::Certificates { path: path.clone(), why };
    let text = fs::read(path).map_err(|error| failed(error.to_string()))?;
    let found = CertificateDer::pem_slice_iter(&text)
        .map(|der| {
            let der = der.map_err(|error| failed(error.to_string()))?;
            Certificate::from_der(&der).map_err(|error| failed(error.to_string()))
        })
        .collect::<Result<Vec<_>, _>>()?;
    match found.is_empty() {
        true => Err(failed("it contains no certificate (PEM)".into())),
        false => Ok(found),
    }
}

// Resolves a name at its registry: to a manifest, or to an index and its manifest for each architecture.

/// The maximum nesting depth of image indexes.
const MAX_INDEX_DEPTH: usize = 4;

/// What a name stands for.
pub(crate) enum Resolved {
    /// A single manifest, whose architecture is recorded only in its config.
    Manifest(Digest),
    Index(Variants),
}

fn unusable(reference: &Reference, why: impl ToString) -> RegistryError {
    RegistryError::UnusableImage { image: reference.to_string(), why: why.to_string() }
}

impl Images {
    /// Resolves a reference at its registry. If the result is an index, it must have a variant for one of the
    /// `wanted` architectures.
    pub(crate) async fn registry_resolve(
        &self,
        reference: &Reference,
        wanted: &[&str],
    ) -> Result<Resolved, RegistryError> {
        let registries = &self.inner.registries;
        let registry = registries.registry_host(reference);
        // Docker Hub accepts an index only together with its manifests, and counts each request for one.
        let trusts_index = self.owner.is_none() || registry == DOCKER_HUB;
        // Limit the total time, because `covey run` is waiting and this may involve several mirrors and
        // indexes.
        let response_timeout = registries.settings.response_timeout * 5 / 4;
        let resolving = registries.resolve_variants(reference, wanted, trusts_index).boxed();
        let timed_out = |_| RegistryError::Timeout { registry, response_timeout };
        let resolved = timeout(response_timeout, resolving).await.map_err(timed_out)??;
        self.inner.resolutions.note(reference, &resolved);
        Ok(resolved)
    }
}

impl Registries {
    /// Unless `trusts_index` is set, the registry must also deliver the manifests that an index lists. Otherwise a
    /// user's registry could list the digest of another user's image, which the nodes would then supply.
    async fn resolve_variants(
        &self,
        reference: &Reference,
        wanted: &[&str],
        trusts_index: bool,
    ) -> Result<Resolved, RegistryError> {
        let document = self.manifest(reference).await?;
        let mut manifests = BTreeMap::new();
        let mut missing = Vec::new();
        for architecture in ARCHITECTURES {
            match self.manifest_for(reference, &document, architecture).await? {
                Ok(digest) => drop(manifests.insert(architecture.to_owned(), digest)),
                Err(why) => missing.extend(wanted.contains(&architecture).then_some(why)),
            }
        }
        if let Some(why) = missing.first().filter(|_| missing.len() == wanted.len()) {
            return Err(unusable(reference, why));
        }
        if !trusts_index {
            let mut listed: BTreeSet<Digest> = manifests.values().copied().collect();
            listed.remove(&Digest::of(&document));
            for digest in listed {
                self.manifest(&reference.with_digest(digest)).await?;
            }
        }
        // The document is a manifest, or an index that does not tell architectures apart.
        let is_for_all = |one: &Digest| ARCHITECTURES.iter().all(|name| manifests.get(*name) == Some(one));
        Ok(match manifests.values().copied().find(is_for_all) {
            Some(digest) => Resolved::Manifest(digest),
            None => Resolved::Index(Variants { index: Digest::of(&document), manifests }),
        })
    }

    /// The manifest for an architecture, or why the image has none.
    async fn manifest_for(
        &self,
        reference: &Reference,
        document: &[u8],
        architecture: &str,
    ) -> Result<Result<Digest, manifest::Error>, RegistryError> {
        let mut selected = select(document, architecture);
        for _ in 0..=MAX_INDEX_DEPTH {
            match selected {
                Ok(Selected::Manifest(digest)) => return Ok(Ok(digest)),
                Ok(Selected::Index(digest)) => {
                    selected = select(&self.manifest(&reference.with_digest(digest)).await?, architecture);
                }
                Err(why) => return Ok(Err(why)),
            }
        }
        Err(unusable(reference, "its image indexes are nested too deeply"))
    }
}

// Parses the address of a mirror in the agent's configuration.

/// A registry that has the images of another one, for instance as a pull-through cache: `[http://|https://]HOST[:PORT][/PATH]`.
#[derive(Debug, Clone, PartialEq, Eq, DeserializeFromStr)]
pub struct Mirror {
    /// The mirror's `host[:port]`.
    host: String,
    /// Whether the address selects plain HTTP. Without a scheme, the mirror is treated like a registry at
    /// that host.
    plain_http: Option<bool>,
    /// The path that is prepended to each repository name. It is empty or ends with a slash.
    prefix: String,
}

/// The error for a string that is not a valid mirror address.
#[derive(Debug, thiserror::Error)]
#[error(
    "this is not the address of a mirror: write HOST[:PORT][/PATH], with http:// before it if it has no TLS; \
     for its password use `covey image login`"
)]
pub struct InvalidMirror;

impl FromStr for Mirror {
    type Err = InvalidMirror;

    fn from_str(text: &str) -> Result<Mirror, InvalidMirror> {
        let (plain_http, rest) = match text.split_once("://") {
            None => (None, text),
            Some(("http", rest)) => (Some(true), rest),
            Some(("https", rest)) => (Some(false), rest),
            Some(_) => return Err(InvalidMirror),
        };
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        let is_plain = rest.chars().all(|c| c.is_ascii_alphanumeric() || "./:-_[]".contains(c));
        if !is_plain || Url::parse(&format!("https://{host}")).is_err() {
            return Err(InvalidMirror);
        }
        let prefix = path.split('/').filter(|part| !part.is_empty()).flat_map(|part| [part, "/"]).collect();
        Ok(Mirror { host: host.to_string(), plain_http, prefix })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn a_mirror_that_does_not_answer_is_asked_last() {
        let dir = tempfile::tempdir().unwrap();
        let mirrors = ["127.0.0.1:1", "127.0.0.1:2"].map(|mirror| mirror.parse().unwrap());
        let mirrors = [("127.0.0.1:3".to_string(), mirrors.to_vec())].into();
        let settings = Settings { mirror: mirrors, ..Settings::named_only() };
        let registries = Registries::open(settings, &dir.path().join("registries.json")).unwrap();
        let reference = "127.0.0.1:3/web:1".parse().unwrap();
        let asked = Mutex::new(Vec::new());
        let ask = |endpoint: Endpoint, _: Client| {
            let port = endpoint.host.chars().last().unwrap();
            locked(&asked).push(port);
            let failure =
                if port == '1' { RequestFailure::Timeout(Duration::ZERO) } else { RequestFailure::Denied };
            std::future::ready(Err::<(), _>(failure))
        };
        for _ in 0..2 {
            let error = registries
                .try_endpoints(&reference, Order::MirrorsFirst, Duration::MAX, ask)
                .await
                .unwrap_err();
            assert!(error.to_string().starts_with("registry 127.0.0.1:3 "), "{error}");
        }
        assert_eq!(*locked(&asked), ['1', '2', '3', '2', '3', '1']);
    }
}

#[cfg(test)]
mod mirror_tests {
    use super::*;

    #[test]
    fn an_address_may_have_a_scheme_and_a_path() {
        for (text, host, plain_http, prefix) in [
            ("m.example.org", "m.example.org", None, ""),
            ("https://m.example.org/", "m.example.org", Some(false), ""),
            ("http://10.0.0.5:5000", "10.0.0.5:5000", Some(true), ""),
            ("[fd00::1]:5000/proxy/hub/", "[fd00::1]:5000", None, "proxy/hub/"),
        ] {
            let wanted = Mirror { host: host.into(), plain_http, prefix: prefix.into() };
            assert_eq!(text.parse::<Mirror>().ok(), Some(wanted));
        }
    }

    #[test]
    fn other_texts_are_refused() {
        for text in ["", "/hub", "http://", "ftp://m", "m:port", "m:99999", "a b", "ann:secret@m", "m/?x"] {
            assert!(text.parse::<Mirror>().is_err(), "{text}");
        }
    }
}
