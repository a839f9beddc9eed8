//! How much more a node can take, for production and for the other bands.

use model::{job::Band, node::Allocations, resources::Resources};

/// What a node can still allocate to prod tasks, and to others.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Allocatable {
    pub prod: Resources,
    pub non_prod: Resources,
    /// What is kept for prod, in addition to the predicted usage of the node's tasks.
    pub prod_reserve: Resources,
}

impl Allocatable {
    /// Computes the allocatable resources from a node's allocations and capacity.
    pub fn new(books: &Allocations, capacity: &Resources) -> Allocatable {
        let room = books.free_capacity(capacity);
        let kept = books.predicted.as_ref().map(|predicted| predicted.kept.clone());
        Allocatable {
            prod: room.all_available(Band::Production),
            non_prod: room.all_available(Band::Batch),
            prod_reserve: kept.unwrap_or_default(),
        }
    }

    /// Adds another node's allocatable resources.
    pub fn add(&mut self, other: &Allocatable) {
        self.prod.add(&other.prod);
        self.non_prod.add(&other.non_prod);
        self.prod_reserve.add(&other.prod_reserve);
    }
}
