//! Finds the job that a route names in `auth`.
//!
//! The network policy does not restrict the proxy, so it asks only a checker that the guarded job could reach itself.

use derive_more::Display;
use model::{
    ids::JobKey,
    job::{
        Job,
        domain::{Checker, Route},
        network::Group,
    },
};

use crate::Ledger;

/// Why the proxy cannot ask a checker. The text completes a sentence that begins with the checker's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display)]
pub enum CheckerFault {
    #[display("does not exist")]
    Missing,
    #[display("is stopped")]
    Stopped,
    #[display("does not admit the route's job")]
    Closed,
    #[display("has no port named `http`")]
    NoPort,
}

impl CheckerFault {
    /// Returns what to do about the fault of the checker `key`, for a route of `route_owner`.
    pub fn hint(self, key: &JobKey, route_owner: &str) -> String {
        match self {
            CheckerFault::Missing => "run that job, or correct `auth`".to_owned(),
            CheckerFault::Stopped => format!("covey start {key}"),
            CheckerFault::Closed => {
                format!("put both jobs on one network, or add \"{route_owner}\" to the `allow` of {key}")
            }
            CheckerFault::NoPort => "name the port's number: auth = \"JOB:PORT/PATH\"".to_owned(),
        }
    }
}

impl Ledger {
    /// Returns the port at which the proxy asks the checker of a route of the job `site` of `owner`.
    ///
    /// # Errors
    /// Fails if the proxy cannot or may not ask it.
    pub fn checker_port(&self, checker: &Checker, owner: &str, site: &Job) -> Result<u16, CheckerFault> {
        let key = checker.key(owner);
        let record = self.jobs.get(&key).ok_or(CheckerFault::Missing)?;
        let job = record.job().map_err(|_| CheckerFault::Missing)?;
        let own = Group::of(&key.owner, &job.task.container);
        let client = Group::of(owner, &site.task.container);
        let is_allowed = job.allow.iter().any(|entry| entry.admits(&client));
        if !(is_allowed || own.shares_network(&client) || own.shares_stack(&client)) {
            return Err(CheckerFault::Closed);
        }
        if record.stopped {
            return Err(CheckerFault::Stopped);
        }
        checker.port.or_else(|| Route::default().port_of(&job.task)).ok_or(CheckerFault::NoPort)
    }
}
