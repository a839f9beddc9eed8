//! Asks the user to confirm a step.

use std::io::{IsTerminal, Write, stderr, stdin};

use model::error::ErrorCode;

use crate::failure::Failure;

pub(crate) fn confirm(question: &str) -> Result<(), Failure> {
    if !stdin().is_terminal() {
        let message = "this needs a confirmation, and there is no terminal to ask on";
        return Err(Failure::new(ErrorCode::Invalid, message, Some("repeat the command with --yes")));
    }
    let mut answer = String::new();
    write!(stderr(), "{question} [y/N] ")
        .and_then(|()| stdin().read_line(&mut answer))
        .map_err(Failure::system("ask for the confirmation"))?;
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::new(ErrorCode::Interrupted, "it was not confirmed; nothing has changed", None)),
    }
}
