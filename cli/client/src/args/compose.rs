//! Translates the arguments of `covey compose`, which are those of `docker compose`, into a covey command. Pure.

mod table;

use std::{collections::VecDeque, ffi::OsString, path::PathBuf};

use clap::error::{ContextKind, ErrorKind};

use self::table::{COMMON, DOCKER, Effect, GLOBAL, MISSING, Operands, Options, SHARED, VERBS, Verb};
use super::{jobs::stack::ComposeOptions, short_forms::word_positions};

/// Why a command line has no translation.
#[derive(Debug, derive_more::Display)]
pub(crate) enum Untranslatable {
    #[display("`{_0}` is not known; `covey compose --help` lists the commands")]
    Unknown(String),
    #[display("`{_0}` needs a valid value")]
    Value(String),
    #[display("`{_0}` does not work in covey: {_1}")]
    Refused(String, &'static str),
}

/// The meaning of a `covey compose` line.
pub(crate) enum Translation {
    /// Print this text.
    Text(String),
    Call(Box<Call>),
}

/// A `covey compose` line whose options have been translated.
#[derive(Default)]
pub(crate) struct Call {
    pub(crate) files: Vec<String>,
    pub(crate) directory: Option<PathBuf>,
    pub(crate) project: ComposeOptions,
    verb: &'static str,
    command: &'static str,
    kind: Option<Operands>,
    options: Vec<String>,
    operands: Vec<String>,
    index: Option<u32>,
}

/// An option of the tables.
struct Known {
    long: &'static str,
    has_value: bool,
    effect: Effect,
}

fn look_up(name: &str, tables: &[&[Options]]) -> Option<Known> {
    tables.iter().copied().flatten().find_map(|(options, effect)| {
        let is_named = |option: &&str| option.trim_end_matches('=').split('|').any(|known| known == name);
        let option = options.split(' ').find(is_named)?;
        let long = option.trim_end_matches('=').rsplit('|').next()?;
        Some(Known { long, has_value: option.ends_with('='), effect: *effect })
    })
}

/// Translates the words after `compose`.
pub(crate) fn translate(words: &[OsString]) -> Result<Translation, Untranslatable> {
    let mut words: VecDeque<String> = words.iter().map(|word| word.to_string_lossy().into_owned()).collect();
    let mut call = Call::default();
    let mut verb: Option<&Verb> = None;
    while let Some(word) = words.pop_front() {
        if word == "--" {
            break;
        } else if word.starts_with('-') && word != "-" {
            let tables = [verb.map_or(GLOBAL, |verb| verb.options), COMMON];
            let (name, _) = split_option(&word);
            let known = look_up(name, &tables).ok_or_else(|| Untranslatable::Unknown(name.to_owned()))?;
            call.read_option(&word, &mut words, &known)?;
        } else if verb.is_some() {
            call.operands.push(word);
            if call.kind == Some(Operands::Command) {
                break;
            }
        } else if word != "help" {
            let found = find_verb(word)?;
            call.verb = found.name;
            call.command = found.command;
            call.kind = Some(found.operands);
            verb = Some(found);
        }
    }
    call.operands.extend(words);
    let version = env!("CARGO_PKG_VERSION");
    Ok(match verb {
        _ if call.has("--short") => Translation::Text(version.to_owned()),
        _ if call.has("--version") => Translation::Text(format!("covey {version}")),
        None => Translation::Text(usage()),
        Some(_) => Translation::Call(Box::new(call)),
    })
}

fn find_verb(word: String) -> Result<&'static Verb, Untranslatable> {
    if let Some((_, why)) = MISSING.iter().find(|(names, _)| names.split(' ').any(|name| name == word)) {
        return Err(Untranslatable::Refused(word, why));
    }
    VERBS.iter().find(|verb| verb.name == word).ok_or(Untranslatable::Unknown(word))
}

fn usage() -> String {
    let names: Vec<&str> = VERBS.iter().map(|verb| verb.name).collect();
    let lines: Vec<String> = names.chunks(10).map(|names| names.join(", ")).collect();
    format!(
        "Run a command of Docker Compose in the cell\n\nExample: covey compose -f compose.prod.yaml up -d\n\n\
         Usage: covey compose [OPTIONS] COMMAND\n\n\
         Options:\n  -f FILE, -p NAME, --env-file FILE, --profile NAME, --project-directory DIR\n\n\
         Commands:\n  {}",
        lines.join(",\n  ")
    )
}

/// Splits `--tail=5` or `-n5` into the option and the rest.
fn split_option(word: &str) -> (&str, Option<&str>) {
    if word.starts_with("--") {
        return word.split_once('=').map_or((word, None), |(name, value)| (name, Some(value)));
    }
    match word.split_at_checked(2) {
        Some((name, rest)) if !rest.is_empty() => (name, Some(rest)),
        _ => (word, None),
    }
}

impl Call {
    fn has(&self, option: &str) -> bool {
        self.options.iter().any(|given| given == option)
    }

    /// Translates one option. Its value may be the first of the `following` words.
    fn read_option(
        &mut self,
        word: &str,
        following: &mut VecDeque<String>,
        known: &Known,
    ) -> Result<(), Untranslatable> {
        let (name, rest) = split_option(word);
        let invalid = || Untranslatable::Value(name.to_owned());
        let mut value = String::new();
        match rest {
            Some(rest) if known.has_value => value.push_str(rest.strip_prefix('=').unwrap_or(rest)),
            None if known.has_value => value = following.pop_front().ok_or_else(invalid)?,
            Some("false" | "=false") => {
                self.options.extend((known.long == "--tty").then(|| "-T".to_owned()));
                return Ok(());
            }
            Some("true" | "=true") | None => {}
            Some(_) if name.starts_with("--") => return Err(invalid()),
            // Several letters, as in `-it`.
            Some(letters) => following.push_front(format!("-{letters}")),
        }
        let with_value = |name: &str, value: &str| match known.has_value {
            true => format!("{name}={value}"),
            false => name.to_owned(),
        };
        match known.effect {
            Effect::Keep => match known.long {
                "--file" => self.files.push(value),
                "--project-name" => self.project.stack = Some(value),
                "--env-file" => self.project.env_file.push(value.into()),
                "--profile" => self.project.profile.push(value),
                "--project-directory" => self.directory = Some(value.into()),
                "--tail" if value == "all" => {}
                long => self.options.push(with_value(long, &value)),
            },
            Effect::Rename(new) => self.options.push(with_value(new, &value)),
            Effect::Seconds(new) => self.options.push(format!("{new}={value}s")),
            Effect::Ignore => {}
            Effect::Instead(command) => {
                self.command = command;
                self.kind = Some(Operands::Services);
            }
            // 0 stands for any replica.
            Effect::Index => self.index = value.parse::<u32>().map_err(|_| invalid())?.checked_sub(1),
            Effect::Refuse(why) => return Err(Untranslatable::Refused(name.to_owned(), why)),
        }
        Ok(())
    }

    pub(crate) fn needs_files(&self) -> bool {
        self.kind != Some(Operands::Plain) && !self.has("--help")
    }

    /// Whether the command succeeds if there are no jobs. Scripts often begin with `down` or `ps -q`.
    pub(crate) fn tolerates_no_jobs(&self) -> bool {
        // If one of several services is missing, the command has not acted on the others.
        ["down", "stop", "kill", "rm", "ps", "logs"].contains(&self.verb) && self.operands.len() <= 1
    }

    /// Returns the covey command without the program's name. `files` must be complete by now.
    pub(crate) fn words(&self) -> Result<Vec<String>, Untranslatable> {
        let mut words: Vec<String> = self.command.split(' ').map(String::from).collect();
        words.extend(self.options.iter().cloned());
        let task = |service: &str| match self.index {
            Some(index) => format!("{service}/{index}"),
            None => service.to_owned(),
        };
        let file_options =
            self.files.iter().map(|file| format!("--file={file}")).chain(self.project_options());
        match (self.kind.unwrap_or(Operands::Plain), self.operands.as_slice()) {
            // `covey rm STACK` would also remove what is running.
            (Operands::Targets, []) if self.verb == "rm" && !self.has("--force") && !self.has("--help") => {
                words.push("--ended".to_owned());
                words.extend(self.files.iter().cloned());
            }
            (Operands::Targets, []) => words.extend(self.files.iter().cloned()),
            (Operands::Targets, services) => words.extend(services.iter().map(|service| task(service))),
            (Operands::Services, services) => words.extend(file_options.chain(services.iter().cloned())),
            (Operands::Counts | Operands::Command, []) if !self.has("--help") => {
                return Err(Untranslatable::Value(self.verb.to_owned()));
            }
            (Operands::Counts, counts) => {
                words.extend(file_options);
                for count in counts {
                    words.push(format!("--scale={count}"));
                    words.extend(count.split('=').next().map(String::from));
                }
            }
            (Operands::Command, [service, command @ ..]) => {
                let command =
                    command.iter().skip(usize::from(command.first().is_some_and(|word| word == "--")));
                if self.verb == "run" {
                    words.extend(file_options);
                    words.push(service.clone());
                    words.extend(command.map(|word| format!("--arg={word}")));
                } else {
                    words.extend([task(service), "--".to_owned()]);
                    words.extend(command.cloned());
                }
            }
            (Operands::Paths, paths) => words.extend(paths.iter().map(|path| match path.split_once(':') {
                Some((service, inside)) if !path.starts_with(['.', '/']) => {
                    format!("{}:{inside}", task(&service.to_lowercase().replace(['_', '.'], "-")))
                }
                _ => path.clone(),
            })),
            (Operands::Files, _) => words.extend(self.files.iter().cloned().chain(self.project_options())),
            (Operands::Plain | Operands::Command, others) => words.extend(others.iter().cloned()),
        }
        Ok(words)
    }

    fn project_options(&self) -> Vec<String> {
        let stack = self.project.stack.iter().map(|name| format!("--stack={name}"));
        let profiles = self.project.profile.iter().map(|name| format!("--profile={name}"));
        let files = self.project.env_file.iter().map(|file| format!("--env-file={}", file.display()));
        stack.chain(profiles).chain(files).collect()
    }
}

/// Finds Docker's meaning of the option that clap has rejected in an ordinary covey command.
fn rejected_option(error: &clap::Error, line: &[OsString]) -> Option<(String, Known)> {
    let name = error
        .get(ContextKind::InvalidArg)
        .filter(|_| error.kind() == ErrorKind::UnknownArgument)?
        .to_string();
    let words: Vec<&str> = word_positions(line).into_iter().filter_map(|at| line[at].to_str()).collect();
    let is_typed = |command: &str| words.starts_with(&command.split(' ').collect::<Vec<_>>());
    let shared = VERBS.iter().filter(|verb| SHARED.contains(&verb.name) && is_typed(verb.name));
    let of_docker = DOCKER.iter().filter(|(command, _)| is_typed(command)).map(|(_, options)| *options);
    let tables: Vec<&[Options]> = shared.map(|verb| verb.options).chain(of_docker).collect();
    let known = look_up(&name, &tables)?;
    Some((name, known))
}

/// Returns the line without the Docker option that clap has rejected, or with covey's name for it.
pub(crate) fn repair(error: &clap::Error, line: &[OsString]) -> Option<Vec<OsString>> {
    let (name, known) = rejected_option(error, line)?;
    let at = line.iter().position(|word| word.to_string_lossy().split('=').next() == Some(name.as_str()))?;
    let mut following: VecDeque<String> =
        line[at..].iter().map(|word| word.to_string_lossy().into_owned()).collect();
    let word = following.pop_front()?;
    let mut call = Call::default();
    let is_repairable = matches!(known.effect, Effect::Ignore | Effect::Rename(_) | Effect::Seconds(_));
    call.read_option(&word, &mut following, &known).ok().filter(|()| is_repairable)?;
    let changed = call.options.into_iter().chain(following).map(OsString::from);
    let repaired: Vec<OsString> = line[..at].iter().cloned().chain(changed).collect();
    // Without progress, the caller would try for ever.
    (repaired != line).then_some(repaired)
}

/// Returns a tip for a Docker option that clap has rejected.
pub(super) fn tip(error: &clap::Error, line: &[OsString]) -> Option<String> {
    let (name, known) = rejected_option(error, line)?;
    Some(match known.effect {
        Effect::Refuse(why) => why.to_owned(),
        _ => format!("'covey compose' has the option {name}"),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use clap::Parser as _;

    use super::*;
    use crate::args::Cli;

    fn split(line: &str) -> Vec<OsString> {
        line.split(' ').map(OsString::from).collect()
    }

    fn translated(line: &str) -> String {
        match translate(&split(line)) {
            Ok(Translation::Call(call)) => {
                let words = call.words().unwrap();
                Cli::try_parse_from(["covey".to_owned()].iter().chain(&words)).unwrap();
                words.join(" ")
            }
            Ok(Translation::Text(text)) => text,
            Err(why) => why.to_string(),
        }
    }

    #[test]
    fn the_lines_of_an_install_script_become_covey_commands() {
        for (line, meant) in [
            (
                "-f a.yml -p x up -d --build --wait-timeout 9 web",
                "up --wait --timeout=9s --file=a.yml --stack=x web",
            ),
            ("-f a.yml logs -ft --tail all", "logs --follow --timestamps a.yml"),
            ("exec -iT --index 2 -uroot db psql -c x", "exec -T --user=root db/1 -- psql -c x"),
            ("run --rm web ls -l", "run --rm web --arg=ls --arg=-l"),
            ("-f a.yml down -v --remove-orphans -t 5", "rm --force --volumes a.yml"),
            ("run -d --pull never --no-recreate web", "run --detach --pull=never web"),
            ("exec --tty=false --index=0 -e A db env", "exec -T --env=A db -- env"),
            ("rm -fsv db", "rm --force db"),
            ("-f a.yml rm -f", "rm --ended a.yml"),
            ("-f a.yml config -q", "up --only=check --file=a.yml"),
            ("cp my_db:/a .", "task cp my-db:/a ."),
            ("scale web=3", "up --wait --no-deps --scale=web=3 web"),
        ] {
            assert_eq!(translated(line), meant);
        }
    }

    #[test]
    fn what_cannot_work_says_why() {
        assert!(translated("up --watch").contains("does not watch files"));
        assert!(translated("pause").contains("covey stop"));
    }

    #[test]
    fn ordinary_commands_accept_the_options_of_docker_that_change_nothing() {
        for (line, meant) in [
            ("covey image load -i a.tar", "covey image load a.tar"),
            ("covey down -t 5 -v", "covey down -v"),
            ("covey secret set key -", "covey secret set key"),
            ("covey up --wait --wait-timeout=9", "covey up --wait --timeout=9s"),
        ] {
            let error = Cli::try_parse_from(split(line)).unwrap_err();
            assert_eq!(repair(&error, &split(line)), Some(split(meant)));
        }
    }
}
