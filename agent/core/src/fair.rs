//! Shares a bounded list among owners, so that an owner with many items displaces only their own.

use std::collections::BTreeMap;

/// Keeps at most `limit` of `items`, in their order. The owners with the most items lose their last ones.
pub fn take<T, K: Ord>(mut items: Vec<T>, limit: usize, owner: impl Fn(&T) -> K) -> Vec<T> {
    remove_excess(&mut items, limit, owner);
    items
}

/// Removes and returns the items that [`take`] would not keep.
pub fn remove_excess<T, K: Ord>(items: &mut Vec<T>, limit: usize, owner: impl Fn(&T) -> K) -> Vec<T> {
    if items.len() <= limit {
        return Vec::new();
    }
    // In each round, every owner keeps one more item.
    let mut counts: BTreeMap<K, usize> = BTreeMap::new();
    let mut turns = Vec::new();
    for (position, item) in items.iter().enumerate() {
        let round = counts.entry(owner(item)).or_default();
        turns.push((*round, position));
        *round += 1;
    }
    let first_excess = *turns.clone().select_nth_unstable(limit).1;
    let mut turns = turns.into_iter();
    items.extract_if(.., |_| turns.next().is_some_and(|turn| turn >= first_excess)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_with_many_items_displaces_only_their_own() {
        let kept = |limit| take(vec!["a1", "a2", "a3", "b1", "a4", "c1"], limit, |item| item.chars().next());
        assert_eq!(kept(6).len(), 6);
        assert_eq!(kept(4), ["a1", "a2", "b1", "c1"]);
        assert_eq!(kept(2), ["a1", "b1"]);
        assert!(kept(0).is_empty());
    }
}
