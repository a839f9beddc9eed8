//! control

pub mod domains;
pub mod rotation;
pub mod upgrades;
