//! Tests that the reference pages in `docs` match the code, and that the book mentions only verbs and options
//! that exist. `UPDATE=1` regenerates the reference. `test-vms/book` runs the book's commands.
#![allow(clippy::unwrap_used)]

mod agent_file;
mod commands;

use std::{
    env, fs,
    path::{Path, PathBuf},
};

use api::short_forms::full_command;
use clap::{Command, Parser as _, error::ErrorKind};

use crate::args::{Cli, short_forms::expand};

fn path(file: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../..").join(file)
}

/// Escapes text as a single line of Markdown, for a table or paragraph.
fn markdown(text: &str) -> String {
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let escaped = |(n, part): (usize, &str)| match n % 2 {
        0 => part.replace('<', "\\<").replace('*', "\\*"),
        _ => part.to_owned(),
    };
    line.split('`').enumerate().map(escaped).collect::<Vec<_>>().join("`")
}

fn row(cells: &[String]) -> String {
    format!("| {} |\n", cells.iter().map(|cell| cell.replace('|', "\\|")).collect::<Vec<_>>().join(" | "))
}

#[test]
fn the_reference_is_up_to_date() {
    for (page, text) in [("docs/commands.md", commands::page()), ("docs/agent-file.md", agent_file::page())] {
        if env::var_os("UPDATE").is_some() {
            fs::write(path(page), &text).unwrap();
        }
        assert!(fs::read_to_string(path(page)).unwrap() == text, "{page}: run this test with UPDATE=1");
    }
}

/// Returns the parse error if a command quoted in prose uses an unknown verb or option. Missing arguments and
/// placeholders are allowed.
fn unknown_part(command: &str) -> Option<String> {
    let is_plain = |word: &&str| !word.contains(['|', '…', '[', '<', '>']) && *word != "VERB";
    let line = expand(command.split_whitespace().take_while(is_plain));
    if line.get(1).is_some_and(|verb| verb == "compose") {
        return crate::args::compose::translate(&line[2..]).err().map(|why| why.to_string());
    }
    let error = Cli::try_parse_from(line).err()?;
    let is_unknown = matches!(error.kind(), ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand);
    is_unknown.then(|| error.to_string().lines().next().unwrap_or_default().to_owned())
}

#[test]
fn commands_in_sentences_and_tables_exist() {
    assert!(unknown_part("covey jobs --every").is_some() && unknown_part("covey stack ps").is_some());
    let pages = fs::read_dir(path("docs")).unwrap().map(|entry| entry.unwrap().path());
    let pages = pages.filter(|page| page.extension().is_some_and(|it| it == "md"));
    let mut wrong = Vec::new();
    for page in pages.chain([path("README.md")]) {
        let text = fs::read_to_string(&page).unwrap();
        let spans = text.split("```").step_by(2).flat_map(|prose| prose.split('`').skip(1).step_by(2));
        for command in spans.filter(|span| span.starts_with("covey ")) {
            wrong.extend(unknown_part(command).map(|why| format!("{}: `{command}`: {why}", page.display())));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

// Tests that the commands in messages, on the page and in the book exist, and are spelled as in `--help`.

const SEARCHED: [&str; 8] = ["README.md", "agent", "cli", "docs", "examples", "gossip", "oci", "placement"];
/// Tests, generated files, and the code that accepts the short forms.
const SKIPPED: [&str; 11] = [
    "tests",
    "tests.rs",
    "fuzz",
    "target",
    "node_modules",
    "dist",
    "schema.d.ts",
    "book",
    "book.rs",
    "commands.md",
    "short_forms.rs",
];
/// After these, "covey" is part of a noun or a path, as in "a covey token".
const BEFORE_NOUNS: [&str; 5] = [" a ", "A ", " the ", " other ", "/"];
/// The name of a channel of the page.
const EXCEPTIONS: [&str; 1] = ["stream of "];
const COMMAND_ENDS: [char; 12] = ['`', '"', '\'', '\n', '\\', ';', ',', '|', '&', '(', ')', '<'];

/// Whether `word` is literal text, as opposed to a placeholder or a number.
fn is_literal(word: &str) -> bool {
    word.starts_with(|c: char| c.is_ascii_lowercase())
        && word.chars().all(|c| c.is_ascii_lowercase() || c == '-')
}

/// Checks the verbs and long options in `line`, which follows `before` and the word "covey". clap cannot parse the
/// line, because hints have placeholders and often continue as a sentence.
fn fault(covey: &Command, before: &str, line: &str) -> Option<String> {
    let mut words = line
        .split_whitespace()
        .take_while(|word| !matches!(*word, "covey" | "--"))
        .map(|word| word.trim_end_matches(['.', ':']));
    let verb = words.next()?;
    if full_command(verb) != verb {
        return Some(format!("write `covey {}`", full_command(verb)));
    }
    if verb == "compose" {
        let word = words.next().filter(|word| is_literal(word))?;
        return crate::args::compose::translate(&[word.into()]).err().map(|why| why.to_string());
    }
    let Some(mut command) = covey.find_subcommand(verb) else {
        return (before.ends_with('`') && is_literal(verb)).then(|| format!("unknown command {verb}"));
    };
    let may_be_prose = before.trim_end().ends_with(char::is_alphabetic);
    for word in words {
        if let Some(below) = command.find_subcommand(word) {
            command = below;
        } else if let Some(option) = word.strip_prefix("--") {
            let name = option.split('=').next().unwrap();
            let mut known = command.get_arguments().chain(covey.get_arguments());
            if is_literal(name) && !known.any(|arg| arg.get_long() == Some(name)) {
                return Some(format!("unknown option --{name}"));
            }
        } else if command.is_subcommand_required_set() && is_literal(word) && !may_be_prose {
            return Some(format!("unknown command {word}"));
        }
    }
    None
}

fn faults(covey: &Command, text: &str) -> Vec<String> {
    let mut found = Vec::new();
    for (at, program) in text.match_indices("covey ") {
        let before = &text[..at];
        let line = text[at + program.len()..].split(COMMAND_ENDS).next().unwrap();
        let is_noun = BEFORE_NOUNS.iter().any(|end| before.ends_with(*end));
        if !is_noun && !EXCEPTIONS.iter().any(|start| line.starts_with(*start)) {
            found.extend(fault(covey, before, line).map(|why| format!("`covey {line}`: {why}")));
        }
    }
    found
}

/// The part of a file that users may see. The comments on arguments are the texts of `--help`.
fn visible_text(file: &Path) -> String {
    let text = fs::read_to_string(file).unwrap();
    let is_help = file.with_extension("").iter().any(|part| part == "args");
    let lines = text.lines().take_while(|line| *line != "mod tests {");
    lines.filter(|line| is_help || !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n")
}

#[test]
fn old_spellings_and_unknown_commands_and_options_are_found() {
    let covey = Cli::built();
    for wrong in ["run covey doctor", "`covey build`", "try: covey node list", "`covey logs {job} --every`"] {
        assert_eq!(faults(&covey, wrong).len(), 1, "{wrong}");
    }
    for right in ["covey runs jobs", "not a covey token", "covey node drain {name} --wait moves them"] {
        assert!(faults(&covey, right).is_empty(), "{right}");
    }
}

#[test]
fn commands_in_messages_and_the_book_exist_and_have_one_spelling() {
    let covey = Cli::built();
    let mut pending = Vec::from(SEARCHED.map(path));
    let mut wrong = Vec::new();
    while let Some(file) = pending.pop() {
        if SKIPPED.iter().any(|name| file.ends_with(name)) {
            continue;
        }
        if file.is_dir() {
            pending.extend(fs::read_dir(&file).unwrap().map(|entry| entry.unwrap().path()));
        } else if file
            .extension()
            .is_some_and(|end| ["rs", "ts", "tsx", "md"].iter().any(|known| end == *known))
        {
            let found = faults(&covey, &visible_text(&file));
            wrong.extend(found.iter().map(|why| format!("{}: {why}", file.display())));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
