//! The text of `covey --help`: all verbs, by what people want to do.

/// Fits a terminal of 80 columns and 40 lines.
pub(super) const TEXT: &str = "\
covey runs services and batch jobs in containers on a cluster of machines.

Try it
  dev                        start a cell of one node in this terminal
  run IMAGE -- CMD           run a command once, and print its output
Change jobs
  run FILE                   create or update the job that a file describes
  diff FILE, set JOB K=V     what `run` would change; change single values
  render, schema             jobs from a program (Starlark); keys of job files
  compose, stack             a Compose file as job files; its jobs as one
  stop, restart, scale, rm   of a job or task; remove a job that has ended
  pause, resume, trigger     hold an update or a schedule; start a run now
  promote, abort             pass the stage of an update; undo it
  rollback, history          earlier versions
See what runs
  jobs, job, tasks, task     list jobs and tasks; show one
  ui, endpoints, metrics     the cell in a browser; ports and metrics of tasks
  why, whatif, alert         what is wrong; what a change would do; who is told
  logs, events, sql, export  output of tasks; what has happened; its history
Work in a task; images and data
  exec, cp, port-forward     run a command, copy files, reach its ports
  image, volume, secret      load, pull, back up or set them; list, remove
Resources
  usage, top, advise         what tasks use; live; better limits
  snapshot, simulate         save or restore the cell; try policies offline
Nodes and the cell
  init, join                 make this machine a node of a new or existing cell
  nodes, doctor, recover     list nodes; find problems; replace a lost majority
  token, agent, upgrade      a join token; run an agent; a new version on all
  drain, undrain, leave      empty a node; use it again; take it away
  label, node, cell          labels; removal of gone nodes; settings
  freeze, thaw               stop automatic steps; go on
Access from other machines
  login, context             log in to a cell; select one
  grant, user, quota, audit  rights; users; what they may ask for; who did what

Options: --json  one JSON document; --node HOST:PORT  ask this node;
         --socket PATH  agent socket; --version
`covey VERB --help` describes a verb, with examples.
Exit codes: 0 success, 1 failure, 2 invalid arguments.
";

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::TEXT;
    use crate::args::Cli;

    #[test]
    fn all_verbs_are_on_one_screen() {
        assert!(TEXT.lines().count() <= 40, "{} lines", TEXT.lines().count());
        assert_eq!(TEXT.lines().find(|line| line.chars().count() > 80), None);
        let listed: Vec<&str> = TEXT
            .lines()
            .filter_map(|line| line.strip_prefix("  ")?.split("  ").next())
            .flat_map(|verbs| verbs.split(", "))
            .filter_map(|verb| verb.split(' ').next())
            .collect();
        for verb in Cli::command().get_subcommands().filter(|verb| !verb.is_hide_set()) {
            assert!(listed.contains(&verb.get_name()), "{} is missing", verb.get_name());
        }
    }
}
