//! Runs the real `git` for a follower.

use std::{
    env, fs,
    io::{self, Write as _},
    path::PathBuf,
    process::Stdio,
    time::Duration,
};

use ledger::stacks::Following;
use tempfile::{NamedTempFile, TempDir};
use tokio::{process::Command, time::timeout};

use super::{bounded, decide::Head};

/// The deploy key, or a line for `git credential-store`.
const CREDENTIAL_FILE: &str = "/run/secrets/git";
/// The name of the git host in `known_hosts`, whatever its address and port.
const HOST_ALIAS: &str = "git-host";
const SSH_OPTIONS: &str = "-F /dev/null -o IdentitiesOnly=yes -o BatchMode=yes -o ConnectTimeout=20 -o LogLevel=ERROR \
                           -o ServerAliveInterval=15 -o UpdateHostKeys=no -o GlobalKnownHostsFile=/dev/null";
const SETTINGS: [&str; 3] = ["core.hooksPath=/dev/null", "http.lowSpeedLimit=1", "http.lowSpeedTime=60"];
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
    #[error("{0}")]
    Failed(String),
}

/// A scratch folder with all that git needs to reach the repository. It is deleted on drop.
pub(super) struct Git {
    url: String,
    is_pinned: bool,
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
        Ok(Git {
            url: following.source.url.clone(),
            is_pinned: following.host_key.is_some(),
            credential,
            folder,
        })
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

    /// Checks out a commit, and returns the subject of its message. Fails if the branch has moved since the listing.
    pub(super) async fn check_out(&self, head: &Head) -> Result<String, GitError> {
        fs::create_dir(self.files())?;
        self.run(&["init", "--quiet", "--bare", "--template=", "git"], LIST_TIMEOUT).await?;
        let branch = format!("refs/heads/{}", head.branch);
        let mut fetch = vec![
            "--git-dir=git",
            "fetch",
            "--quiet",
            "--no-tags",
            "--depth=1",
            "--",
            self.url.as_str(),
            branch.as_str(),
        ];
        match self.run(&fetch, FETCH_TIMEOUT).await {
            // A plain web server has no shallow fetches.
            Err(GitError::Failed(text)) if text.contains("does not support shallow") => {
                fetch.retain(|word| *word != "--depth=1");
                self.run(&fetch, FETCH_TIMEOUT).await?
            }
            fetched => fetched?,
        };
        let commit = head.commit.as_str();
        self.run(
            &["--git-dir=git", "--work-tree=files", "checkout", "--quiet", "--detach", commit],
            FETCH_TIMEOUT,
        )
        .await?;
        self.run(&["--git-dir=git", "log", "-1", "--format=%s", commit], LIST_TIMEOUT).await
    }

    async fn run(&self, words: &[&str], limit: Duration) -> Result<String, GitError> {
        let folder = self.folder.path();
        let credential = self.credential.path().display();
        let checking = if self.is_pinned { "yes" } else { "accept-new" };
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
        git.args(SETTINGS.into_iter().flat_map(|setting| ["-c", setting]));
        git.arg("-c").arg(format!("credential.helper=store --file={credential}"));
        git.args(words).current_dir(folder).stdin(Stdio::null()).kill_on_drop(true);
        let output = timeout(limit, git.output()).await.map_err(|_| GitError::Late(limit))??;
        let errors = String::from_utf8_lossy(&output.stderr);
        if output.status.success() {
            Ok(String::from_utf8_lossy(&output.stdout).into_owned())
        } else if self.is_pinned && errors.contains("Host key verification failed") {
            Err(GitError::HostKeyChanged)
        } else {
            // After an empty line, git only adds general advice.
            let lines: Vec<&str> = errors.trim().lines().take_while(|line| !line.is_empty()).collect();
            Err(GitError::Failed(bounded(format!("git has failed: {}", lines.join("; ")))))
        }
    }
}
