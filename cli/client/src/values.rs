//! Parsers for the values in arguments and configuration files.

pub(crate) mod address;
pub(crate) mod names;
pub(crate) mod times;
