//! Maximum lengths of all texts and lists in a request. A node checks them before it handles the request.
//!
//! Each field of a call must implement [`Bounded`], so a new text or list does not compile until it has a limit.

use std::collections::{BTreeMap, BTreeSet};

use ledger::UpdateVerb;
use model::{
    ids::{NodeId, Principal},
    job::document::{self, CONTENT_KEYS, MAX_DOCUMENT_BYTES},
    resources::Resources,
};
use serde_json::Value;

use crate::{JobDocument, JobName, ReadVersion, Secret};

/// Maximum size of a request's JSON, in bytes. It is larger than the maximum size of a job document and of a
/// Linux command line.
pub const MAX_JSON_BYTES: usize = 2 << 20;
/// Maximum memory of one parsed request, in bytes. Many small values use far more memory than their text.
pub const MAX_PARSED_BYTES: usize = 16 << 20;
/// Maximum length in bytes of a job, owner, node, port or volume name. These names are DNS labels.
pub(crate) const MAX_NAME: usize = 63;
/// Maximum length of a path on Linux.
pub(crate) const MAX_PATH: usize = 4096;
/// Maximum length of an argument or environment variable on Linux.
pub(crate) const MAX_ARGUMENT: usize = (128 << 10) - 1;
/// Maximum number of arguments for a command.
pub(crate) const MAX_ARGUMENTS: usize = 1 << 16;
/// Maximum number of environment variables for a command.
pub(crate) const MAX_VARIABLES: usize = 1000;
/// Maximum length of an image name, the same as in job documents.
pub(crate) const MAX_IMAGE: usize = 512;
/// Maximum length of a URL, such as an ACME server's.
pub(crate) const MAX_URL: usize = 512;
/// Maximum size of a PEM bundle of CA certificates.
pub(crate) const MAX_AUTHORITIES: usize = 16 << 10;
/// A list of networks, separated by commas.
pub(crate) const MAX_NETWORK_LIST: usize = 8 << 10;
/// Maximum length of a host name with a port.
pub(crate) const MAX_REGISTRY: usize = 260;
/// Maximum length of a registry user name, or of `USER:GROUP`.
pub(crate) const MAX_USER: usize = 256;
/// Some registries issue tokens of several KiB as passwords.
pub(crate) const MAX_PASSWORD: usize = 16 << 10;
/// Maximum length of a run's name.
pub(crate) const MAX_RUN: usize = 200;
/// Length of a hex-encoded SHA-256 hash.
pub(crate) const MAX_HASH: usize = 64;
/// Length of a SHA-256 hash with its algorithm prefix.
pub(crate) const MAX_DIGEST: usize = MAX_HASH + "sha256:".len();
/// Maximum length of a right, which may end in a path.
pub(crate) const MAX_RIGHT: usize = MAX_PATH;
/// Maximum number of jobs in one request.
pub(crate) const MAX_JOBS: usize = 1000;
/// Maximum number of arguments for a configuration.
pub(crate) const MAX_ORIGIN_ARGUMENTS: usize = 200;
/// Maximum number of nodes named in one request.
pub(crate) const MAX_NODES: usize = 1000;
/// Maximum length of a node label's key or value.
pub(crate) const MAX_LABEL: usize = 253;
/// Maximum number of labels set or removed in one request.
pub(crate) const MAX_LABELS: usize = 128;

/// A string or list in a request is too long.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{field}` has {length} {unit}, and at most {most} are allowed")]
pub struct TooLong {
    /// The field's name in the JSON of the request.
    pub field: String,
    pub length: usize,
    /// The unit: `bytes` or `items`.
    pub unit: &'static str,
    pub most: usize,
}

pub(crate) type Checked = Result<(), TooLong>;

/// A field of a call. The declaration gives the `Limit` in brackets; types that know their own limits take `()`.
///
/// Implementations for structs name every field without `..`, so that a new field cannot be overlooked.
pub(crate) trait Bounded<Limit = ()> {
    fn check(&self, field: &str, limit: Limit) -> Checked;
}

/// The limit of a list or a map of texts.
#[derive(Clone, Copy)]
pub(crate) struct Texts {
    pub(crate) count: usize,
    /// The limit of each text.
    pub(crate) bytes: usize,
}

/// The limit of a value after it is decoded from base64.
pub(crate) struct Base64 {
    pub(crate) bytes: usize,
}

pub(crate) const LABELS: Texts = Texts { count: MAX_LABELS, bytes: MAX_LABEL };
pub(crate) const NODE_NAMES: Texts = Texts { count: MAX_NODES, bytes: MAX_LABEL };

/// Marks types that contain no text or list. They must be `Copy`, which rules out adding one later.
macro_rules! fixed_size {
    ($($type:ty),*) => {
        $(impl $crate::bounds::Bounded for $type where $type: Copy {
            fn check(&self, _: &str, (): ()) -> $crate::bounds::Checked {
                Ok(())
            }
        })*
    };
}
pub(crate) use fixed_size;

fixed_size!(bool, u32, u64, f64, NodeId, ReadVersion, UpdateVerb);

impl<Limit, T: Bounded<Limit>> Bounded<Limit> for Option<T> {
    fn check(&self, field: &str, limit: Limit) -> Checked {
        self.as_ref().map_or(Ok(()), |value| value.check(field, limit))
    }
}

impl Bounded<usize> for String {
    fn check(&self, field: &str, bytes: usize) -> Checked {
        text(field, self, bytes)
    }
}

impl Bounded<usize> for Principal {
    fn check(&self, field: &str, bytes: usize) -> Checked {
        text(field, &self.0, bytes)
    }
}

impl Bounded<usize> for Secret {
    fn check(&self, field: &str, bytes: usize) -> Checked {
        text(field, &self.0, bytes)
    }
}

impl Bounded<Base64> for Secret {
    fn check(&self, field: &str, limit: Base64) -> Checked {
        check_limit(field, self.0.trim_end_matches('=').len() * 3 / 4, "bytes", limit.bytes)
    }
}

impl<T: Bounded> Bounded<usize> for Vec<T> {
    fn check(&self, field: &str, count: usize) -> Checked {
        items(field, self.len(), count)?;
        self.iter().try_for_each(|item| item.check(field, ()))
    }
}

impl Bounded<Texts> for Vec<String> {
    fn check(&self, field: &str, limit: Texts) -> Checked {
        list(field, self.iter(), limit.count, limit.bytes)
    }
}

impl Bounded<Texts> for BTreeSet<String> {
    fn check(&self, field: &str, limit: Texts) -> Checked {
        list(field, self.iter(), limit.count, limit.bytes)
    }
}

impl<T: Bounded<usize>> Bounded<Texts> for BTreeMap<String, T> {
    fn check(&self, field: &str, limit: Texts) -> Checked {
        list(field, self.keys(), limit.count, limit.bytes)?;
        self.values().try_for_each(|value| value.check(field, limit.bytes))
    }
}

impl Bounded<usize> for Resources {
    fn check(&self, field: &str, count: usize) -> Checked {
        list(field, self.0.keys(), count, MAX_NAME)
    }
}

impl Bounded for JobName {
    fn check(&self, field: &str, (): ()) -> Checked {
        self.check(field, MAX_NAME)
    }
}

impl Bounded<usize> for JobName {
    fn check(&self, field: &str, name_bytes: usize) -> Checked {
        let JobName { owner, name } = self;
        owner.check(&format!("{field}.owner"), MAX_NAME)?;
        name.check(&format!("{field}.name"), name_bytes)
    }
}

impl Bounded for JobDocument {
    fn check(&self, _: &str, (): ()) -> Checked {
        job_document(self.json())
    }
}

/// Checks the size of a job document and of each string in it. List limits depend on the key, so
/// `model::job` checks those during validation.
pub(crate) fn job_document(document: &Value) -> Checked {
    check_limit("document", document::text_bytes(document), "bytes", MAX_DOCUMENT_BYTES)?;
    texts(&mut vec!["document"], document)
}

/// Recursively checks the strings in `value`, which is located at `path`. The JSON parser has already bounded
/// the depth.
fn texts<'a>(path: &mut Vec<&'a str>, value: &'a Value) -> Checked {
    match value {
        Value::String(_) if matches!(path[..], [.., "files", key] if CONTENT_KEYS.contains(&key)) => Ok(()),
        Value::String(held) if held.len() > MAX_ARGUMENT => text(&path.join("."), held, MAX_ARGUMENT),
        Value::Array(list) => list.iter().try_for_each(|item| texts(path, item)),
        Value::Object(table) => table.iter().try_for_each(|(key, item)| {
            if key.len() > MAX_LABEL {
                return text(&format!("a key of {}", path.join(".")), key, MAX_LABEL);
            }
            path.push(key);
            texts(path, item)?;
            path.pop();
            Ok(())
        }),
        Value::String(_) | Value::Null | Value::Bool(_) | Value::Number(_) => Ok(()),
    }
}

fn text(field: &str, text: &str, most: usize) -> Checked {
    check_limit(field, text.len(), "bytes", most)
}

/// Checks that a list has at most `count` strings of at most `bytes` each.
fn list<'a>(
    field: &str,
    mut all: impl ExactSizeIterator<Item = &'a String>,
    count: usize,
    bytes: usize,
) -> Checked {
    items(field, all.len(), count)?;
    all.try_for_each(|one| text(field, one, bytes))
}

pub(crate) fn items(field: &str, length: usize, most: usize) -> Checked {
    check_limit(field, length, "items", most)
}

pub(crate) fn check_limit(field: &str, length: usize, unit: &'static str, most: usize) -> Checked {
    match length > most {
        true => Err(TooLong { field: field.to_string(), length, unit, most }),
        false => Ok(()),
    }
}

/// Estimates the memory of a parsed JSON text, in bytes. An object or a list is allocated with capacity for
/// several entries.
pub fn parsed_bytes(json: &[u8]) -> usize {
    let mut bytes = json.len();
    let mut in_text = false;
    let mut escaped = false;
    for byte in json {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = in_text,
            b'"' => in_text = !in_text,
            _ if in_text => {}
            b'{' => bytes += 640,
            b'[' | b',' => bytes += 160,
            _ => {}
        }
    }
    bytes
}
