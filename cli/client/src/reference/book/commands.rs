//! Generates the command reference from the `--help` texts.

use api::short_forms::SHORT_FORMS;
use clap::{Arg, Command};

use super::{markdown, row};
use crate::args::{Cli, help::Texts};

const INTRODUCTION: &str = "\
# Commands

This page is made from the texts of `covey VERB --help`. The exit code is 0 for success, 1 for a failure and 2 for invalid arguments.
A job is `NAME` or `OWNER/NAME`, a task `JOB/INDEX`. All commands have these options:
";

const SHORT_FORMS_INTRODUCTION: &str = "
## Short forms

You can leave out `show` in `covey cell show`. `covey stack stop shop` and `covey stack rm shop` stand for
`covey stop stack:shop` and `covey rm stack:shop`.

These commands also work without their noun:

| short form | command |
|---|---|
";

pub(super) fn page() -> String {
    let root = Cli::built();
    let global =
        |arg: &Arg| root.get_arguments().any(|it| it.is_global_set() && it.get_help() == arg.get_help());
    let mut text = INTRODUCTION.to_owned() + &table(root.get_arguments().filter(|arg| global(arg)));
    text += "\n| command | |\n|---|---|\n";
    for verb in verbs(&root) {
        let about = verb.get_about().map(ToString::to_string).unwrap_or_default();
        text += &row(&[format!("[{0}](#covey-{0})", verb.get_name()), markdown(&about)]);
    }
    verbs(&root).into_iter().for_each(|verb| section(&mut text, "covey", verb, &global));
    text += SHORT_FORMS_INTRODUCTION;
    for (short, full) in SHORT_FORMS {
        text += &row(&[format!("`{short}`"), format!("[{full}](#covey-{})", full.replace(' ', "-"))]);
    }
    text
}

/// Returns the visible subcommands, in the order of `--help`.
fn verbs(of: &Command) -> Vec<&Command> {
    of.get_subcommands().filter(|it| !it.is_hide_set() && it.get_name() != "help").collect()
}

fn section(text: &mut String, parent: &str, verb: &Command, is_global: &dyn Fn(&Arg) -> bool) {
    let name = format!("{parent} {}", verb.get_name());
    *text += &format!("\n{} {name}\n", "#".repeat(name.split(' ').count()));
    let Texts { examples, description, appendix } = Texts::of(verb);
    *text += &format!("\n{}\n", markdown(&verb.get_about().unwrap().to_string()));
    let aliases: Vec<String> = verb.get_visible_aliases().map(|alias| format!("`{alias}`")).collect();
    if !aliases.is_empty() {
        *text += &format!("\nAlso: {}.\n", aliases.join(", "));
    }
    *text += &verbatim(&examples);
    for paragraph in description.split_terminator("\n\n") {
        // Line breaks within a paragraph are intentional, so preserve them.
        *text += &if paragraph.contains('\n') {
            verbatim(paragraph)
        } else {
            format!("\n{}\n", markdown(paragraph))
        };
    }
    *text += &verbatim(&verb.clone().render_usage().to_string());
    *text += &table(verb.get_arguments().filter(|arg| !is_global(arg)));
    if !appendix.is_empty() {
        *text += &verbatim(&appendix);
    }
    verbs(verb).into_iter().for_each(|below| section(text, &name, below, is_global));
}

fn verbatim(text: &str) -> String {
    format!("\n```text\n{}\n```\n", text.trim_end())
}

fn table<'a>(args: impl Iterator<Item = &'a Arg>) -> String {
    let line = |arg: &Arg| {
        let short = arg.get_short().filter(|_| arg.get_long().is_some());
        let short = short.map(|short| format!("-{short}, ")).unwrap_or_default();
        let mut help = arg.get_long_help().or(arg.get_help()).map(ToString::to_string).unwrap_or_default();
        if arg.get_action().takes_values() {
            let values: Vec<_> =
                arg.get_possible_values().iter().map(|it| it.get_name().to_owned()).collect();
            if values.len() > 1 {
                help += &format!(" [{}]", values.join(", "));
            }
            if let [default] = arg.get_default_values() {
                help += &format!(" [default: {}]", default.to_string_lossy());
            }
        }
        row(&[format!("`{short}{arg}`"), markdown(&help)])
    };
    let mut shown: Vec<&Arg> = args.filter(|arg| !arg.is_hide_set() && arg.get_id() != "help").collect();
    shown.sort_by_key(|arg| (!arg.is_positional(), arg.get_display_order()));
    let rows: String = shown.into_iter().map(line).collect();
    if rows.is_empty() { rows } else { format!("\n| argument | |\n|---|---|\n{rows}") }
}
