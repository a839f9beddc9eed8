//! Arguments of the commands for jobs and their updates.

pub(crate) mod env;
pub(crate) mod follow;
pub(crate) mod render;
pub(crate) mod run;
pub(crate) mod select;
pub(crate) mod show;
pub(crate) mod stack;
pub(crate) mod targets;
pub(crate) mod up;
pub(crate) mod update;
pub(crate) mod wait;
pub(crate) mod wait_options;
