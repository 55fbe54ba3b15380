//! Finds the watches whose range contains a key, in logarithmic time: an interval tree, balanced as a treap.

#[cfg(feature = "sim")]
mod audit;

use super::keys::KeyRange;
use crate::codec::fingerprint::chain;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};

type Tree<K> = Option<Box<Node<K>>>;

#[derive(Debug)]
struct Node<K> {
    id: u64,
    keys: KeyRange<K>,
    /// The highest end of a range in this subtree; `None` if one is unbounded.
    end_max: Option<K>,
    /// The ranges that start earlier, and those that start later.
    children: [Tree<K>; 2],
}

#[derive(Debug)]
pub(super) struct WatchIndex<K> {
    root: Tree<K>,
    starts: BTreeMap<u64, Option<K>>,
    pub(super) affected: Vec<u64>,
}

impl<K> Default for WatchIndex<K> {
    fn default() -> Self {
        Self { root: None, starts: BTreeMap::new(), affected: Vec::new() }
    }
}

impl<K: Ord + Clone> WatchIndex<K> {
    pub(super) fn insert(&mut self, id: u64, keys: KeyRange<K>) {
        let start = key_of(&keys.0).cloned();
        let [before, after] = split(self.root.take(), (start.as_ref(), id));
        let node = updated(Box::new(Node { id, keys, end_max: None, children: [None, None] }));
        self.root = merge(merge(before, node), after);
        self.starts.insert(id, start);
    }

    pub(super) fn remove(&mut self, id: u64) {
        if let Some(start) = self.starts.remove(&id) {
            let [before, after] = split(self.root.take(), (start.as_ref(), id));
            self.root = merge(before, after);
        }
    }

    /// Moves the watches on `key` to `affected`.
    pub(super) fn on_change(&mut self, key: &K) {
        let known = self.affected.len();
        find(&self.root, key, &mut self.affected);
        (known..self.affected.len()).for_each(|at| self.remove(self.affected[at]));
    }
}

fn key_of<K>(bound: &Bound<K>) -> Option<&K> {
    match bound {
        Bound::Included(key) | Bound::Excluded(key) => Some(key),
        Bound::Unbounded => None,
    }
}

fn find<K: Ord>(tree: &Tree<K>, key: &K, found: &mut Vec<u64>) {
    let Some(node) = tree.as_ref().filter(|it| it.end_max.as_ref().is_none_or(|end| key <= end))
    else {
        return;
    };
    find(&node.children[0], key, found);
    if key_of(&node.keys.0) <= Some(key) {
        found.extend(node.keys.contains(key).then_some(node.id));
        find(&node.children[1], key, found);
    }
}

fn updated<K: Ord + Clone>(mut node: Box<Node<K>>) -> Tree<K> {
    let mut below = node.children.iter().flatten();
    let end_max = key_of(&node.keys.1)
        .and_then(|own| below.try_fold(own, |max, it| Some(max.max(it.end_max.as_ref()?))));
    if end_max != node.end_max.as_ref() {
        node.end_max = end_max.cloned();
    }
    Some(node)
}

/// The trees before and after a start and id, without the node that has both.
fn split<K: Ord + Clone>(tree: Tree<K>, at: (Option<&K>, u64)) -> [Tree<K>; 2] {
    let Some(mut node) = tree else { return [None, None] };
    let (own, other) = match (key_of(&node.keys.0), node.id).cmp(&at) {
        Ordering::Equal => return node.children,
        Ordering::Less => (0, 1),
        Ordering::Greater => (1, 0),
    };
    let mut halves = split(node.children[other].take(), at);
    node.children[other] = halves[own].take();
    halves[own] = updated(node);
    halves
}

fn merge<K: Ord + Clone>(before: Tree<K>, after: Tree<K>) -> Tree<K> {
    match (before, after) {
        (None, tree) | (tree, None) => tree,
        (Some(mut top), Some(after)) if chain(0, top.id) > chain(0, after.id) => {
            top.children[1] = merge(top.children[1].take(), Some(after));
            updated(top)
        }
        (before, Some(mut top)) => {
            top.children[0] = merge(before, top.children[0].take());
            updated(top)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_affects_exactly_the_ranges_that_contain_its_key() {
        let (mut index, mut plain) = (WatchIndex::default(), BTreeMap::new());
        for id in 0..5_000 {
            let draw = |salt, end| chain(salt, id) % end;
            let bound = |salt, key| match draw(salt, 21) {
                0 => Bound::Unbounded,
                1..=10 => Bound::Included(key),
                _ => Bound::Excluded(key),
            };
            let keys = (bound(1, draw(2, 200) + 1), bound(3, draw(2, 200) + draw(4, 6)));
            index.insert(id, keys);
            plain.insert(id, keys);
            let (removed, key) = (draw(5, id + 1), draw(6, 205));
            index.remove(removed);
            plain.remove(&removed);
            index.on_change(&key);
            index.affected.sort_unstable();
            assert!(
                index
                    .affected
                    .drain(..)
                    .eq(plain.iter().filter(|it| it.1.contains(&key)).map(|it| *it.0))
            );
            plain.retain(|_, keys| !keys.contains(&key));
        }
    }
}
