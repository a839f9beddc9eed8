//! The format of a record: *blocks*, each a zstd frame with a checksum, of JSON lines. So `zstd -dc` prints it, and files can be
//! joined. A segment is a header and its decisions.

use std::io::{self, BufRead, ErrorKind, Read};

pub use agent_core::replay::Selection;
use agent_core::{
    decision::{Decision, Inputs, Order},
    replay::Replay,
};
use placement::ledger::level::LEVEL;
use serde::{Deserialize, Serialize};
use wire::documents::replay::Replayed;

/// The newest format that this version reads. New fields do not change it.
const FORMAT: u32 = 1;
/// The most text in a block. The state of 10,000 nodes with 100,000 tasks has about 100 MB.
const MAX_TEXT_BYTES: u64 = 1 << 30;
const COMPRESSION_LEVEL: i32 = 3;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line {
    CoveyDecisions(Header),
    Decision {
        inputs: Box<Inputs>,
        orders: Vec<Order>,
    },
    /// Ends a saved file.
    End,
}

#[derive(Serialize, Deserialize)]
struct Header {
    format: u32,
    /// Of covey.
    version: String,
    /// The placer. None: this begins a file of `covey replay --save`, which must have an `End`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    node: Option<String>,
}

/// Why a file cannot be read to its end.
#[derive(Debug, thiserror::Error)]
pub enum Damage {
    #[error("it is not a record of decisions")]
    Foreign,
    #[error("it is cut short")]
    CutShort,
    #[error("it was changed, or is damaged ({0})")]
    Changed(String),
    #[error("it has the newer format of covey {}", .0.escape_debug())]
    Newer(String),
    #[error("it cannot be read: {0}")]
    Io(io::Error),
}

fn block(lines: impl IntoIterator<Item = Line>) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    for line in lines {
        serde_json::to_writer(&mut text, &line)?;
        text.push(b'\n');
    }
    if text.len() as u64 > MAX_TEXT_BYTES {
        return Err(io::Error::new(ErrorKind::FileTooLarge, "the state of the cell is too large"));
    }
    let mut compressor = zstd::bulk::Compressor::new(COMPRESSION_LEVEL)?;
    compressor.include_checksum(true)?;
    compressor.compress(&text)
}

/// The first block of a segment of `node`; without one, of a saved file.
///
/// # Errors
/// There is no memory for the compression.
pub fn header(node: Option<&str>) -> io::Result<Vec<u8>> {
    let version = env!("CARGO_PKG_VERSION").into();
    block([Line::CoveyDecisions(Header { format: FORMAT, version, node: node.map(String::from) })])
}

/// The last block of a saved file.
///
/// # Errors
/// As for [`header`].
pub fn end() -> io::Result<Vec<u8>> {
    block([Line::End])
}

pub(super) fn decisions(all: Vec<Decision>) -> io::Result<Vec<u8>> {
    block(
        all.into_iter()
            .map(|one| Line::Decision { orders: one.outcome.orders(), inputs: Box::new(one.inputs) }),
    )
}

/// Reads one block, and checks it.
fn next_block(input: &mut impl BufRead, text: &mut impl io::Write) -> io::Result<()> {
    let decoder = zstd::Decoder::with_buffer(input)?.single_frame();
    match io::copy(&mut decoder.take(MAX_TEXT_BYTES + 1), text)? {
        ..=MAX_TEXT_BYTES => Ok(()),
        _ => Err(io::Error::other("a block is too large")),
    }
}

/// How many bytes of a segment are whole blocks. A power loss may have damaged its end.
pub(crate) fn intact_bytes(segment: &[u8]) -> usize {
    let (mut rest, mut intact) = (segment, 0);
    while !rest.is_empty() && next_block(&mut rest, &mut io::sink()).is_ok() {
        intact = segment.len() - rest.len();
    }
    intact
}

/// Plans the selected decisions of a file again, up to its end or to the first damage.
pub fn replay(mut input: impl BufRead, selection: Selection) -> (Replayed, Option<Damage>) {
    let mut reader = Reader { replay: Replay::new(selection), version: None, needs_end: false };
    let damage = reader.read(&mut input).err();
    (Replayed { damage: damage.as_ref().map(ToString::to_string), ..reader.replay.finish() }, damage)
}

struct Reader {
    replay: Replay,
    /// Of the last header.
    version: Option<String>,
    needs_end: bool,
}

impl Reader {
    fn read(&mut self, input: &mut impl BufRead) -> Result<(), Damage> {
        let mut text = Vec::new();
        while !input.fill_buf().map_err(Damage::Io)?.is_empty() {
            text.clear();
            next_block(input, &mut text).map_err(|error| match error.kind() {
                _ if error.raw_os_error().is_some() => Damage::Io(error),
                _ if self.version.is_none() => Damage::Foreign,
                ErrorKind::UnexpectedEof => Damage::CutShort,
                _ => Damage::Changed(error.to_string()),
            })?;
            text.split_inclusive(|byte| *byte == b'\n').try_for_each(|line| self.line(line))?;
        }
        match self.version {
            None => Err(Damage::Foreign),
            Some(_) if self.needs_end => Err(Damage::CutShort),
            Some(_) => Ok(()),
        }
    }

    fn line(&mut self, line: &[u8]) -> Result<(), Damage> {
        match (serde_json::from_slice(line), &self.version) {
            (Ok(Line::CoveyDecisions(Header { format, version, node })), _) => {
                if format > FORMAT {
                    return Err(Damage::Newer(version));
                }
                self.needs_end |= node.is_none();
                self.replay.begin_segment(node.unwrap_or_default(), version.clone());
                self.version = Some(version);
            }
            (_, None) => return Err(Damage::Foreign),
            (Ok(Line::End), _) => self.needs_end = false,
            (Ok(Line::Decision { inputs, .. }), Some(version)) if inputs.cell.level > LEVEL => {
                return Err(Damage::Newer(version.clone()));
            }
            (Ok(Line::Decision { inputs, orders }), _) => {
                self.replay.decision(*inputs, &orders).map_err(|missing| {
                    Damage::Changed(format!("a segment lacks its decision {}", missing.number))
                })?
            }
            // The error could quote a job's environment.
            (Err(error), Some(version)) => {
                let (version, column) = (version.escape_debug(), error.column());
                return Err(Damage::Changed(format!(
                    "a line of covey {version} is unreadable at column {column}"
                )));
            }
        }
        Ok(())
    }
}
