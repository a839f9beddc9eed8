//! The credential of one run: a random secret that only this node knows, and that is replaced before it
//! expires (PROTOCOL task-credential).

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    sync::Mutex,
};

use host::sync::locked;
use model::error::{ErrorCode, Refusal};
use ring::rand::{SecureRandom as _, SystemRandom};
use sys::os::Context as _;

/// The valid credentials of a run. Times are in milliseconds since boot, so they remain valid for the next
/// agent.
pub struct Credential {
    file: PathBuf,
    lifetime_ms: u64,
    /// The current credential and the previous one, each in the form `SECRET.EXPIRY`.
    texts: Mutex<[String; 2]>,
}

fn expiry_ms(text: &str) -> u64 {
    text.split_once('.').and_then(|(_, expiry)| expiry.parse().ok()).unwrap_or(0)
}

impl Credential {
    /// Loads the credential that an earlier agent wrote, if any. It can be trusted because only root can
    /// write to the directory of `file`.
    pub(super) fn open(file: PathBuf, lifetime_ms: u64) -> Credential {
        let texts = Mutex::new([fs::read_to_string(&file).unwrap_or_default(), String::new()]);
        Credential { file, lifetime_ms, texts }
    }

    /// Replaces the file if half of the lifetime has passed. Returns the milliseconds until that is due again.
    ///
    /// # Errors
    /// The file cannot be written. The earlier credential stays valid until it expires.
    pub fn renew(&self, now_ms: u64) -> io::Result<u64> {
        let mut texts = locked(&self.texts);
        let due_ms = expiry_ms(&texts[0]).saturating_sub(self.lifetime_ms / 2);
        if now_ms < due_ms {
            return Ok(due_ms - now_ms);
        }
        let mut secret = [0; 32];
        SystemRandom::new().fill(&mut secret).map_err(|_| io::Error::other("no random numbers"))?;
        let text = format!("{}.{}", api::hex(&secret), now_ms + self.lifetime_ms);
        replace(&self.file, &text).context(self.file.display())?;
        texts.swap(0, 1);
        texts[0] = text;
        Ok(self.lifetime_ms / 2)
    }

    /// Checks a credential that the task has presented.
    ///
    /// # Errors
    /// Returns `unauthenticated` if it does not belong to this run or has expired.
    pub fn check(&self, given: &str, now_ms: u64) -> Result<(), Refusal> {
        let texts = locked(&self.texts);
        if texts.iter().any(|text| text == given && now_ms < expiry_ms(text)) {
            return Ok(());
        }
        let message = "the request has no credential of this task, or one that has expired";
        let hint = "read the file $COVEY_CREDENTIAL for each request, and send `Authorization: Bearer TEXT`";
        Err(Refusal::new(ErrorCode::Unauthenticated, message, Some(hint)))
    }
}

/// Replaces the file atomically, and makes it readable by every user in the task.
fn replace(file: &Path, text: &str) -> io::Result<()> {
    let new = file.with_extension("new");
    fs::write(&new, text)?;
    fs::set_permissions(&new, Permissions::from_mode(0o644))?;
    fs::rename(new, file)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_credential_is_replaced_at_half_of_its_life_and_ends_on_time_also_for_the_next_agent() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("credential");
        let read = || fs::read_to_string(&file).unwrap();
        let open = || Credential::open(file.clone(), 600);
        let credential = open();
        assert!(credential.check("", 0).is_err());
        assert_eq!(credential.renew(1_000).unwrap(), 300);
        let first = read();
        assert_eq!((credential.renew(1_299).unwrap(), read()), (1, first.clone()));
        credential.renew(1_300).unwrap();
        let second = read();
        assert_ne!(first, second);
        let at = |now_ms| [&first, &second].map(|text| credential.check(text, now_ms).is_ok());
        assert_eq!([at(1_599), at(1_600), at(1_900)], [[true, true], [false, true], [false, false]]);
        assert!(credential.check(&first.replace(".1600", ".9999"), 1_700).is_err());
        assert!(open().check(&second, 1_899).is_ok() && open().check(&second, 1_900).is_err());
    }
}
