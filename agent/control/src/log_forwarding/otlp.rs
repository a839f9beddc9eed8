//! The messages of OTLP for logs (pure). They are encoded as Protocol Buffers, because some receivers reject JSON.

use model::ids::{JobKey, base_name};
use serde::{Deserialize, Serialize};

/// Field numbers from opentelemetry-proto, named after their message and their field.
mod field {
    pub(super) const REQUEST_RESOURCE_LOGS: u8 = 1;
    pub(super) const RESOURCE_LOGS_RESOURCE: u8 = 1;
    pub(super) const RESOURCE_LOGS_SCOPE_LOGS: u8 = 2;
    pub(super) const RESOURCE_ATTRIBUTES: u8 = 1;
    pub(super) const SCOPE_LOGS_RECORDS: u8 = 2;
    pub(super) const RECORD_TIME: u8 = 1;
    pub(super) const RECORD_BODY: u8 = 5;
    pub(super) const RECORD_ATTRIBUTES: u8 = 6;
    pub(super) const ATTRIBUTE_KEY: u8 = 1;
    pub(super) const ATTRIBUTE_VALUE: u8 = 2;
    pub(super) const VALUE_STRING: u8 = 1;
    pub(super) const RESPONSE_PARTIAL_SUCCESS: u8 = 1;
    pub(super) const PARTIAL_SUCCESS_REJECTED: u8 = 1;
}

// The wire types of Protocol Buffers.
const VARINT: u8 = 0;
const FIXED_64: u8 = 1;
const DELIMITED: u8 = 2;

pub(super) const NANOS_PER_MS: u64 = 1_000_000;

/// The node that sends the logs.
#[derive(Debug, Clone, Default)]
pub(super) struct Sender {
    pub(super) cell: String,
    pub(super) node: String,
}

/// The task that wrote a log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Task {
    pub(super) job: JobKey,
    pub(super) index: u32,
    pub(super) version: u64,
}

/// The encoded log records of one task.
#[derive(Default)]
pub(super) struct Records(Vec<u8>);

impl Records {
    pub(super) fn push(&mut self, time_ns: u64, text: &str, attributes: &[(&str, &str)]) {
        let mut record = vec![tag(field::RECORD_TIME, FIXED_64)];
        record.extend_from_slice(&time_ns.to_le_bytes());
        put_value(&mut record, field::RECORD_BODY, text);
        for (key, value) in attributes {
            put_attribute(&mut record, field::RECORD_ATTRIBUTES, key, value);
        }
        put_bytes(&mut self.0, field::SCOPE_LOGS_RECORDS, &record);
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.len()
    }

    /// Appends the records to the body of a request. Without a task, they are attributed to covey itself.
    pub(super) fn append_to(&self, request: &mut Vec<u8>, sender: &Sender, task: Option<&Task>) {
        let mut resource = Vec::new();
        let mut label =
            |key: &str, value: &str| put_attribute(&mut resource, field::RESOURCE_ATTRIBUTES, key, value);
        label("service.name", task.map_or("covey", |task| base_name(&task.job.name)));
        label("covey.cell", &sender.cell);
        label("covey.node", &sender.node);
        if let Some(task) = task {
            label("service.namespace", &task.job.owner);
            label("covey.owner", &task.job.owner);
            label("covey.job", &task.job.name);
            label("covey.index", &task.index.to_string());
            label("covey.version", &task.version.to_string());
        }
        let mut logs = Vec::new();
        put_bytes(&mut logs, field::RESOURCE_LOGS_RESOURCE, &resource);
        put_bytes(&mut logs, field::RESOURCE_LOGS_SCOPE_LOGS, &self.0);
        put_bytes(request, field::REQUEST_RESOURCE_LOGS, &logs);
    }
}

/// The number of records that a successful response reports as rejected, if it reports any. Encoders write
/// fields in the order of their numbers, so the start of the response is enough.
pub(super) fn rejected_records(response: &[u8]) -> Option<u64> {
    let rest = response.strip_prefix(&[tag(field::RESPONSE_PARTIAL_SUCCESS, DELIMITED)])?;
    let (_length, rest) = take_varint(rest)?;
    let rest = rest.strip_prefix(&[tag(field::PARTIAL_SUCCESS_REJECTED, VARINT)])?;
    take_varint(rest).map(|(count, _)| count).filter(|count| *count > 0)
}

fn take_varint(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let last = bytes.iter().take(10).position(|byte| *byte < 0x80)?;
    let (digits, rest) = bytes.split_at(last + 1);
    Some((digits.iter().rev().fold(0u64, |value, digit| (value << 7) | u64::from(*digit & 0x7f)), rest))
}

fn tag(number: u8, wire_type: u8) -> u8 {
    (number << 3) | wire_type
}

fn put_attribute(out: &mut Vec<u8>, number: u8, key: &str, value: &str) {
    let mut attribute = Vec::new();
    put_bytes(&mut attribute, field::ATTRIBUTE_KEY, key.as_bytes());
    put_value(&mut attribute, field::ATTRIBUTE_VALUE, value);
    put_bytes(out, number, &attribute);
}

fn put_value(out: &mut Vec<u8>, number: u8, text: &str) {
    let mut value = Vec::new();
    put_bytes(&mut value, field::VALUE_STRING, text.as_bytes());
    put_bytes(out, number, &value);
}

fn put_bytes(out: &mut Vec<u8>, number: u8, bytes: &[u8]) {
    out.push(tag(number, DELIMITED));
    let mut length = bytes.len();
    while length >= 0x80 {
        out.push((length & 0x7f) as u8 | 0x80);
        length >>= 7;
    }
    out.push(length as u8);
    out.extend_from_slice(bytes);
}
