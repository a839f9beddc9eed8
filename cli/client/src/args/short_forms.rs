//! Hidden short forms of commands, such as `covey drain` for `covey node drain`. Scripts written for 1.0.0
//! use them. They are replaced before parsing, so that each command is declared once.

use std::ffi::OsString;

use api::short_forms::SHORT_FORMS;
use clap::Subcommand as _;

use super::nouns::{Job, Task};

/// The global options that are followed by a value.
const OPTIONS_WITH_VALUE: [&str; 4] = ["--socket", "--node", "--context", "-c"];

/// Expands the short forms in a command line that starts with the program's name.
pub(crate) fn expand(line: impl IntoIterator<Item = impl Into<OsString>>) -> Vec<OsString> {
    let mut line: Vec<OsString> = line.into_iter().map(Into::into).collect();
    insert_show(&mut line);
    if let Some(at) = verb_position(&line, "config") {
        line.insert(at, "compose".into());
    }
    if let Some(at) =
        verb_position(&line, "history").filter(|_| word_positions(&line).len() == 1 && !asks_for_help(&line))
    {
        line.insert(at, "stack".into());
    }
    expand_verb(&mut line);
    replace_stack_verb(&mut line);
    line
}

/// Whether the line's verb is spelled `verb`. clap does not report which alias was typed.
pub(crate) fn has_verb(line: &[OsString], verb: &str) -> bool {
    verb_position(line, verb).is_some()
}

/// Returns the position of the line's verb, if it is spelled `verb`.
pub(crate) fn verb_position(line: &[OsString], verb: &str) -> Option<usize> {
    word_positions(line).into_iter().next().filter(|at| line[*at] == verb)
}

/// Replaces a verb of `SHORT_FORMS`, even after `help`.
pub(super) fn expand_verb(line: &mut Vec<OsString>) {
    let Some(at) = word_positions(line).into_iter().find(|at| line[*at] != "help") else { return };
    if let Some((_, full)) = SHORT_FORMS.iter().find(|(short, _)| line[at] == *short) {
        line.splice(at..=at, full.split(' ').map(OsString::from));
    }
}

fn asks_for_help(line: &[OsString]) -> bool {
    line.iter().any(|arg| arg == "help" || arg == "--help" || arg == "-h")
}

/// Inserts the `show` that `covey cell`, `covey job web` and `covey task web/0` leave out.
fn insert_show(line: &mut Vec<OsString>) {
    let positions = word_positions(line);
    let words: Vec<&str> = positions.iter().map(|at| line[*at].to_str().unwrap_or_default()).collect();
    match words[..] {
        ["cell"] if !asks_for_help(line) => line.insert(positions[0] + 1, "show".into()),
        // These get a tip instead.
        [_, "help"] | ["job", "compose" | "ls" | "stack"] => {}
        ["job", name] if !Job::has_subcommand(name) => {
            // A stack of this name is not meant.
            line[positions[1]] = format!("job:{name}").into();
            line[positions[0]] = "show".into();
        }
        ["task", name] if !Task::has_subcommand(name) => line[positions[0]] = "show".into(),
        _ => {}
    }
}

/// Rewrites `covey stack rm shop` as `covey rm stack:shop`, and likewise for `stop`.
fn replace_stack_verb(line: &mut Vec<OsString>) {
    let mut positions = word_positions(line);
    positions.retain(|at| line[at - 1] != "--timeout");
    let [stack, verb, name] = positions[..] else { return };
    if line[stack] == "stack" && (line[verb] == "stop" || line[verb] == "rm") {
        let target = format!("stack:{}", line[name].to_string_lossy());
        line[name] = target.into();
        line.remove(stack);
    }
}

/// Returns the positions of the arguments that are neither options nor values of global options.
pub(super) fn word_positions(line: &[OsString]) -> Vec<usize> {
    let is_option = |at: usize| line[at].as_encoded_bytes().starts_with(b"-");
    let is_value = |at: usize| OPTIONS_WITH_VALUE.iter().any(|option| line[at - 1] == *option);
    (1..line.len()).filter(|at| !is_option(*at) && !is_value(*at)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Cli;

    #[test]
    fn short_forms_are_expanded_and_their_arguments_are_kept() {
        for (short, full) in [
            ("covey drain top --wait", "covey node drain top --wait"),
            ("covey --socket top --json nodes", "covey --socket top --json node ls"),
            ("covey help drain", "covey help node drain"),
            ("covey job --show-env web --node n1", "covey show --show-env job:web --node n1"),
            ("covey task web/0", "covey show web/0"),
            ("covey context lab", "covey cell context lab"),
            ("covey cell --json", "covey cell show --json"),
            ("covey stack rm ann/shop --volumes", "covey rm stack:ann/shop --volumes"),
            ("covey stack stop --wait --timeout 1m shop", "covey stop --wait --timeout 1m stack:shop"),
            ("covey schema", "covey job schema"),
        ] {
            assert_eq!(expand(short.split(' ')), full.split(' ').collect::<Vec<_>>());
        }
        for line in ["covey", "covey job history", "covey stack ls", "covey cell -h", "covey exec web -- top"]
        {
            assert_eq!(expand(line.split(' ')), line.split(' ').collect::<Vec<_>>());
        }
    }

    #[test]
    fn each_short_form_stands_for_a_command_and_hides_none() {
        let covey = Cli::built();
        for (short, full) in SHORT_FORMS {
            assert!(covey.find_subcommand(*short).is_none(), "{short}");
            let found = full.split(' ').try_fold(&covey, |command, word| command.find_subcommand(word));
            assert!(found.is_some(), "{full}");
        }
    }

    #[test]
    fn all_global_options_with_a_value_are_known() {
        let covey = Cli::built();
        let mut options = Vec::new();
        for arg in covey.get_arguments().filter(|arg| arg.get_action().takes_values()) {
            options.extend(arg.get_long().map(|long| format!("--{long}")));
            options.extend(arg.get_short().map(|short| format!("-{short}")));
        }
        assert_eq!(options, OPTIONS_WITH_VALUE);
    }
}
