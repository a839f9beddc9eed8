//! The options with which a change waits for its effect.

use clap::{Arg, ArgAction, ArgMatches, Args, value_parser};

use crate::args::values::times::DurationArg;

// No doc comment: clap would show it in place of the command's description.
#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct WaitOptions {
    /// Wait until the change has taken effect, and show its progress
    #[arg(long)]
    pub(crate) wait: bool,
    /// Maximum time to wait, for example 30s or 2m [default: no limit]
    #[arg(long, value_name = "DURATION", requires = "wait")]
    pub(crate) timeout: Option<DurationArg>,
}

/// The id of the `--wait` of [`effect_options`].
pub(crate) const WAIT_FOR_EFFECT: &str = "wait_for_effect";
const EFFECT_TIMEOUT: &str = "effect_timeout";
/// Help lists a command's own options before the [`effect_options`].
const AFTER_OWN_OPTIONS: usize = 100;

/// `--wait` and `--timeout` for a command that leaves the waiting to `commands::effect`.
pub(crate) fn effect_options() -> [Arg; 2] {
    let wait = Arg::new(WAIT_FOR_EFFECT)
        .long("wait")
        .action(ArgAction::SetTrue)
        .help("Wait until the change has taken effect");
    let timeout = Arg::new(EFFECT_TIMEOUT)
        .long("timeout")
        .value_name("DURATION")
        .value_parser(value_parser!(DurationArg))
        .requires(WAIT_FOR_EFFECT)
        .help("Maximum time for the whole command, for example 30s or 2m [default: no limit]");
    [wait.display_order(AFTER_OWN_OPTIONS), timeout.display_order(AFTER_OWN_OPTIONS + 1)]
}

impl WaitOptions {
    /// Reads the [`effect_options`] of the innermost subcommand, if it has them.
    pub(crate) fn for_effect(matches: &ArgMatches) -> WaitOptions {
        if let Some((_, inner)) = matches.subcommand() {
            return WaitOptions::for_effect(inner);
        }
        WaitOptions {
            wait: matches!(matches.try_get_one::<bool>(WAIT_FOR_EFFECT), Ok(Some(true))),
            timeout: matches.try_get_one::<DurationArg>(EFFECT_TIMEOUT).ok().flatten().copied(),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Command;

    use crate::args::Cli;

    /// Commands that change nothing in the cell, run in the foreground, or set up this machine.
    const WITHOUT_WAIT: &str =
        "help ls show ps logs exec why diff wait ui dev init join login version completion
        history endpoints render schema port-forward metrics agent doctor context backups files
        capacity events top usage whatif audit sql export ca verify source shell follow-loop";

    fn check(parent: &Command) {
        for command in parent.get_subcommands() {
            let name = command.get_name();
            if WITHOUT_WAIT.split_whitespace().any(|listed| listed == name) {
                continue;
            }
            let has = |option: &str| command.get_arguments().any(|arg| arg.get_long() == Some(option));
            let can_wait = has("wait") && has("timeout");
            assert!(can_wait || command.is_subcommand_required_set(), "{} {name}", parent.get_name());
            check(command);
        }
    }

    #[test]
    fn every_change_has_wait_and_timeout() {
        check(&Cli::built());
    }
}
