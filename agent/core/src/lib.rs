//! The decisions of an agent, as pure functions and state machines: events in, actions out. No I/O, no clock, no randomness, no
//! logging, so the same events give the same actions in the agent, in scripts and in the simulation.
//!
//! Begin with [`event`]: the inputs and outputs of a node. [`node`] decides for one node, [`place`] for the cell while this
//! node is the placer, [`eviction`] which tasks are evicted when memory or disk is short. [`metrics`] and [`gate`] read what tasks
//! say about themselves.
//!
//! A module uses only modules further up in this list: `text`, `metrics`, `gate`, `scraped`, `exposition`,
//! `record`, `event`, `log_retention`, `eviction`, `history`, `usage_summary`, `refusal`,
//! `services`, `standby`, `node`, `place`, `api`, `alerts`, `recovery`, `domains`, `doctor`, `tolerance`, `upgrade`, `problems`, `summary`.

pub mod alerts;
pub mod api;
pub mod cell;
pub mod copy_sources;
pub mod device;
pub mod doctor;
pub mod domains;
pub mod event;
pub mod eviction;
pub mod exposition;
pub mod gate;
pub mod history;
pub mod log_retention;
pub mod metrics;
pub mod node;
pub mod place;
pub mod problems;
pub mod record;
pub mod recovery;
mod refusal;
pub mod rotation;
pub mod scraped;
pub mod services;
pub mod slowness;
pub mod standby;
pub mod summary;
mod text;
pub mod tolerance;
pub mod upgrade;
pub mod usage_summary;
pub mod workers;
