//! The container runtime of a single node: root file systems, cgroups, logs and shims.
//!
//! Start with [`bundle`], the directory that describes a run, and [`shim`], the process that runs it.
//! [`container::ForkServer`] starts shims, and [`cgroup::Tree`] manages the node's cgroups. docs/design.md
//! explains which parts of a container libcontainer sets up.
//!
//! All calls block. This crate must not know about cells, jobs or tokio.

pub mod attach;
pub mod bundle;
pub mod cgroup;
pub mod container;
mod delete_tree;
mod packet;
pub mod shim;
pub mod spec;
pub mod storage;
pub mod supervisor;
