//! End-to-end tests of a cell with real containers: each scenario is a module that starts with its own cell.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod fixture;

mod agent_killed;
mod all_off_and_on;
mod allocs;
mod antagonists;
mod bad_token;
mod cell_forms;
mod cut_off;
mod disk_hangs;
mod free_task_evicted;
mod history;
mod image;
mod job_lifecycle;
mod ledger_damaged;
mod linearizable;
mod memory_shrinks;
mod names;
mod node_crashed;
mod node_leaves;
mod node_removed;
mod one_way;
mod page;
mod placer_crashed;
mod preemption;
mod private_network;
mod recovery;
mod remote_access;
mod split;
mod strict;
mod system_job;
mod updates;
mod virtual_machines;
mod volume;
mod voters_crashed;
