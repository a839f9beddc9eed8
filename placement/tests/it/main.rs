//! Integration tests. One program, since each further one would compile and link the whole crate again.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod allocs;
mod architectures;
mod change;
mod check_host;
mod closed_ports;
mod constraints;
mod contention;
mod cron;
mod document;
mod domains;
mod forecast;
mod formats;
mod freeze;
mod gate;
#[path = "../generated/mod.rs"]
mod generated;
#[path = "../golden/mod.rs"]
mod golden;
mod identity;
mod image_volumes;
mod kept_state;
mod ledger;
mod ledger_bounds;
mod ledger_index;
mod ledger_properties;
mod monitoring;
mod node_avoidance;
mod node_formats;
mod owners;
mod plan;
mod plan_copies;
mod plan_properties;
mod quota;
mod recovery;
mod restore;
mod rotation;
mod schedules;
mod secrets;
mod shared_map;
mod slow_nodes;
mod stacks;
mod start_first;
mod strict;
mod system;
mod updates;
mod updates_protection;
mod updates_several;
mod volume_affinity;
mod voters;
mod whatif;
mod why;
mod why_brute_force;
#[path = "../world/mod.rs"]
mod world;
