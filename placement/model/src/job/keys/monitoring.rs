//! The keys of `metrics`, of alert rules, and of the file that `covey cell alert set` reads.

use super::{Form, Key, Keys, TEXTS, key, required, task_subtable};

pub(crate) static METRICS: Keys = task_subtable(&[
    required("http", Form::Text, "The path that serves metrics in the Prometheus text format."),
    required("port", Form::Amount, "Name of one of the task's ports."),
    key("interval", Form::Time, "The scrape interval. Default `10s`."),
    key(
        "keep",
        TEXTS,
        "The series that the node keeps and the web UI shows: `['queue_length', 'requests_total{code=\"500\"}']`. Default: the first 32 without buckets.",
    ),
]);

pub(super) const ERRORS: Key = key(
    "errors",
    Form::Text,
    "The share of the requests to the job's domains that may get a 5xx status: `\"5%\"`. A verdict needs 20 requests.",
);
pub(super) const LATENCY: Key = key(
    "latency",
    Form::Time,
    "The time within which 95% of the requests to the job's domains must finish: `\"500ms\"`.",
);

/// A rule in the file of `covey cell alert set`.
pub(crate) static RULE: Keys = Keys { known: RULE_KEYS, elsewhere: (&RECEIVER, RECEIVER_HINT) };
/// A rule in a job file, which needs no `job`.
pub(super) static JOB_RULE: Keys =
    Keys { known: RULE_KEYS.split_at(1).1, elsewhere: (&RECEIVER, RECEIVER_HINT) };

const RECEIVER_HINT: &str = "it belongs below [[receiver]], in the file of `covey cell alert set`";

/// `job` comes first, so that [`JOB_RULE`] can leave it out.
const RULE_KEYS: &[Key] = &[
    key("job", Form::Text, "The job that the rule is about."),
    required("name", Form::Text, "The rule's name, a DNS label. It is sent to receivers."),
    key(
        "metric",
        Form::Text,
        "The metric to watch in each task, as in a `gate`. Matching series are summed. For counters, the increase is used. Needs `task.metrics`.",
    ),
    key("of", Form::Text, "The metric by which `metric` is divided."),
    key("above", Form::Amount, "The threshold: a number, or `\"5%\"` with `of`."),
    ERRORS,
    LATENCY,
    key(
        "problem",
        Form::Texts,
        "Instead of `metric`: kinds of problems as in `covey why --json`, such as `\"failing\"`.",
    ),
    key("for", Form::Time, "How long the condition must hold. Default `10s`."),
    key(
        "severity",
        Form::Choice(&["critical", "warning"]),
        "The severity that is sent to receivers. Default: `critical` for a problem that is broken, else `warning`.",
    ),
];

pub(crate) static RECEIVER: Keys = Keys {
    known: &[
        required("name", Form::Text, "A DNS label."),
        key("webhook", Form::Text, "A URL that gets one POST for each change of an alert."),
        key("alertmanager", Form::Text, "The URL of an Alertmanager."),
        key("owners", TEXTS, "Restricts the receiver to these owners' alerts. Default: all."),
    ],
    elsewhere: (&RULE, "it belongs below [[alert]]"),
};

pub(crate) static ALERT_FILE: Keys = Keys {
    known: &[
        key("alert", Form::List(&Form::Table(&RULE)), "Rules that fire alerts."),
        key("receiver", Form::List(&Form::Table(&RECEIVER)), "Where alerts are sent."),
    ],
    elsewhere: (&RULE, "it belongs below [[alert]]"),
};
