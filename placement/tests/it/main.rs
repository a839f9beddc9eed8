//! Integration tests. They share one binary, because each additional binary would compile and link the whole
//! crate again.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod explain;
mod formats;
#[path = "../generated/mod.rs"]
mod generated;
#[path = "../golden/mod.rs"]
mod golden;
mod image_volumes;
mod jobs;
mod mirrors;
mod node_formats;
mod planner;
mod shared_map;
mod state;
mod updates;
mod volume_affinity;
mod voters;
#[path = "../world/mod.rs"]
mod world;
