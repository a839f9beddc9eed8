//! Turns the text of job files and Compose files into job documents, with a position for each error.
//!
//! The command line and the page's editor share this crate. [`parse_text`] reads TOML and JSON, [`stack`] checks converted
//! Compose files, and [`pasted`] reads the editor's job files. [`source`] converts the files that a cell has stored, and
//! [`changes`] finds what a deployment would undo. The crate is pure: it must not read files or the environment.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod blame;
pub mod changes;
mod error;
mod excerpt;
mod json;
mod parse;
pub mod parts;
pub mod pasted;
pub mod printable;
pub mod source;
mod spans;
pub mod stack;
pub mod toml;
pub mod words;

pub use self::{
    error::{JobFileError, MAX_SIZE},
    excerpt::Excerpt,
    parse::parse_text,
};
