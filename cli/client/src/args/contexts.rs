//! The option `-c`, which `covey run` takes several times.

use std::ffi::OsString;

use clap::Parser as _;

use super::{Cli, short_forms::word_positions};

/// Whether `line` has `-c` both before and after its verb. clap then keeps only the later values in `parsed`, and a release
/// would skip its first cell.
pub(crate) fn are_split(line: &[OsString], parsed: &[String]) -> bool {
    if parsed.is_empty() {
        return false;
    }
    let Some(verb) = word_positions(line).into_iter().next() else { return false };
    let before_verb = line[..verb].iter().cloned().chain([OsString::from("version")]);
    Cli::try_parse_from(before_verb)
        .is_ok_and(|cli| !cli.global.context.is_empty() && cli.global.context != parsed)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::args::{jobs::run::words::make_explicit, short_forms::expand};

    /// Returns the contexts of a command line, or `None` if they are split.
    fn contexts(line: &str) -> Option<String> {
        let line = make_explicit(expand(line.split(' ')));
        let parsed = Cli::try_parse_from(&line).unwrap().global.context;
        (!are_split(&line, &parsed)).then(|| parsed.join(" "))
    }

    #[test]
    fn contexts_stand_before_or_after_the_verb_but_not_on_both_sides() {
        assert_eq!(contexts("covey -c top nodes").unwrap(), "top");
        assert_eq!(contexts("covey run -c b -c a web.toml").unwrap(), "b a");
        assert_eq!(contexts("covey -c b -c a run web.toml").unwrap(), "b a");
        assert_eq!(contexts("covey -c b run -c a web.toml"), None);
    }

    #[test]
    fn the_command_of_a_container_keeps_its_own_option() {
        for line in [
            "covey exec -c lab web sh -c date",
            "covey exec web -c lab -- sh -c date",
            "covey run -c lab alpine sh -c date",
            "covey -c lab run alpine -- sh -c date",
        ] {
            assert_eq!(contexts(line).unwrap(), "lab", "{line}");
        }
    }
}
