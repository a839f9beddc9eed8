//! The names of a user's own images are hidden like that user's jobs, because such an image can hold source
//! code or the files that a Compose file mounts.

use agent_member::journal::Journal;
use model::image::{ADMIN_PREFIX, folder};
use oci_image::reference::Reference;

/// Returns the user in a name such as `ann.user.invalid/app:1`, or `None` for a name that all users share.
pub fn user_of(name: &str) -> Option<String> {
    // A prefix such as `docker.io/` must not disguise the name.
    name.to_ascii_lowercase()
        .split('/')
        .find_map(|part| part.strip_suffix(".user.invalid"))
        .map(str::to_owned)
}

/// Whether only some users may use a name: it is a user's own, or stands for an admin's upload or a `file://` program.
pub fn is_private(name: &str) -> bool {
    user_of(name).is_some()
        || folder::upload_name(name).is_some()
        || name.to_ascii_lowercase().contains(ADMIN_PREFIX)
        || name.parse::<Reference>().is_ok_and(|reference| reference.is_built_here())
}

/// Adds an event about an image on this node. If `text` names a private image, its user or else root owns the event.
pub fn record(journal: &Journal, kind: &str, text: String) {
    let owner = text.split_whitespace().find_map(user_of);
    let owner = owner.or_else(|| text.split_whitespace().any(is_private).then(|| ledger::ROOT.to_owned()));
    journal.node_for(owner, kind, text);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_private_name_has_its_user_however_it_is_written() {
        for prefix in ["ann.user.invalid", "docker.io/ann.user.invalid", "ANN.User.invalid/eve.user.invalid"]
        {
            assert_eq!(user_of(&format!("{prefix}/app:1")).as_deref(), Some("ann"), "{prefix}");
        }
        assert_eq!(user_of("ghcr.io/ann/app:1"), None);
    }

    #[test]
    fn whatever_is_uploaded_or_built_has_a_private_name() {
        for name in ["admins.invalid/app:1", "files.invalid/wiki-app/conf:latest", "file/server:0123456789ab"]
        {
            assert!(is_private(name), "{name}");
        }
        assert!(!is_private("app:1") && !is_private("ghcr.io/file/app:1"));
    }
}
