//! Converts Compose durations, sizes and names to job file syntax.

use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::{message::Result, yaml::Node};

/// The maximum length of a job's name.
const MAX_NAME: usize = 63;
/// How much of a longer name is kept. With the hash, this leaves room for the task's index in a host name.
const KEPT_OF_NAME: usize = 47;

/// Splits `1.5g` into its number, its unit and the rest.
fn quantity(text: &str) -> Option<(f64, &str, &str)> {
    let (number, rest) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let (unit, rest) = rest.split_at(rest.find(|c: char| !c.is_alphabetic()).unwrap_or(rest.len()));
    Some((number.trim().parse().ok().filter(|number| *number >= 0.0)?, unit, rest))
}

/// Whether a `pull_policy` asks for pulls on a timer.
pub(crate) fn is_pull_interval(policy: &str) -> bool {
    matches!(policy, "daily" | "weekly") || policy.starts_with("every_")
}

/// Converts such a `pull_policy`, for example from `every_1d12h` to `36h`.
pub(crate) fn pull_interval(node: &Node) -> Result<Value> {
    let text = node.text()?;
    let wrong = || node.at.says(format!("this must be an interval such as every_1d12h, not `{text}`"));
    let mut rest = match text {
        "daily" => "1d",
        "weekly" => "1w",
        _ => text.strip_prefix("every_").filter(|time| !time.is_empty()).ok_or_else(wrong)?,
    };
    let mut seconds = 0.0;
    while !rest.is_empty() {
        let (number, unit, tail) = quantity(rest).ok_or_else(wrong)?;
        let units = [("s", 1.0), ("m", 60.0), ("h", 3_600.0), ("d", 86_400.0), ("w", 604_800.0)];
        seconds += number * units.iter().find(|(name, _)| *name == unit).ok_or_else(wrong)?.1;
        rest = tail;
    }
    let seconds = seconds as u64;
    Ok(if seconds.is_multiple_of(3_600) { format!("{}h", seconds / 3_600) } else { format!("{seconds}s") }
        .into())
}

/// Converts a duration, for example from `1m30s` to `90s`.
pub(crate) fn time(node: &Node) -> Result<Value> {
    let text = node.text()?;
    let wrong = || node.at.says(format!("this must be a time such as 1m30s, not `{text}`"));
    let mut ms = 0.0;
    let mut rest = text;
    while !rest.is_empty() && rest != "0" {
        let (number, unit, tail) = quantity(rest).ok_or_else(wrong)?;
        let units = [("ns", 1e-6), ("us", 1e-3), ("ms", 1.0), ("s", 1e3), ("m", 6e4), ("h", 3.6e6)];
        ms += number * units.iter().find(|(name, _)| *name == unit).ok_or_else(wrong)?.1;
        rest = tail;
    }
    let ms = ms.ceil() as u64;
    Ok(if ms.is_multiple_of(1000) { format!("{}s", ms / 1000) } else { format!("{ms}ms") }.into())
}

/// Parses a size into bytes. `1.5g`, `512MB` and `64MiB` all use powers of 1024.
pub(crate) fn bytes(text: &str) -> Option<u64> {
    let (number, unit, "") = quantity(text)? else { return None };
    let unit = unit.to_ascii_lowercase();
    let power =
        ["", "k", "m", "g", "t"].iter().position(|name| *name == unit.trim_end_matches(['b', 'i']))?;
    Some((number * (1u64 << (10 * power)) as f64) as u64)
}

pub(crate) fn size(node: &Node) -> Result<u64> {
    let text = node.text()?;
    bytes(text).ok_or_else(|| node.at.says(format!("this must be a size such as 512m, not `{text}`")))
}

pub(crate) fn show_size(bytes: u64) -> Value {
    if bytes.is_multiple_of(1 << 20) { format!("{}MiB", bytes >> 20).into() } else { bytes.into() }
}

/// Lowercases a name and joins its runs of letters and digits with `-`.
pub(crate) fn label(name: &str) -> String {
    let words: Vec<&str> =
        name.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect();
    words.join("-").to_ascii_lowercase()
}

/// Returns the name of a service's job: `STACK-SERVICE`, or its beginning and a hash if that would be too long.
pub fn job_name(stack: &str, service: &str) -> String {
    let name = label(&format!("{stack}-{service}"));
    if name.len() <= MAX_NAME {
        return name;
    }
    let hash = hex::encode(&Sha256::digest(&name)[..4]);
    label(&format!("{}-{hash}", &name[..KEPT_OF_NAME]))
}

/// Escapes `$`, so that covey substitutes no variables in the text.
pub(crate) fn literal(text: &str) -> String {
    text.replace('$', "$$")
}

/// Splits `text` at the first `separator`. The second part is `None` if there is no separator.
pub(crate) fn split(text: &str, separator: char) -> (&str, Option<&str>) {
    text.split_once(separator).map_or((text, None), |(before, after)| (before, Some(after)))
}
