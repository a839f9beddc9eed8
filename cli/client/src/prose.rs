//! Makes sentences easy to read: wraps them at words, and turns their timestamps into relative times.

mod times;
mod wrap;

use crate::os::{Stream, terminal_size};

pub(crate) use self::{
    times::{relative_times, rough_time},
    wrap::wrap_line,
};

/// Returns the number of columns of `stream`, or `None` if it is not a terminal or reports no size.
pub(crate) fn terminal_width(stream: &impl Stream) -> Option<usize> {
    terminal_size(stream).map(|size| usize::from(size.columns)).filter(|columns| *columns > 0)
}

/// Wraps the sentences in `text` if `stream` is a terminal. Pipes get whole lines, which `grep` can match.
pub(crate) fn fitted_to(stream: &impl Stream, text: &str) -> String {
    match terminal_width(stream) {
        Some(width) => wrap::wrap_text(text, width),
        None => text.to_owned(),
    }
}
