//! `covey secret`.

use std::{
    fs::File,
    io::{IsTerminal as _, Read as _, stdin},
    path::Path,
};

use placement::ledger::{MAX_SECRET_BYTES, Refusal};
use serde_json::Value;
use wire::{Call, ChangeCall, JobName, documents::secret::SecretChanged};

use crate::{
    args::secret::Secret,
    document,
    failure::Failure,
    names::JobDisplay,
    output::{self, Output},
    session::Session,
};

pub(super) async fn secret(args: Secret, session: &Session, out: &mut Output) -> Result<(), Failure> {
    let done = match args {
        Secret::Ls => return out.print(&session.ask(Call::SecretLs).await?, output::secrets),
        Secret::Set { secret } => serde_json::json!(set(session, secret, &read_value()?).await?),
        Secret::Rm { secret } => session.ask(Call::Change(ChangeCall::RemoveSecret { secret })).await?,
    };
    out.print(&done, output::secret_changed)
}

/// Gives a secret this value.
pub(crate) async fn set(session: &Session, secret: JobName, value: &[u8]) -> Result<SecretChanged, Failure> {
    if value.len() > MAX_SECRET_BYTES {
        let message =
            format!("the value has more than {} MiB, the most for a secret", MAX_SECRET_BYTES >> 20);
        let hint = "encrypt the data, put it into an image or a volume, and make its key the secret";
        return Err(Refusal::new("invalid", message, Some(hint)).into());
    }
    let call = ChangeCall::SetSecret { secret, value: wire::Secret::encode(value) };
    let done: Value = session.ask(Call::Change(call)).await?;
    document::read(&done)
}

/// Reads standard input, but at most one byte more than a secret may have.
fn read_value() -> Result<Vec<u8>, Failure> {
    let mut value = Vec::new();
    // A terminal would show the value.
    if !stdin().is_terminal() {
        let read = stdin().take(MAX_SECRET_BYTES as u64 + 1).read_to_end(&mut value);
        read.map_err(Failure::system("read standard input"))?;
    }
    // Most likely the command before it in a pipe has failed.
    if value.is_empty() {
        let hint = "give it a file or a pipe: covey secret set NAME < FILE";
        return Err(Refusal::new("invalid", "there is no value on standard input", Some(hint)).into());
    }
    Ok(value)
}

/// The text of a file with a password or a key.
pub(super) fn small_file(path: &Path) -> Result<String, Refusal> {
    let mut text = String::new();
    let read = File::open(path).and_then(|file| file.take(MAX_SECRET_BYTES as u64).read_to_string(&mut text));
    read.map(|_| text)
        .map_err(|why| Refusal::new("io", format_args!("cannot read {}: {why}", path.display()), None))
}

/// The password in a file, without white space around it, as restic reads one.
pub(super) fn first_line(path: &Path) -> Result<String, Refusal> {
    let line =
        small_file(path)?.lines().next().map(|line| line.trim().to_owned()).filter(|line| !line.is_empty());
    line.ok_or_else(|| {
        Refusal::new("invalid", format_args!("the first line of {} is empty", path.display()), None)
    })
}

/// What the verb does, for errors.
pub(super) fn describe(args: &Secret) -> String {
    match args {
        Secret::Ls => "list secrets".into(),
        Secret::Set { secret } => format!("set the secret {}", JobDisplay(secret)),
        Secret::Rm { secret } => format!("delete the secret {}", JobDisplay(secret)),
    }
}
