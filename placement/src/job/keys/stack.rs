//! The keys that came with Compose files. `document::stack` reads them.

use super::{Form, Key, TEXTS, key};

pub(super) const STACK: Key = key(
    "stack",
    Form::Text,
    "A DNS label. `covey stack` handles an owner's jobs with the same one together.",
);
pub(super) const ALIASES: Key =
    key("aliases", TEXTS, "Further names by which the tasks of its stack find it: `[\"my_db\"]`.");
pub(super) const PUBLISH: Key = key(
    "publish",
    TEXTS,
    "Ports of every node that lead to a number of `task.ports`: `\"8080:80\"`, `\"127.0.0.1:5432:5432\"`, `\"53:53/udp\"`. Below 1024 they need the right `host.low_ports`.",
);
pub(super) const DEPENDS_ON: Key = key(
    "depends_on",
    Form::Map(&Form::Choice(&["started", "ready", "succeeded"])),
    "Jobs of the same owner for which each start of a task waits: `{ db = \"ready\" }`. A node that no placer answers waits 30 s at most.",
);

pub(super) const ARGS: Key =
    key("args", TEXTS, "Arguments after `command`, or after the image's entry point instead of its own.");
pub(super) const HOSTNAME: Key = key("hostname", Form::Text, "Default: `JOB-INDEX`.");
pub(super) const HOSTS: Key = key(
    "hosts",
    Form::Map(&Form::Text),
    "Further names in `/etc/hosts`, each with an address, `self` for the task's own, or `node`.",
);
pub(super) const SYSCTLS: Key = key(
    "sysctls",
    Form::Map(&Form::Amount),
    "Settings of its private network: `{ \"net.core.somaxconn\" = 1024 }`. Needs the right `kernel.cap.net_admin`.",
);
pub(super) const STOP_SIGNAL: Key = key(
    "stop_signal",
    Form::Amount,
    "What asks it to stop: `\"SIGINT\"`. Default: that of the image, or SIGTERM.",
);
pub(super) const INIT: Key = key(
    "init",
    Form::Flag,
    "The first process is covey's, which forwards signals and reaps orphans. Default `false`.",
);
pub(super) const READ_ONLY: Key =
    key("read_only", Form::Flag, "The root file system is read-only. Default `false`.");
pub(super) const VOLUMES_OF: Key = key(
    "volumes_of",
    Form::Text,
    "A job of the same owner. All tasks share the named volumes of its task 0, and run on their node.",
);

pub(super) const IMAGE_VOLUME: Key = key(
    "image",
    Form::Text,
    "`NAME@sha256:…`: the file or directory that the last layer of this image has at `path`, read-only.",
);
pub(super) const WRITE: Key = key(
    "write",
    Form::Flag,
    "With `host`: the task may change it, and a missing directory is created. Needs the right `host.write:PATH`.",
);
pub(super) const STAY: Key = key(
    "stay",
    Form::Flag,
    "With `host`: the task stays on the node of its first start, also while that is gone. The empty volume `host-paths` marks the node.",
);
pub(super) const READ_ONLY_VOLUME: Key =
    key("read_only", Form::Flag, "With `name`: the task cannot change it.");
