//! The keys of `metrics`, of the rules of alerts, and of the file of `covey alert set`.

use super::{Form, Keys, TEXTS, key, of_task, required};

pub(crate) static METRICS: Keys = of_task(&[
    required("http", Form::Text, "The path that answers in Prometheus' text format."),
    required("port", Form::Text, "Name of one of the task's ports."),
    key("interval", Form::Time, "Time between two readings. Default `10s`."),
    key(
        "keep",
        TEXTS,
        "The series that the node keeps and the page shows: `['queue_length', 'requests_total{code=\"500\"}']`. Default: the first 32 without buckets.",
    ),
]);

pub(crate) static RULE: Keys = Keys {
    known: &[
        required("name", Form::Text, "A DNS label. Receivers get it."),
        key("job", Form::Text, "Only in the file of `covey alert set`: the job that the rule is about."),
        key(
            "metric",
            Form::Text,
            "What counts in each task, as in a `gate`. Matching series are added up, counters count by their increase. Needs `task.metrics`.",
        ),
        key("of", Form::Text, "What it is divided by."),
        key("above", Form::Amount, "The limit: a number, or `\"5%\"` with `of`."),
        key(
            "problem",
            Form::Texts,
            "Instead of `metric`: kinds of problems as in `covey why --json`, such as `\"failing\"`.",
        ),
        key("for", Form::Time, "How long the condition must hold. Default `10s`."),
        key(
            "severity",
            Form::Choice(&["critical", "warning"]),
            "For the receiver. Default: `critical` for a problem that is broken, else `warning`.",
        ),
    ],
    elsewhere: (&RECEIVER, "it belongs below [[receiver]], in the file of `covey alert set`"),
};

pub(crate) static RECEIVER: Keys = Keys {
    known: &[
        required("name", Form::Text, "A DNS label."),
        key("webhook", Form::Text, "A URL that gets one POST for each change of an alert."),
        key("alertmanager", Form::Text, "The URL of an Alertmanager."),
        key("owners", TEXTS, "It gets only the alerts of these owners. Default: all."),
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
