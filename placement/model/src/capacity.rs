//! Computes a node's free capacity. Production tasks can have whatever is not taken by the limits of other
//! production tasks. Batch and free tasks can have whatever is not taken by the predicted usage of all tasks.
//!
//! Production never relies on reclaimed resources, and batch and free tasks do not reduce its share, because
//! their CPU and memory are reclaimed when production needs them (docs/design.md, Overcommit). Resources that
//! cannot be reclaimed from a running task (disk, ports, devices) belong to that task, whatever its band.

use crate::{
    job::Band,
    resources::{CPU, MEMORY, Resources},
};

/// A node's capacity and how much of it is allocated, tracked separately for production and for the other
/// bands.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FreeCapacity {
    capacity: Resources,
    /// The sum of the limits of production tasks. For resources that cannot be reclaimed, it includes all
    /// tasks.
    prod: Resources,
    /// The predicted usage of all tasks, or the sum of their limits without a prediction.
    all: Resources,
    predicted: bool,
    /// The reserved amount of each resource that the node is short of. Only production may get more of these
    /// resources.
    reserved_for_prod: Resources,
}

/// Whether the node can reclaim the resource from a running task, by throttling or by eviction.
pub fn is_reclaimable(resource: &str) -> bool {
    resource == CPU || resource == MEMORY
}

impl FreeCapacity {
    /// Creates the free capacity of an empty node.
    pub fn new(capacity: &Resources) -> Self {
        FreeCapacity { capacity: capacity.clone(), ..FreeCapacity::default() }
    }

    /// Allocates a task's limits.
    pub fn allocate(&mut self, band: Band, limit: &Resources) {
        for (name, amount) in &limit.0 {
            if band.is_prod() || !is_reclaimable(name) {
                self.prod.increase(name, *amount);
            }
            self.all.increase(name, *amount);
        }
    }

    /// Marks resources of which the node has less than it reserves for production.
    pub(crate) fn set_reserved_for_prod(&mut self, short: &Resources) {
        self.reserved_for_prod = short.clone();
    }

    /// If the node accepts no task of this band at all, returns the first resource that is reserved for
    /// production and the reserved amount.
    pub fn reserved_from(&self, band: Band) -> Option<(&str, u64)> {
        let (name, reserved) = self.reserved_for_prod.0.iter().next().filter(|_| !band.is_prod())?;
        Some((name, *reserved))
    }

    /// Replaces the limits of the present tasks by their predicted usage. Tasks that are added later count with their
    /// limits.
    pub(crate) fn set_predicted(&mut self, peak: &Resources) {
        self.predicted = true;
        for (name, amount) in peak.0.iter().filter(|(name, _)| is_reclaimable(name)) {
            self.all.set(name, *amount);
        }
    }

    /// Releases an existing task's resources as if it had ended. With a prediction, the predicted usage drops
    /// by `reservation`. Otherwise, the task's limits are released.
    pub fn release(&mut self, band: Band, limit: &Resources, reservation: &Resources) {
        for (name, amount) in &limit.0 {
            let reclaimable = is_reclaimable(name);
            if band.is_prod() || !reclaimable {
                self.prod.decrease(name, *amount);
            }
            let needed = if self.predicted && reclaimable { reservation.get(name) } else { *amount };
            self.all.decrease(name, needed);
        }
    }

    /// How much of a resource a new task of the band can get.
    pub fn available(&self, band: Band, resource: &str) -> u64 {
        self.capacity.get(resource).saturating_sub(self.unavailable(band, resource))
    }

    /// Returns how much of a resource is unavailable to a new task of the band. This may exceed the capacity.
    pub fn unavailable(&self, band: Band, resource: &str) -> u64 {
        match band.is_prod() {
            true => self.prod.get(resource),
            false if self.reserved_for_prod.0.contains_key(resource) => self.capacity.get(resource),
            false => self.all.get(resource),
        }
    }

    /// Returns how much of each resource a new task of the band can get.
    pub fn all_available(&self, band: Band) -> Resources {
        let shut = self.reserved_from(band).is_some();
        let of = |name: &str| if shut { 0 } else { self.available(band, name) };
        self.capacity.0.keys().map(|name| (name.as_str(), of(name))).collect()
    }

    /// Returns the first resource, in name order, that is insufficient for `wanted`, as `(name, requested,
    /// available)`.
    pub fn first_shortage<'a>(&self, band: Band, wanted: &'a Resources) -> Option<(&'a str, u64, u64)> {
        let of = |(name, amount): (&'a String, &u64)| (name.as_str(), *amount, self.available(band, name));
        wanted.0.iter().map(of).find(|(_, amount, here)| amount > here)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DISK: &str = crate::resources::DISK;

    fn amounts(cpu: u64, memory: u64, disk: u64) -> Resources {
        [(CPU, cpu), (MEMORY, memory), (DISK, disk)].into_iter().collect()
    }

    #[test]
    fn prod_counts_limits_of_prod_and_the_others_what_is_predicted() {
        let mut free = FreeCapacity::new(&amounts(1000, 1000, 1000));
        free.allocate(Band::Production, &amounts(600, 600, 600));
        free.allocate(Band::Batch, &amounts(500, 300, 300));
        assert_eq!(free.all_available(Band::Production), amounts(400, 400, 100));
        assert_eq!(free.all_available(Band::Batch), amounts(0, 100, 100));
        free.set_predicted(&amounts(450, 650, 5));
        assert_eq!(free.all_available(Band::Free), amounts(550, 350, 100));

        let more = amounts(400, 400, 0);
        assert_eq!(free.first_shortage(Band::Monitoring, &more), None);
        assert!(free.first_shortage(Band::Free, &more).is_some());
        free.allocate(Band::Production, &more);
        assert_eq!(free.all_available(Band::Production), amounts(0, 0, 100));
        assert_eq!(free.all_available(Band::Batch), amounts(150, 0, 100));
        // The node was overcommitted: what is released first reduces the excess.
        free.release(Band::Batch, &amounts(500, 300, 300), &amounts(100, 40, 300));
        assert_eq!(free.all_available(Band::Batch), amounts(250, 0, 400));
        free.release(Band::Production, &more, &more);
        assert_eq!(free.all_available(Band::Batch), amounts(650, 390, 400));
    }

    #[test]
    fn what_is_left_of_what_is_short_is_for_prod() {
        let mut free = FreeCapacity::new(&amounts(1000, 1000, 1000));
        free.set_reserved_for_prod(&[(DISK, 50)].into_iter().collect());
        for band in [Band::Free, Band::Batch] {
            assert_eq!(free.reserved_from(band), Some((DISK, 50)));
            assert_eq!(free.all_available(band), amounts(0, 0, 0));
            // Tasks that run there can still get more of the other resources.
            assert_eq!(free.first_shortage(band, &amounts(10, 10, 0)), None);
            assert_eq!(free.first_shortage(band, &amounts(0, 0, 1)), Some((DISK, 1, 0)));
        }
        assert_eq!(free.reserved_from(Band::Production), None);
        assert_eq!(free.all_available(Band::Production), amounts(1000, 1000, 1000));
    }

    #[test]
    fn a_resource_that_the_node_does_not_have() {
        let free = FreeCapacity::new(&amounts(1, 1, 1));
        let gpu: Resources = [("gpu", 1)].into_iter().collect();
        assert_eq!(free.first_shortage(Band::Production, &gpu), Some(("gpu", 1, 0)));
        assert_eq!(free.first_shortage(Band::Free, &Resources::default()), None);
    }
}
