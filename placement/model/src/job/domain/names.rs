//! Wildcards, internal names, and the certificates that each kind of name can have.

use super::{Route, Tls};
use crate::job::field::{DocumentError, Field};

/// Domains that do not exist on the internet. The cell's site authority is valid only below them. Its root certificate
/// contains this list, so a new entry would not work in existing cells.
pub const INTERNAL_DOMAINS: [&str; 6] = ["localhost", "internal", "test", "home.arpa", "local", "lan"];

/// Returns `example.org` for `*.example.org`, and any other name unchanged.
pub fn without_wildcard(name: &str) -> &str {
    name.strip_prefix("*.").unwrap_or(name)
}

impl Route {
    pub fn is_wildcard(&self) -> bool {
        self.name.starts_with("*.")
    }

    /// Returns the route's `tls`, or the default for its name.
    pub fn tls_or_default(&self) -> Tls {
        self.tls.clone().unwrap_or(if self.is_internal() { Tls::Cell } else { Tls::Acme })
    }

    fn is_internal(&self) -> bool {
        INTERNAL_DOMAINS
            .iter()
            .any(|domain| self.name.strip_suffix(*domain).is_some_and(|rest| rest.ends_with('.')))
    }
}

/// Checks that the proxy can serve the route's name with the route's source of certificates.
pub(super) fn check(f: &Field<'_>, route: &Route) -> Result<(), DocumentError> {
    let name = &route.name;
    // One such name would make Caddy reject the configuration of all domains.
    if name.split('.').filter_map(|label| label.strip_prefix("xn--")).any(|it| check_punycode(it).is_none()) {
        let hint = "what follows `xn--` must be valid Punycode";
        return Err(f.hinted(format_args!("must be a domain, not `{name}`"), hint));
    }
    match route.tls_or_default() {
        Tls::Acme if route.is_wildcard() => Err(f.hinted(
            format_args!("cannot get a certificate for the wildcard `{name}` through ACME"),
            "list the names, or bring your own certificate: tls = { secret = \"NAME\" }",
        )),
        Tls::Cell if !route.is_internal() => Err(f.hinted(
            format_args!("cannot get a certificate for `{name}` from the cell's authority"),
            format!("the authority is valid only for names that end in .{}", INTERNAL_DOMAINS.join(", .")),
        )),
        _ => Ok(()),
    }
}

/// Follows the decoding procedure of RFC 3492, section 6.2, without building the text. Returns `None` if it fails.
fn check_punycode(encoded: &str) -> Option<()> {
    if encoded.starts_with('-') || encoded.starts_with("xn--") {
        return None;
    }
    let (ascii, digits) = encoded.rsplit_once('-').unwrap_or(("", encoded));
    let mut digits = digits.chars().peekable();
    let mut length = u32::try_from(ascii.len()).ok()?;
    let mut code_point = 128_u32;
    let mut position = 0_u32;
    let mut bias = 72;
    let mut damping = 700;
    while digits.peek().is_some() {
        let delta = read_delta(&mut digits, bias)?;
        length += 1;
        position = position.checked_add(delta)?;
        code_point = code_point.checked_add(position / length)?;
        char::from_u32(code_point)?;
        position = position % length + 1;
        bias = next_bias(delta / damping, length);
        damping = 2;
    }
    Some(())
}

fn read_delta(digits: &mut impl Iterator<Item = char>, bias: u32) -> Option<u32> {
    let mut delta = 0_u32;
    let mut weight = 1_u32;
    let mut level = 36_u32;
    loop {
        // In Punycode, the letters come before the decimal digits.
        let digit = (digits.next()?.to_digit(36)? + 26) % 36;
        delta = delta.checked_add(digit.checked_mul(weight)?)?;
        let threshold = level.saturating_sub(bias).clamp(1, 26);
        if digit < threshold {
            return Some(delta);
        }
        // Caddy computes with 31 bits.
        weight = weight.checked_mul(36 - threshold).filter(|it| *it < u32::MAX / 2 / 36)?;
        level += 36;
    }
}

fn next_bias(damped: u32, length: u32) -> u32 {
    let mut delta = damped + damped / length;
    let mut level = 0;
    while delta > 455 {
        delta /= 35;
        level += 36;
    }
    level + 36 * delta / (delta + 38)
}
