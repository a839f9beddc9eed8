//! Tests with real containers, as root: start, isolation, limits, end and cleanup.

mod block_io;
mod cycles;
mod exec;
mod failures;
mod isolation;
mod life;
mod limits;
mod log;
mod network;
mod privileges;
mod processes;
mod server;
mod volumes;
mod world;
