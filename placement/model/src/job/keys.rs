//! All keys of a job file, with their descriptions. The parsers in `document` reject keys that are not listed
//! here. The schema (`covey job schema`) and the reference documentation are generated from these tables.

mod files;
mod job;
mod monitoring;

use serde_json::Value;

pub(super) use self::files::{FILE, SECRET, SIGNALS};
pub use self::job::JOB;
pub(super) use self::job::{BACKUP, COUNT_RANGE};
pub(super) use self::monitoring::{ALERT_FILE, METRICS, RECEIVER, RULE};

/// The keys of [`JOB`] that most jobs need. The reference and the schema show them first, in this order.
pub const COMMON_JOB_KEYS: &[&str] =
    &["name", "kind", "count", "domain", "publish", "schedule", "require", "update", "backup"];
/// The keys of [`TASK`] that most jobs need. They follow [`COMMON_JOB_KEYS`].
pub const COMMON_TASK_KEYS: &[&str] =
    &["image", "command", "env", "ports", "cpu", "memory", "volumes", "secrets", "files", "ready", "health"];

/// The keys of a table.
#[derive(Debug)]
pub struct Keys {
    pub known: &'static [Key],
    /// Keys that belong in another table, and a hint that says so. TOML makes it easy to put a key under the
    /// wrong `[table]`.
    pub(super) elsewhere: (&'static Keys, &'static str),
}

/// The definition of one key of a job file.
#[derive(Debug, Clone, Copy)]
pub struct Key {
    pub name: &'static str,
    pub form: Form,
    pub constraint: Option<Constraint>,
    /// The key's description and default, in Markdown.
    pub about: &'static str,
    pub required: bool,
    /// The ledger level that a cell needs before it accepts a job with this key.
    pub level: u32,
    /// Whether the key belongs to the job and not to a version. Changing it creates no new version, and a rollback keeps its value.
    /// Only keys of [`JOB`] can be job settings.
    pub is_job_setting: bool,
}

/// What the schema checks in addition to a value's form. It must allow every value that the parser accepts.
#[derive(Debug, Clone, Copy)]
pub enum Constraint {
    /// A DNS label.
    Label,
    /// A size such as `512MiB`.
    Bytes,
    /// An amount of CPU such as `250m`.
    Cores,
    /// A whole number in this inclusive range.
    Range { min: u64, max: u64 },
}

/// The type of a key's value.
#[derive(Debug, Clone, Copy)]
pub enum Form {
    Text,
    /// `true` or `false`.
    Flag,
    /// `true`, `false`, or a table.
    FlagOr(&'static Keys),
    /// A non-negative integer.
    Whole,
    /// A non-negative integer, or a table.
    WholeOr(&'static Keys),
    /// A number, or a string with a unit or `%`.
    Amount,
    /// An amount, or a table.
    AmountOr(&'static Keys),
    /// A duration such as `10s`.
    Time,
    Choice(&'static [&'static str]),
    /// One of these words, or a table.
    ChoiceOr(&'static [&'static str], &'static Keys),
    List(&'static Form),
    /// A single value, or a list of such values.
    OneOrList(&'static Form),
    /// A string or a list of strings.
    Texts,
    /// `true`, `false`, or a list of strings.
    FlagOrTexts,
    /// A table, or a string as shorthand for a table with only `name`.
    Named(&'static Keys),
    Table(&'static Keys),
    /// A table with arbitrary keys.
    Map(&'static Form),
}

const fn key(name: &'static str, form: Form, about: &'static str) -> Key {
    Key { name, form, constraint: None, about, required: false, level: FIRST_LEVEL, is_job_setting: false }
}

const fn required(name: &'static str, form: Form, about: &'static str) -> Key {
    Key { required: true, ..key(name, form, about) }
}

const fn job_setting(name: &'static str, form: Form, about: &'static str) -> Key {
    Key { is_job_setting: true, ..key(name, form, about) }
}

/// The level of the keys that covey 2.0.0 knows.
const FIRST_LEVEL: u32 = 1;

impl Key {
    const fn holding(self, constraint: Constraint) -> Key {
        Key { constraint: Some(constraint), ..self }
    }

    const fn within(self, min: u64, max: u64) -> Key {
        self.holding(Constraint::Range { min, max })
    }

    /// Marks a key that was added after covey 2.0.0. The cell rejects it until the upgrade to this ledger level is finished.
    pub const fn since_level(self, level: u32) -> Key {
        Key { level, ..self }
    }
}

impl Keys {
    /// Returns the highest level of the keys in `table` and in the tables below it. Unknown keys are left to the parser.
    pub fn level_of(&self, table: &Value) -> u32 {
        let level = |key: &Key| table.get(key.name).map(|value| key.level.max(key.form.level_of(value)));
        self.known.iter().filter_map(level).fold(FIRST_LEVEL, u32::max)
    }
}

impl Form {
    fn level_of(self, value: &Value) -> u32 {
        let highest = match (self, value) {
            (
                Form::Table(keys)
                | Form::Named(keys)
                | Form::FlagOr(keys)
                | Form::WholeOr(keys)
                | Form::AmountOr(keys)
                | Form::ChoiceOr(_, keys),
                _,
            ) => Some(keys.level_of(value)),
            (Form::List(form) | Form::OneOrList(form), Value::Array(items)) => {
                items.iter().map(|item| form.level_of(item)).max()
            }
            (Form::OneOrList(form), _) => Some(form.level_of(value)),
            (Form::Map(form), Value::Object(items)) => items.values().map(|item| form.level_of(item)).max(),
            _ => None,
        };
        highest.unwrap_or(FIRST_LEVEL)
    }
}

const TEXTS: Form = Form::List(&Form::Text);

pub static TASK: Keys = Keys {
    known: &[
        key(
            "image",
            Form::Text,
            "Required, except in an alloc set. The name of an image: `\"postgres:17\"`, `\"registry.example/app:1\"`.",
        ),
        key(
            "command",
            TEXTS,
            "The program and its arguments. `${NAME}` stands for a variable of the task. Default: the image's command.",
        ),
        key("args", TEXTS, "Arguments after `command`, or after the image's entry point instead of its own."),
        key(
            "env",
            Form::Map(&Form::Text),
            "Environment variables. covey adds `COVEY_CELL`, `_OWNER`, `_JOB`, `_INDEX`, `_GENERATION`, `_NODE` and `_GRACE_MS`.",
        ),
        key(
            "cpu",
            Form::AmountOr(&REQUEST_RANGE),
            "A number is the CPU limit in cores: `0.25` or `\"250m\"`. Default: automatic, with no limit.",
        )
        .holding(Constraint::Cores),
        key(
            "memory",
            Form::AmountOr(&REQUEST_RANGE),
            "An amount is the memory limit: `\"512MiB\"`. Default: automatic, with half of the node as the limit.",
        )
        .holding(Constraint::Bytes),
        key("disk", Form::Amount, "Disk limit for written files and logs. Default: none.")
            .holding(Constraint::Bytes),
        key("io", Form::Table(&IO), "Disk I/O limits."),
        key("pids", Form::Whole, "Maximum number of processes and threads.")
            .within(1, 4 << 20),
        key(
            "class",
            Form::Choice(&["latency", "batch"]),
            "For production jobs. Use `batch` for tasks that serve no requests. Default `latency`.",
        ),
        key(
            "signal",
            Form::Table(&SIGNAL),
            "For production jobs. A metric that shows when the task is overloaded. Its node then throttles or evicts tasks of lower bands.",
        ),
        key("resources", Form::Map(&Form::Whole), "Countable resources that nodes declare: `{ gpu = 1 }`.")
            .within(0, 1 << 32),
        key(
            "ports",
            Form::List(&Form::Amount),
            "Names the ports for health checks, `publish`, `domain` and SRV records; other ports are reachable too. `$PORT_name` holds the number to listen on. `\"pg=5432\"` sets the number. `80` is short for `\"p80=80\"`, and checks can then use `port = 80`. With `\"http=80:3000\"`, clients of the job's name use 80 and the program listens on 3000.",
        ),
        key(
            "network",
            Form::Choice(&["host", "private", "none"]),
            "`private`: the task has its own address. `host`: it uses its node's network, which needs the right `kernel.host_network`. `none`: loopback only. Default `private`.",
        ),
        key(
            "dns_servers",
            TEXTS,
            "Addresses of DNS servers that replace the node's. Job names still resolve, except on the host network.",
        ),
        key("dns_search", TEXTS, "DNS search domains that replace the node's. Job names still resolve."),
        key("dns_options", TEXTS, "Resolver options that replace the node's, such as `ndots:2`."),
        key("groups", TEXTS, "Supplementary groups of the user, by name or number."),
        key("drop_capabilities", TEXTS, "Default capabilities to remove, such as `CHOWN`, or `ALL`."),
        key(
            "ulimits",
            Form::Map(&Form::Amount),
            "Limits of each process, such as `nofile`: a number, `unlimited`, or `SOFT:HARD`.",
        ),
        key(
            "grace",
            Form::Time,
            "Time between SIGTERM and SIGKILL. More than `5m` needs the right `grace.long`. Default `10s`.",
        ),
        key(
            "settle",
            Form::Time,
            "How long a task without health checks must run until it counts as settled. Default `3s`.",
        ),
        key(
            "restart",
            Form::Choice(&["always", "on-failure"]),
            "`on-failure`: a service's task that exits with 0 by itself is finished. No effect in an alloc. Default `always`.",
        ),
        key(
            "image_check",
            Form::FlagOr(&CHECK_TIMING),
            "A service without checks uses its image's `HEALTHCHECK` as `ready`. A table overrides the timing of that check. Default `true`.",
        ),
        key("health", Form::Table(&HEALTH), "Liveness check. If it fails, the task is restarted."),
        key(
            "ready",
            Form::Table(&HEALTH),
            "Readiness check. While it fails, the task is taken out of the service but not restarted.",
        ),
        key(
            "metrics",
            Form::Table(&METRICS),
            "The task's metrics endpoint. The web UI, alerts, gates, autoscaling, `signal` and Prometheus all use it.",
        ),
        key("user", Form::Amount, "`USER` or `USER:GROUP`, by name or number. Default: the image's user."),
        key("workdir", Form::Text, "Working directory. Default: the image's."),
        key("hostname", Form::Text, "The container's host name. Default: `JOB-INDEX`."),
        key(
            "hosts",
            Form::Map(&Form::Text),
            "Extra names in `/etc/hosts`. Each maps to an address, to `self` (the task's address) or to `node`.",
        ),
        key(
            "sysctls",
            Form::Map(&Form::Amount),
            "Kernel settings for the task's private network: `{ \"net.core.somaxconn\" = 1024 }`. Needs the right `kernel.cap.net_admin`.",
        ),
        key(
            "stop_signal",
            Form::Amount,
            "The signal that stops the task: `\"SIGINT\"`. Default: the image's stop signal, or SIGTERM.",
        ),
        key(
            "init",
            Form::Flag,
            "Runs an init process that forwards signals and reaps orphans. Default `false`.",
        ),
        key("tty", Form::Flag, "Runs the program in a terminal, whose output is logged. Default `false`."),
        key("stdin_open", Form::Flag, "Keeps the program's standard input open. Default `false`."),
        key("read_only", Form::Flag, "The root file system is read-only. Default `false`."),
        key(
            "sidecar_of",
            Form::Text,
            "A job of the same owner. All tasks run beside its task 0, and restart with it.",
        ),
        key("share", TEXTS, "What a sidecar shares with that task: `network`, `pid`, `ipc`."),
        key(
            "volumes_of",
            Form::Text,
            "A job of the same owner. All tasks share the named volumes of its task 0, and run on their node.",
        ),
        key(
            "shell",
            Form::Table(&SHELL),
            "Set by `covey volume shell`: the task whose volumes this task opens. The two never run at the same time.",
        )
        .since_level(2),
        key(
            "volumes",
            Form::List(&Form::Table(&VOLUME)),
            "Directories to mount, such as persistent volumes and host paths.",
        ),
        key(
            "secrets",
            Form::List(&Form::Named(&SECRET)),
            "Secrets of the job's owner, from `covey secret set`. A name alone is the file `/run/secrets/NAME`.",
        ),
        key("files", Form::List(&Form::Table(&FILE)), "Read-only files that come with the job."),
        key("logs", Form::Amount, "How much of stdout and stderr to keep, per stream. Default `64MiB`.")
            .holding(Constraint::Bytes),
        key("process", Form::List(&Form::Table(&PROCESS)), "Additional processes of the task."),
        key(
            "privileges",
            Form::Table(&PRIVILEGES),
            "Extra privileges for the container. All but `new_privileges` need a grant.",
        ),
        key(
            "estimate",
            Form::Flag,
            "`false` reserves the task's full limits. Needs the right `estimate.off`. Default `true`.",
        ),
        key("provides", Form::Texts, "Contracts that the task fulfils: `\"orders/3\"`."),
        key(
            "needs",
            Form::Texts,
            "Contracts that the task needs from other jobs. An update that would break one is refused.",
        ),
    ],
    elsewhere: (&JOB, "it belongs above [task]"),
};
pub(super) static OVERRIDE: Keys = Keys {
    known: OVERRIDE_KEYS.split_at(TASK.known.len() + 1).0,
    elsewhere: (&JOB, "it applies to all indexes: it belongs above [task]"),
};

/// Room for `index` and the keys of [`TASK`]. The build fails if they do not fit.
const MAX_OVERRIDE_KEYS: usize = 64;

static OVERRIDE_KEYS: [Key; MAX_OVERRIDE_KEYS] = {
    let index = required(
        "index",
        Form::List(&Form::Whole),
        "The task indexes to override, counted from 0. All other keys are those of `task`; `env` is merged.",
    );
    let mut keys = [index; MAX_OVERRIDE_KEYS];
    let mut i = 0;
    while i < TASK.known.len() {
        keys[i + 1] = Key { required: false, ..TASK.known[i] };
        i += 1;
    }
    keys
};

pub(super) static UPDATE: Keys = Keys {
    known: &[
        key(
            "stages",
            Form::List(&Form::AmountOr(&STAGE)),
            "The stages of the rollout: `3`, `\"10%\"`, `\"zone=a\"`, `\"2 of zone=a\"`, a pause `\"10m\"`, or `\"approve\"` until `covey job promote`. The rest follows. Default `[1]`.",
        ),
        key("watch", Form::Time, "How long a new task must be ready. Default `10s`."),
        key(
            "delay",
            Form::Time,
            "The pause after a new task has become ready, before the next task is replaced. Default `0s`.",
        )
        .since_level(2),
        key(
            "retries",
            Form::Whole,
            "How many times a new task may fail before its index counts as failed. Default 2.",
        )
        .within(0, 100),
        key(
            "failures",
            Form::Whole,
            "How many indexes may fail before the update fails. At least one must succeed. Default 0.",
        )
        .within(0, 100_000),
        key(
            "rollback",
            Form::Flag,
            "`false`: a failed update waits for you instead of rolling back. Default `true`.",
        ),
        key(
            "deadline",
            Form::Time,
            "How long the update may go without progress. Default: `watch`, plus the longest `start` of the job's checks, plus five minutes (at least `10m`).",
        ),
        key(
            "start_first",
            Form::Flag,
            "Whether the new task starts beside the old one. Default: where that is safe and the node has room. With `true` the update waits for room.",
        ),
        key("gate", Form::Table(&GATE), "Judges the new version by the proxy's metrics or by its own."),
    ],
    elsewhere: (&JOB, "it belongs to the job, not to its updates"),
};

pub(super) static STAGE: Keys = Keys {
    known: &[
        key("tasks", Form::Amount, "The tasks that get the new version: `3`, `\"10%\"` or `\"zone=a\"`."),
        key("wait", Form::Text, "Instead of `tasks`: a pause such as `\"10m\"`, or `\"approve\"`."),
        key(
            "traffic",
            Form::Text,
            "The share of the requests to the job's domains that the new version gets from this stage on: `\"5%\"`.",
        ),
    ],
    elsewhere: (&UPDATE, "it belongs to `update`, not to a stage"),
};

pub(super) static GATE: Keys = Keys {
    known: &[
        monitoring::ERRORS,
        monitoring::LATENCY,
        key(
            "metric",
            Form::Text,
            "A metric from `task.metrics`: `'http_requests_total{code=~\"5..\"}'`. Requires `above`. Matching series are summed. For counters, the increase is used.",
        ),
        key("of", Form::Text, "The metric by which `metric` is divided."),
        key("above", Form::Amount, "The threshold: a number, or `\"5%\"` with `of`."),
        key("for", Form::Time, "How long the threshold must be exceeded. Default `10s`."),
    ],
    elsewhere: (&UPDATE, "it belongs to `update`, not to its gate"),
};

pub(super) static HEALTH: Keys = Keys {
    known: &[
        key(
            "http",
            Form::Text,
            "A path that must respond with a status from 200 to 399. Needs `port`, unless the task has only one.",
        ),
        key("port", Form::Amount, "Name of one of the task's ports."),
        key("host", Form::Text, "With `http`: the header `Host`. Default: the task's address and port."),
        key("tcp", Form::Amount, "Name of a port that must accept connections."),
        key("command", TEXTS, "A program in the container that must exit with 0."),
        key("interval", Form::Time, "Time between two checks. Default `2s`."),
        key("timeout", Form::Time, "Timeout for each check. Default `1s`."),
        key("failures", Form::Whole, "How many checks in a row must fail. Default 3.").within(1, 1000),
        key(
            "from_image",
            Form::Flag,
            "Set by covey in a `ready` that it copied from the image. Each submission replaces such a check.",
        ),
        key(
            "start",
            Form::Time,
            "Start period in which failures are ignored. It ends at the first success. Default `30s`, or the other check's `start` if that is longer.",
        ),
        key("start_interval", Form::Time, "The longest time between two checks during the start period."),
    ],
    elsewhere: (&TASK, "it belongs to the task, not to its health check"),
};

pub(super) static CHECK_TIMING: Keys = task_subtable(&[
    key("interval", Form::Time, "Time between two checks."),
    key("timeout", Form::Time, "Timeout for each check."),
    key("failures", Form::Whole, "How many checks in a row must fail."),
    key("start", Form::Time, "Start period in which failures are ignored."),
    key("start_interval", Form::Time, "The longest time between two checks during the start period."),
]);

const fn task_subtable(known: &'static [Key]) -> Keys {
    Keys { known, elsewhere: (&TASK, "it belongs below [task] itself") }
}

pub(super) static REQUEST_RANGE: Keys = task_subtable(&[
    key("min", Form::Amount, "The lowest request. Above it, the request follows the measured use."),
    key("max", Form::Amount, "The limit that the kernel enforces. Only the request takes up room and quota."),
]);
pub(super) static IO: Keys = task_subtable(&[
    key("iops", Form::Whole, "Operations per second, for reads and writes separately.").within(1, 10_000_000),
    key("bandwidth", Form::Amount, "Bytes per second, for reads and writes separately: `\"20MiB\"`.")
        .holding(Constraint::Bytes),
]);
pub(super) static SHELL: Keys = task_subtable(&[
    required("job", Form::Text, "A job of the same owner."),
    required("index", Form::Whole, "The task's index in that job."),
    required("volume_index", Form::Whole, "The index in the job `volumes_of` to which the volumes belong."),
]);
pub(super) static VOLUME: Keys = task_subtable(&[
    required("path", Form::Text, "The mount point in the container."),
    key(
        "name",
        Form::Text,
        "A persistent volume for each task index, stored on its node. It is initialised from the mount at `/.covey/fill/NAME`, or else from `path` in the image.",
    ),
    key(
        "size",
        Form::Amount,
        "For `name`: the most that the volume may hold. You can raise it later, but not lower it.",
    )
    .holding(Constraint::Bytes),
    key(
        "copies",
        Form::Whole,
        "For `name`: with 2, all named volumes of the task are mirrored to a second node, where the task restarts if its node fails. Each volume without a `size` then gets 4 GiB. The default is 1.",
    )
    .within(1, 2),
    key(
        "of_stack",
        Form::Flag,
        "For `name`: the volume belongs to the job's `stack`, as a Compose volume does. A job of the stack that replaces this one takes the volume over.",
    ),
    key(
        "per_task",
        Form::Flag,
        "For `of_stack`: each replica of a Compose service has its own volume. The tasks of a job file always do.",
    )
    .since_level(2),
    key(
        "on_node_loss",
        Form::Choice(&["wait", "empty"]),
        "For `name`: what the task does while the volume's node is away. By default it waits. With `empty`, which suits a cache, it starts on another node with an empty volume.",
    ),
    key(
        "shared",
        Form::Text,
        "A directory that the tasks of an alloc share. It is deleted when the alloc moves or ends.",
    ),
    key("tmpfs", Form::Amount, "A directory in memory of this size. It counts as memory of the task.")
        .holding(Constraint::Bytes),
    key("host", Form::Text, "A directory of the node, read-only. Needs the right `host.path:PATH`."),
    key(
        "image",
        Form::Text,
        "`NAME@sha256:…`: the file or directory that the last layer of this image has at `path`, read-only.",
    ),
    key(
        "write",
        Form::Flag,
        "With `host`: the task may change it, and a missing directory is created. Needs the right `host.write:PATH`.",
    ),
    key(
        "stay",
        Form::Flag,
        "With `host`: the task stays on the node of its first start, even while that node is gone. The empty volume `host-paths` marks the node.",
    ),
    key(
        "as_root",
        Form::Flag,
        "With `host`: a read-only path is treated like a writable one, so the task's root can read all its files. Needs the right `host.write:PATH`.",
    )
    .since_level(2),
    key(
        "no_links",
        Form::Flag,
        "With `host`: the task does not start if the path has a symbolic link. Required in jobs that a task submits.",
    ),
    key("read_only", Form::Flag, "With `name` or `nfs`: mounts the volume read-only."),
    key("no_copy", Form::Flag, "With `name`: an empty volume does not get the files that the image has at `path`.")
        .since_level(3),
    key(
        "subpath",
        Form::Text,
        "With `name`: mounts only this path of the volume. A missing directory is created.",
    ),
    key(
        "nfs",
        Form::Text,
        "`SERVER:/PATH`: a directory of an NFS server. Needs the right `nfs:SERVER:/PATH`.",
    ),
    key("options", Form::Text, "With `nfs`: mount options, such as `vers=4.1,soft`."),
    key(
        "many_writers",
        Form::Flag,
        "With `nfs`: two copies of a task may write at once. Otherwise a service or batch job that can write is a strict singleton.",
    ),
]);
pub(super) static PROCESS: Keys = task_subtable(&[
    required("name", Form::Text, "A DNS label, not `main`."),
    required(
        "kind",
        Form::Choice(&["init", "side", "final", "post_start", "pre_stop"]),
        "`init`: before the main process. `side`: beside it. `final`: after it. `post_start`: once it has started. `pre_stop`: before it gets its stop signal.",
    ),
    required("command", TEXTS, "The program and its arguments."),
    key("env", Form::Map(&Form::Text), "Environment variables in addition to the task's."),
    key("workdir", Form::Text, "Working directory. Default: the task's."),
    key("user", Form::Amount, "`USER` or `USER:GROUP`, by name or number. Default: the task's user."),
]);
pub(super) static PRIVILEGES: Keys = task_subtable(&[
    key("capabilities", TEXTS, "Linux capabilities: `[\"NET_ADMIN\"]` or `[\"ALL\"]`."),
    key(
        "devices",
        TEXTS,
        "Devices of the node, or directories of devices, as `SOURCE[:TARGET][:PERMISSIONS]`: `[\"/dev/kvm\"]`.",
    ),
    key("host_users", Form::Flag, "Root in the container is root on the node. Default `false`."),
    key(
        "new_privileges",
        Form::Flag,
        "Setuid programs such as `sudo` work. Default: the value of `privileged`.",
    ),
    key("no_seccomp", Form::Flag, "Turns off the system call filter. Default `false`."),
    key("privileged", Form::Flag, "Gives the task the power of root on its node. Default `false`."),
    key("host_namespaces", TEXTS, "Namespaces to share with the node: `pid`, `ipc`, `uts` or `cgroup`."),
]);
pub(super) static SIGNAL: Keys = task_subtable(&[
    key(
        "pressure",
        Form::Choice(&["cpu", "memory", "io"]),
        "Share of time in which the task waits for this resource, in percent.",
    ),
    key(
        "metric",
        Form::Text,
        "Instead of `pressure`: the name of a metric from `task.metrics`. covey uses the highest value among its series.",
    ),
    required("above", Form::Whole, "The threshold."),
    key("for", Form::Time, "How long the threshold must be exceeded. Default `3s`."),
]);

// The keys of a route in `domain`.

pub(super) static ROUTE: Keys = Keys {
    known: &[
        required("name", Form::Text, "The domain, with an optional path: `\"example.org/api\"`."),
        key("port", Form::Amount, "The name of the task's port. Default: `http`, the only port, or port 80."),
        key(
            "protocol",
            Form::Choice(&["http", "http2", "grpc"]),
            "The protocol that the task speaks, without TLS. Default `http`.",
        ),
        key(
            "redirect",
            Form::Text,
            "Redirects to this domain and optional path, keeping the rest of the path and the query.",
        ),
        key("strip_prefix", Form::Flag, "Removes the route's path from each request. Default `false`."),
        key("max_body", Form::Amount, "The size limit for a request's body: `\"10MiB\"`. Default: none.")
            .holding(Constraint::Bytes),
        key("allow", Form::Texts, "The client networks to admit: `[\"10.0.0.0/8\"]`. Default: all."),
        key(
            "basic_auth",
            Form::Text,
            "The name of a secret with a `user:password` line, or a line from `htpasswd -B`, for each user.",
        ),
        key(
            "auth",
            Form::Text,
            "The job and path that decide whether each request is admitted: `\"login/oauth2/auth\"`. With an owner and a port: `\"login.ann:4180/oauth2/auth\"`.",
        )
        .since_level(2),
        key(
            "tls",
            Form::ChoiceOr(&["acme", "cell", "off"], &TLS),
            "The source of the certificate: a public authority (`acme`), the cell's own (`cell`), or a secret. `off` serves plain HTTP.",
        ),
    ],
    elsewhere: (&JOB, "it belongs to the job: move it above the domain's table"),
};

pub(super) static TLS: Keys = Keys {
    known: &[required(
        "secret",
        Form::Text,
        "The name of a secret with the certificate chain and its key, in PEM.",
    )],
    elsewhere: (&ROUTE, "it belongs to the route, beside `tls`"),
};

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    static INNER: Keys =
        task_subtable(&[key("old", Form::Flag, ""), key("new", Form::Flag, "").since_level(3)]);
    static OUTER: Keys = task_subtable(&[
        key("table", Form::Table(&INNER), ""),
        key("list", Form::List(&Form::Named(&INNER)), "").since_level(2),
    ]);

    #[test]
    fn a_document_needs_the_highest_level_of_the_keys_that_it_uses() {
        assert_eq!(OUTER.level_of(&json!({"table": {"old": true}, "new": true})), 1);
        assert_eq!(OUTER.level_of(&json!({"table": {"new": true}})), 3);
        assert_eq!(OUTER.level_of(&json!({"list": ["name"]})), 2);
        assert_eq!(OUTER.level_of(&json!({"list": ["name", {"new": false}]})), 3);
    }
}
