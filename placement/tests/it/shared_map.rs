//! `SharedMap` against `BTreeMap`, and the cost of finding its changes.

use std::{
    cell::Cell,
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
};

use model::util::shared_map::SharedMap;
use proptest::{collection::vec, prelude::*};

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    /// Each step writes or removes a run of keys, so that branches are split and emptied.
    #[test]
    fn it_is_a_map_whose_clones_know_their_changes(steps in vec((any::<bool>(), 0..2_000u32, 1..700u32), 1..12)) {
        let mut map = SharedMap::new();
        let mut model = BTreeMap::new();
        for (step, (writes, first, count)) in steps.into_iter().enumerate() {
            let old = map.clone();
            let old_model = model.clone();
            for key in (0..count).map(|at| first + at * 7919 % count) {
                match writes {
                    true => prop_assert_eq!(map.insert(key, step), model.insert(key, step)),
                    false => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                }
            }
            prop_assert!(map.len() == model.len() && map.iter().eq(&model) && old.iter().eq(&old_model));
            let from = first / 2;
            prop_assert!(map.range(from..first).eq(model.range(from..first)) && map.range(first..).eq(model.range(first..)));
            prop_assert!(map.iter().skip(from as usize).eq(model.iter().skip(from as usize)));
            let keys: BTreeSet<&u32> = model.keys().chain(old_model.keys()).collect();
            let all = keys.into_iter().map(|key| (key, old_model.get(key), model.get(key)));
            prop_assert_eq!(map.changes_since(&old), all.filter(|(_, was, is)| was != is).collect::<Vec<_>>());
        }
    }
}

thread_local!(static COMPARISONS: Cell<u32> = const { Cell::new(0) });

#[derive(Clone, PartialEq, Eq)]
struct Counted(u32);

impl Ord for Counted {
    fn cmp(&self, other: &Self) -> Ordering {
        COMPARISONS.set(COMPARISONS.get() + 1);
        self.0.cmp(&other.0)
    }
}

impl PartialOrd for Counted {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[test]
fn a_change_in_a_large_map_is_made_and_found_with_few_comparisons() {
    let mut map: SharedMap<Counted, ()> = (0..20_000).map(|key| (Counted(2 * key), ())).collect();
    // Enough keys in one place to split branches on two levels.
    for key in 5_000..5_600 {
        let old = map.clone();
        COMPARISONS.set(0);
        map.insert(Counted(2 * key + 1), ());
        map.insert(Counted(100_000 + key), ());
        assert_eq!(map.changes_since(&old).len(), 2);
        assert!(COMPARISONS.get() < 200, "{} comparisons", COMPARISONS.get());
    }
}
