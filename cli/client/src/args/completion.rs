//! Works out what may stand at the cursor of an unfinished command line. `commands::completion` fetches the names.

use std::{ffi::OsString, path::PathBuf};

use clap::{Arg, Command, ValueEnum};

use super::{Cli, endpoint, short_forms::expand_verb};

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum Shell {
    Bash,
    Zsh,
    Fish,
}

impl Shell {
    /// The script that makes the shell ask covey for candidates.
    pub(crate) fn script(self) -> &'static str {
        match self {
            Shell::Bash => include_str!("completion/covey.bash"),
            Shell::Zsh => include_str!("completion/covey.zsh"),
            Shell::Fish => include_str!("completion/covey.fish"),
        }
    }
}

/// A kind of name that only the cell knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Job,
    Stack,
    Task,
    Node,
}

/// What may stand at the cursor.
#[derive(Debug, Default)]
pub(crate) struct Expected {
    /// Commands, options or fixed values.
    pub(crate) words: Vec<String>,
    pub(crate) kinds: &'static [Kind],
    /// The line's `--socket`.
    pub(crate) socket: Option<PathBuf>,
    /// The line's `--node`.
    pub(crate) node: Option<String>,
    /// The line's `-c`.
    pub(crate) context: Option<String>,
}

impl Expected {
    /// `before` is the line's complete words, starting with the program's name. `prefix` is the unfinished word.
    pub(crate) fn after(before: &[OsString], prefix: &str) -> Expected {
        let mut line = before.to_vec();
        expand_verb(&mut line);
        let covey = Cli::built();
        let mut command = &covey;
        let mut expected = Expected::default();
        let mut positionals = 0;
        let mut open_option: Option<&Arg> = None;
        for word in line.iter().skip(1).map(|word| word.to_str().unwrap_or_default()) {
            if let Some(option) = open_option.take() {
                expected.remember(option.get_long().unwrap_or_default(), word);
            } else if word == "--" {
                return expected;
            } else if let Some((long, value)) = word.strip_prefix("--").and_then(|rest| rest.split_once('='))
            {
                expected.remember(long, value);
            } else if word.starts_with('-') {
                open_option = option_with_value(command, word);
            } else if let Some(verb) = command.find_subcommand(word) {
                command = verb;
            } else {
                positionals += 1;
            }
        }
        if let Some(option) = open_option {
            expected.accept(option, command);
        } else if prefix.starts_with('-') {
            let options = command.get_arguments().filter(|arg| !arg.is_hide_set()).filter_map(Arg::get_long);
            expected.words = options.map(|long| format!("--{long}")).collect();
        } else if let Some(arg) = positional(command, positionals) {
            expected.accept(arg, command);
        } else if positionals == 0 {
            let verbs = command.get_subcommands().filter(|verb| !verb.is_hide_set());
            expected.words = verbs.map(|verb| verb.get_name().to_owned()).collect();
        }
        expected
    }

    /// Records the options that say which cell to ask.
    fn remember(&mut self, long: &str, value: &str) {
        match long {
            "socket" => self.socket = Some(value.into()),
            "context" => self.context = Some(value.into()),
            "node" => self.node = endpoint(value).ok(),
            _ => {}
        }
    }

    /// Expects a value of `arg`. Its placeholder in the help says which names it takes.
    fn accept(&mut self, arg: &Arg, command: &Command) {
        // `NAME` means many things, but beside `-l` it is the target of an everyday verb.
        let is_target =
            arg.is_positional() && command.get_arguments().any(|other| other.get_id() == "selector");
        self.words = arg.get_possible_values().iter().map(|value| value.get_name().to_owned()).collect();
        let placeholder = arg.get_value_names().and_then(|names| names.first());
        self.kinds = match placeholder.map_or("", |name| name.as_str()) {
            "JOB" => &[Kind::Job],
            "JOB[/INDEX]" => &[Kind::Job, Kind::Task],
            "STACK" => &[Kind::Stack],
            "NAME" if is_target => &[Kind::Job, Kind::Stack, Kind::Task],
            name if name.starts_with("JOB/INDEX") => &[Kind::Task],
            name if name.starts_with("NODE") => &[Kind::Node],
            _ => &[],
        };
    }
}

/// Returns the option in `word` whose value is the next word. Short options may be combined, as in `-fn`.
fn option_with_value<'c>(command: &'c Command, word: &str) -> Option<&'c Arg> {
    let options = || command.get_arguments().filter(|arg| arg.get_action().takes_values());
    if let Some(long) = word.strip_prefix("--") {
        return options().find(|arg| arg.get_long() == Some(long));
    }
    let mut letters = word.chars();
    let option = letters.find_map(|letter| options().find(|arg| arg.get_short() == Some(letter)))?;
    letters.next().is_none().then_some(option)
}

/// Returns the positional argument that follows `given` values.
fn positional(command: &Command, given: usize) -> Option<&Arg> {
    let is_repeated = |arg: &Arg| arg.get_num_args().is_some_and(|range| range.max_values() > 1);
    let mut args = command.get_positionals().enumerate();
    args.find(|(index, arg)| *index == given || is_repeated(arg)).map(|(_, arg)| arg)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(line: &str, prefix: &str) -> Expected {
        let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        Expected::after(&words, prefix)
    }

    #[test]
    fn commands_options_and_fixed_values_are_completed() {
        let verbs = after("covey", "").words;
        assert!(Cli::built().get_subcommands().all(|verb| verbs.contains(&verb.get_name().to_owned())));
        assert!(after("covey --json node", "").words.contains(&"drain".to_owned()));
        assert!(after("covey logs web", "--f").words.contains(&"--follow".to_owned()));
        assert_eq!(after("covey completion", "").words, ["bash", "zsh", "fish"]);
    }

    #[test]
    fn each_argument_expects_its_kind_of_name() {
        for verb in "ps show inspect logs exec why set scale restart rollback start stop rm wait".split(' ') {
            assert!(after(&format!("covey {verb}"), "").kinds.contains(&Kind::Job), "{verb}");
        }
        assert!(after("covey logs -fn 5 web", "").kinds.contains(&Kind::Stack));
        assert_eq!(after("covey drain --deadline 5m", "").kinds, [Kind::Node]);
        assert_eq!(after("covey volume move", "").kinds, [Kind::Task]);
        assert_eq!(after("covey volume move db/0", "").kinds, [Kind::Node]);
        for line in ["covey run", "covey logs --tail", "covey exec web --", "covey drain n1"] {
            assert!(after(line, "").kinds.is_empty(), "{line}");
        }
    }

    #[test]
    fn names_come_from_the_cell_that_the_line_names() {
        let expected = after("covey --socket=/tmp/s logs --node n1", "");
        assert_eq!(expected.socket, Some(PathBuf::from("/tmp/s")));
        assert_eq!(expected.node.as_deref(), Some("n1:7411"));
    }
}
