//! Finds where the command begins in `covey run IMAGE CMD`.
//!
//! clap cannot express this: options may follow any number of files, but everything from the first plain word after an
//! image belongs to the container.

use std::ffi::OsString;

use clap::Parser as _;

use super::has_file_extension;
use crate::args::{Cli, Verb};

/// The alias of `run` that takes only files.
const FILE_VERB: &str = "apply";

/// Rewrites the container's arguments as `--arg=WORD`, and adds `--no-image` after a verb that takes only files.
pub(crate) fn make_explicit(mut words: Vec<OsString>) -> Vec<OsString> {
    let is_file_verb = |word: &OsString| word == FILE_VERB;
    let Some(verb) = words.iter().position(|word| word == "run" || is_file_verb(word)) else { return words };
    if is_file_verb(&words[verb]) {
        if matches!(Cli::try_parse_from(&words[..=verb]), Ok(Cli { verb: Verb::Run(_), .. })) {
            words.insert(verb + 1, "--no-image".into());
        }
        return words;
    }
    let start = command_start(&words, verb).unwrap_or(words.len());
    for word in &mut words[start..] {
        let mut option = OsString::from("--arg=");
        option.push(word.as_os_str());
        *word = option;
    }
    words
}

fn command_start(words: &[OsString], verb: usize) -> Option<usize> {
    // The earliest place for a command is after the verb and the image.
    for (position, word) in words.iter().enumerate().skip(verb + 2) {
        let word = word.to_string_lossy();
        // `covey compose run` has marked the arguments already.
        if word == "--" || word.starts_with("--arg=") {
            return None;
        }
        let is_option = word.starts_with('-');
        if is_option
            && !words[..position].iter().any(|word| word.as_encoded_bytes().starts_with(b"--entrypoint"))
        {
            continue;
        }
        // If the word is an option's value, the words before it are incomplete.
        let Ok(before) = Cli::try_parse_from(&words[..position]) else { continue };
        let Verb::Run(run) = before.verb else { return None };
        // In `covey run --entrypoint sh web -c CMD`, the option that follows the image belongs to the entry point.
        if is_option && run.sources.last().is_none_or(|image| words[position - 1] != **image) {
            continue;
        }
        if !run.sources.is_empty() {
            // In `covey run web db.toml`, the first word is probably a misspelled file.
            let is_ambiguous = has_file_extension(&word) && !run.image.is_set();
            return (run.is_image() && !is_ambiguous).then_some(position);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewritten(line: &str) -> OsString {
        make_explicit(line.split(' ').map(OsString::from).collect()).join(std::ffi::OsStr::new(" "))
    }

    #[test]
    fn the_first_plain_word_after_an_image_starts_the_command() {
        assert_eq!(rewritten("covey run -it box sh"), "covey run -it box --arg=sh");
        assert_eq!(
            rewritten("covey run --entrypoint sh box -c id"),
            "covey run --entrypoint sh box --arg=-c --arg=id"
        );
        assert_eq!(
            rewritten("covey run -e A box --name b ls -d --json"),
            "covey run -e A box --name b --arg=ls --arg=-d --arg=--json"
        );
    }

    #[test]
    fn files_other_verbs_and_separated_commands_are_unchanged() {
        for line in [
            "covey run a.toml b --wait",
            "covey run web db.toml",
            "covey run --entrypoint=sh box --arg=-c --arg=id",
            "covey run box --set count=1 -- ls a",
            "covey exec web npm run build all",
            "covey logs up",
        ] {
            assert_eq!(rewritten(line), line);
        }
    }

    #[test]
    fn apply_never_runs_an_image() {
        assert_eq!(rewritten("covey apply -d redis"), "covey apply --no-image -d redis");
    }
}
