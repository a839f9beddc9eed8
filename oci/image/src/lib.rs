//! image

pub mod binary;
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
pub mod reference;
