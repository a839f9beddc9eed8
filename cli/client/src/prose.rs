//! Makes sentences easy to read: wraps them at words, and turns their timestamps into relative times.

mod times;
mod wrap;

use std::os::fd::AsRawFd;

pub(crate) use self::{
    times::{relative_times, rough_time},
    wrap::wrap_line,
};

/// Returns the number of columns of `stream`, or `None` if it is not a terminal or reports no size.
pub(crate) fn terminal_width(stream: &impl AsRawFd) -> Option<usize> {
    let mut size = libc::winsize { ws_row: 0, ws_col: 0, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: `TIOCGWINSZ` writes exactly one `winsize`, and `size` is one.
    let result = unsafe { libc::ioctl(stream.as_raw_fd(), libc::TIOCGWINSZ, &raw mut size) };
    (result == 0 && size.ws_col > 0).then_some(usize::from(size.ws_col))
}

/// Wraps the sentences in `text` if `stream` is a terminal. Pipes get whole lines, which `grep` can match.
pub(crate) fn fitted_to(stream: &impl AsRawFd, text: &str) -> String {
    match terminal_width(stream) {
        Some(width) => wrap::wrap_text(text, width),
        None => text.to_owned(),
    }
}
