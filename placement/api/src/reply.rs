//! A node's response to a client's request.

use model::{error::Refusal, ids::NodeId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// One frame of a response. A node sends any number of `Item`, `Progress` and `Log` frames, followed by
/// `End`, `Error` or `NotPlacer`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    /// A JSON document for the user.
    Item(Value),
    Progress {
        what: String,
        done: u64,
        total: u64,
    },
    Log {
        /// The run that wrote the output. Offsets are relative to the run.
        #[serde(default)]
        run: String,
        stream: LogStream,
        /// Offset of the first byte.
        offset: u64,
        text: String,
        /// The original bytes if they are not UTF-8. `text` is then only a rendering.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        bytes: Vec<u8>,
        /// Number of bytes before `offset` that were deleted because the log reached its maximum size.
        #[serde(default)]
        lost: u64,
        /// When the output was written, in milliseconds since the Unix epoch. The timestamp may be a few
        /// seconds late.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        time_ms: Option<u64>,
        /// The version of the job with which the run was started, if the node knows it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        version: Option<u64>,
    },
    End,
    Error(Refusal),
    /// Tells a forwarding node that this node is not the placer and did nothing. `placer` is the current
    /// placer, if known.
    NotPlacer {
        placer: Option<NodeId>,
    },
}

/// The output stream that a piece of a log came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LogStream {
    Stdout,
    Stderr,
}

/// A position in a task's log: the next byte of each stream of one run.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct LogPosition {
    pub run: String,
    #[serde(default)]
    pub stdout: u64,
    #[serde(default)]
    pub stderr: u64,
}

impl LogPosition {
    /// The offset of the next byte of a stream. If the position is in another run, it first moves to the start of this one.
    pub fn offset_in(&mut self, run: &str, stream: LogStream) -> &mut u64 {
        if self.run != run {
            *self = LogPosition { run: run.to_owned(), stdout: 0, stderr: 0 };
        }
        if stream == LogStream::Stdout { &mut self.stdout } else { &mut self.stderr }
    }
}
