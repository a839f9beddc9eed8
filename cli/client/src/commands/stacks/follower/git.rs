//! Runs the real `git` for a follower.

use std::{
    collections::BTreeSet,
    env, fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use ledger::stacks::Following;
use tempfile::{NamedTempFile, TempDir};
use tokio::{process::Command, time::timeout};

use super::{bounded, decide::Head};

/// The deploy key, or a line for `git credential-store`.
const CREDENTIAL_FILE: &str = "/run/secrets/git";
/// The name of every host in `known_hosts`, whatever its address and port. If a commit names another host, ssh therefore
/// rejects that host's key before it offers the deploy key.
const HOST_ALIAS: &str = "git-host";
const SSH_OPTIONS: &str = "-F /dev/null -o IdentitiesOnly=yes -o BatchMode=yes -o ConnectTimeout=20 -o LogLevel=ERROR \
                           -o ServerAliveInterval=15 -o UpdateHostKeys=no -o GlobalKnownHostsFile=/dev/null";
const SETTINGS: &[&str] = &[
    "core.hooksPath=/dev/null",
    "http.lowSpeedLimit=1",
    "http.lowSpeedTime=60",
    // Even in an image without git-lfs, a checkout must fail rather than write a pointer.
    "filter.lfs.process=git-lfs filter-process",
    "filter.lfs.required=true",
    // A commit's `.lfsconfig` could leave pointers with these settings.
    "lfs.fetchinclude=",
    "lfs.fetchexclude=",
    "lfs.skipdownloaderrors=false",
    // Each shared connection would leave a folder in /tmp.
    "lfs.ssh.automultiplex=false",
];
/// What git says if a host cannot send a commit without its history. A plain web server is such a host.
const NEEDS_HISTORY: [&str; 2] = ["does not support shallow", "unadvertised object"];
/// The beginnings of the lines that do not explain an error.
const NOISE: [&str; 5] = [
    "Please make sure you have",
    "and the repository exists",
    "Downloading ",
    "Errors logged to",
    "Use `git lfs logs",
];
/// The mode of a submodule in the output of `git ls-files --stage`.
const SUBMODULE_MODE: &str = "160000 ";
const LIST_TIMEOUT: Duration = Duration::from_secs(60);
const FETCH_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Debug, thiserror::Error)]
pub(super) enum GitError {
    #[error("cannot run git: {0}")]
    Start(#[from] io::Error),
    #[error("git did not finish within {} s", .0.as_secs())]
    Late(Duration),
    #[error(
        "the git host's key is not the one that was pinned, so someone may be posing as the host; \
         if its admins have changed the key, repeat `covey stack follow` with all its options to accept it"
    )]
    HostKeyChanged,
    #[error("cannot check out the commit with its submodules and Git LFS files: {0}")]
    Incomplete(String),
    #[error("{0}")]
    Failed(String),
}

/// A scratch folder with all that git needs to reach the repository. It is deleted on drop.
pub(super) struct Git {
    url: String,
    /// A copy, because ssh insists on a private file, and git rewrites its credentials.
    credential: NamedTempFile,
    folder: TempDir,
}

impl Git {
    pub(super) fn new(following: &Following) -> io::Result<Git> {
        let folder = tempfile::tempdir()?;
        let mut credential = NamedTempFile::new_in(folder.path())?;
        if following.secret.is_some() {
            credential.write_all(&fs::read(CREDENTIAL_FILE)?)?;
        }
        let pinned = following.host_key.as_ref().map(|key| format!("{HOST_ALIAS} {key}\n"));
        fs::write(folder.path().join("known_hosts"), pinned.unwrap_or_default())?;
        Ok(Git { url: following.source.url.clone(), credential, folder })
    }

    /// Returns the output of `git ls-remote`.
    pub(super) async fn list(&self) -> Result<String, GitError> {
        self.run(&["ls-remote", "--symref", "--", self.url.as_str(), "HEAD", "refs/heads/*"], LIST_TIMEOUT)
            .await
    }

    /// The key that the host has shown, if the URL uses ssh.
    pub(super) fn host_key(&self) -> Option<String> {
        let known = fs::read_to_string(self.folder.path().join("known_hosts")).ok()?;
        Some(known.lines().next()?.split_once(' ')?.1.to_owned())
    }

    /// The folder that `check_out` fills. It contains neither git's own files nor the credential.
    pub(super) fn files(&self) -> PathBuf {
        self.folder.path().join("files")
    }

    /// Checks out a commit with its LFS files and submodules, and returns the subject of its message. Fails if the
    /// branch has moved since the listing.
    pub(super) async fn check_out(&self, head: &Head) -> Result<String, GitError> {
        match self.check_out_with(head, &["--depth=1"]).await {
            Err(why) if NEEDS_HISTORY.iter().any(|text| why.to_string().contains(text)) => {
                fs::remove_dir_all(self.files())?;
                fs::remove_dir_all(self.folder.path().join("git"))?;
                self.check_out_with(head, &[]).await
            }
            ended => ended,
        }
    }

    async fn check_out_with(&self, head: &Head, depth: &[&str]) -> Result<String, GitError> {
        fs::create_dir(self.files())?;
        self.run(&["init", "--quiet", "--bare", "--template=", "git"], LIST_TIMEOUT).await?;
        // The LFS server and relative URLs of submodules are derived from the remote.
        self.run_in_files(&["config", "--", "remote.origin.url", &self.url]).await?;
        let branch = format!("refs/heads/{}", head.branch);
        self.run_in_files(&[&["fetch", "--quiet", "--no-tags"], depth, &["origin", &branch]].concat())
            .await?;
        // git-lfs reads `.lfsconfig` from HEAD until that file is checked out.
        self.run_in_files(&["update-ref", "--no-deref", "HEAD", &head.commit]).await?;
        self.fill_files(depth).await.map_err(|why| {
            GitError::Incomplete(match why {
                GitError::HostKeyChanged => {
                    "the commit names another ssh host, which does not get the deploy key; use an https URL"
                        .to_owned()
                }
                why => why.to_string(),
            })
        })?;
        self.run_in_files(&["log", "-1", "--format=%s"]).await
    }

    async fn fill_files(&self, depth: &[&str]) -> Result<(), GitError> {
        self.run_in_files(&["reset", "--quiet", "--hard"]).await?;
        let entries = self.run_in_files(&["ls-files", "--stage"]).await?;
        if entries.lines().any(|entry| entry.starts_with(SUBMODULE_MODE)) {
            // `--checkout` overrides `update = none`, which would leave a folder empty.
            let update = ["submodule", "--quiet", "update", "--init", "--recursive", "--checkout"];
            self.run_in_files(&[&update, depth].concat()).await?;
            remove_git_files(&self.files())?;
        }
        Ok(())
    }

    async fn run_in_files(&self, words: &[&str]) -> Result<String, GitError> {
        self.run(&[&["-C", "files", "--git-dir=../git", "--work-tree=."], words].concat(), FETCH_TIMEOUT)
            .await
    }

    /// Returns the settings for a repository that is followed over HTTP. git sends a stored token only to its own host.
    fn http_settings(&self) -> Vec<String> {
        let Some((scheme, rest)) = self.url.split_once("://").filter(|(scheme, _)| *scheme != "ssh") else {
            return Vec::new();
        };
        let address = rest.split('/').next().unwrap_or(rest);
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        vec![
            format!("credential.helper=store --file={}", self.credential.path().display()),
            // There is no deploy key, so submodules on this host use HTTP too.
            format!("url.{scheme}://{address}/.insteadOf=git@{host}:"),
            format!("url.{scheme}://{address}/.insteadOf=ssh://git@{host}/"),
        ]
    }

    async fn run(&self, words: &[&str], limit: Duration) -> Result<String, GitError> {
        let folder = self.folder.path();
        let credential = self.credential.path().display();
        let is_pinned = self.host_key().is_some();
        let checking = if is_pinned { "yes" } else { "accept-new" };
        let ssh = format!(
            "ssh {SSH_OPTIONS} -i {credential} -o HostKeyAlias={HOST_ALIAS} -o UserKnownHostsFile={}/known_hosts \
             -o StrictHostKeyChecking={checking}",
            folder.display()
        );
        let mut git = Command::new("git");
        git.env_clear().envs(env::var_os("PATH").map(|path| ("PATH", path))).env("HOME", folder);
        git.env("GIT_TERMINAL_PROMPT", "0")
            .env("GIT_ALLOW_PROTOCOL", "ssh:http:https")
            .env("GIT_SSH_COMMAND", ssh);
        git.args(SETTINGS.iter().flat_map(|setting| ["-c", setting]));
        git.args(self.http_settings().iter().flat_map(|setting| ["-c", setting]));
        git.args(words).current_dir(folder).stdin(Stdio::null()).kill_on_drop(true);
        let output = timeout(limit, git.output()).await.map_err(|_| GitError::Late(limit))??;
        let errors = String::from_utf8_lossy(&output.stderr);
        if output.status.success() {
            Ok(String::from_utf8_lossy(&output.stdout).into_owned())
        } else if is_pinned && errors.contains("Host key verification failed") {
            Err(GitError::HostKeyChanged)
        } else {
            // git tries a submodule twice, and repeats its errors.
            let mut seen = BTreeSet::new();
            let explains =
                |line: &&str| !line.is_empty() && !NOISE.iter().any(|noise| line.starts_with(noise));
            let lines: Vec<&str> =
                errors.lines().filter(explains).filter(|line| seen.insert(*line)).collect();
            Err(GitError::Failed(bounded(format!("git has failed: {}", lines.join("; ")))))
        }
    }
}

/// Removes the file `.git` of each submodule, which names a folder that no build or task can see.
fn remove_git_files(folder: &Path) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove_git_files(&entry.path())?;
        } else if entry.file_name() == ".git" {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
