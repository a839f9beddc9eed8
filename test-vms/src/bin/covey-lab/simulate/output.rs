//! The output of the simulations: JSON documents for programs, tables and progress bars for people.

pub(super) mod experiments;
mod overcommit;
mod packing;
mod table;

use std::io::{self, ErrorKind, Write};

use indicatif::{ProgressBar, ProgressStyle};
use serde_json::Value;

pub(super) use self::{
    overcommit::{equal_risk, evictions, overcommit, scored_resource},
    packing::{Packing, packing},
};
use super::failure::Failure;

/// Standard output.
pub(super) struct Output {
    /// Whether `--json` was given.
    pub(super) json: bool,
}

impl Output {
    /// Prints the document with `--json`, otherwise the text. A closed pipe is not an error.
    pub(super) fn print_either(&self, document: &Value, text: &str) -> Result<(), Failure> {
        let shown = if self.json { document.to_string() } else { text.trim_end().to_owned() };
        match writeln!(io::stdout(), "{shown}") {
            Err(why) if why.kind() == ErrorKind::BrokenPipe => Ok(()),
            written => written.map_err(Failure::system("write the output")),
        }
    }
}

/// Returns a progress bar on stderr. It appears only on a terminal.
pub(super) fn bar(shape: &str) -> ProgressBar {
    let bar = ProgressBar::new(0);
    if let Ok(style) = ProgressStyle::with_template(shape) {
        bar.set_style(style);
    }
    bar
}
