//! The messages on a stream into a task. `gossip::parts` encodes them.

use model::error::Refusal;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Maximum length of a part.
pub const MAX_PART_BYTES: usize = 64 << 10;
/// Maximum amount of input that may be in flight without a `Taken` acknowledgement.
pub const INPUT_WINDOW_BYTES: usize = 1 << 20;

/// The size of a terminal, in characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TerminalSize {
    pub rows: u16,
    pub columns: u16,
}

/// One message on a stream that is attached to a task.
#[derive(Debug, Clone, PartialEq)]
pub enum Part {
    /// Client → node: input.
    In(Vec<u8>),
    /// End of the input.
    InEnd,
    /// The client's terminal was resized.
    Resize(TerminalSize),
    /// Send this signal to the command's process group.
    Signal(u8),
    /// Node → client: output.
    Out(Vec<u8>),
    /// The command's stderr.
    Err(Vec<u8>),
    /// End of the output. Input may continue.
    OutEnd,
    /// Acknowledges this number of bytes of input.
    Taken(u32),
    /// The call has ended. `Exec`: `{code, signal}`, one of them null; a copy: `{files, bytes, skipped}`.
    End(Value),
    /// The call failed.
    Failed(Refusal),
}
