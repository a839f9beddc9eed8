//! HTTP requests to one registry, by the OCI distribution specification. Manifests, tokens and errors are read
//! into memory up to a limit, since users may name any registry. Blobs are streamed.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use api::Secret;
use oci_image::{content::ImageBlob, digest::Digest};
use reqwest::{
    Certificate, Method, RequestBuilder, Response, StatusCode, Url,
    header::{ACCEPT, AUTHORIZATION, HeaderMap, LOCATION, RANGE, WWW_AUTHENTICATE},
    redirect::Policy,
};
use serde::Deserialize;
use tokio::time::Instant;
use wire::images::Login;

use super::{endpoint::Endpoint, error::RequestFailure};
use crate::locked;

const MANIFEST_TYPES: &str = "application/vnd.oci.image.index.v1+json, \
    application/vnd.docker.distribution.manifest.list.v2+json, application/vnd.oci.image.manifest.v1+json, \
    application/vnd.docker.distribution.manifest.v2+json";
/// The maximum size of a manifest or a token response, in bytes.
const MAX_DOCUMENT_BYTES: usize = ImageBlob::MAX_MANIFEST_BYTES as usize;
/// The maximum number of bytes read from an error response.
const MAX_ERROR_BYTES: usize = 16 << 10;
/// The maximum number of repositories whose authorization is cached.
const MAX_GRANTS: usize = 1000;
/// The maximum size of a token in bytes, which bounds the cache.
const MAX_TOKEN_BYTES: usize = 32 << 10;
/// How long a token lasts if its service does not say, according to the protocol.
const DEFAULT_TOKEN_LIFETIME_S: u64 = 60;
const MAX_TOKEN_LIFETIME_S: u64 = 24 * 3600;
const DIGEST_HEADER: &str = "docker-content-digest";
const MAX_REDIRECTS: usize = 10;
/// With less time to connect, a busy node would take a reachable registry for an unreachable one.
const MIN_CONNECT_TIMEOUT: Duration = Duration::from_secs(4);

/// An HTTP client for one registry. Clones share the cached authorizations.
#[derive(Clone)]
pub(super) struct Client {
    http: reqwest::Client,
    /// The base URL, such as `https://HOST`.
    root: String,
    login: Option<Login>,
    /// The cached authorization for each scope. An expired one is requested again.
    granted: Arc<Mutex<BTreeMap<String, Authorization>>>,
}

#[derive(Clone)]
enum Authorization {
    /// Basic authentication with each request.
    Login(Login),
    Token {
        token: Secret,
        /// A little before the token expires.
        renew_at: Instant,
    },
}

impl Authorization {
    fn is_current(&self) -> bool {
        match self {
            Authorization::Login(_) => true,
            Authorization::Token { renew_at, .. } => Instant::now() < *renew_at,
        }
    }
}

/// The response of a token service. It has either of the tokens or, like Docker Hub's, both.
#[derive(Default, Deserialize)]
struct Token {
    token: Option<Secret>,
    access_token: Option<Secret>,
    /// In seconds. A value of another type does not make the token unusable.
    #[serde(default)]
    expires_in: serde_json::Value,
}

impl Client {
    pub(super) fn new(
        endpoint: &Endpoint,
        login: Option<Login>,
        roots: &[Certificate],
        response_timeout: Duration,
    ) -> Result<Client, RequestFailure> {
        let builder = || {
            reqwest::Client::builder()
                // Without this, a redirect or a token service URL could point at the node's loopback or at a
                // cloud's metadata service, whose token would then leak to the registry.
                .https_only(!endpoint.plain_http)
                // `send` follows redirects itself.
                .redirect(Policy::none())
                .connect_timeout(MIN_CONNECT_TIMEOUT.max(response_timeout / 2))
                .user_agent(concat!("covey/", env!("CARGO_PKG_VERSION")))
        };
        let http = match builder().tls_certs_merge(roots.iter().cloned()).build() {
            // For plain HTTP this machine needs no root certificates. But a token service with TLS is always verified.
            Err(_) if endpoint.plain_http => builder().tls_certs_only(roots.iter().cloned()).build(),
            built => built,
        };
        let http = http.map_err(RequestFailure::Http)?;
        let scheme = if endpoint.plain_http { "http" } else { "https" };
        let root = format!("{scheme}://{}", endpoint.api());
        Ok(Client { http, root, login, granted: Arc::default() })
    }

    pub(super) fn login(&self) -> Option<&Login> {
        self.login.as_ref()
    }

    /// Fetches a manifest. `version` is a tag or a digest.
    pub(super) async fn manifest(&self, repository: &str, version: &str) -> Result<Vec<u8>, RequestFailure> {
        read_body(self.request_manifest(Method::GET, repository, version).await?).await
    }

    /// Asks for a tag's digest with HEAD, which Docker Hub does not count as a pull. Returns `None` if only a GET can
    /// tell: the header is optional, and an error's explanation is in the body.
    pub(super) async fn digest_of(
        &self,
        repository: &str,
        tag: &str,
    ) -> Result<Option<Digest>, RequestFailure> {
        match self.request_manifest(Method::HEAD, repository, tag).await {
            Ok(answer) => {
                Ok(answer.headers().get(DIGEST_HEADER).and_then(|it| it.to_str().ok()?.parse().ok()))
            }
            Err(RequestFailure::Status { .. }) => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    async fn request_manifest(
        &self,
        method: Method,
        repository: &str,
        version: &str,
    ) -> Result<Response, RequestFailure> {
        let url = format!("{}/v2/{repository}/manifests/{version}", self.root);
        let accept = |request: RequestBuilder| request.header(ACCEPT, MANIFEST_TYPES);
        self.request(method, &url, &pull_scope(repository), accept).await
    }

    /// Requests a blob starting at the offset `from`. A registry that does not support ranges sends the whole
    /// blob.
    pub(super) async fn blob(
        &self,
        repository: &str,
        digest: &str,
        from: u64,
    ) -> Result<Response, RequestFailure> {
        let url = format!("{}/v2/{repository}/blobs/{digest}", self.root);
        let range = |request: RequestBuilder| match from {
            0 => request,
            from => request.header(RANGE, format!("bytes={from}-")),
        };
        self.request(Method::GET, &url, &pull_scope(repository), range).await
    }

    /// Whether the registry accepts this client at all.
    pub(super) async fn try_login(&self) -> Result<(), RequestFailure> {
        self.request(Method::GET, &format!("{}/v2/", self.root), "", |request| request).await.map(drop)
    }

    /// Sends a request, and returns the response if it is successful. After a 401, obtains the
    /// authorization that the registry asks for, and retries once.
    async fn request(
        &self,
        method: Method,
        url: &str,
        scope: &str,
        with: impl Fn(RequestBuilder) -> RequestBuilder,
    ) -> Result<Response, RequestFailure> {
        let send = async |granted: Option<&Authorization>| {
            let request = with(self.http.request(method.clone(), url));
            let request = match granted {
                Some(Authorization::Login(login)) => request.basic_auth(&login.user, Some(&login.password.0)),
                Some(Authorization::Token { token, .. }) => request.bearer_auth(&token.0),
                None => request,
            };
            self.send(request).await
        };
        let known = locked(&self.granted).get(scope).cloned().filter(Authorization::is_current);
        let mut answer = send(known.as_ref()).await?;
        // A token can end early, and not every registry then responds with 401. ECR Public uses 400.
        if matches!(known, Some(Authorization::Token { .. }))
            && [StatusCode::BAD_REQUEST, StatusCode::FORBIDDEN].contains(&answer.status())
        {
            locked(&self.granted).remove(scope);
            answer = send(None).await?;
        }
        // Only the registry may name a token service, which gets the password. A host to which it redirects may not.
        let is_of_registry = Url::parse(url).is_ok_and(|asked| asked.origin() == answer.url().origin());
        if answer.status() != StatusCode::UNAUTHORIZED || !is_of_registry {
            return check_status(answer).await;
        }
        let Some(granted) = self.authorize(answer.headers(), scope).await? else {
            return check_status(answer).await;
        };
        let answer = send(Some(&granted)).await?;
        if answer.status() != StatusCode::UNAUTHORIZED {
            let mut all = locked(&self.granted);
            if all.len() >= MAX_GRANTS {
                all.clear();
            }
            all.insert(scope.to_string(), granted);
        }
        check_status(answer).await
    }

    /// Sends a request and follows redirects. The authorization is dropped for good after a redirect to
    /// another host; reqwest would send it again on a second redirect within that host.
    async fn send(&self, request: RequestBuilder) -> Result<Response, RequestFailure> {
        let mut request = request.build().map_err(RequestFailure::Http)?;
        for _ in 0..=MAX_REDIRECTS {
            let next = request.try_clone();
            let answer = self.http.execute(request).await.map_err(RequestFailure::Http)?;
            let Some((mut next, to)) = next.zip(redirect_of(&answer)) else { return Ok(answer) };
            if to.origin() != next.url().origin() {
                next.headers_mut().remove(AUTHORIZATION);
            }
            *next.url_mut() = to;
            request = next;
        }
        Err(RequestFailure::InvalidResponse(format!("it redirects more than {MAX_REDIRECTS} times")))
    }

    /// Gets the authorization that a 401 response asks for. `None` if this client has no credentials for it.
    async fn authorize(
        &self,
        refusal: &HeaderMap,
        scope: &str,
    ) -> Result<Option<Authorization>, RequestFailure> {
        let wanted = refusal.get_all(WWW_AUTHENTICATE).iter().filter_map(|value| value.to_str().ok());
        let Some(bearer) = wanted.filter_map(bearer_parameters).next() else {
            return Ok(self.login.clone().map(Authorization::Login));
        };
        let odd =
            |_| RequestFailure::InvalidResponse("it requires a token, but names no token service".into());
        let mut url = Url::parse(bearer.get("realm").map_or("", String::as_str)).map_err(odd)?;
        let service = bearer.get("service").map(|service| ("service", service.as_str()));
        let scope = Some(("scope", scope)).filter(|(_, scope)| !scope.is_empty());
        url.query_pairs_mut().extend_pairs(service.into_iter().chain(scope));
        let request = self.http.get(url);
        let request = match &self.login {
            Some(login) => request.basic_auth(&login.user, Some(&login.password.0)),
            None => request,
        };
        let requested = Instant::now();
        let answer = self.send(request).await?;
        if answer.status().is_client_error() && answer.status() != StatusCode::TOO_MANY_REQUESTS {
            return Err(RequestFailure::Denied);
        }
        let text = read_body(check_status(answer).await?).await?;
        let Token { token, access_token, expires_in } = serde_json::from_slice(&text).unwrap_or_default();
        let lifetime_s = expires_in.as_u64().unwrap_or(DEFAULT_TOKEN_LIFETIME_S).min(MAX_TOKEN_LIFETIME_S);
        let renew_at = requested + Duration::from_secs(lifetime_s) * 9 / 10;
        match token.filter(|token| !token.0.is_empty()).or(access_token) {
            Some(token) if token.0.len() <= MAX_TOKEN_BYTES => {
                Ok(Some(Authorization::Token { token, renew_at }))
            }
            Some(_) => Err(RequestFailure::InvalidResponse(format!(
                "its token has more than {} KiB",
                MAX_TOKEN_BYTES >> 10
            ))),
            None => Err(RequestFailure::InvalidResponse("its token cannot be decoded".into())),
        }
    }
}

/// Where a response redirects to.
fn redirect_of(answer: &Response) -> Option<Url> {
    let location = answer.headers().get(LOCATION).filter(|_| answer.status().is_redirection())?;
    answer.url().join(&String::from_utf8_lossy(location.as_bytes())).ok()
}

fn pull_scope(repository: &str) -> String {
    format!("repository:{repository}:pull")
}

async fn check_status(mut answer: Response) -> Result<Response, RequestFailure> {
    let status = answer.status();
    if status.is_success() {
        return Ok(answer);
    }
    let mut text = Vec::new();
    while text.len() < MAX_ERROR_BYTES
        && let Ok(Some(piece)) = answer.chunk().await
    {
        text.extend_from_slice(&piece[..piece.len().min(MAX_ERROR_BYTES - text.len())]);
    }
    Err(RequestFailure::Status { code: status.as_u16(), text: String::from_utf8_lossy(&text).into_owned() })
}

/// Reads a response of limited size.
async fn read_body(mut answer: Response) -> Result<Vec<u8>, RequestFailure> {
    let mut bytes = Vec::new();
    while let Some(piece) = answer.chunk().await.map_err(RequestFailure::Interrupted)? {
        if bytes.len() + piece.len() > MAX_DOCUMENT_BYTES {
            let why =
                format!("its response has more than {} MiB, but is not a blob", MAX_DOCUMENT_BYTES >> 20);
            return Err(RequestFailure::InvalidResponse(why));
        }
        bytes.extend_from_slice(&piece);
    }
    Ok(bytes)
}

/// The parameters of a challenge `Bearer key="value",…`. `None` for other schemes.
fn bearer_parameters(challenge: &str) -> Option<BTreeMap<String, String>> {
    let (scheme, mut rest) = challenge.trim().split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("bearer") {
        return None;
    }
    let mut found = BTreeMap::new();
    while let Some((key, after)) = rest.split_once('=') {
        let (value, next) = match after.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"').unwrap_or((quoted, "")),
            None => after.split_once(',').unwrap_or((after, "")),
        };
        found.insert(key.trim_matches([',', ' ']).to_ascii_lowercase(), value.to_string());
        rest = next;
    }
    Some(found)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_challenge_names_who_gives_tokens() {
        let of = |text: &str| bearer_parameters(text).map(|all| all.into_iter().collect::<Vec<_>>());
        let pairs = |pairs: &[(&str, &str)]| {
            Some(pairs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect::<Vec<_>>())
        };
        assert_eq!(
            of(r#"Bearer realm="https://a.example/token",service="r",scope="repository:a/b:pull,push""#),
            pairs(&[
                ("realm", "https://a.example/token"),
                ("scope", "repository:a/b:pull,push"),
                ("service", "r")
            ])
        );
        assert_eq!(
            of("bearer Realm=https://a, service=r"),
            pairs(&[("realm", "https://a"), ("service", "r")])
        );
        assert_eq!(of("Bearer realm=\"open"), pairs(&[("realm", "open")]));
        assert_eq!(of("Basic realm=\"test\""), None);
        assert_eq!(of("Bearer"), None);
    }
}
