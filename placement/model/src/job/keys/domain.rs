//! The keys of a route in `domain`.

use super::{Constraint, Form, JOB, Keys, key, required};

pub(crate) static ROUTE: Keys = Keys {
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
            "tls",
            Form::ChoiceOr(&["acme", "cell", "off"], &TLS),
            "The source of the certificate: a public authority (`acme`), the cell's own (`cell`), or a secret. `off` serves plain HTTP.",
        ),
    ],
    elsewhere: (&JOB, "it belongs to the job: move it above the domain's table"),
};

pub(crate) static TLS: Keys = Keys {
    known: &[required(
        "secret",
        Form::Text,
        "The name of a secret with the certificate chain and its key, in PEM.",
    )],
    elsewhere: (&ROUTE, "it belongs to the route, beside `tls`"),
};
