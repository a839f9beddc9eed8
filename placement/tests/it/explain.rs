//! Tests of forecasts, `why` and `whatif`.

mod advice;
pub(crate) mod forecast;
pub(crate) mod whatif;
pub(crate) mod why;
pub(crate) mod why_brute_force;
