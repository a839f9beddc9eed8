//! State that placement does not depend on: secrets, domains, alerts and backups.

pub(crate) mod alerts;
pub(crate) mod backups;
pub(crate) mod checkers;
pub(crate) mod domains;
pub(crate) mod joint_rollback;
mod page_domain;
pub(crate) mod secrets;
