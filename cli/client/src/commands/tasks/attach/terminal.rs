//! The terminal in which the command runs.

use std::{
    io::{self, Read as _},
    thread,
};

use gossip::parts::TerminalSize;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

pub(crate) use crate::os::RawMode;
use crate::os::terminal_size;

/// Used if there is no terminal, or if it reports no size.
const DEFAULT_SIZE: TerminalSize = TerminalSize { rows: 24, columns: 80 };

pub(crate) fn size() -> TerminalSize {
    let sizes = [terminal_size(&io::stdin()), terminal_size(&io::stdout()), terminal_size(&io::stderr())];
    sizes.into_iter().flatten().find(|size| size.rows > 0 && size.columns > 0).unwrap_or(DEFAULT_SIZE)
}

/// The pressed keys. The thread that reads them runs until the process ends.
pub(crate) fn keys() -> UnboundedReceiver<u8> {
    let (sender, keys) = unbounded_channel();
    thread::spawn(move || {
        io::stdin().lock().bytes().map_while(Result::ok).try_for_each(|key| sender.send(key))
    });
    keys
}
