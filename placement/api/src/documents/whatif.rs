//! The output of `covey report whatif`.

pub use placement::whatif::{More, Outcome, TaskOutcome, VolumeOutcome, VolumeRisk, WhatIf};
