//! IP forwarding. covey enables it per link, on the links to its containers and on the *uplinks* where their
//! packets arrive. A rule drops anything else that the uplinks would forward.
//!
//! covey never writes the machine-wide `ip_forward` setting. If it is set, someone else, such as Docker or
//! the operator, wants forwarding, so covey does not drop or disable anything. It still enables forwarding on a link
//! that has lost it, as happens when a network manager configures the link.

use std::{collections::BTreeSet, fs, path::Path};

use crate::{
    error::Error,
    links::{ALL_LINKS, ALL_MESH_DEVICES, mesh_device, prefix},
    nftables::{
        elements::{Change, Data, Key, Set, key},
        table::Table,
    },
};

const LINKS: &str = "/proc/sys/net/ipv4/conf";

/// Updates the set of uplinks in `change`. Returns the links to [`configure`] after the change is applied, so
/// that no link forwards without the rule.
pub(crate) fn plan(table: &mut Table, node: u64, change: &mut Change) -> Result<Vec<String>, Error> {
    let (mut containers, mut uplinks): (Vec<_>, Vec<_>) =
        links()?.into_iter().partition(|name| is_in_cell(name));
    containers.retain(|name| name.starts_with(&prefix(node)) || *name == mesh_device(node));
    let disabled: BTreeSet<Key> =
        uplinks.iter().filter(|name| !sysctl_equals(&setting(name), "1")).map(|name| element(name)).collect();
    // A link that forwards, and is in no agent's set, was enabled by somebody else.
    let shared = uplinks_of_other_agents(table)?;
    uplinks.retain(|name| {
        let key = element(name);
        disabled.contains(&key) || shared.contains(&key) || table.elements().contains(Set::Uplinks, &key)
    });
    let guarded: &[String] = if is_set_by_others() { &[] } else { &uplinks };
    let wanted = guarded.iter().map(|name| (element(name), Data::default())).collect();
    change.replace(table.elements(), Set::Uplinks, &[], &wanted);
    Ok([uplinks, containers].concat())
}

/// Disables forwarding on the uplinks, unless others need it. Call this before removing the rules.
pub(crate) fn disable(table: &mut Table) -> Result<(), Error> {
    if !has_uplinks(table) || is_set_by_others() {
        return Ok(());
    }
    let shared = uplinks_of_other_agents(table)?;
    let is_own = |key: Key| table.elements().contains(Set::Uplinks, &key) && !shared.contains(&key);
    links()?.iter().filter(|name| is_own(element(name))).try_for_each(|name| set_of_link(&setting(name), "0"))
}

/// Whether this agent, or the one before it, has enabled forwarding on an uplink.
fn has_uplinks(table: &Table) -> bool {
    table.elements().of(Set::Uplinks, &[]).next().is_some()
}

/// Forwards the packets that arrive on a link, and disables IPv6 if the link is covey's.
pub(crate) fn configure(link: &str) -> Result<(), Error> {
    // The rules see only IPv4. With IPv6 a container could reach the node's services, and announce itself as its router.
    if is_in_cell(link) {
        set_of_link(&format!("net/ipv6/conf/{link}/disable_ipv6"), "1")?;
    }
    set_of_link(&setting(link), "1")
}

fn is_set_by_others() -> bool {
    sysctl_equals("net/ipv4/ip_forward", "1")
}

fn uplinks_of_other_agents(table: &mut Table) -> Result<BTreeSet<Key>, Error> {
    let found =
        table.neighbours(Set::Uplinks).map_err(Error::step("read the packet rules of other agents"))?;
    Ok(found.all().map(|(_, key, _)| key).collect())
}

fn links() -> Result<Vec<String>, Error> {
    let entries = fs::read_dir(LINKS).map_err(Error::step(format!("list {LINKS}")))?;
    let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    Ok(names.filter(|name| !["all", "default", "lo"].contains(&name.as_str())).collect())
}

/// Whether the link connects to a container or to the mesh of any agent on this machine.
fn is_in_cell(link: &str) -> bool {
    let is_to_container = link.len() == 15 && link.starts_with(ALL_LINKS) && link.get(10..11) == Some("x");
    is_to_container || link.len() == 11 && link.starts_with(ALL_MESH_DEVICES)
}

fn element(link: &str) -> Key {
    key([link.as_bytes()])
}

fn setting(link: &str) -> String {
    format!("net/ipv4/conf/{link}/forwarding")
}

/// Writes a sysctl of a link. A missing one is ignored, because the link may have disappeared in the meantime.
fn set_of_link(setting: &str, value: &str) -> Result<(), Error> {
    set(setting, value)
        .or_else(|error| if Path::new("/proc/sys").join(setting).exists() { Err(error) } else { Ok(()) })
}

/// Write a sysctl of the host, unless it has the value already.
pub(crate) fn set(setting: &str, value: &str) -> Result<(), Error> {
    if sysctl_equals(setting, value) {
        return Ok(());
    }
    let path = format!("/proc/sys/{setting}");
    fs::write(&path, value).map_err(Error::step(format!("set {path} to {value}")))
}

fn sysctl_equals(setting: &str, value: &str) -> bool {
    fs::read_to_string(format!("/proc/sys/{setting}")).is_ok_and(|now| now.trim() == value)
}
