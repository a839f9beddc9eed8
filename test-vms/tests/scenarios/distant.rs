//! Scenarios with nodes that are far apart, behind home routers, or on slow disks. They print what they measure.
//!
//! The variable `MINUTES` sets how long a cell must stay stable, and `ROUNDS` how often an action is repeated.

mod observe;
mod paths;
mod timing;
