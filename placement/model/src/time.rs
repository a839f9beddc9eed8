//! A point in time. Callers read the clocks; nothing in this crate does.

/// Monotonic time for deadlines, which also counts while the machine is suspended, and wall time for display.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Now {
    /// Milliseconds since an arbitrary time before the agent's start.
    pub mono_ms: u64,
    /// Milliseconds since 1970, UTC.
    pub wall_ms: u64,
}

impl Now {
    /// The wall time of an earlier monotonic time, in milliseconds.
    pub fn wall_at(self, mono_ms: u64) -> u64 {
        self.wall_ms.saturating_sub(self.mono_ms.saturating_sub(mono_ms))
    }
}
