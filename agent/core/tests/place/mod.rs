//! Tests of the placer's state machine: scripts with golden output (see README.md), and a random cell of real
//! node cores.

mod cell;
mod costs;
mod large_fail_over;
mod large_update;
mod mirrors;
mod models;
mod profiles;
mod recoveries;
mod script;
mod standby;
mod survey;
mod workers;
