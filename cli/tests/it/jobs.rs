//! Tests of the commands that run and change jobs.

pub(crate) mod compose;
pub(crate) mod confinement;
pub(crate) mod failed_updates;
mod finished_services;
mod from_ci;
mod gang;
pub(crate) mod gate;
mod new_volumes;
pub(crate) mod once;
pub(crate) mod operations;
mod own_images;
mod ownership;
mod push;
mod rehearsal;
pub(crate) mod schedule;
pub(crate) mod selectors;
mod shell;
pub(crate) mod stop;
