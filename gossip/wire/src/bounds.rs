//! Maximum lengths of all texts and lists in a request. A node checks them before it handles the request.
//!
//! The patterns name every field and have no `..`: a new call or field does not compile until its limit is given here.

mod backup;
mod change;

use std::collections::BTreeMap;

use placement::{
    ids::{Principal, RequestId},
    job::{
        document::{self, CONTENT_KEYS, MAX_DOCUMENT_BYTES},
        files::MAX_SECRET_NAME,
    },
    ledger::MAX_ORIGIN_BYTES,
};
use serde_json::Value;

use super::{
    AttachCall, Call, EventsCall, JobName, LogPosition, PROTOCOL, ReadCall, Request, RunJob, Secret,
    WhatIfCall,
    audit::AuditFilter,
    recovery::RecoverCall,
    series::{SeriesCall, UsageSinceCall},
    sql::{MAX_SQL_BYTES, SqlCall},
};

/// Maximum size of a request's JSON, in bytes. It is larger than the maximum size of a job document and of a
/// Linux command line.
pub const MAX_JSON_BYTES: usize = 2 << 20;
/// Maximum memory of one parsed request, in bytes. Many small values use far more memory than their text.
pub const MAX_PARSED_BYTES: usize = 16 << 20;
/// Names of jobs, owners, nodes, ports and volumes, in bytes. They are DNS labels.
const MAX_NAME: usize = 63;
/// The longest path of Linux.
const MAX_PATH: usize = 4096;
/// The longest argument or environment variable of Linux.
const MAX_ARGUMENT: usize = (128 << 10) - 1;
/// Number of arguments of a command.
const MAX_ARGUMENTS: usize = 1 << 16;
/// Number of environment variables of a command.
const MAX_VARIABLES: usize = 1000;
/// The name of an image, as in job documents.
const MAX_IMAGE: usize = 512;
/// The URL of an ACME server.
const MAX_URL: usize = 512;
/// Certificates of authorities, as PEM.
const MAX_AUTHORITIES: usize = 16 << 10;
/// A host name and a port.
const MAX_REGISTRY: usize = 260;
/// The name of a registry's user, or `MAX_USER:GROUP`.
const MAX_USER: usize = 256;
/// Some registries issue tokens of several KiB as passwords.
const MAX_PASSWORD: usize = 16 << 10;
/// The name of a run.
const MAX_RUN: usize = 200;
/// A SHA-256 in hex.
const MAX_HASH: usize = 64;
/// The same with the name of the algorithm.
const MAX_DIGEST: usize = MAX_HASH + "sha256:".len();
/// A right, which may end in a path.
const MAX_RIGHT: usize = MAX_PATH;
/// Number of jobs in one request.
const MAX_JOBS: usize = 1000;
/// Number of arguments of a configuration.
const MAX_ORIGIN_ARGUMENTS: usize = 200;
/// Number of nodes that one request names.
const MAX_NODES: usize = 1000;
/// The key of a node's label, or its value.
const MAX_LABEL: usize = 253;
/// Number of labels set or removed in one request.
const MAX_LABELS: usize = 128;

/// A text or list of a request is too long.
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

type Checked = Result<(), TooLong>;

impl Request {
    /// Checks the length of each text and list.
    ///
    /// # Errors
    /// The first one that is too long.
    pub fn check(&self) -> Checked {
        let Request { protocol, principal, id: RequestId(id), call } = self;
        text("protocol", protocol, 2 * PROTOCOL.len())?;
        if let Some(Principal(name)) = principal {
            text("principal", name, Principal::MAX_BYTES)?;
        }
        text("id", id, RequestId::MAX_BYTES)?;
        call.check()
    }
}

impl Call {
    fn check(&self) -> Checked {
        match self {
            Call::Read(call) => call.check(),
            Call::Change(call) => call.check(),
            Call::Attach(call) => call.check(),
            Call::Backup(call) => call.check(),
            Call::Usage { by: _ }
            | Call::UsageSince(UsageSinceCall { by: _, since_ms: _ })
            | Call::SqlCatalog
            | Call::Top
            | Call::ImageLs
            | Call::SecretLs
            | Call::VolumeLs
            | Call::ImagePrune { unused_ms: _, loaded: _ }
            | Call::Doctor
            | Call::UpgradeStatus
            | Call::Rotation { wait_for: _ }
            | Call::NewHttpKey(_)
            | Call::EndHttpKeys
            | Call::Snapshot
            | Call::NodeShutdown
            | Call::Leave { deadline_ms: _ } => Ok(()),
            Call::StopHere { job, index: _ } | Call::Watch { job } => job.check(),
            Call::Advise { job, risk: _, enough_ms: _ } | Call::Endpoints { job, follow: _ } => {
                each(job, JobName::check)
            }
            Call::Audit { filter: AuditFilter { user, since_ms: _, until_ms: _, limit: _ }, follow: _ } => {
                each(user, |user| text("user", user, MAX_NAME))
            }
            Call::Metrics { job, index: _, select } => {
                job.check().and_then(|()| each(select, |select| text("select", select, MAX_URL)))
            }
            Call::Events(call) => call.check(),
            Call::Sql(SqlCall { sql, timeout_ms: _ }) | Call::Export(SqlCall { sql, timeout_ms: _ }) => {
                text("sql", sql, MAX_SQL_BYTES)
            }
            Call::Series(SeriesCall { job, node, span: _, band: _, index: _ }) => {
                each(job, JobName::check)?;
                each(node, |node| text("node", node, MAX_NAME))
            }
            Call::Logs { job, index: _, follow: _, previous: _, tail: _, from, since_ms: _ } => {
                job.check()?;
                each(from, |LogPosition { run, stdout: _, stderr: _ }| text("from.run", run, MAX_RUN))
            }
            Call::UpgradeUpload { digest, bytes: _ } => text("digest", digest, MAX_DIGEST),
            Call::ImageUpload { name, bytes: _ } => text("name", name, MAX_IMAGE),
            Call::ImageLoad { path, name } => {
                text("path", path, MAX_PATH)?;
                each(name, |name| text("name", name, MAX_IMAGE))
            }
            Call::ImageRm { reference } | Call::ImagePull { reference } | Call::ImagePorts { reference } => {
                text("reference", reference, MAX_IMAGE)
            }
            Call::ImageLogin { registry, user, password: Secret(password) } => {
                text("registry", registry, MAX_REGISTRY)?;
                text("user", user, MAX_USER)?;
                text("password", password, MAX_PASSWORD)
            }
            Call::ImageLogout { registry } => text("registry", registry, MAX_REGISTRY),
            Call::VolumeRm { job, index: _, name, on, dry_run: _ } => {
                job.check()?;
                each(name, |name| text("name", name, MAX_NAME))?;
                each(on, |node| text("on", node, MAX_NAME))
            }
            Call::Recover(RecoverCall { off, dry_run: _, new_authority: _ }) => {
                list("names", off.iter(), MAX_NODES, MAX_LABEL)
            }
            Call::Trust { address, fingerprint, secret } => {
                each(secret, |Secret(secret)| text("secret", secret, MAX_HASH))?;
                text("address", address, MAX_REGISTRY)?;
                text("fingerprint", fingerprint, MAX_HASH)
            }
            Call::NodePrune { node } => each(node, |node| text("node", node, MAX_NAME)),
        }
    }
}

impl ReadCall {
    fn check(&self) -> Checked {
        match self {
            ReadCall::Nodes
            | ReadCall::Jobs
            | ReadCall::Fit
            | ReadCall::Problems
            | ReadCall::Alerts
            | ReadCall::Summary
            | ReadCall::Cell
            | ReadCall::Principals
            | ReadCall::Quotas
            | ReadCall::Tokens => Ok(()),
            ReadCall::FindJobs(filter) => {
                each(&filter.search, |search| text("search", search, 2 * MAX_NAME + 1))
            }
            ReadCall::NodeOverview { node } => text("node", node, MAX_NAME),
            ReadCall::Job { job }
            | ReadCall::JobOverview { job, index: _ }
            | ReadCall::Task { job, index: _ }
            | ReadCall::Why { job, index: _ }
            | ReadCall::History { job } => job.check(),
            ReadCall::Tasks { job } => each(job, JobName::check),
            ReadCall::Diff { documents, owner, keep_images: _ } => job_documents(documents, owner),
            ReadCall::WhatIf(call) => call.check(),
        }
    }
}

impl RunJob {
    fn check(&self) -> Checked {
        let RunJob { document, read: _, origin } = self;
        job_document(document)?;
        each(origin, |origin| {
            over("origin", origin.text_bytes(), "bytes", MAX_ORIGIN_BYTES)?;
            items("origin", origin.arguments.len().max(origin.selectors.len()), MAX_ORIGIN_ARGUMENTS)
        })
    }
}

impl AttachCall {
    fn check(&self) -> Checked {
        match self {
            AttachCall::Exec { job, index: _, command, env, user, workdir, terminal: _ } => {
                job.check()?;
                list("command", command.iter(), MAX_ARGUMENTS, MAX_ARGUMENT)?;
                items("env", env.len(), MAX_VARIABLES)?;
                env.iter()
                    .flat_map(<[&String; 2]>::from)
                    .try_for_each(|part| text("env", part, MAX_ARGUMENT))?;
                each(user, |user| text("user", user, MAX_USER))?;
                each(workdir, |dir| text("workdir", dir, MAX_PATH))
            }
            AttachCall::Forward { job, index: _, port, check: _ } => {
                job.check()?;
                text("port", port, MAX_NAME)
            }
            AttachCall::CopyOut { job, index: _, path, previous: _ }
            | AttachCall::CopyIn { job, index: _, path, all: _ } => {
                job.check()?;
                text("path", path, MAX_PATH)
            }
        }
    }
}

impl EventsCall {
    fn check(&self) -> Checked {
        let EventsCall { job, node, about, kind, index: _, since_ms: _, until_ms: _, last: _, follow: _ } =
            self;
        each(job, JobName::check)?;
        each(node, |node| text("node", node, MAX_NAME))?;
        each(about, |node| text("about", node, MAX_NAME))?;
        each(kind, |kind| text("kind", kind, MAX_NAME))
    }
}

impl WhatIfCall {
    fn check(&self) -> Checked {
        match self {
            WhatIfCall::Crash { nodes } | WhatIfCall::Drain { nodes } => {
                list("nodes", nodes.iter(), MAX_NODES, 2 * MAX_LABEL + 1)
            }
            WhatIfCall::Add { count: _, like, capacity, labels } => {
                each(like, |node| text("like", node, MAX_NAME))?;
                list("capacity", capacity.0.keys(), MAX_LABELS, MAX_NAME)?;
                items("labels", labels.len(), MAX_LABELS)?;
                labels.keys().chain(labels.values()).try_for_each(|part| text("labels", part, MAX_LABEL))
            }
            WhatIfCall::Run { documents: _, owner } | WhatIfCall::MoreOf { document: _, owner } => {
                job_documents(self.documents(), owner)
            }
            WhatIfCall::More { job } | WhatIfCall::Job { job, verb: _ } => job.check(),
            WhatIfCall::Undrain { node } => text("node", node, MAX_NAME),
            WhatIfCall::Label { node, labels } => {
                text("node", node, MAX_NAME).and_then(|()| check_labels(labels))
            }
        }
    }
}

fn job_documents(documents: &[Value], owner: &Option<String>) -> Checked {
    each(owner, |owner| text("owner", owner, MAX_NAME))?;
    items("documents", documents.len(), MAX_JOBS)?;
    documents.iter().try_for_each(job_document)
}

impl JobName {
    fn check(&self) -> Checked {
        let JobName { owner, name } = self;
        each(owner, |owner| text("job.owner", owner, MAX_NAME))?;
        text("job.name", name, MAX_NAME)
    }
}

fn secret_name(JobName { owner, name }: &JobName) -> Checked {
    each(owner, |owner| text("secret.owner", owner, MAX_NAME))?;
    text("secret.name", name, MAX_SECRET_NAME)
}

fn check_labels(labels: &BTreeMap<String, Option<String>>) -> Checked {
    items("labels", labels.len(), MAX_LABELS)?;
    labels.iter().try_for_each(|(key, value)| {
        text("labels", key, MAX_LABEL)?;
        each(value, |value| text("labels", value, MAX_LABEL))
    })
}

/// Checks the size of a job's document and of each text in it. Limits for lists depend on the key; `placement::job`
/// checks them together with the rest.
fn job_document(document: &Value) -> Checked {
    over("document", document::text_bytes(document), "bytes", MAX_DOCUMENT_BYTES)?;
    texts(&mut vec!["document"], document)
}

/// The JSON parser has limited the depth. `path`: the keys that lead to the value.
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

fn each<T>(value: &Option<T>, check: impl FnOnce(&T) -> Checked) -> Checked {
    value.as_ref().map_or(Ok(()), check)
}

fn text(field: &str, text: &str, most: usize) -> Checked {
    over(field, text.len(), "bytes", most)
}

/// A list of at most `count` texts, each of at most `bytes`.
fn list<'a>(
    field: &str,
    mut all: impl ExactSizeIterator<Item = &'a String>,
    count: usize,
    bytes: usize,
) -> Checked {
    items(field, all.len(), count)?;
    all.try_for_each(|one| text(field, one, bytes))
}

fn items(field: &str, length: usize, most: usize) -> Checked {
    over(field, length, "items", most)
}

fn over(field: &str, length: usize, unit: &'static str, most: usize) -> Checked {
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
