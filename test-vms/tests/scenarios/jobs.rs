//! Scenarios about the kinds of jobs and their updates.

pub(crate) mod allocs;
pub(crate) mod compose;
pub(crate) mod compose_keys;
pub(crate) mod controller;
pub(crate) mod finish_and_image_check;
pub(crate) mod freeze;
pub(crate) mod inside;
pub(crate) mod job_lifecycle;
pub(crate) mod strict;
pub(crate) mod system_job;
pub(crate) mod updates;
pub(crate) mod working_day;
