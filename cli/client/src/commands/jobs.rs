//! Commands for jobs and their updates.

pub(crate) mod change;
mod copies;
pub(crate) mod goal;
pub(crate) mod once;
pub(crate) mod project;
pub(crate) mod render;
pub(crate) mod run;
pub(crate) mod schema;
pub(crate) mod set;
pub(crate) mod settle;
pub(crate) mod stack;
pub(crate) mod targets;
pub(crate) mod update;
pub(crate) mod wait;
