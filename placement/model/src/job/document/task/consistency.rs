//! Checks that the keys of a task agree with each other.

use crate::{
    job::{
        Health, Probe, Template,
        container::Network,
        document::monitoring::METRICS_HINT,
        expand,
        field::{DocumentError, Table},
        signal::{Signal, SignalSource},
        timing::RUN_VARIABLES,
    },
    util::text::nearest,
};

/// Variables that covey sets for every task, besides those of its ports.
const COVEY_VARIABLES: &[&str] = &[
    "COVEY_CELL",
    "COVEY_OWNER",
    "COVEY_JOB",
    "COVEY_INDEX",
    "COVEY_COUNT",
    "COVEY_ADDRESS",
    "COVEY_GENERATION",
    "COVEY_NODE",
    "COVEY_GRACE_MS",
    crate::job::document::singleton::TOKEN_VARIABLE,
];

/// Checks that the keys of a complete template are consistent. The base template is already consistent, so
/// any conflict comes from a key in `table`, and the error points there.
pub(in crate::job::document) fn check(table: &Table<'_>, task: &Template) -> Result<(), DocumentError> {
    let checks = [("health", &task.health), ("ready", &task.ready)];
    for (key, check) in checks {
        check_port(table, task, key, "checks", check.as_ref().and_then(Health::port))?;
    }
    check_signal(table, task)?;
    let network = task.container.network;
    if let Some(f) = table.get("ports").or_else(|| table.get("network")) {
        if network == Network::None && !task.ports.is_empty() {
            return Err(f.error("needs a network", Some("network = \"none\" has no ports".to_string())));
        }
        let own = |(name, inside): (&String, &u16)| task.service_ports.get(name) != Some(inside);
        if network == Network::Host && task.container.container_ports.iter().any(own) {
            let hint = "give the port a single number, or remove network = \"host\"".to_string();
            return Err(f.error("gives a port a number inside the container", Some(hint)));
        }
    }
    // An override inherits `ports`. The ports of a task without an address would stand for those of its node,
    // so checks, metrics and routes would reach the node's own programs.
    if let Some(f) = table.get("share")
        && network == Network::None
        && !task.ports.is_empty()
    {
        let hint = "declare the ports in the job that `sidecar_of` names";
        return Err(f.hinted("cannot include `network`, because the task has `ports`", hint));
    }
    let taken = task.env.keys().find(|name| name.starts_with("PORT_") && is_set(name, task));
    if let (Some(name), Some(f)) = (taken, table.get("env").or_else(|| table.get("ports"))) {
        let hint = "covey sets PORT_name for each entry of `ports`: rename the variable or the port";
        return Err(f.hinted(format_args!("would set {name} twice"), hint));
    }
    let command = task.command.iter().flatten().map(|text| ("command", text));
    let probes = checks.iter().flat_map(|(key, check)| match check.as_ref().map(|c| &c.probe) {
        Some(Probe::Command { command }) => command.iter().map(|text| (*key, text)).collect(),
        _ => Vec::new(),
    });
    let processes = task
        .container
        .processes
        .iter()
        .flat_map(|p| p.command.iter().chain(p.env.values()))
        .map(|text| ("process", text));
    let args = task.container.args.iter().flatten().map(|text| ("args", text));
    let command = command.chain(args).chain(probes).chain(processes);
    for (key, text) in command.chain(task.env.values().map(|text| ("env", text))) {
        let Some(f) = table.get(key).or_else(|| table.get("ports")) else { continue };
        for variable in expand::variables(text).unwrap_or_default() {
            if key != "env" && task.env.contains_key(variable) {
                continue;
            }
            if let Some(port) = variable.strip_prefix("PORT_").filter(|_| !is_set(variable, task)) {
                let message = format_args!("uses ${{{variable}}}, but `{port}` is not among `ports`");
                return Err(f.error(message, suggest_port(port, task)));
            }
            if variable.starts_with("COVEY_") && !is_set(variable, task) {
                let message = format_args!("uses ${{{variable}}}, which covey does not set");
                return Err(f.error(message, meant(variable, COVEY_VARIABLES)));
            }
        }
    }
    Ok(())
}

/// Checks that the task serves the metric that its `signal` reads.
fn check_signal(table: &Table<'_>, task: &Template) -> Result<(), DocumentError> {
    let Some(Signal { source: SignalSource::Metric { endpoint, .. }, .. }) = &task.container.signal else {
        return Ok(());
    };
    match task.container.metrics_endpoint(endpoint.as_ref()) {
        Some(endpoint) => check_port(table, task, "signal", "asks", Some(&endpoint.port)),
        None => table.refuse(&["signal"], "has a `metric`, but the task has no `metrics`", METRICS_HINT),
    }
}

/// Checks that the task has the port that `key` refers to. `verb` describes what the key does with the port,
/// for the error message.
pub(in crate::job::document) fn check_port(
    table: &Table<'_>,
    task: &Template,
    key: &str,
    verb: &str,
    port: Option<&str>,
) -> Result<(), DocumentError> {
    let missing = port.filter(|port| !task.ports.iter().any(|own| own == port));
    let (Some(port), Some(f)) = (missing, table.get(key).or_else(|| table.get("ports"))) else {
        return Ok(());
    };
    Err(f.error(
        format_args!("{verb} the port `{port}`, which is not among `ports`"),
        suggest_port(port, task),
    ))
}

pub(in crate::job::document) fn suggest_port(port: &str, task: &Template) -> Option<String> {
    meant(port, &task.ports.iter().map(String::as_str).collect::<Vec<_>>())
}

/// Whether covey sets or may set this variable for the task.
pub(in crate::job::document) fn is_set(variable: &str, task: &Template) -> bool {
    match variable.strip_prefix("PORT_") {
        Some(port) => task.ports.iter().any(|name| name == port),
        None => COVEY_VARIABLES.contains(&variable) || RUN_VARIABLES.contains(&variable),
    }
}

pub(in crate::job::document) fn meant(word: &str, known: &[&str]) -> Option<String> {
    let near = nearest(word, known).map(|near| format!("did you mean `{near}`?"));
    near.or_else(|| (!known.is_empty()).then(|| format!("known are: {}", known.join(", "))))
}
