//! The rules for operations on a whole stack, which take several calls. The command line and the HTTP API share them.

pub mod follow;
pub mod remove;
pub mod stop;
