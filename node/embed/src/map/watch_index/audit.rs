//! In simulated runs, compares the tree of watches with a plain list of them. Next: `store::audit`, the caller.

use super::{Node, Tree, WatchIndex, key_of};
use std::collections::BTreeMap;
use std::ops::RangeBounds;

impl<K: Ord + Clone> WatchIndex<K> {
    pub(in crate::map) fn covers(&self, key: &K) -> bool {
        in_order(&self.root).iter().any(|it| it.keys.contains(key))
    }

    /// Checks the tree, and returns its watches.
    pub(in crate::map) fn checked_ids(&self) -> Vec<u64> {
        let nodes = in_order(&self.root);
        assert!(
            nodes.is_sorted_by_key(|it| (key_of(&it.keys.0), it.id)),
            "the watches are out of order"
        );
        let starts =
            BTreeMap::from_iter(nodes.iter().map(|it| (it.id, key_of(&it.keys.0).cloned())));
        assert!(starts.len() == nodes.len(), "a watch is indexed twice");
        assert!(starts == self.starts, "the starts are not those of the watches");
        for node in nodes {
            let subtree = node.children.iter().flat_map(in_order).chain([node]);
            let ends: Option<Vec<_>> = subtree.map(|it| key_of(&it.keys.1)).collect();
            let end_max = ends.and_then(|it| it.into_iter().max());
            assert!(node.end_max.as_ref() == end_max, "a subtree of watches has another end");
        }
        starts.into_keys().collect()
    }
}

fn in_order<K>(tree: &Tree<K>) -> Vec<&Node<K>> {
    let Some(node) = tree.as_deref() else { return Vec::new() };
    [in_order(&node.children[0]), vec![node], in_order(&node.children[1])].concat()
}
