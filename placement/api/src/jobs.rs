//! How a call names, selects and describes jobs.

pub(crate) mod document;
pub(crate) mod name;
pub mod schema;
