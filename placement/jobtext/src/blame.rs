//! Finds the key of a job that has caused an error in the cell, so that the error can name a line.

use model::{
    error::{ErrorCode, Refusal},
    job::{
        Check, DocumentError, PathSegment,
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

/// Finds the cause of a refusal: a key that needs a missing right, or else the domain, port or job that it names.
pub fn refused_key(documents: &[&Value], refusal: &Refusal) -> Option<Blamed> {
    let words = refusal.message.split([' ', ',', '`']).map(|word| word.trim_end_matches(':'));
    let words: Vec<&str> = words.collect();
    let is_named_domain = |route: &Route| words.contains(&route.name.as_str());
    let found = first_key(documents, |document| denied_key(document, refusal))
        .or_else(|| first_key(documents, |document| route_key(document, refusal)))
        .or_else(|| {
            first_key(documents, |document| find_route(document, is_named_domain).as_deref().map(steps))
        });
    if found.is_some() {
        return found;
    }
    let job = words.iter().find_map(|word| {
        documents.iter().position(|document| word.rsplit('/').next() == document["name"].as_str())
    })?;
    let is_named_port = |text: &str| {
        let port = text.parse::<Published>().map(|port| port.to_string());
        words.contains(&"port") && port.is_ok_and(|port| words.contains(&port.as_str()))
    };
    Some(Blamed { job, path: find_text(documents[job], "/publish", is_named_port).unwrap_or_default() })
}

/// Returns the path of the route or domain with which the refusal begins, or of its key that the refusal names in backticks.
pub fn route_key(document: &Value, refusal: &Refusal) -> Option<Vec<String>> {
    if let Some(rest) = refusal.message.strip_prefix("the domain ") {
        let (name, _) = rest.split_once(' ')?;
        let with_tls = find_route(document, |route| route.name == name && route.tls.is_some());
        return with_tls.or_else(|| find_route(document, |route| route.name == name)).as_deref().map(steps);
    }
    let (subject, rest) = refusal.message.split_once(' ')?;
    // Of two jobs that claim one route, the message names the one that has it.
    let holder = rest.strip_prefix("is already routed to the job ");
    if holder.is_some_and(|job| job.rsplit('/').next() == document["name"].as_str()) {
        return None;
    }
    let route = find_route(document, |route| route.to_string() == subject)?;
    let key = rest.split('`').nth(1).map(|key| format!("{route}/{key}"));
    Some(steps(&key.filter(|key| document.pointer(key).is_some()).unwrap_or(route)))
}

/// Returns the JSON pointer of a wanted route.
fn find_route(document: &Value, is_wanted: impl Fn(&Route) -> bool) -> Option<String> {
    let position = Route::all_in(document).position(|route| is_wanted(&route))?;
    Some(if document["domain"].is_array() { format!("/domain/{position}") } else { "/domain".to_owned() })
}

fn first_key(documents: &[&Value], find_key: impl Fn(&Value) -> Option<Vec<String>>) -> Option<Blamed> {
    (0..documents.len()).find_map(|job| Some(Blamed { job, path: find_key(documents[job])? }))
}

/// Returns the path of a wanted string in a key that holds one string or a list.
fn find_text(document: &Value, pointer: &str, is_wanted: impl Fn(&str) -> bool) -> Option<Vec<String>> {
    let matches = |item: &Value| item.as_str().is_some_and(&is_wanted);
    if matches(document.pointer(pointer)?) {
        return Some(steps(pointer));
    }
    find_item(document, pointer, matches).as_deref().map(steps)
}

/// Returns the path of a key that needs one of the missing rights, if the refusal is about this job.
pub fn denied_key(document: &Value, refusal: &Refusal) -> Option<Vec<String>> {
    if refusal.code != ErrorCode::Denied {
        return None;
    }
    let marker = format!("the job {} needs: ", document["name"].as_str()?);
    let (subject, rights) = refusal.message.split_once(marker.as_str())?;
    if subject.ends_with("the identity of ") {
        return Some(vec!["identity".to_owned()]);
    }
    // The rights are sorted, and `privileged`, which includes many others, comes last.
    let pointer = rights.rsplit(' ').find_map(|right| key_needing(document, right));
    let pointer = pointer.or_else(|| document.get("override").map(|_| "/override".to_owned()))?;
    Some(steps(&pointer))
}

/// Returns the path of the share or the health check that does not respond, if `message` says that this job did not
/// settle for such a reason.
pub fn unresponsive_key(document: &Value, message: &str) -> Option<Vec<String>> {
    let (job, reasons) = message.split_once(" did not settle")?;
    if job.rsplit('/').next() != document["name"].as_str() {
        return None;
    }
    let share = find_item(document, "/task/volumes", |item| {
        share_of(item).is_some_and(|share| reasons.contains(&format!("NFS share {share},")))
    });
    let hangs = |check: &Check| {
        reasons
            .lines()
            .any(|line| line.contains(&format!(" {check} check")) && line.contains("did not end within"))
    };
    let checks = [(Check::Live, "/task/health"), (Check::Ready, "/task/ready")];
    let check = checks.into_iter().find(|(check, _)| hangs(check)).map(|(_, pointer)| {
        // A check that the job does not define comes from its image.
        if document.pointer(pointer).is_some() { pointer } else { "/task/image" }
    });
    share.as_deref().or(check).map(steps)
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
        "host.low_ports" => find_item(document, "/publish", is_low_port).or_else(|| key("/publish")),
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

fn is_low_port(item: &Value) -> bool {
    let published = item.as_str().and_then(|text| text.parse::<Published>().ok());
    published.is_some_and(|published| !published.wants_free_port() && published.port < 1024)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn a_refused_route_is_traced_to_its_line() {
        let text =
            "name = 'web'\n[[domain]]\nname = 'a.org'\n[[domain]]\nname = 'A.org/x/'\nbasic_auth = 'staff'\n";
        let line = |message: &str| line_of(text, |document| route_key(document, &Refusal::invalid(message)));
        assert_eq!(
            line("a.org/x cannot use the secret ann/staff for `basic_auth`: it does not exist"),
            Some(6)
        );
        assert_eq!(line("a.org/x is already routed to the job ann/api"), Some(4));
        assert_eq!(line("a.org/x is already routed to the job ann/web"), None);
        assert_eq!(line("the domain a.org belongs to `bob`"), Some(2));
    }

    #[test]
    fn a_share_or_a_check_that_does_not_respond_is_traced_to_its_key() {
        let document = json!({"name": "web", "task": {"health": {}, "volumes": [{"nfs": "nas:/a"}, {"nfs": "nas:/ab"}]}});
        for (reason, key) in [
            ("waiting for the NFS share nas:/ab, whose server does not respond", "task.volumes.1"),
            ("a health check failed: the command did not end within 1s", "task.health"),
            ("3 ready checks failed in a row: the command did not end within 1s", "task.image"),
        ] {
            let message = format!("ann/web did not settle within 9s: 0 of 1 running\n  web/0: {reason}");
            assert_eq!(unresponsive_key(&document, &message).unwrap().join("."), key);
            assert_eq!(unresponsive_key(&document, &message.replace("web", "db")), None);
        }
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
            let refusal = Refusal::denied(format!("`ann` lacks rights that the job web needs: {right}"), "");
            assert_eq!(denied_key(&document, &refusal).unwrap().join("."), key);
            assert_eq!(denied_key(&json!({"name": "other", "task": task}), &refusal), None);
        }
    }
}
