//! What covey needs from Linux beyond the standard library.
//!
//! [`os`] has small functions for files and system calls, [`pidfd`] refers to processes, and [`sandbox`] confines
//! them. [`helper`] starts, finds and stops the processes that outlive the agent, and [`syslog`] is their log.
//! [`pace`] slows background work while production tasks wait for the disk.
//!
//! All calls block. This crate must not depend on any other crate of covey.

pub mod helper;
pub mod os;
pub mod pace;
pub mod pidfd;
pub mod sandbox;
pub mod syslog;
