//! The arguments of `covey freeze`.

use clap::Args;

use crate::times::DurationArg;

/// Stop all that the placer does by itself
///
/// Until `covey thaw`, updates and schedules wait, no task is preempted or rebalanced, and the tasks of a lost node are not replaced.
/// Nodes still restart tasks in place, and evict when memory runs out.
///
/// Commands that are given during the freeze take effect: run, set, scale, restart, trigger, drain, stop and the others. `covey restart
/// JOB/INDEX` replaces one lost task, `covey resume JOB` lets one update go on. `covey why` shows what waits.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  covey freeze\n  covey freeze --for 2h")]
pub(crate) struct Freeze {
    /// End the freeze after this time [default: never]
    #[arg(long = "for", value_name = "DURATION")]
    pub(crate) length: Option<DurationArg>,
}
