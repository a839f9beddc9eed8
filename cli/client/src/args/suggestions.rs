//! Suggestions for mistyped commands. clap's own are too loose: it offers `ui` for `build`.

use std::ffi::OsString;

use api::short_forms::{SHORT_FORMS, full_command};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use model::util::text::nearest;

use super::{Cli, compose, short_forms::word_positions};

/// Verbs that stop or delete something. They must never be suggested as the correction of a typo.
const DESTRUCTIVE: &[&str] = &[
    "abort", "down", "drain", "drop", "freeze", "leave", "logout", "prune", "restart", "rm", "rm-files",
    "shutdown", "stop", "upgrade",
];

/// Verbs that people know from other tools or from 2.0.0, with their covey equivalents.
const USUAL_VERBS: &[(&[&str], &str)] = &[
    (&["list", "get", "container", "service", "apps", "machine", "stack ps", "stack services", "port"], "ps"),
    (&["deploy", "launch", "stack deploy"], "up', or for a job file 'covey run FILE"),
    (&["submit", "create", "update", "job compose"], "run FILE"),
    (&["job ls"], "ps"),
    (&["job rm"], "rm NAME"),
    (&["job show", "task show"], "show NAME"),
    (&["job stack"], "stack --help"),
    (&["help compose"], "compose --help"),
    (
        &["build", "buildx", "image build"],
        "compose build', or 'docker build' and then 'covey image push IMAGE",
    ),
    (&["tag", "image tag"], "image push IMAGE --name REF"),
    (&["ssh", "console", "shell", "attach", "debug"], "exec NAME sh"),
    (&["open", "dashboard"], "ui', or for the address of a service 'covey ps"),
    (&["proxy"], "task port-forward NAME PORT"),
    (&["releases", "get releases", "rollout history"], "stack history"),
    (&["rollout undo"], "rollback NAME"),
    (&["rollout restart"], "restart NAME"),
    (&["rollout status"], "wait NAME"),
    (&["get events"], "report events"),
    (&["get pods", "get pod", "get po"], "ps', or for single tasks 'covey task ls"),
    (&["info", "cluster-info", "system info"], "cell show"),
    (&["system", "prune"], "image prune', 'covey volume prune' or 'covey report usage"),
    (&["swarm"], "init' or 'covey join"),
    (&["uncordon"], "node undrain NODE"),
    (&["unpause"], "start NAME"),
    (&["network", "networks"], "job endpoints"),
    (&["volume create"], "run -v NAME:PATH IMAGE"),
    (&["secrets set", "secrets import"], "env set NAME=VALUE', or 'covey secret set NAME < FILE"),
    (&["delete", "remove", "destroy"], "rm NAME"),
    (&["kill"], "stop NAME"),
    (&["edit", "patch"], "set JOB KEY=VALUE"),
    (&["rollout"], "wait JOB', 'covey rollback JOB' or 'covey job history JOB"),
    (&["rmi"], "image rm REF"),
    (&["load"], "image load FILE"),
    (&["images", "image list", "image show", "image inspect"], "image ls"),
    (&["push"], "image push IMAGE"),
    (&["pull"], "image pull REF', or for a Compose file 'covey compose pull"),
    (&["volumes", "volume list", "volume show", "volume inspect", "get pv", "get pvc"], "volume ls"),
    (&["secrets", "secret list", "secret show", "get secrets"], "secret ls"),
    (&["users", "user list", "user show"], "user ls"),
    (&["node list", "get nodes", "get node", "get no"], "node ls"),
    (&["stats"], "report top"),
    (&["node add", "node join"], "init', which prints the line for the new machine, or 'covey join --help"),
    (&["cordon", "node cordon"], "node drain NODE"),
    (&["backup", "backups"], "volume backup JOB/INDEX', or for jobs and settings 'covey cell snapshot save"),
    (&["restore"], "volume restore JOB/INDEX', or for jobs and settings 'covey cell snapshot restore"),
    (&["domain", "domains", "ingress"], "set JOB domain=NAME"),
    (&["user create"], "user add NAME"),
    (&["user quota bounds"], "user quota set OWNER NAME=AMOUNT"),
    (&["user quota limits", "user quota capacity"], "user quota ls OWNER"),
    (&["cell snapshot show"], "cell snapshot restore FILE --dry-run"),
    (&["whoami", "logout"], "cell context --help"),
];

/// The commands and options that 2.1 has removed, with what to do instead.
const REMOVED: &[(&[&str], &str)] = &[
    (&["report simulate"], "this is now 'covey-lab simulate', with the same options"),
    (
        &["cell recover adopt", "cell recover drop"],
        "a node that returns now saves the changes that the cell lacks in a file; see \"Review changes from nodes that return\" in docs/recovery.md",
    ),
    (&["exec --each"], "run 'covey exec' for each task that 'covey task ls JOB' lists"),
    (
        &["image prune --older-than"],
        "'covey image prune' removes all unused images, and 'covey image rm' a single one",
    ),
    (
        &["report export --reservations"],
        "the table 'usage' has the reservations: 'covey report export usage'",
    ),
    (
        &["report top --sort", "report top --interval"],
        "'covey report sql' can sort the table 'usage' in any way",
    ),
    (&["report whatif --count"], "try '--set count=N'"),
];

/// Commands that take no name, with the commands to suggest if someone gives one.
const NAMED: &[(&[&str], &str)] = &[
    (&["node", "node ls"], "'covey node show NAME'"),
    (
        &["report usage", "report top"],
        "'covey report usage --by job' (or node, owner, task), or 'covey report advise NAME' for a job",
    ),
];

/// Verbs whose arguments end with a command for the container.
const TAKE_COMMANDS: &[&str] = &["run", "exec"];

/// A shorter word does not count as an abbreviation.
const MIN_PREFIX_LENGTH: usize = 3;

/// Replaces the suggestions in `error`, which clap has returned for the expanded command line `line`.
pub(crate) fn improve(mut error: clap::Error, line: &[OsString]) -> clap::Error {
    keep_if_close(&mut error, ContextKind::InvalidArg, ContextKind::SuggestedArg);
    keep_if_close(&mut error, ContextKind::InvalidValue, ContextKind::SuggestedValue);
    error.remove(ContextKind::SuggestedSubcommand);
    if !matches!(error.kind(), ErrorKind::InvalidSubcommand | ErrorKind::UnknownArgument) {
        return error;
    }
    let wrong = error.get(ContextKind::InvalidSubcommand).or(error.get(ContextKind::InvalidArg));
    let wrong = wrong.map(ToString::to_string).unwrap_or_default();
    let words: Vec<&str> = word_positions(line).into_iter().filter_map(|at| line[at].to_str()).collect();
    // clap suggests `-- -x` for every unknown option, but that only helps in the command for a container.
    if !words.iter().take(2).any(|word| TAKE_COMMANDS.contains(word)) {
        remove_double_dash_tip(&mut error);
    }
    let is_project_option = ["-f", "--file", "-p", "--project-name"].contains(&wrong.as_str())
        && line.get(1).is_some_and(|first| first == wrong.as_str());
    let for_project = is_project_option.then(|| format!("try 'covey compose {wrong} …'"));
    let mut paths = (1..=words.len()).map(|length| [&words[..length], &[wrong.as_str()]].concat());
    let removed = paths.find_map(|path| look_up(REMOVED, &path)).map(String::from);
    if let Some(tip) = removed.or_else(|| compose::tip(&error, line)).or(for_project) {
        error.remove(ContextKind::SuggestedArg);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
        return error;
    }
    let Some(at) = words.iter().position(|word| *word == wrong) else { return error };
    let mut close = close_verbs(&words[..at], &wrong);
    let with_next = words.get(..=at + 1).and_then(|words| look_up(USUAL_VERBS, words));
    let usual = with_next.or(look_up(USUAL_VERBS, &words[..=at])).map(|verb| format!("try 'covey {verb}'"));
    let named = look_up(NAMED, &words[..at]).filter(|_| close.is_empty() && at + 1 == words.len());
    let named = named.map(|tip| format!("try {}", tip.replace("NAME", &wrong)));
    close.retain(|verb| !DESTRUCTIVE.contains(&verb.as_str()));
    if at == 0 {
        close = close.iter().map(|verb| full_command(verb).to_owned()).collect();
    }
    if let Some(tip) = usual.or(named) {
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    } else if !close.is_empty() {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(close));
    }
    error
}

fn remove_double_dash_tip(error: &mut clap::Error) {
    let Some(ContextValue::StyledStrs(mut tips)) = error.remove(ContextKind::Suggested) else { return };
    tips.retain(|tip| !tip.to_string().starts_with("to pass "));
    if !tips.is_empty() {
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips));
    }
}

fn look_up(table: &[(&[&str], &'static str)], words: &[&str]) -> Option<&'static str> {
    let typed = words.join(" ");
    table.iter().find(|(commands, _)| commands.contains(&typed.as_str())).map(|(_, tip)| *tip)
}

/// Returns the subcommands of `path` that are close to `wrong`.
fn close_verbs(path: &[&str], wrong: &str) -> Vec<String> {
    let covey = Cli::built();
    let Some(parent) = path.iter().try_fold(&covey, |command, word| command.find_subcommand(*word)) else {
        return Vec::new();
    };
    let mut verbs: Vec<&str> =
        parent.get_subcommands().flat_map(|verb| verb.get_name_and_visible_aliases()).collect();
    if path.is_empty() {
        verbs.extend(SHORT_FORMS.iter().map(|(short, _)| *short));
    }
    verbs.into_iter().filter(|verb| is_close(wrong, verb)).map(String::from).collect()
}

fn keep_if_close(error: &mut clap::Error, typed: ContextKind, suggested: ContextKind) {
    let text = |kind: ContextKind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    if !is_close(text(typed).trim_start_matches('-'), text(suggested).trim_start_matches('-')) {
        error.remove(suggested);
    }
}

/// Whether `typed` is a misspelling or an abbreviation of `known`.
fn is_close(typed: &str, known: &str) -> bool {
    // One changed letter turns a word of two letters into an unrelated one, such as `cd` into `cp`.
    let is_misspelt = typed.len().max(known.len()) > 2 && nearest(typed, &[known]).is_some();
    is_misspelt || (typed.len() >= MIN_PREFIX_LENGTH && known.starts_with(typed))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use clap::Parser as _;

    use super::*;
    use crate::args::short_forms::expand;

    fn message(line: &str) -> String {
        let line = expand(line.split(' '));
        improve(Cli::try_parse_from(&line).unwrap_err(), &line).to_string()
    }

    #[test]
    fn habits_from_other_tools_get_only_tips_that_help() {
        assert!(message("covey delete web").contains("covey rm NAME"));
        assert!(message("covey get nodes").contains("covey node ls"));
        assert!(message("covey ssh web").contains("covey exec"));
        assert!(message("covey up --watch").contains("does not watch files"));
        assert!(!message("covey scale web --replicas 2").contains("as a value"));
    }

    #[test]
    fn a_removed_command_or_option_names_its_replacement() {
        assert!(message("covey report simulate placement").contains("covey-lab simulate"));
        assert!(message("covey job ls").contains("try 'covey ps'"));
        assert!(message("covey job rm web").contains("try 'covey rm NAME'"));
        assert!(message("covey whatif run web.toml --count 3").contains("--set count=N"));
    }

    #[test]
    fn only_close_commands_and_options_are_suggested() {
        for (line, meant) in [
            ("covey rnu", "'run'"),
            ("covey --json docter", "'cell doctor'"),
            ("covey job histroy web", "'history'"),
            ("covey logs --folow web", "'--follow'"),
        ] {
            assert!(message(line).contains(meant), "{}", message(line));
        }
        for line in ["covey build", "covey cd", "covey image push-all", "covey logs --preserve web"] {
            assert!(!message(line).contains("similar"), "{}", message(line));
        }
    }
}
