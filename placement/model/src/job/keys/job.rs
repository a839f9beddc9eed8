//! The top-level keys of a job file, and the keys of `[count]` and `[backup]`.

use super::{
    Constraint, Form, Keys, OVERRIDE, ROUTE, TASK, TEXTS, UPDATE, job_setting, key, monitoring::JOB_RULE,
    required,
};

pub static JOB: Keys = Keys {
    known: &[
        required(
            "name",
            Form::Text,
            "A DNS label: lower-case letters, digits and `-`. Other tasks find the job by it.",
        )
        .holding(Constraint::Label),
        key(
            "kind",
            Form::Choice(&["service", "batch", "system", "alloc"]),
            "`service`: tasks run until they are stopped. `batch`: each runs until it succeeds. `system`: a service with one task on each node that fits. `alloc`: each holds resources for tasks of other jobs. Default `service`.",
        ),
        key(
            "band",
            Form::Choice(&["free", "batch", "production", "monitoring"]),
            "Priority band. Tasks of lower bands make room for higher ones. Default: `production` if the owner may use it, but `batch` for batch jobs. An existing job keeps its band.",
        ),
        key(
            "priority",
            Form::Whole,
            "Within the band: free 0 to 99, batch 100 to 199, production 200 to 299, monitoring 300 to 399. Without `band`, the priority selects the band. Default: the middle of the band.",
        )
        .within(0, 399),
        job_setting(
            "count",
            Form::WholeOr(&COUNT_RANGE),
            "Number of tasks. With a range such as `{ min = 1, max = 10 }`, a service scales with its load. Default 1, or the job's current count.",
        )
        .within(0, 10_000),
        job_setting(
            "parallelism",
            Form::Whole,
            "For batch jobs. How many tasks may run at once. Default: all of them.",
        )
        .within(1, 10_000),
        key(
            "gang",
            Form::Flag,
            "For batch jobs. `true`: all tasks start together or not at all, and they fail and are retried together. Default `false`.",
        ),
        key(
            "retries",
            Form::Whole,
            "For batch jobs. How many times a task is retried before it counts as failed. Default 3.",
        )
        .within(0, 1000),
        key(
            "deadline",
            Form::Time,
            "For batch jobs. The job fails unless it ends within this time of becoming eligible to start. Default: none.",
        ),
        key(
            "schedule",
            Form::Text,
            "For batch jobs. When to start runs: `\"30 2 * * mon-fri\"` as in cron, `\"@daily\"`, or `\"@every 10m\"`.",
        ),
        key("timezone", Form::Text, "The schedule's time zone: `\"Europe/Berlin\"`. Default `UTC`."),
        key(
            "overlap",
            Form::Choice(&["wait", "skip", "replace", "allow"]),
            "What a scheduled run does if an earlier one has not ended. Default `wait`.",
        ),
        key(
            "missed",
            Form::Choice(&["last", "all", "skip"]),
            "Which scheduled runs still start when they are more than a minute late. Default `last`.",
        ),
        key(
            "keep_runs",
            Form::Whole,
            "How many ended runs of the schedule are kept. The last 5 failed runs stay longer. Default 20.",
        )
        .within(1, 1000),
        key(
            "after_failure",
            Form::Choice(&["wait", "fail", "start"]),
            "For batch jobs. What this job does if a job in `after` fails. Default `wait`; with a schedule `fail`.",
        ),
        key(
            "require",
            TEXTS,
            "Conditions on the labels of a node: `\"arch=x86_64\"`, `\"disk in (ssd,nvme)\"`, `\"kernel>=5.19\"`, `\"rack!=r1\"`.",
        ),
        key(
            "prefer",
            TEXTS,
            "Preferred node labels, written as in `require`. `\"disk=ssd weight 3\"` counts three times.",
        ),
        key(
            "tolerate",
            TEXTS,
            "The taints that the job tolerates: `[\"db\"]` for nodes with the label `taint=db`, `[\"*\"]` for all.",
        ),
        key(
            "max_per",
            Form::Map(&Form::Whole),
            "Maximum number of tasks per value of a node label: `{ rack = 2 }`. `{ node = 1 }` puts them on distinct nodes.",
        )
        .within(1, 100_000),
        job_setting(
            "labels",
            Form::Map(&Form::Text),
            "Labels for selecting jobs, as in `covey ps -l team=shop`. All users see them.",
        ),
        key(
            "spread",
            TEXTS,
            "Labels over whose values the tasks are spread; `node` is the node itself. Default: `node`, `zone` and `rack`.",
        ),
        job_setting(
            "max_unavailable",
            Form::Amount,
            "How many tasks covey may take down at a time, for updates, restarts and drains together: `2` or `\"20%\"`. Default `\"10%\"`, at least 1.",
        ),
        job_setting("update", Form::Table(&UPDATE), "How a new version is rolled out."),
        job_setting("alert", Form::List(&Form::Table(&JOB_RULE)), "Rules that fire alerts about this job."),
        job_setting(
            "after",
            TEXTS,
            "Names of jobs of the same owner: this one starts, and is updated, once they are ready.",
        ),
        key(
            "alloc",
            Form::Text,
            "The name of an alloc set of the same owner: each task runs in the alloc with its index.",
        )
        .holding(Constraint::Label),
        job_setting(
            "rebalance",
            Form::Flag,
            "`false`: its tasks are not moved to restore the spread after a node has joined or returned, or away from a slow node. Default `true`.",
        ),
        key(
            "singleton",
            Form::Choice(&["strict"]),
            "For services. An index starts only when its earlier copy has certainly ended, and gets `COVEY_FENCING_TOKEN`.",
        ),
        key(
            "lease",
            Form::Time,
            "For strict singletons. A task is killed within this time if its node cannot reach the placer. Default `10s`.",
        ),
        key(
            "identity",
            Form::FlagOrTexts,
            "`true`: its tasks may submit and watch jobs in the name of its owner, as a plain user. A list also passes on some of the owner's rights: `[\"band.production\"]`. Default `false`.",
        ),
        job_setting(
            "domain",
            Form::OneOrList(&Form::Named(&ROUTE)),
            "Domains at which the job is served over HTTPS: `\"app.example.org\"`. With a path: `\"example.org/api\"`. With a port other than `http`: `\"example.org=web\"`. A table in place of a name has more settings.",
        ),
        key(
            "networks",
            TEXTS,
            "The job's networks. Jobs that share a network can connect to each other. A name belongs to the job's stack, or to its owner if the job has no stack or the name begins with `/`. Default `[\"default\"]`.",
        ),
        job_setting(
            "allow",
            TEXTS,
            "Owners and stacks whose tasks may connect to the job without sharing a network: `[\"bob\", \"ann/shop\"]`. `\"*\"` admits every task of the cell.",
        ),
        key(
            "internal",
            Form::Flag,
            "Keeps the tasks from connecting to anything outside the cell. Default `false`.",
        ),
        job_setting(
            "backup",
            Form::Table(&BACKUP),
            "When the named volumes of each task are copied to the store.",
        ),
        job_setting(
            "before_backup",
            TEXTS,
            "A command that runs in the task before each backup, and may write a dump into a volume. If the command fails, so does the backup.",
        ),
        job_setting(
            "cell",
            Form::Text,
            "The name of the cell that the job is meant for. Every other cell rejects the job. Default: any cell.",
        ),
        key(
            "stack",
            Form::Text,
            "A DNS label. Commands such as `covey stop` accept this name for all of an owner's jobs with the same `stack`.",
        ),
        job_setting(
            "pull_every",
            Form::Time,
            "How often covey checks whether the tag of `task.image` has moved, and then makes a release of the job's `stack`. At least `1s`.",
        )
        .since_level(2),
        job_setting(
            "aliases",
            TEXTS,
            "Extra names by which tasks in the same stack can reach the job: `[\"my_db\"]`.",
        ),
        job_setting(
            "publish",
            TEXTS,
            "Ports on every node that forward to a port of the job: `\"8080:80\"`, `\"127.0.0.1:5432:5432\"`, `\"53:53/udp\"`. With `\"80\"` or `\"127.0.0.1::80\"`, the cell chooses a free port. A fixed port needs the right `ports:PORT`.",
        ),
        key(
            "copy_of",
            Form::Text,
            "Set by covey in the jobs of a copy of this stack. Their tasks reach only the jobs on their networks, and what `copy_allow` lists.",
        )
        .since_level(2),
        key(
            "copy_allow",
            TEXTS,
            "Set by covey from `--allow`: the jobs, stacks and IPv4 addresses that a copy may reach, or `outside`.",
        )
        .since_level(2),
        key(
            "builder",
            Form::Flag,
            "Set by covey in the job that builds the images of a stack. Its task may create namespaces, and reaches only what is outside the cell. Needs the right `build`.",
        )
        .since_level(2),
        key(
            "one_off",
            Form::Flag,
            "Set by `covey run SERVICE` and `covey run IMAGE`: the job uses the networks and volumes of its `stack`, but is not part of its releases. With `retries = 0`, its task runs at most once. Default `false`.",
        )
        .since_level(2),
        key(
            "depends_on",
            Form::Map(&Form::Choice(&["started", "ready", "succeeded"])),
            "Jobs of the same owner for which each start of a task waits: `{ db = \"ready\" }`. The wait ends after 30 s if this version of a service has run before, or if the node cannot reach the placer.",
        ),
        required("task", Form::Table(&TASK), "What each task runs."),
        key(
            "override",
            Form::List(&Form::Table(&OVERRIDE)),
            "Overrides keys of `task` for specific indexes.",
        ),
    ],
    elsewhere: (&TASK, "it belongs below [task]"),
};

pub(crate) static COUNT_RANGE: Keys = Keys {
    known: &[
        key(
            "min",
            Form::Whole,
            "The lowest count. With 0, an idle service sleeps until its next connection. Default 1.",
        )
        .within(0, 10_000),
        required("max", Form::Whole, "The highest count.").within(1, 10_000),
        key(
            "cpu",
            Form::Amount,
            "Scales by CPU use: the cores that each task should use. Default: 70% of the CPU limit, or 0.7 without a limit.",
        )
        .holding(Constraint::Cores),
        key("metric", Form::Text, "Scales by this metric from `task.metrics`, summed over all tasks."),
        key("per_task", Form::Amount, "How much of `metric` each task should handle."),
        key(
            "requests",
            Form::Amount,
            "Scales by the requests for the job's `domain`: how many each task should handle per second.",
        ),
        key(
            "idle",
            Form::Time,
            "With `min = 0`, how long the last task must be idle before it sleeps. At least `10s`. Default `10m`.",
        ),
    ],
    elsewhere: (&JOB, "it belongs above the first [table]"),
};

pub(crate) static BACKUP: Keys = Keys {
    known: &[
        key(
            "schedule",
            Form::Text,
            "When to back up, in UTC: `\"@hourly\"`, `\"30 2 * * *\"` or `\"@every 10m\"`. Default: only by command.",
        ),
        key(
            "dump",
            TEXTS,
            "A command that runs in the task. Its standard output is stored in place of the volumes, and the task is not paused. If the command fails, so does the backup.",
        )
        .since_level(2),
        key("keep", Form::Whole, "How many backups to keep for each task. Default 24.").within(1, 1_000),
        key(
            "max_pause",
            Form::Time,
            "A backup fails if it would freeze the task for longer. Default `5s`, or `30s` for a job that was created before covey 2.1.",
        ),
    ],
    elsewhere: (&JOB, "it belongs above the first [table]"),
};
