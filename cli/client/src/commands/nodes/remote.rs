//! `covey init USER@HOST` and `covey join USER@HOST…`: set up other machines through ssh.
//!
//! The client installs covey where it is missing, and then runs the ordinary `covey init` or `covey join` there. Each
//! step is idempotent, so repeating the command finishes a setup that has failed or was interrupted.

mod facts;
mod host;
mod init;
mod join;
mod software;
mod ssh;

use std::time::Duration;

use model::error::ErrorCode;
use serde_json::Value;

pub(crate) use self::{init::init, join::join};
use crate::{commands::signals::Signals, failure::Failure, output::printable};

/// Ctrl-C also reaches ssh, which needs a moment to restore the terminal if it was asking for a passphrase.
const SSH_GRACE: Duration = Duration::from_millis(200);

/// Runs `setup` until it ends or a signal arrives. Dropping it kills its ssh process.
async fn until_interrupted<T>(setup: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let mut signals = Signals::new()?;
    let mut setup = Box::pin(setup);
    tokio::select! {
        biased;
        // All signals have the same effect.
        _ = signals.next() => {}
        result = &mut setup => return result,
    }
    tokio::time::sleep(SSH_GRACE).await;
    Err(Failure::Interrupted {
        goes_on: "the machine may still finish its current step".into(),
        hint: "repeat the command to complete the setup".into(),
    })
}

/// The ids of the tokens that a command has made for its own use.
#[derive(Default)]
struct OwnTokens(Vec<String>);

impl OwnTokens {
    fn add(&mut self, hash: &str) {
        self.0.push(format!("{hash:.16}"));
    }

    /// Revokes each token, and warns of those that may still be valid. A signal ends the wait for one token.
    async fn end(self, revoke: impl AsyncFn(String) -> Result<Value, Failure>) {
        for id in self.0 {
            if let Err(why) = until_interrupted(revoke(id.clone())).await
                && why.refusal().code != ErrorCode::NotFound
            {
                say!(
                    "covey: warning: a token of this command may still be valid: {}",
                    printable(&why.refusal().message)
                );
                say!("  hint: it expires within an hour; to revoke it now: covey cell token rm {id}");
            }
        }
    }
}
