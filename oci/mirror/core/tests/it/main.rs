//! Scenarios and a seeded simulation of three nodes that mirror one disk image.
#![allow(clippy::unwrap_used)]

mod disk;
mod oracle;
mod scenarios;
mod simulation;
mod world;
