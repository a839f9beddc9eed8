//! The root file systems of containers, and the limits on what containers write.

pub mod marks;
pub mod quota;
pub mod rootfs;
pub mod sized_dir;
