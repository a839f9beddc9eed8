//! The handlers of calls, grouped like their declarations in [`api::calls`]. The modules `attach` and `backups` have their own.

mod access;
mod alerts;
mod cell;
mod explain;
mod images;
mod jobs;
mod nodes;
mod observe;
mod secrets;
mod tasks;
mod volumes;
