//! Amounts of resources.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Thousandths of a core.
pub const CPU: &str = "cpu_milli";
/// Bytes of memory.
pub const MEMORY: &str = "memory_bytes";
/// Bytes of disk, for the writable layer and logs.
pub const DISK: &str = "disk_bytes";

/// Amounts by resource name: CPU, memory, disk, and any others that a node declares. An absent name counts as
/// 0.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Resources(pub BTreeMap<String, u64>);

impl Resources {
    /// CPU in thousandths of a core, memory in bytes.
    pub fn new(cpu_milli: u64, memory_bytes: u64) -> Self {
        [(CPU, cpu_milli), (MEMORY, memory_bytes)].into_iter().collect()
    }

    /// Returns the amount of a resource, or 0 if it is absent.
    pub fn get(&self, name: &str) -> u64 {
        self.0.get(name).copied().unwrap_or(0)
    }

    pub fn set(&mut self, name: &str, amount: u64) {
        self.0.insert(name.to_string(), amount);
    }

    /// Adds `other`, saturating on overflow.
    pub fn add(&mut self, other: &Resources) {
        other.0.iter().for_each(|(name, amount)| self.increase(name, *amount));
    }

    /// Increases one resource.
    pub fn increase(&mut self, name: &str, by: u64) {
        match self.0.get_mut(name) {
            Some(mine) => *mine = mine.saturating_add(by),
            None => self.set(name, by),
        }
    }

    /// Decreases one resource, saturating at 0.
    pub fn decrease(&mut self, name: &str, by: u64) {
        if let Some(mine) = self.0.get_mut(name) {
            *mine = mine.saturating_sub(by);
        }
    }

    /// Returns the non-zero amounts of all resources other than CPU, memory and disk.
    pub fn countable(&self) -> impl Iterator<Item = (&str, u64)> {
        let all = self.0.iter().map(|(name, amount)| (name.as_str(), *amount));
        all.filter(|(name, amount)| *amount > 0 && ![CPU, MEMORY, DISK].contains(name))
    }

    /// Whether no resource is listed.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Subtracts `other`, saturating at 0.
    pub fn sub(&mut self, other: &Resources) {
        other.0.iter().for_each(|(name, amount)| self.decrease(name, *amount));
    }

    /// The first resource, by name, of which `self` has less than `wanted`: (name, wanted, available).
    pub fn first_shortage<'a>(&self, wanted: &'a Resources) -> Option<(&'a str, u64, u64)> {
        wanted
            .0
            .iter()
            .map(|(name, amount)| (name.as_str(), *amount, self.get(name)))
            .find(|(_, amount, here)| amount > here)
    }
}

impl<'a> FromIterator<(&'a str, u64)> for Resources {
    fn from_iter<I: IntoIterator<Item = (&'a str, u64)>>(items: I) -> Self {
        Resources(items.into_iter().map(|(name, amount)| (name.to_string(), amount)).collect())
    }
}

impl<'a> std::iter::Sum<&'a Resources> for Resources {
    fn sum<I: Iterator<Item = &'a Resources>>(all: I) -> Self {
        let mut sum = Resources::default();
        all.for_each(|one| sum.add(one));
        sum
    }
}
