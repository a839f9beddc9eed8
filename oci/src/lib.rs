//! Images and containers of one node. All calls block. This crate knows nothing of cells and jobs.
//!
//! Begin with [`bundle`] (the directory that describes a container) and [`shim`] (the process that runs it); for
//! images with [`content`].

// Images.
pub mod binary;
pub mod content;
pub mod digest;
pub mod disk;
pub mod layers;
pub mod layout;
pub mod manifest;
mod platform;
pub mod reference;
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
pub mod network;
mod os;
mod packet;
pub mod pidfd;
pub mod processor;
pub mod quota;
mod sealed;
pub mod seccomp;
pub mod shim;
pub mod spec;
pub mod stats;
pub mod supervisor;
