//! OCI images on the disk of one node.
//!
//! Start with [`content::Store`], which keeps verified blobs, names and unpacked layers. [`layout`] loads
//! images from archives, [`layers`] safely unpacks untrusted layers, and [`binary`] builds an image from a
//! single program.
//!
//! All calls block. This crate must not know about registries, containers, cells or tokio.

// The modules that the client uses have some functions that only the store calls.
#![cfg_attr(not(feature = "store"), allow(dead_code))]

#[cfg(feature = "store")]
pub mod accounts;
#[cfg(feature = "store")]
pub mod binary;
#[cfg(feature = "store")]
pub mod cancellation;
#[cfg(feature = "store")]
pub mod content;
pub mod digest;
#[cfg(feature = "store")]
pub mod disk;
mod documents;
#[cfg(feature = "store")]
pub mod layers;
#[cfg(feature = "store")]
pub mod layout;
#[cfg(feature = "store")]
pub mod manifest;
pub mod pack;
mod platform;
#[cfg(feature = "store")]
pub mod processor;
#[cfg(feature = "store")]
pub mod project_id;
pub mod reference;
#[cfg(feature = "store")]
mod writeback;
