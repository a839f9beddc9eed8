//! The container runtime of a single node: root file systems, cgroups, logs and shims.
//!
//! Start with [`bundle`], the directory that describes a run, and [`shim`], the process that runs it.
//! [`container::ForkServer`] starts shims, and [`cgroup::Tree`] manages the node's cgroups. docs/design.md
//! explains which parts of a container libcontainer sets up.
//!
//! All calls block. This crate must not know about cells, jobs or tokio.

// Images.
pub mod rootfs;

// Containers.
pub mod bundle;
pub mod cgroup;
pub mod container;
pub mod copy;
mod delete_tree;
pub mod dial;
pub mod exec;
mod exit_status;
pub mod logs;
mod packet;
pub mod pidfd;
pub mod quota;
mod sealed;
pub mod seccomp;
pub mod shim;
pub mod sized_dir;
pub mod spec;
pub mod stats;
pub mod supervisor;
