//! What the agent needs of the machine: clocks, private files, compaction of databases, and supervision of the
//! agent's own components.

pub mod clock;
pub mod compact;
pub mod private_files;
pub mod supervision;
pub mod ticks;
