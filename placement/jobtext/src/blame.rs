//! Finds the key of a job that has caused an error in the cell, so that the error can name a line.

use model::{
    error::{Cause, Refusal},
    job::{
        DocumentError, PathSegment,
        container::{DeviceMapping, NfsShare},
        domain::Route,
        stack::Published,
    },
};
use serde_json::Value;

use crate::{parse::parse_text, parts::split};

/// A key in one of several jobs.
#[derive(Debug)]
pub struct Blamed {
    /// The position of the job's document.
    pub job: usize,
    /// The path of the key. It is empty if the error is about the whole job.
    pub path: Vec<String>,
}

/// Returns the line of the first key that `find_key` finds in the job files of a text.
pub fn line_of(text: &str, find_key: impl Fn(&Value) -> Option<Vec<String>>) -> Option<usize> {
    let segment = |step: String| match step.parse::<usize>() {
        Ok(index) => PathSegment::Index(index),
        Err(_) => PathSegment::Key(step),
    };
    split(text).into_iter().find_map(|part| {
        let (document, located) = parse_text("", part.text).ok()?;
        let path = find_key(&document)?.into_iter().map(segment).collect();
        let error = located(DocumentError { path, about_key: true, message: String::new(), hint: None });
        part.locate(error).excerpt().map(|excerpt| excerpt.line)
    })
}

/// Finds the job that a refusal is about, and the key if there is one.
pub fn refused_key(documents: &[&Value], refusal: &Refusal) -> Option<Blamed> {
    let name = refusal.cause.as_ref()?.job.as_deref()?;
    let job = documents.iter().position(|document| document["name"] == name)?;
    Some(Blamed { job, path: key_in(documents[job], refusal).unwrap_or_default() })
}

/// Returns the path of the key that has caused a refusal, if the refusal is about this job.
pub fn key_in(document: &Value, refusal: &Refusal) -> Option<Vec<String>> {
    let cause = refusal.cause.as_ref().filter(|cause| cause.job.as_deref() == document["name"].as_str())?;
    pointer_of(document, cause).as_deref().map(steps)
}

fn pointer_of(document: &Value, cause: &Cause) -> Option<String> {
    let existing = |pointer: String| document.pointer(&pointer).map(|_| pointer);
    if let Some(name) = &cause.route {
        let position = Route::all_in(document).position(|route| route.to_string() == *name)?;
        let route =
            if document["domain"].is_array() { format!("/domain/{position}") } else { "/domain".to_owned() };
        return cause.key.as_ref().and_then(|key| existing(format!("{route}/{key}"))).or(Some(route));
    }
    if let Some(port) = cause.port {
        return find_port(document, |published| published.port == port);
    }
    if let Some(key) = &cause.key {
        return existing(format!("/{key}"));
    }
    // The rights are sorted, and `privileged`, which includes many others, comes last.
    let pointer = cause.rights.iter().rev().find_map(|right| key_needing(document, right));
    pointer.or_else(|| cause.rights.first().and_then(|_| existing("/override".to_owned())))
}

fn steps(pointer: &str) -> Vec<String> {
    pointer.split('/').skip(1).map(str::to_owned).collect()
}

fn share_of(volume: &Value) -> Option<NfsShare> {
    NfsShare::parse(volume["nfs"].as_str()?)
}

/// Returns the JSON pointer of the key that needs a right.
fn key_needing(document: &Value, right: &str) -> Option<String> {
    let key = |pointer: &str| document.pointer(pointer).map(|_| pointer.to_owned());
    let privilege = |name: &str| key(&format!("/task/privileges/{name}"));
    if let Some(name) = right.strip_prefix("kernel.cap.") {
        let name = if name == "*" { "ALL" } else { name };
        let listed = find_item(document, "/task/privileges/capabilities", |item| {
            item.as_str().is_some_and(|text| text.trim_start_matches("CAP_").eq_ignore_ascii_case(name))
        });
        return listed.or_else(|| match name {
            "net_admin" => key("/task/sysctls"),
            "sys_resource" => key("/task/ulimits"),
            _ => None,
        });
    }
    let (kind, path) = right.split_once(':').unwrap_or((right, ""));
    match kind {
        "privileged" => privilege("privileged"),
        "kernel.host_users" => privilege("host_users").or_else(|| privilege("host_namespaces")),
        "kernel.host_namespaces" => privilege("host_namespaces"),
        "kernel.no_seccomp" => privilege("no_seccomp"),
        "kernel.host_network" => key("/task/network"),
        "kernel.device" => find_item(document, "/task/privileges/devices", |item| {
            item.as_str().is_some_and(|text| DeviceMapping::parse(text).source == path)
        }),
        "host.path" | "host.write" => find_item(document, "/task/volumes", |item| item["host"] == path),
        "nfs" => find_item(document, "/task/volumes", |item| {
            share_of(item).is_some_and(|share| share.to_string() == path)
        }),
        "host.low_ports" => {
            find_port(document, |published| !published.wants_free_port() && published.port < 1024)
        }
        "ports" => key("/publish"),
        "domain" => key("/domain"),
        "estimate.off" => key("/task/estimate"),
        "grace.long" => key("/task/grace"),
        "band.production" | "band.monitoring" => key("/band"),
        _ => None,
    }
}

fn find_item(document: &Value, list: &str, is_wanted: impl Fn(&Value) -> bool) -> Option<String> {
    let position = document.pointer(list)?.as_array()?.iter().position(is_wanted)?;
    Some(format!("{list}/{position}"))
}

/// Returns the JSON pointer of a wanted item of `publish`, or else of that key.
fn find_port(document: &Value, is_wanted: impl Fn(Published) -> bool) -> Option<String> {
    let matches = |item: &Value| item.as_str().and_then(|text| text.parse().ok()).is_some_and(&is_wanted);
    find_item(document, "/publish", matches)
        .or_else(|| document.get("publish").map(|_| "/publish".to_owned()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use model::ids::JobKey;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_refused_route_is_traced_to_its_line() {
        let text =
            "name = 'web'\n[[domain]]\nname = 'a.org'\n[[domain]]\nname = 'A.org/x/'\nbasic_auth = 'staff'\n";
        let refusal = |job: &str, route: &str| {
            Refusal::invalid("no").of_route(&JobKey { owner: "ann".into(), name: job.into() }, &route)
        };
        let line = |refusal: Refusal| line_of(text, |document| key_in(document, &refusal));
        assert_eq!(line(refusal("web", "a.org/x").of_key("basic_auth")), Some(6));
        assert_eq!(line(refusal("web", "a.org/x")), Some(4));
        assert_eq!(line(refusal("api", "a.org/x")), None);
        assert_eq!(line(refusal("web", "a.org")), Some(2));
    }

    #[test]
    fn a_missing_right_is_traced_to_the_item_that_needs_it() {
        let privileges =
            json!({"capabilities": ["BPF", "CAP_SYS_TIME", "ALL"], "devices": ["/dev/a:/dev/b:r"]});
        let task = json!({"privileges": privileges, "volumes": [{"name": "a"}, {"host": "/srv"}, {"nfs": "nas:/a/"}], "ulimits": {}});
        let document = json!({"name": "web", "task": task});
        for (right, key) in [
            ("kernel.cap.sys_time", "task.privileges.capabilities.1"),
            ("kernel.cap.*", "task.privileges.capabilities.2"),
            ("kernel.cap.sys_resource", "task.ulimits"),
            ("kernel.device:/dev/a", "task.privileges.devices.0"),
            ("host.path:/srv", "task.volumes.1"),
            ("nfs:nas:/a", "task.volumes.2"),
        ] {
            let refusal =
                Refusal::denied("no", "").of_job("web").with_cause(|cause| cause.rights = vec![right.into()]);
            assert_eq!(key_in(&document, &refusal).unwrap().join("."), key);
            assert_eq!(key_in(&json!({"name": "other", "task": task}), &refusal), None);
        }
    }
}
