//! The names that commands had before they moved under nouns. The client still accepts these names, and the audit log
//! records them. Texts for people use the full commands.

/// Each short form, with the command that it stands for.
pub const SHORT_FORMS: &[(&str, &str)] = &[
    ("abort", "job abort"),
    ("advise", "report advise"),
    ("agent", "node agent"),
    ("alert", "cell alert"),
    ("audit", "report audit"),
    ("context", "cell context"),
    ("cp", "task cp"),
    ("doctor", "cell doctor"),
    ("drain", "node drain"),
    ("endpoints", "job endpoints"),
    ("events", "report events"),
    ("export", "report export"),
    ("freeze", "cell freeze"),
    ("grant", "user grant"),
    ("history", "job history"),
    ("invite", "node invite"),
    ("jobs", "ps"),
    ("label", "node label"),
    ("leave", "node leave"),
    ("metrics", "task metrics"),
    ("nodes", "node ls"),
    ("pause", "job pause"),
    ("port-forward", "task port-forward"),
    ("promote", "job promote"),
    ("quota", "user quota"),
    ("recover", "cell recover"),
    ("render", "job render"),
    ("resume", "job resume"),
    ("schema", "job schema"),
    ("snapshot", "cell snapshot"),
    ("sql", "report sql"),
    ("tasks", "task ls"),
    ("thaw", "cell thaw"),
    ("token", "cell token"),
    ("top", "report top"),
    ("trigger", "job trigger"),
    ("undrain", "node undrain"),
    ("upgrade", "cell upgrade"),
    ("usage", "report usage"),
    ("whatif", "report whatif"),
];

/// Returns the command that `verb` stands for, or `verb` itself if it is not a short form.
pub fn full_command(verb: &str) -> &str {
    SHORT_FORMS.iter().find(|(short, _)| *short == verb).map_or(verb, |(_, full)| *full)
}
