//! Keeps one tenant from taking all pseudoterminals. The kernel has a limit for each container and one for the
//! machine, but none for each user.

use std::{collections::BTreeMap, fs};

use agent_core::{event::RunId, shares::MAX_TASKS};
use host::sync::locked;
use oci::{
    bundle::terminals::{EndedTerminals, RunTerminals},
    spec::MAX_TENANT_PSEUDOTERMINALS,
};

use crate::runner::{
    Containers,
    prepare::{Failure, transient},
};

const SETTING: &str = "/proc/sys/kernel/pty/max";
/// All tasks of a tenant may have one part in this many of the machine's pseudoterminals.
const PARTS: usize = 8;
/// A tenant starts no task while the terminals of this many of their ended runs are still open.
const MAX_ENDED_RUNS: usize = 32;

/// The terminals of tenants' runs.
#[derive(Default)]
pub(super) struct Terminals {
    running: BTreeMap<RunId, RunTerminals>,
    /// `None` until the first run of a tenant.
    ended: Option<EndedTerminals>,
}

impl Containers {
    /// Starts to track the terminals of a run, unless its owner has kept too many of earlier runs.
    pub(super) fn admit_terminals(&self, run: RunId, owner: &str) -> Result<(), Failure> {
        make_room();
        let failed = |error: std::io::Error| transient(format!("cannot track the task's terminals: {error}"));
        let requested = RunTerminals::request(&self.bundle(run)).map_err(failed)?;
        let mut terminals = locked(&self.shares.terminals);
        if terminals.ended.is_none() {
            terminals.ended = Some(EndedTerminals::new().map_err(failed)?);
        }
        let kept = terminals.ended.as_mut().map_or(0, |ended| ended.count(owner));
        if kept >= MAX_ENDED_RUNS {
            self.files.journal.tenant_limit(owner, "ended tasks with open terminals", MAX_ENDED_RUNS, None);
            return Err(transient(format!(
                "the terminals of {kept} ended tasks of {owner} are still open on this node; stop the tasks that hold them"
            )));
        }
        terminals.running.insert(run, requested);
        Ok(())
    }

    /// Receives the terminals of the runs that have started since the last call.
    pub(super) fn receive_terminals(&self) {
        for (run, terminals) in &mut locked(&self.shares.terminals).running {
            if let Err(error) = terminals.receive() {
                tracing::warn!("cannot track the terminals of {run}: {error}");
            }
        }
    }

    /// Counts the terminals of a removed run for as long as anything keeps them open.
    pub(super) fn release_terminals(&self, run: RunId, owner: &str) {
        let mut terminals = locked(&self.shares.terminals);
        if let Some(released) = terminals.running.remove(&run)
            && let Some(ended) = terminals.ended.as_mut()
            && let Err(error) = ended.add(owner, released)
        {
            tracing::warn!("cannot track the terminals that {run} has left open: {error}");
        }
    }
}

/// Raises the machine's limit if it is too low for [`PARTS`] tenants. Unused pseudoterminals need no memory.
fn make_room() {
    let wanted = PARTS * MAX_TASKS * MAX_TENANT_PSEUDOTERMINALS as usize;
    let current = fs::read_to_string(SETTING).ok().and_then(|text| text.trim().parse::<usize>().ok());
    if current.is_some_and(|current| current < wanted)
        && let Err(error) = fs::write(SETTING, wanted.to_string())
    {
        tracing::warn!("one tenant can take all pseudoterminals: cannot set {SETTING} to {wanted}: {error}");
    }
}
