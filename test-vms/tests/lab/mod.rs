//! Tests of labs without agents: isolation and limits of hosts, network faults, power off, and cleanup.

mod cleanup;
mod disks;
mod distance;
mod faults;
mod fixture;
mod hosts;
mod virtual_machines;
