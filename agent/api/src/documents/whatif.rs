//! The output of `covey whatif`.

pub use placement::whatif::{More, Outcome, TaskOutcome, VolumeOutcome, VolumeRisk, WhatIf};
