//! End-to-end tests of a cell with real containers: each scenario is a module that starts with its own cell.

pub(crate) mod faults;
mod fixture;
pub(crate) mod jobs;
pub(crate) mod network;
pub(crate) mod nodes;
pub(crate) mod observe;
pub(crate) mod resources;

mod autoscaling;
mod book;
mod distant;
mod image;
mod long;
mod page;
mod programs;
mod proxy;
mod secrets;
mod sizing;
mod storage;
mod virtual_machines;
