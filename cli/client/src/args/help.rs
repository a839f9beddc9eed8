//! Arranges a verb's help so that the summary comes first, then the examples, then everything else.
//!
//! A verb's examples are the first paragraph of its `after_help`. Further paragraphs, such as a sample file,
//! stay at the end.

use clap::{Command, CommandFactory as _, builder::StyledStr};

use super::Cli;

const TEMPLATE: &str = "{about}\n\n{before-help}{usage-heading} {usage}\n\n{all-args}{after-help}";

/// The texts of a verb after its summary, for `--help`, man pages and the book. Each may be empty.
pub(crate) struct Texts {
    pub(crate) examples: String,
    pub(crate) description: String,
    pub(crate) appendix: String,
}

impl Texts {
    /// Extracts the texts from `verb` as it was declared, before `examples_first` rearranges them.
    pub(crate) fn of(verb: &Command) -> Texts {
        let first_and_rest = |text: Option<&StyledStr>| {
            let text = text.map(ToString::to_string).unwrap_or_default();
            let (first, rest) = text.split_once("\n\n").unwrap_or((&text, ""));
            (first.to_owned(), rest.to_owned())
        };
        let (_summary, description) = first_and_rest(verb.get_long_about());
        let (examples, appendix) = first_and_rest(verb.get_after_help());
        Texts { examples, description, appendix }
    }
}

impl Cli {
    /// The command with the arguments and texts of all verbs.
    pub(crate) fn built() -> Command {
        let mut command = Cli::command();
        command.build();
        command
    }
}

/// Puts the examples of all verbs below `command` directly after their summaries.
pub(crate) fn examples_first(command: Command) -> Command {
    command.mut_subcommands(|verb| {
        if verb.get_name() == "help" {
            // `Command::build` gave `help` a copy of each verb without the deferred texts, so hide those
            // copies.
            return verb.mut_subcommands(|copy| copy.hide(true));
        }
        let Texts { examples, description, appendix } = Texts::of(&verb);
        let mut verb = verb.help_template(TEMPLATE).long_about(None).after_help(None);
        if !description.is_empty() {
            verb = verb.before_long_help(format!("{examples}\n\n{description}"));
        }
        if !appendix.is_empty() {
            verb = verb.after_help(appendix);
        }
        examples_first(verb.before_help(examples))
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::collections::BTreeSet;

    use super::*;

    /// `shown` is `declared` after `examples_first`.
    fn check(declared: &Command, shown: &Command, path: &str) {
        for verb in declared.get_subcommands().filter(|verb| verb.get_name() != "help") {
            let name = format!("{path} {}", verb.get_name());
            let mut shown = shown.find_subcommand(verb.get_name()).unwrap().clone().term_width(0);
            // A second argument with the name of a global one would never get a value.
            let names: BTreeSet<_> = verb.get_arguments().map(|arg| arg.get_id()).collect();
            assert_eq!(names.len(), verb.get_arguments().count(), "{name}");
            let short = shown.render_help().to_string();
            let long = shown.render_long_help().to_string();
            for help in [&short, &long] {
                let paragraphs: Vec<&str> = help.split("\n\n").collect();
                assert!(!paragraphs[0].contains('\n') && paragraphs[0].len() <= 100, "{name}: {help}");
                assert!(
                    paragraphs[1].starts_with("Example") && paragraphs[1].contains(&name),
                    "{name}: {help}"
                );
                assert_eq!(help.matches("\nExample").count(), 1, "{name}: {help}");
            }
            let texts = [verb.get_long_about(), verb.get_after_help()].into_iter().flatten();
            for line in texts.map(|text| format!("{text}\n")).collect::<String>().lines() {
                assert!(long.contains(line.trim_end_matches('.')), "{name} lacks: {line}");
            }
            check(verb, &shown, &name);
        }
    }

    #[test]
    fn the_help_of_each_verb_has_one_line_then_an_example_and_then_the_rest() {
        check(&Cli::built(), &examples_first(Cli::built()), "covey");
    }
}
