//! Rejects cross-site requests and sets the security headers that protect the page.

use std::env;

use axum::http::{HeaderMap, HeaderValue, uri::Authority};
use model::error::{ErrorCode, Refusal};

use crate::connection::Tls;

/// Styles may be inline, because the editor and the terminal generate theirs. They cannot load anything from other
/// sites. `connect-src 'self'` includes WebSockets to the page's own host and port.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; \
                      connect-src 'self'; img-src data:; \
                      frame-ancestors 'none'; base-uri 'none'; form-action 'none'";

/// Where a server listens.
pub(crate) enum Place {
    /// Only root reaches the server, so requests need no key.
    Socket,
    /// The sockets of tasks with an identity. Requests need the task's credential.
    Task,
    Loopback,
    Network(Tls),
    /// The socket of the cell's proxy, which has terminated TLS.
    Proxy(PageDomain),
}

/// Returns the domain at which the proxy currently serves the page, if there is one.
pub type PageDomain = Box<dyn Fn() -> Option<String> + Send + Sync>;

/// Returns a header's value. A non-ASCII value is treated as empty.
pub(crate) fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

/// The value of the header `Authorization: Bearer`.
pub(crate) fn bearer(headers: &HeaderMap) -> Option<&str> {
    let (scheme, secret) = header(headers, "authorization")?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(secret)
}

/// Checks `Host` to prevent DNS rebinding, and `Origin` and `Sec-Fetch-Site` to prevent cross-site requests.
pub(crate) fn check(place: &Place, path: &str, headers: &HeaderMap) -> Result<(), Refusal> {
    let host = header(headers, "host").unwrap_or_default();
    // Ignore the port, because the client may connect through a tunnel.
    let authority = host.parse::<Authority>().ok().filter(|_| !host.contains('@'));
    let name = authority.as_ref().map_or("", Authority::host).trim_matches(['[', ']']);
    let (is_ours, scheme, hint) = match place {
        Place::Socket | Place::Task => (true, "http", ""),
        Place::Loopback => {
            (["127.0.0.1", "localhost", "::1"].contains(&name), "http", "use 127.0.0.1 or localhost")
        }
        Place::Network(tls) => (tls.has_name(name), "https", "use a name in the server's certificate"),
        Place::Proxy(domain) => {
            let is_ours = domain().is_some_and(|ours| ours.eq_ignore_ascii_case(name));
            (is_ours, "https", "`covey cell show` has the address of the page")
        }
    };
    if !is_ours {
        return Err(Refusal::denied(format!("`{host}` is not a name of this server"), hint));
    }
    let is_foreign = header(headers, "origin").is_some_and(|origin| origin != format!("{scheme}://{host}"))
        // Other sites may link to the page.
        || path != "/" && header(headers, "sec-fetch-site").is_some_and(|site| !["same-origin", "none"].contains(&site));
    if is_foreign {
        return Err(Refusal::new(ErrorCode::Denied, "pages of other sites may not use this server", None));
    }
    Ok(())
}

/// Adds the headers that every response has.
pub(crate) fn protect(headers: &mut HeaderMap) {
    for (name, value) in [
        ("content-security-policy", POLICY),
        ("x-content-type-options", "nosniff"),
        // Browsers trust the applications on sibling domains more than other sites.
        ("cross-origin-opener-policy", "same-origin"),
        ("cross-origin-resource-policy", "same-origin"),
        ("referrer-policy", "no-referrer"),
        ("cache-control", "no-store"),
        ("covey-build", BUILD),
    ] {
        headers.entry(name).or_insert(HeaderValue::from_static(value));
    }
}

/// The version of covey, and a hash of the page's files.
pub(crate) const BUILD: &str = env!("COVEY_BUILD");
