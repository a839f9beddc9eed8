//! A persistent ordered map: a B-tree that copies only the path to each change, so that clones share the
//! rest.
//!
//! After every entry, the ledger is cloned for its readers, who then ask what has changed. Neither operation
//! may slow down as the ledger grows. Existing crates either need `std` or must compare all entries to find
//! the changes.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::{
    cmp::Ordering,
    fmt,
    ops::{Bound, Index, RangeBounds},
    slice,
    sync::Arc,
};

/// A branch with more children is split. Branches are not merged, but empty ones are removed.
const MAX_CHILDREN: usize = 32;

/// Like a `BTreeMap`, but a clone takes constant time, and a change logarithmic time.
#[derive(Clone)]
pub struct SharedMap<K, V>(Branch<K, V>);

#[derive(Clone)]
struct Branch<K, V> {
    /// The number of entries in this subtree.
    len: usize,
    /// Either all entries or all branches, sorted by key. No child is empty.
    children: Vec<Arc<Node<K, V>>>,
}

#[derive(Clone)]
enum Node<K, V> {
    Entry(K, V),
    Branch(Branch<K, V>),
}

impl<K, V> Node<K, V> {
    fn len(&self) -> usize {
        match self {
            Node::Entry(..) => 1,
            Node::Branch(branch) => branch.len,
        }
    }

    fn first_key(&self) -> &K {
        match self {
            Node::Entry(key, _) => key,
            Node::Branch(branch) => branch.children[0].first_key(),
        }
    }
}

impl<K, V> Branch<K, V> {
    fn of(children: Vec<Arc<Node<K, V>>>) -> Self {
        Branch { len: children.iter().map(|child| child.len()).sum(), children }
    }

    /// Returns the position of the only child that could contain the key.
    fn position(&self, key: &K) -> usize
    where
        K: Ord,
    {
        self.children.partition_point(|child| child.first_key() <= key).saturating_sub(1)
    }
}

impl<K: Ord + Clone, V: Clone> Branch<K, V> {
    fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let at = self.position(key);
        match Arc::make_mut(self.children.get_mut(at)?) {
            Node::Entry(_, value) => Some(value),
            Node::Branch(branch) => branch.get_mut(key),
        }
    }

    /// Adds a key, which must be absent. If the branch splits, returns its second half.
    fn add(&mut self, key: K, value: V) -> Option<Self> {
        let at = self.position(&key);
        let new = match self.children.get_mut(at).map(|child| (matches!(**child, Node::Branch(_)), child)) {
            Some((true, child)) => match Arc::make_mut(child) {
                Node::Branch(branch) => branch.add(key, value).map(|half| (at + 1, Node::Branch(half))),
                Node::Entry(..) => None,
            },
            Some((false, entry)) => {
                Some((at + usize::from(*entry.first_key() < key), Node::Entry(key, value)))
            }
            None => Some((0, Node::Entry(key, value))),
        };
        self.len += 1;
        if let Some((at, node)) = new {
            self.children.insert(at, Arc::new(node));
        }
        (self.children.len() > MAX_CHILDREN).then(|| {
            let half = Branch::of(self.children.split_off(MAX_CHILDREN / 2));
            self.children.shrink_to_fit();
            self.len -= half.len;
            half
        })
    }

    /// Removes a key, which must be present.
    fn remove(&mut self, key: &K) {
        let at = self.position(key);
        self.len -= 1;
        if self.children[at].len() == 1 {
            self.children.remove(at);
        } else if let Node::Branch(branch) = Arc::make_mut(&mut self.children[at]) {
            branch.remove(key);
        }
    }

    fn values_mut<'a>(&'a mut self, values: &mut Vec<&'a mut V>) {
        for child in &mut self.children {
            match Arc::make_mut(child) {
                Node::Entry(_, value) => values.push(value),
                Node::Branch(branch) => branch.values_mut(values),
            }
        }
    }
}

impl<K, V> SharedMap<K, V> {
    pub fn new() -> Self {
        SharedMap(Branch { len: 0, children: Vec::new() })
    }

    pub fn len(&self) -> usize {
        self.0.len
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Iterates over the entries in key order.
    pub fn iter(&self) -> Iter<'_, K, V> {
        Iter(Vec::from([self.0.children.iter()]))
    }

    pub fn keys(&self) -> impl Iterator<Item = &K> + Clone {
        self.iter().map(|(key, _)| key)
    }

    pub fn values(&self) -> impl Iterator<Item = &V> + Clone {
        self.iter().map(|(_, value)| value)
    }
}

impl<K: Ord + Clone, V: Clone> SharedMap<K, V> {
    pub fn get(&self, key: &K) -> Option<&V> {
        let mut branch = &self.0;
        loop {
            match &**branch.children.get(branch.position(key))? {
                Node::Entry(found, value) => return (found == key).then_some(value),
                Node::Branch(child) => branch = child,
            }
        }
    }

    pub fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    /// Returns a mutable reference to a value. `changes_since` then reports the entry as changed.
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.get(key)?;
        self.0.get_mut(key)
    }

    /// Iterates mutably over all values. `changes_since` then reports every entry as changed.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        let mut values = Vec::new();
        self.0.values_mut(&mut values);
        values.into_iter()
    }

    /// Inserts a value and returns the previous one, if any.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        if let Some(old) = self.get_mut(&key) {
            return Some(std::mem::replace(old, value));
        }
        if let Some(second) = self.0.add(key, value) {
            let first = std::mem::take(self).0;
            self.0 = Branch::of([first, second].map(|half| Arc::new(Node::Branch(half))).into());
        }
        None
    }

    /// Removes a key and returns its value, if any.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        let value = self.get(key)?.clone();
        self.0.remove(key);
        Some(value)
    }

    /// Iterates in order over the entries whose keys are in `range`.
    pub fn range<R: RangeBounds<K>>(&self, range: R) -> impl Iterator<Item = (&K, &V)> + use<'_, K, V, R> {
        let mut from = self.iter();
        if let Bound::Included(start) | Bound::Excluded(start) = range.start_bound() {
            from.0.clear();
            let mut branch = &self.0;
            while let Some((child, later)) = branch.children[branch.position(start)..].split_first() {
                from.0.push(later.iter());
                match &**child {
                    Node::Branch(next) => branch = next,
                    Node::Entry(key, _) => {
                        from.0.extend(range.contains(key).then(|| slice::from_ref(child).iter()));
                        break;
                    }
                }
            }
        }
        from.take_while(move |(key, _)| range.contains(key))
    }

    /// Returns the keys that were added, written to or removed since `old`, in order, with their old and new
    /// values. Only shared subtrees are skipped, so unrelated maps differ in every key.
    pub fn changes_since<'a>(&'a self, old: &'a Self) -> Vec<(&'a K, Option<&'a V>, Option<&'a V>)> {
        let mut old = old.iter();
        let mut new = self.iter();
        let mut changes = Vec::new();
        loop {
            let order = match (old.peek(), new.peek()) {
                (None, None) => return changes,
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some(was), Some(is)) if Arc::ptr_eq(was, is) => {
                    old.pass();
                    new.pass();
                    continue;
                }
                (Some(was), Some(is)) => match was.first_key().cmp(is.first_key()) {
                    // Descend into the larger subtree, because it may contain the other one.
                    Ordering::Equal => match (&**was, &**is) {
                        (Node::Entry(..), Node::Entry(..)) => Ordering::Equal,
                        (Node::Entry(..), _) => Ordering::Greater,
                        _ if was.len() < is.len() => Ordering::Greater,
                        _ => Ordering::Less,
                    },
                    order => order,
                },
            };
            let was = order.is_le().then(|| old.enter()).flatten();
            let is = order.is_ge().then(|| new.enter()).flatten();
            changes.extend(was.or(is).map(|(key, _)| (key, was.map(|was| was.1), is.map(|is| is.1))));
        }
    }
}

/// An iterator over the entries in key order. `nth` and `skip` take logarithmic time.
pub struct Iter<'a, K, V>(Vec<slice::Iter<'a, Arc<Node<K, V>>>>);

impl<'a, K, V> Iter<'a, K, V> {
    fn peek(&mut self) -> Option<&'a Arc<Node<K, V>>> {
        while self.0.last()?.len() == 0 {
            self.0.pop();
        }
        self.0.last()?.as_slice().first()
    }

    /// Skips the next node.
    fn pass(&mut self) -> Option<&'a Arc<Node<K, V>>> {
        self.peek()?;
        self.0.last_mut()?.next()
    }

    /// Returns the next node if it is an entry, or descends into it if it is a branch.
    fn enter(&mut self) -> Option<(&'a K, &'a V)> {
        match &**self.pass()? {
            Node::Entry(key, value) => Some((key, value)),
            Node::Branch(branch) => {
                self.0.push(branch.children.iter());
                None
            }
        }
    }
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        self.nth(0)
    }

    fn nth(&mut self, mut skipped: usize) -> Option<Self::Item> {
        loop {
            if let Some(left) = skipped.checked_sub(self.peek()?.len()) {
                skipped = left;
                self.pass();
            } else if let Some(entry) = self.enter() {
                return Some(entry);
            }
        }
    }
}

impl<K, V> Clone for Iter<'_, K, V> {
    fn clone(&self) -> Self {
        Iter(self.0.clone())
    }
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        SharedMap::new()
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for SharedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other)
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SharedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl<K: Ord + Clone, V: Clone> Index<&K> for SharedMap<K, V> {
    type Output = V;

    /// Panics if the key is missing.
    fn index(&self, key: &K) -> &V {
        self.get(key).unwrap_or_else(|| panic!("the map does not have the key"))
    }
}

impl<'a, K, V> IntoIterator for &'a SharedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Iter<'a, K, V> {
        self.iter()
    }
}

impl<K: Ord + Clone, V: Clone> Extend<(K, V)> for SharedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        entries.into_iter().for_each(|(key, value)| drop(self.insert(key, value)));
    }
}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for SharedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = SharedMap::new();
        map.extend(entries);
        map
    }
}

impl<K: Serialize, V: Serialize> Serialize for SharedMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self)
    }
}

impl<'de, K: Deserialize<'de> + Ord + Clone, V: Deserialize<'de> + Clone> Deserialize<'de>
    for SharedMap<K, V>
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(std::collections::BTreeMap::deserialize(deserializer)?.into_iter().collect())
    }
}
