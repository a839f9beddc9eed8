//! The keys of the items in `files` and `secrets`.

use super::{Form, Key, Keys, TEXTS, key, required, task_subtable};

/// The signals that can be sent to a task when a file changes.
pub(crate) const SIGNALS: &[&str] =
    &["SIGHUP", "SIGINT", "SIGQUIT", "SIGTERM", "SIGUSR1", "SIGUSR2", "SIGWINCH"];

const MODE: Key = key("mode", Form::Text, "Permissions in octal: `\"0400\"`. Default `\"0444\"`.");
const UID: Key = key("uid", Form::Whole, "The file's owner in the container. Default 0.").within(0, 65_535);
const GID: Key = key("gid", Form::Whole, "The file's group in the container. Default 0.").within(0, 65_535);
const SIGNAL: Key =
    key("signal", Form::Choice(SIGNALS), "A signal to send to the main process after a change.");
const COMMAND: Key = key("command", TEXTS, "A program that runs in the container after a change.");

pub(crate) static SECRET: Keys = task_subtable(&[
    required("name", Form::Text, "The name of the secret."),
    key("path", Form::Text, "The path in the container. Default `/run/secrets/NAME`."),
    key("env", Form::Text, "Passes the secret in this environment variable instead of a file."),
    MODE,
    UID,
    GID,
    SIGNAL,
    COMMAND,
    key(
        "restart",
        Form::Flag,
        "A new value restarts the tasks of a service, `max_unavailable` at a time. Default: `true` with `env`.",
    ),
]);

pub(crate) static FILE: Keys = task_subtable(&[
    required("path", Form::Text, "The path in the container."),
    key("content", Form::Text, "The text of the file."),
    key("from", Form::Text, "A file or directory beside the job file. Each `covey run` reads it."),
    key("base64", Form::Text, "The content of a binary file, in Base64."),
    key(
        "directory",
        Form::Flag,
        "A directory with only the files below this path. Its default `mode` is `\"0755\"`.",
    ),
    key(
        "template",
        Form::Flag,
        "covey fills in `${secret.NAME}`, `${label.KEY}` of the node, `${PORT_name}` and `${COVEY_…}`.",
    ),
    MODE,
    UID,
    GID,
    SIGNAL,
    COMMAND,
    key("restart", Form::Flag, "A change restarts the tasks, `max_unavailable` at a time."),
]);
