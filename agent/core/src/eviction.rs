//! Eviction policy: how much memory and disk stays free for production, and which batch or free task ends when there is less.
//! Readings in, decisions out. The loops that read the machine are in the agent (`agent/node/src/eviction`).

pub mod cpu_throttle;
pub mod disk_growth;
pub mod disk_pressure;
pub mod disk_victims;
pub mod io_throttle;
pub mod log_retention;
pub mod memory_pressure;
pub mod oom_score;
pub mod prod_victims;
pub mod snapshot;
pub mod victims;
