//! `covey simulate`: offline simulations.

mod overcommit;
mod placement;

use indicatif::{ProgressBar, ProgressStyle};

pub(super) use self::{overcommit::overcommit, placement::placement};

/// A progress bar. It is only drawn on a terminal.
fn bar(doing: &'static str, shape: &str) -> ProgressBar {
    let bar = ProgressBar::new(0).with_message(doing);
    if let Ok(style) = ProgressStyle::with_template(shape) {
        bar.set_style(style);
    }
    bar
}
