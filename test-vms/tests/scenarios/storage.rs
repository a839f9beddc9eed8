//! Scenarios about volumes, their mirrors and their backups.

mod backups;
mod mirrors;
mod shared_paths;
mod volume;
mod volume_moves;
