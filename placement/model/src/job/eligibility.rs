//! Which nodes a job may run on, judged by their labels and taints.

use std::{borrow::Cow, cmp::Ordering};

use crate::{
    image::is_same_value,
    job::{Constraint, Job, Op},
};

impl Job {
    /// Whether the job's tasks need something that workers never get: the keys of all domains, the backup
    /// store's password, mirrored volumes, or the right to act on their owner's behalf.
    pub fn needs_full_node(&self) -> bool {
        self.name == PROXY_JOB
            || self.backup.schedule.is_some()
            || self.task.container.identity.is_some()
            || self.task.container.volumes.iter().any(|volume| volume.mirrored)
    }

    /// Returns the `require` constraints, plus the one implied by [`Job::needs_full_node`].
    pub fn constraints(&self) -> impl Iterator<Item = Cow<'_, Constraint>> {
        let full_node = || Constraint { label: ROLE.into(), op: Op::Ne, values: Vec::from([WORKER.into()]) };
        self.require.iter().map(Cow::Borrowed).chain(self.needs_full_node().then(full_node).map(Cow::Owned))
    }

    /// Whether the job may run on workers at all.
    pub fn allows_workers(&self) -> bool {
        self.constraints().all(|c| c.label != ROLE || satisfies(&c, Some(WORKER)))
    }

    /// Whether a node with these labels satisfies `require`, and has only taints that the job tolerates.
    pub fn allows<'n>(&self, label: impl Fn(&str) -> Option<&'n str>) -> bool {
        self.constraints().all(|c| satisfies(&c, label(&c.label)))
            && untolerated(&self.tolerate, label(TAINT)).next().is_none()
    }
}

/// Returns the taints in a `taint` label value that `tolerate` does not cover.
pub fn untolerated<'n>(tolerate: &[String], taints: Option<&'n str>) -> impl Iterator<Item = &'n str> {
    let taints = taints.into_iter().flat_map(|all| all.split('+')).filter(|taint| !taint.is_empty());
    taints.filter(|taint| !tolerate.iter().any(|one| one == taint || one == "*"))
}

/// Whether a label with this value satisfies the constraint. Without the label only `!=` is satisfied.
pub fn satisfies(constraint: &Constraint, value: Option<&str>) -> bool {
    let Some(value) = value else { return constraint.op == Op::Ne };
    let listed = constraint.values.iter().any(|v| is_same_value(&constraint.label, v, value));
    let order = || compare(value, constraint.values.first().map_or("", String::as_str));
    match constraint.op {
        Op::Eq | Op::In => listed,
        Op::Ne => !listed,
        Op::Lt => order() == Some(Ordering::Less),
        Op::Le => order().is_some_and(Ordering::is_le),
        Op::Gt => order() == Some(Ordering::Greater),
        Op::Ge => order().is_some_and(Ordering::is_ge),
    }
}

/// The name of the proxy job that serves all domains.
pub const PROXY_JOB: &str = "covey-proxy";
/// The name of root's secret that holds the proxy's configuration.
pub const PROXY_CONFIGURATION: &str = "covey-proxy.json";

/// Compares numbers and versions by their numeric parts, so that `5.9 < 5.19 = 5.19.0 < 6.1.0-18-amd64`.
/// Returns `None` if either has no numeric part.
pub fn compare(a: &str, b: &str) -> Option<Ordering> {
    let parts = |s: &str| -> Option<Vec<u64>> {
        let digits = |p: &str| p.chars().take_while(char::is_ascii_digit).collect::<String>().parse().ok();
        let mut numbers: Vec<u64> = s.split(['.', '-', '+', '_']).map_while(digits).collect();
        if numbers.is_empty() {
            return None;
        }
        while numbers.last() == Some(&0) {
            numbers.pop();
        }
        Some(numbers)
    };
    Some(parts(a)?.cmp(&parts(b)?))
}

/// The label that the ledger gives to workers, with the value [`WORKER`]. Full nodes do not have it.
pub const ROLE: &str = "node.role";

/// The value of the `ROLE` label on workers.
pub const WORKER: &str = "worker";

/// The label that dedicates a node: `taint=db`, or `taint=db+gpu` for several taints.
pub const TAINT: &str = "taint";
