//! The images that admins have pushed or built. They have names such as `admins.invalid/app:1`, apart from the names of
//! their API tokens' images, so that a token cannot choose what an admin runs.

use std::time::Duration;

use api::documents::images::ImageRemoved;
use ledger::{Ledger, Role};
use model::{
    error::Refusal,
    ids::Principal,
    image::{ADMIN_PREFIX, Pinned},
};
use oci_image::reference::Reference;
use tokio::time::timeout;

use super::{PrivateImage, prefixed_name};
use crate::Images;

/// How long a node that has a shared image waits to hear of a newer upload. A hanging node must not block submissions.
const MAX_WAIT: Duration = Duration::from_secs(1);

/// Returns the name under which an admin's upload is stored.
pub(super) fn stored_name(reference: &Reference) -> Result<Reference, Refusal> {
    prefixed_name(ADMIN_PREFIX, reference)
}

/// Whether `reader` acts as an admin's API token, and the upload's short `name` belongs to its stack, if it has one.
pub(crate) fn is_for_token(ledger: &Ledger, reader: &Principal, name: &str) -> bool {
    ledger.role(&Principal(reader.owner().into())) == Some(Role::Admin)
        && ledger.acts_as_token(reader)
        && ledger.check_stack_image(reader, name).is_ok()
}

impl Images {
    /// Returns the image that an admin has uploaded under a name, unless a shared image has got the name since.
    pub async fn admin_upload(&self, text: &str) -> Option<PrivateImage> {
        let shared = text.parse::<Reference>().ok().filter(|shared| shared.digest().is_none())?;
        let name = stored_name(&shared).ok()?;
        let found = match self.inner.store.lookup(&shared) {
            Ok(Some(_)) => timeout(MAX_WAIT, self.look_up(&name)).await.ok()?,
            _ => self.look_up(&name).await,
        };
        let (set_ms, pinned) = found.ok()?;
        let is_outdated = self.look_up(&shared).await.is_ok_and(|(shared_ms, _)| shared_ms >= set_ms);
        (!is_outdated).then_some(PrivateImage { name, pinned, set_ms })
    }

    /// Like `admin_upload`, for a `reader` who is no admin. Whoever may read a job that runs the image can deploy it again.
    pub async fn admin_upload_for(&self, reader: &Principal, text: &str) -> Option<PrivateImage> {
        let upload = self.admin_upload(text).await?;
        let is_allowed = is_for_token(&self.inner.cell.state(), reader, text)
            || self.is_in_job_of(reader, Pinned(&upload.pinned).digest());
        is_allowed.then_some(upload)
    }

    /// Removes the name that `text` means for an admin: that of an upload or a shared one, whichever is newer.
    pub async fn remove_as_admin(&self, text: &str) -> Result<ImageRemoved, Refusal> {
        match self.admin_upload(text).await {
            Some(upload) => self.remove(&upload.name.to_string()).await,
            None => self.remove(text).await,
        }
    }
}
