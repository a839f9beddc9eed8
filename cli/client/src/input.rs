//! The files that users give to commands: configurations, Compose files and others.

pub(crate) mod compose_file;
pub(crate) mod configuration;
pub(crate) mod files;
