//! OCI images on the disk of one node.
//!
//! Start with [`content::Store`], which keeps verified blobs, names and unpacked layers. [`layout`] loads
//! images from archives, [`layers`] safely unpacks untrusted layers, and [`binary`] builds an image from a
//! single program.
//!
//! All calls block. This crate must not know about registries, containers, cells or tokio.

pub mod accounts;
pub mod binary;
pub mod cancellation;
pub mod content;
pub mod digest;
pub mod disk;
mod documents;
pub mod layers;
pub mod layout;
pub mod manifest;
pub mod os;
mod platform;
pub mod processor;
pub mod project_id;
pub mod reference;
