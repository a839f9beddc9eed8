//! Ids for server-sent events. An id encodes the full stream position, so any node can resume from it.

use std::{collections::BTreeMap, time::UNIX_EPOCH};

use api::{
    Call, LogPosition, Reply,
    calls::{self, AccessCall, ObserveCall, TasksCall},
    observe::audit::MAX_ENTRIES,
};
use model::error::Refusal;
use serde_json::Value;

use crate::error::invalid;

/// A stream resumes this long before its newest record, because clocks differ and records from other nodes
/// arrive late.
const OVERLAP_MS: u64 = 60_000;
/// The maximum number of nodes in an id. If more nodes have written records, the overlap is shortened.
const MAX_NODES: usize = 32;

pub(crate) enum Cursor {
    /// `RUN,STDOUT,STDERR`
    Log(LogPosition),
    /// Events and audit entries: `SINCE_MS,NODE:SEQ:MS_AFTER_SINCE,…`
    Records { at_start: Seen, now: Seen },
    /// The stream begins with the whole state, so it needs no position.
    State,
}

#[derive(Clone, Default)]
pub(crate) struct Seen {
    since_ms: Option<u64>,
    /// The last `seq` and the latest time seen from each node.
    nodes: BTreeMap<String, (u64, u64)>,
}

impl Cursor {
    /// Adjusts `call` to resume after the event with the given id.
    pub(crate) fn resume(call: &mut Call, id: Option<&str>) -> Result<Cursor, Refusal> {
        let wrong = || invalid("the id to resume from does not belong to this stream");
        let since_ms = match call {
            Call::Tasks(TasksCall::Logs(calls::Logs { from, .. })) => {
                *from = id.map(|id| log_position(id).ok_or_else(wrong)).transpose()?;
                return Ok(Cursor::Log(from.clone().unwrap_or_default()));
            }
            Call::Observe(ObserveCall::ListEvents(calls::ListEvents { filter: events })) => {
                events.last = events.last.filter(|_| id.is_none());
                &mut events.since_ms
            }
            Call::Access(AccessCall::ReadAudit(calls::ReadAudit { filter, .. })) => {
                filter.limit = id.map_or(filter.limit, |_| MAX_ENTRIES);
                &mut filter.since_ms
            }
            _ => return Ok(Cursor::State),
        };
        let seen = id.map(|id| Seen::parse(id).ok_or_else(wrong)).transpose()?.unwrap_or_default();
        *since_ms = seen.since_ms.max(*since_ms);
        Ok(Cursor::Records { at_start: seen.clone(), now: seen })
    }

    /// Advances past a reply. Returns whether the reply should be sent to the reader.
    pub(crate) fn advance(&mut self, reply: &Reply, now_ms: u64) -> bool {
        match (self, reply) {
            (Cursor::Log(position), Reply::Log { run, stream, offset, text, bytes, lost, .. }) => {
                let length = if bytes.is_empty() { text.len() } else { bytes.len() };
                *position.offset_in(run, *stream) = offset.saturating_add(length as u64);
                length > 0 || *lost > 0
            }
            (Cursor::Records { at_start, now }, Reply::Item(item)) => {
                let Some((node, seq, ms)) = record(item) else { return true };
                // A new node that reuses an old name restarts its `seq`, but its times are later.
                let is_new = at_start.nodes.get(node).is_none_or(|last| seq > last.0 || ms > last.1);
                if is_new {
                    now.add(node, seq, ms, now_ms);
                }
                is_new
            }
            (_, reply) => matches!(reply, Reply::Item(_)),
        }
    }

    pub(crate) fn id(&self) -> Option<String> {
        let id = match self {
            Cursor::Log(LogPosition { run, stdout, stderr }) => format!("{run},{stdout},{stderr}"),
            Cursor::Records { now, .. } => {
                let since_ms = now.since_ms?;
                let nodes =
                    now.nodes.iter().map(|(node, (seq, ms))| format!(",{node}:{seq}:{}", ms - since_ms));
                format!("{since_ms}{}", nodes.collect::<String>())
            }
            Cursor::State => return None,
        };
        Some(id.replace(char::is_control, ""))
    }
}

fn log_position(id: &str) -> Option<LogPosition> {
    let (run, offsets) = id.split_once(',')?;
    let (stdout, stderr) = offsets.split_once(',')?;
    Some(LogPosition { run: run.into(), stdout: stdout.parse().ok()?, stderr: stderr.parse().ok()? })
}

/// Extracts a record's node, `seq` and time.
fn record(item: &Value) -> Option<(&str, u64, u64)> {
    let time = humantime::parse_rfc3339(item["time"].as_str()?).ok()?.duration_since(UNIX_EPOCH).ok()?;
    Some((item["node"].as_str()?, item["seq"].as_u64()?, time.as_millis() as u64))
}

impl Seen {
    fn parse(id: &str) -> Option<Seen> {
        let mut parts = id.split(',');
        let since_ms: u64 = parts.next()?.parse().ok()?;
        let node = |part: &str| {
            let (node, last) = part.split_once(':')?;
            let (seq, later) = last.split_once(':')?;
            Some((node.to_owned(), (seq.parse().ok()?, since_ms.checked_add(later.parse().ok()?)?)))
        };
        Some(Seen {
            since_ms: Some(since_ms),
            nodes: parts.take(MAX_NODES).map(node).collect::<Option<_>>()?,
        })
    }

    fn add(&mut self, node: &str, seq: u64, ms: u64, now_ms: u64) {
        let last = self.nodes.entry(node.into()).or_default();
        *last = (seq, last.1.max(ms));
        // A node whose clock has jumped ahead must not hide the records of the others.
        let ms = ms.min(now_ms);
        let mut since_ms = self.since_ms.unwrap_or(ms).max(ms.saturating_sub(OVERLAP_MS));
        if self.nodes.len() > MAX_NODES {
            since_ms =
                since_ms.max(self.nodes.values().map(|last| last.1.saturating_add(1)).min().unwrap_or(0));
        }
        self.nodes.retain(|_, last| last.1 >= since_ms);
        self.since_ms = Some(since_ms);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::time::Duration;

    use serde_json::json;

    use super::*;

    /// Returns the records that a reader receives after `id`, and the last id.
    fn read<'a>(records: &[(&'a str, u64, u64)], id: Option<&str>) -> (Vec<(&'a str, u64, u64)>, String) {
        let mut call = Call::from(calls::ReadAudit { filter: Default::default(), follow: true });
        let mut cursor = Cursor::resume(&mut call, id).unwrap();
        let Call::Access(AccessCall::ReadAudit(calls::ReadAudit { filter, .. })) = call else {
            unreachable!()
        };
        let mut got = records.to_vec();
        got.retain(|&(node, seq, ms)| {
            let time = humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(ms)).to_string();
            let item = Reply::Item(json!({"node": node, "seq": seq, "time": time}));
            Some(ms) >= filter.since_ms && cursor.advance(&item, 200_000)
        });
        (got, cursor.id().unwrap())
    }

    #[test]
    fn a_stream_continues_after_any_record_although_clocks_differ_and_jump() {
        let all = [
            ("a", 1, 10),
            ("a", 2, 10),
            ("a", 3, 190_000),
            ("b", 1, 160_000),
            ("c", 1, 9_000_000),
            ("a", 4, 185_000),
            ("c", 2, 195_000),
        ];
        for cut in 1..=all.len() {
            assert_eq!(read(&all, Some(&read(&all[..cut], None).1)).0, all[cut..], "after {cut}");
        }
    }

    #[test]
    fn an_id_stays_short_in_a_large_cell() {
        let names: Vec<String> = (0..2_000).map(|number| format!("n{number}")).collect();
        let all: Vec<_> = names.iter().zip(0..).map(|(name, ms)| (name.as_str(), 1, ms)).collect();
        let (_, id) = read(&all[..1_500], None);
        assert!(id.len() < 500, "{id}");
        assert_eq!(read(&all, Some(&id)).0, all[1_500..]);
    }

    #[test]
    fn an_empty_part_of_a_log_only_moves_the_id() {
        let mut cursor = Cursor::Log(LogPosition::default());
        let (text, bytes, lost) = Default::default();
        let start = Reply::Log {
            run: "r".into(),
            stream: api::LogStream::Stderr,
            offset: 7,
            text,
            bytes,
            lost,
            time_ms: None,
            version: None,
        };
        assert!(!cursor.advance(&start, 0));
        assert_eq!(cursor.id().unwrap(), "r,0,7");
    }
}
