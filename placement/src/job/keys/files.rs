//! The keys of the items in `files` and `secrets`.

use super::{Form, Key, Keys, TEXTS, key, of_task, required};

/// The signals that a change may send.
pub(crate) const SIGNALS: &[&str] =
    &["SIGHUP", "SIGINT", "SIGQUIT", "SIGTERM", "SIGUSR1", "SIGUSR2", "SIGWINCH"];

const MODE: Key = key("mode", Form::Text, "Permissions in octal: `\"0400\"`. Default `\"0444\"`.");
const UID: Key = key("uid", Form::Whole, "Its owner in the container. Default 0.");
const GID: Key = key("gid", Form::Whole, "Its group in the container. Default 0.");
const SIGNAL: Key = key("signal", Form::Choice(SIGNALS), "The main process gets it after a change.");
const COMMAND: Key = key("command", TEXTS, "A program that runs in the container after a change.");

pub(crate) static SECRET: Keys = of_task(&[
    required("name", Form::Text, "The name of the secret."),
    key("path", Form::Text, "Where the task sees it. Default `/run/secrets/NAME`."),
    key("env", Form::Text, "The name of a variable that has the value, instead of a file."),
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

pub(crate) static FILE: Keys = of_task(&[
    required("path", Form::Text, "Where the task sees it."),
    key("content", Form::Text, "The text of the file."),
    key("from", Form::Text, "A file or directory beside the job file. Each `covey run` reads it."),
    key("base64", Form::Text, "The bytes of a file that is not text."),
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
