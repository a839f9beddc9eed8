//! Progress on stderr.

use indicatif::{ProgressBar, ProgressStyle};

/// A progress bar without a length. `shape` is a template of indicatif. It is only drawn on a terminal.
pub(crate) fn bar(shape: &str) -> ProgressBar {
    let bar = ProgressBar::new(0);
    if let Ok(style) = ProgressStyle::with_template(shape) {
        bar.set_style(style);
    }
    bar
}
