//! Values that describe a node, in options and in the agent's configuration file.

use std::str::FromStr;

use estimate::Preset;
use model::{
    job::{
        name::{is_label, is_node_label},
        quantity,
    },
    resources::{CPU, DISK, MEMORY, Resources},
};

/// A node label, written as `KEY=VALUE`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Label(pub String, pub String);

impl Label {
    pub fn new(key: &str, value: &str) -> Result<Self, String> {
        match [key, value].into_iter().find(|part| !is_node_label(part)) {
            None => Ok(Label(key.to_owned(), value.to_owned())),
            Some(part) => Err(format!(
                "`{part}` is not valid in a label; use KEY=VALUE with letters, digits and . _ - / : +"
            )),
        }
    }
}

impl FromStr for Label {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let (key, value) = text.split_once('=').unwrap_or((text, ""));
        Label::new(key, value)
    }
}

/// Parses `gpu=/dev/nvidia0`.
pub fn parse_device(text: &str) -> Result<(String, String), String> {
    let is_name = |name| is_label(name) && !["cpu", "memory", "disk"].contains(&name);
    match text.split_once('=') {
        Some((name, path)) if is_name(name) && path.starts_with("/dev/") && !path.contains(',') => {
            Ok((name.into(), path.into()))
        }
        _ => Err(format!("`{text}` must be a resource and one path in /dev, such as gpu=/dev/nvidia0")),
    }
}

/// A node's capacity, written as `cpu=2,memory=4GiB`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Capacity(pub Resources);

impl FromStr for Capacity {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let mut capacity = Resources::default();
        for part in text.split(',') {
            let (name, amount) = part
                .split_once('=')
                .ok_or("must have the form NAME=AMOUNT,…, for example cpu=2,memory=4GiB")?;
            let (name, amount) = parse_resource(name, amount)?;
            capacity.set(&name, amount);
        }
        Ok(Capacity(capacity))
    }
}

/// Parses an amount: `cpu`, `memory` and `disk` as in a job file, any other resource as a whole number.
pub fn parse_resource(name: &str, amount: &str) -> Result<(String, u64), String> {
    if ["memory", "disk"].contains(&name)
        && amount.parse().is_ok_and(|bytes: u64| (1..1 << 20).contains(&bytes))
    {
        return Err(format!("`{name}={amount}` needs a unit, such as {amount}MiB"));
    }
    let (name, amount) = match name {
        "cpu" => (CPU, quantity::parse_cpu(amount)),
        "memory" => (MEMORY, quantity::parse_bytes(amount)),
        "disk" => (DISK, quantity::parse_bytes(amount)),
        other if is_node_label(other) => {
            let count = amount.parse().map_err(|_| {
                format!("`{other}`: `{amount}` is not a whole number; only cpu, memory and disk have units")
            })?;
            return Ok((other.to_owned(), count));
        }
        other => return Err(format!("`{other}` is not a valid name for a resource")),
    };
    amount.map(|amount| (name.to_owned(), amount)).map_err(|why| why.to_string())
}

/// How aggressively the node overcommits the unused part of its tasks' limits. `None` disables overcommit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OvercommitPreset(pub Option<Preset>);

impl FromStr for OvercommitPreset {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        Ok(OvercommitPreset(match text {
            "off" => None,
            "conservative" => Some(Preset::Conservative),
            "normal" => Some(Preset::Normal),
            "aggressive" => Some(Preset::Aggressive),
            other => return Err(format!("must be conservative, normal, aggressive or off, not `{other}`")),
        }))
    }
}
