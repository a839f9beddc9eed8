//! Checks what users and followers send. Most of it ends up in git's arguments, or on a terminal.

use ledger::stacks::{Attempt, Followed, MAX_REPORT_TEXT, Report, Tried};
use model::{error::Refusal, util::text::truncate};

const MIN_INTERVAL_MS: u64 = 1000;
const MAX_INTERVAL_MS: u64 = 7 * 24 * 3_600_000;

/// Whether git would read a text as one plain argument.
fn is_argument(text: &str) -> bool {
    !text.is_empty() && !text.starts_with('-') && !text.chars().any(|c| c.is_control() || c.is_whitespace())
}

/// Accepts only ssh and HTTP, because git's other transports read local files or run commands. A password must not be stored
/// in the record, which is not encrypted.
fn is_repository(url: &str) -> bool {
    let is_host = |host: &str| {
        host.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '[')
            && host.chars().all(|c| c.is_ascii_alphanumeric() || "._-:[]".contains(c))
    };
    let is_login = |login: &str| match login.split_once('@') {
        Some((user, host)) => is_host(user) && !user.contains(':') && is_host(host),
        None => is_host(login),
    };
    let has_valid_parts = match url.split_once("://") {
        Some(("http" | "https", rest)) => rest.split('/').next().is_some_and(is_host),
        Some(("ssh", rest)) => rest.split('/').next().is_some_and(is_login),
        Some(_) => false,
        None => url
            .split_once(':')
            .is_some_and(|(login, path)| is_login(login) && is_argument(path) && !path.starts_with(':')),
    };
    is_argument(url) && has_valid_parts
}

pub(super) fn check_source(source: &Followed) -> Result<(), Refusal> {
    if !is_repository(&source.url) {
        let hint = "write ssh://HOST/PATH, USER@HOST:PATH or https://HOST/PATH";
        return Err(Refusal::invalid("covey cannot follow a repository with this URL").with_hint(hint));
    }
    let pattern = source.previews.as_ref().map(|previews| &previews.pattern);
    if let Some(name) = source.branch.iter().chain(pattern).find(|name| !is_argument(name)) {
        return Err(Refusal::invalid(format!("`{}` cannot name a branch", name.escape_debug())));
    }
    let is_outside =
        |file: &&String| file.starts_with(['/', '-']) || file.split('/').any(|part| part == "..");
    if let Some(file) = source.files.iter().find(is_outside) {
        let message = format!("`{}` is not a path within the repository", file.escape_debug());
        return Err(Refusal::invalid(message).with_hint("write it relative to the repository's top folder"));
    }
    if !(MIN_INTERVAL_MS..=MAX_INTERVAL_MS).contains(&source.every_ms) {
        return Err(Refusal::invalid("the time between two checks must be from 1 second to 7 days"));
    }
    Ok(())
}

/// Returns the part of a report that the ledger stores. Its texts come from the repository or from the git host.
/// `variable_hint` says how to set a missing variable.
pub(super) fn for_ledger(report: &Report, variable_hint: &str) -> Result<Report, Refusal> {
    let clean = |text: &String| text.replace(|c: char| c.is_control() && c != '\n', " ");
    Ok(match report {
        Report::Listed { host_key, .. } => {
            Report::Listed { host_key: host_key.as_ref().map(clean), branches: Vec::new() }
        }
        Report::Unreachable { text } => Report::Unreachable { text: clean(text) },
        Report::Tried(Tried { commit, outcome }) => {
            if commit.is_empty() || !commit.bytes().all(|byte| byte.is_ascii_hexdigit()) {
                return Err(Refusal::invalid("a commit must be named by its hash"));
            }
            let outcome = match outcome {
                Attempt::Running => Attempt::Running,
                Attempt::Released { kept_changes } => {
                    Attempt::Released { kept_changes: kept_changes.iter().map(clean).collect() }
                }
                Attempt::Failed { text, missing_variables } => {
                    let hint = missing_variables
                        .first()
                        .map(|_| format!("\nhint: {variable_hint}"))
                        .unwrap_or_default();
                    let text = truncate(clean(text) + &hint, MAX_REPORT_TEXT - '…'.len_utf8());
                    Attempt::Failed { text, missing_variables: missing_variables.iter().map(clean).collect() }
                }
            };
            Report::Tried(Tried { commit: commit.clone(), outcome })
        }
    })
}

#[cfg(test)]
mod tests {
    use super::is_repository;

    #[test]
    fn only_ssh_and_http_without_passwords_are_followed() {
        for url in ["git@host:a/b.git", "host:/srv/a", "ssh://git@[::1]:22/a", "https://host:8443/a@b"] {
            assert!(is_repository(url), "{url}");
        }
        let local = ["ext::sh", "file:///a", "/srv/a", "./a:b", "git://host/a"];
        let options = ["-oProxyCommand=a:b", "ssh://-oProxyCommand=a/b", "git@-o:a", "host:-a", "host:a b"];
        for url in local.into_iter().chain(options).chain(["https://ann:pw@host/a", "ssh://ann:pw@host/a"]) {
            assert!(!is_repository(url), "{url}");
        }
    }
}
