//! Progress on stderr.

use indicatif::{ProgressBar, ProgressStyle};

/// Creates a progress bar without a length from the indicatif template `shape`. It is drawn only on a
/// terminal.
pub(crate) fn bar(shape: &str) -> ProgressBar {
    let bar = ProgressBar::new(0);
    if let Ok(style) = ProgressStyle::with_template(shape) {
        bar.set_style(style);
    }
    bar
}
