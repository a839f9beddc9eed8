//! Output of the commands for users, rights and secrets.

pub(crate) mod audit;
pub(crate) mod context;
pub(crate) mod quota;
pub(crate) mod secrets;
pub(crate) mod user;
