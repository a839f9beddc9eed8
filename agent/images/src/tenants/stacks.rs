//! All stacks of an owner share their image names, so a token for one stack could change what another stack runs at
//! its next release (PROTOCOL stack-limit).

use model::{error::Refusal, ids::Principal};
use oci_image::reference::Reference;

use crate::{Images, names::user_image_name};

impl Images {
    /// Checks that no job outside the client's limit uses the name that the client is about to set. An API token
    /// also needs the rights of its owner's jobs that use the name (PROTOCOL no-escalation).
    pub fn check_jobs_using(&self, client: &Principal, text: &str) -> Result<(), Refusal> {
        let ledger = self.inner.cell.state();
        if !client.is_api_token() {
            return Ok(());
        }
        let owner = client.owner();
        let stored_name = |text: &str| user_image_name(&text.parse::<Reference>().ok()?, owner).ok();
        // An invalid name is reported later, and a bare digest sets no name.
        let Some(stored) = stored_name(text) else { return Ok(()) };
        let stored_text = stored.to_string();
        for (job, record) in ledger.jobs.iter() {
            let is_own = job.owner == owner;
            let is_same = |name: &String| {
                *name == stored_text || (is_own && stored_name(name).as_ref() == Some(&stored))
            };
            if !record.images.keys().any(is_same) {
                continue;
            }
            if !ledger.may_read_job(client, job) {
                let what = format!("the image name {text}, because the job {job} uses it");
                return Err(ledger.outside_limit(client, what).with_hint("choose another tag"));
            }
            ledger.authorize_entry(client, job)?;
        }
        Ok(())
    }
}
