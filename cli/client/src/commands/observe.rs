//! Commands for the state and history of a cell.

pub(crate) mod advise;
pub(crate) mod alerts;
pub(crate) mod events;
pub(crate) mod export;
pub(crate) mod show;
pub(crate) mod top;
pub(crate) mod ui;
pub(crate) mod whatif;
pub(crate) mod why;
