//! Merges a later file into an earlier one, and a service into the one that it extends, by the rules of the Compose specification.

use crate::yaml::{Data, Node};

/// Keys of a service that may be a list of `NAME=value`, or a map.
const PAIRS: [&str; 8] =
    ["environment", "labels", "annotations", "sysctls", "extra_hosts", "args", "depends_on", "networks"];
/// Keys whose lists are replaced by a later value instead of being merged.
const REPLACED: [&str; 3] = ["command", "entrypoint", "test"];
/// Keys that may have one value instead of a list.
const LISTS: [&str; 4] = ["env_file", "dns", "dns_search", "tmpfs"];

/// Converts each key of a service to a canonical form, so that services can be merged.
pub(crate) fn normalize(service: &mut Node) {
    let Data::Map(entries) = &mut service.data else { return };
    for (key, node) in entries {
        match (key.as_str(), &node.data) {
            ("build", Data::Text(_)) => {
                node.data = Data::Map(vec![("context".into(), node.with(node.data.clone()))])
            }
            ("build" | "deploy", _) => normalize(node),
            ("post_start" | "pre_stop", _) => {
                if let Data::List(hooks) = &mut node.data {
                    hooks.iter_mut().for_each(normalize);
                }
            }
            (key, Data::Text(_)) if LISTS.contains(&key) => {
                node.data = Data::List(vec![node.with(node.data.clone())])
            }
            (key, Data::List(items))
                if PAIRS.contains(&key) && items.iter().all(|item| item.as_text().is_some()) =>
            {
                node.data = Data::Map(items.iter().map(|item| pair(key, item)).collect());
            }
            _ => {}
        }
    }
}

fn pair(key: &str, item: &Node) -> (String, Node) {
    let text = item.as_text().unwrap_or_default();
    match text.split_once('=').or_else(|| text.split_once(':').filter(|_| key == "extra_hosts")) {
        Some((name, value)) => (name.to_owned(), item.with(Data::Text(value.to_owned()))),
        None => (text.to_owned(), item.with(Data::Null)),
    }
}

/// Merges `later` into `earlier`. Both are values of `key`.
pub(crate) fn merge(key: &str, earlier: &mut Node, later: Node) {
    let overrides = later.tag.as_deref() == Some("!override");
    match (&mut earlier.data, later.data) {
        (Data::Map(entries), Data::Map(more)) if !overrides => {
            for (name, node) in more {
                match entries.iter().position(|(known, _)| *known == name) {
                    Some(at) if is_reset(&node) => drop(entries.remove(at)),
                    // A variable without a value comes from the client's environment, so even null overrides.
                    Some(at) if key == "environment" => entries[at].1 = node,
                    Some(at) => merge(&name, &mut entries[at].1, node),
                    None => entries.push((name, node)),
                }
            }
        }
        (Data::List(items), Data::List(more)) if !overrides && !REPLACED.contains(&key) => {
            for item in more {
                let same = identity(key, &item)
                    .and_then(|id| items.iter().position(|known| identity(key, known) == Some(id)));
                match same {
                    Some(at) => items[at] = item,
                    None => items.push(item),
                }
            }
        }
        (_, Data::Null) if !overrides && !REPLACED.contains(&key) => {}
        (_, data) => *earlier = Node { data, tag: None, ..later },
    }
}

/// Returns the value that uniquely identifies an item in a list, such as a mount's target.
fn identity<'a>(key: &str, item: &'a Node) -> Option<&'a str> {
    match (key, item.as_text()) {
        ("volumes", Some(text)) => text.split(':').nth(1).or(Some(text)),
        ("devices", Some(text)) => text.rsplit(':').find(|part| part.starts_with('/')).or(Some(text)),
        ("volumes" | "devices" | "secrets" | "configs", None) => {
            item.get("target").or(item.get("source"))?.as_text()
        }
        (_, text) => text,
    }
}

fn is_reset(node: &Node) -> bool {
    node.tag.as_deref() == Some("!reset")
}

/// Removes leftover `!reset` entries that had nothing to reset.
pub(crate) fn remove_resets(node: &mut Node) {
    if let Data::Map(entries) = &mut node.data {
        entries.retain(|(_, node)| !is_reset(node));
        entries.iter_mut().for_each(|(_, node)| remove_resets(node));
    }
}
