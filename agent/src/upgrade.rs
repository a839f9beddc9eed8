//! `covey upgrade` on a node (docs/upgrades.md). `binary` reads what a file is, `files` keeps binaries in the data directory,
//! `launch` hands over to one, `switch` changes this node's binary in its turn, and `roll` gives the turns while this node is the
//! placer. `level` follows the ledger's level.

mod binary;
pub(crate) mod files;
mod launch;
pub(crate) mod level;
pub(crate) mod roll;
pub(crate) mod switch;
pub(crate) mod transfer;

pub use self::{
    binary::{BinaryError, Inspected, inspect, level as stamped_level, version},
    launch::hand_over,
};
pub(crate) use self::{launch::execute, switch::Upgrades};
pub use agent_core::upgrade::choice::is_older;
