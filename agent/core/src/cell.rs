//! Decisions about the cell itself: which nodes vote, and how the other nodes keep up with them.

pub mod allowance;
pub mod clock;
pub mod copy_sources;
pub mod placer_sources;
pub mod recovery;
pub mod rotation;
pub mod standby;
pub mod voter_speed;
pub mod voters;
pub mod worker_reports;
