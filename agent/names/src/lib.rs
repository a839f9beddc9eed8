//! DNS for the tasks of a node: `db` is the address of the job `db`, everything else is answered by the host's own
//! resolver.
//!
//! The *responder* is a process of its own ([`main()`]), because a task without DNS cannot even reach the internet by
//! name: it goes on while the agent is replaced or has failed. The agent writes what it knows into a file
//! ([`Zone::write`]), and starts the process or finds the running one ([`Responder::start`]).
//!
//! The responder takes no port 53 on the node, which others may need: packet rules lead port 53 of certain addresses to
//! its own port. Who asks is known by these addresses ([`Zone::clients`]).
//!
//! Pure: what a name means (`meaning`), the answer to a message (`answer`). The rest does the I/O.

mod answer;
mod meaning;
mod process;
mod resolv_conf;
mod responder;
mod zone;
mod zone_file;

pub use self::{
    process::{Responder, SUBCOMMAND, StartError, main},
    resolv_conf::resolv_conf,
    zone::{Alias, JobEntry, Stack, TaskEntry, Zone},
};
