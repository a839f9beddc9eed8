//! node

pub mod devices;
pub mod discovery;
pub mod event_loop;
pub mod eviction;
pub mod health;
pub mod leftovers;
pub mod logs;
pub mod machine;
pub mod measure;
pub mod metrics;
pub mod network;
pub mod orphans;
pub mod recording;
pub mod retained_files;
pub mod runner;
pub mod volumes;
