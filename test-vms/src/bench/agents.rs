//! The sessions of many agents with one placer: runs the example `many_agents` of the crate `agent`, which says what is real in it.

use test_vms::Result;

use crate::placement::figures;
use crate::report::{show_at_most, show_check};

const MAX_FAIL_OVER_S: f64 = 3.0;

pub(crate) fn run(count: usize) -> Result<bool> {
    let figure = figures("many_agents", &[&count.to_string()])?;
    println!(
        "  {} tasks, {} reports a second: the placer uses {:.1} % of a core, another voter {:.1} %",
        figure("tasks"),
        figure("reports_per_s"),
        figure("placer_percent"),
        figure("voter_percent"),
    );
    println!(
        "  the placer is killed: a change is accepted after {:.2} s, a new job is placed after {:.2} s,\n  \
         all nodes have a new session after {:.2} s; the new placer has used {:.2} s of CPU",
        figure("accepted_s"),
        figure("new_job_s"),
        figure("sessions_s"),
        figure("placer_cpu_s"),
    );
    println!(
        "  a tenth of the nodes is declared dead, without the brake: their {} tasks run elsewhere after {:.2} s",
        figure("replaced"),
        figure("replaced_s"),
    );
    for (name, title) in [("steady", "steady state"), ("fail_over", "fail-over"), ("loss", "loss of nodes")] {
        let (cores, elections) = (figure(&format!("{name}_cores")), figure(&format!("{name}_elections")));
        println!("  {title}: voters and nodes use {cores:.2} cores; elections: {elections}");
    }
    let check = |what: &str, name: &str, holds: &dyn Fn(f64) -> bool| {
        show_check(what, holds(figure(name)), &format!("{name}: {}", figure(name)))
    };
    Ok(check("no session ends in the steady state", "new_sessions", &|sessions| sessions == 0.0)
        & check("each voter is connected to all nodes", "connections", &|open| open >= count as f64)
        & check("the new placer offers only the new tasks", "fail_over_offers", &|offers| offers == 2.0)
        & show_at_most("until it acts on all jobs", figure("acts_s"), MAX_FAIL_OVER_S, "s"))
}
