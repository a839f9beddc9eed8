//! Asks for a secret's value or a password on the terminal, without showing it.

use std::{
    io::{self, Read as _},
    time::Duration,
};

use ledger::MAX_SECRET_BYTES;
use model::error::ErrorCode;
use tokio::time::timeout;

use crate::{
    commands::tasks::attach::terminal::{RawMode, keys},
    failure::Failure,
    output::write_now,
};

const CTRL_C: u8 = 0x03;
const CTRL_D: u8 = 0x04;
const BACKSPACE: u8 = 0x08;
const CTRL_U: u8 = 0x15;
const DELETE: u8 = 0x7f;
/// Input that follows Enter within this time belongs to a pasted text.
const PASTE_TIMEOUT: Duration = Duration::from_millis(100);

/// Reads one line, without its newline.
pub(super) async fn ask(prompt: &str) -> Result<Vec<u8>, Failure> {
    // In raw mode, Ctrl-C is a key instead of a signal, so the terminal is restored. Raw mode also avoids the
    // kernel's limit of 4,095 bytes for a line.
    let raw = RawMode::begin().ok_or_else(|| {
        Failure::new(ErrorCode::Io, "cannot turn off the terminal's echo", Some(super::PIPE_HINT))
    })?;
    write_now(io::stderr(), prompt.as_bytes())?;
    let value = read_line().await;
    drop(raw);
    write_now(io::stderr(), b"\n")?;
    value
}

/// Reads a password, or returns `None` without a terminal. Unlike [`ask`], this blocks and leaves no thread behind that
/// would take the input for a later prompt.
pub(crate) fn ask_password(prompt: &str) -> Result<Option<Vec<u8>>, Failure> {
    let Some(_raw) = RawMode::begin() else { return Ok(None) };
    write_now(io::stderr(), prompt.as_bytes())?;
    let mut keys = io::stdin().lock().bytes().map_while(Result::ok);
    let mut password = Vec::new();
    let result = loop {
        match keys.next() {
            Some(b'\r' | b'\n') => break Ok(Some(password)),
            Some(CTRL_C | CTRL_D) | None => {
                break Err(Failure::new(ErrorCode::Interrupted, "interrupted", None));
            }
            Some(key) => edit(&mut password, key),
        }
    };
    write_now(io::stderr(), b"\r\n")?;
    result
}

async fn read_line() -> Result<Vec<u8>, Failure> {
    let mut keys = keys();
    let mut value = Vec::new();
    loop {
        match keys.recv().await {
            Some(b'\r' | b'\n' | CTRL_D) => break,
            Some(CTRL_C) | None => {
                return Err(Failure::new(ErrorCode::Interrupted, "interrupted; nothing has changed", None));
            }
            Some(key) => edit(&mut value, key),
        }
    }
    // The rest of a pasted text must not reach the shell, which would show it and run it.
    let mut has_more_lines = false;
    while let Ok(Some(key)) = timeout(PASTE_TIMEOUT, keys.recv()).await {
        has_more_lines |= !key.is_ascii_control();
    }
    if has_more_lines {
        return Err(Failure::new(
            ErrorCode::Invalid,
            "the prompt accepts only one line",
            Some(super::PIPE_HINT),
        ));
    }
    Ok(value)
}

/// Applies a key to the value, which grows to at most one byte more than a secret may have.
fn edit(value: &mut Vec<u8>, key: u8) {
    match key {
        CTRL_U => value.clear(),
        _ if value.len() > MAX_SECRET_BYTES => {}
        BACKSPACE | DELETE => {
            // In UTF-8, all bytes of a character but the first begin with the bits 10.
            let last_character = value.iter().rposition(|byte| byte & 0xc0 != 0x80);
            value.truncate(last_character.unwrap_or(0));
        }
        _ => value.push(key),
    }
}
