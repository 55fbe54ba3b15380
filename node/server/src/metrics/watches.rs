//! Counts the pending watches (long polls) of each queue. The engine's limit on watches bounds both maps.

use engine::api::Token;
use queues::Query;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use xxhash_rust::xxh3::xxh3_64;

/// A queue is known by the hash of the query that waits for it, so that no name is decoded or copied for a watch.
#[derive(Default, Debug)]
pub(super) struct Watches {
    queues: BTreeMap<Token, u64>,
    counts: BTreeMap<u64, u64>,
}

impl Watches {
    pub(super) fn insert(&mut self, token: Token, query: &[u8]) {
        let queue = xxh3_64(query);
        self.queues.insert(token, queue);
        *self.counts.entry(queue).or_default() += 1;
    }

    /// Does nothing for the token of another kind of request.
    pub(super) fn remove(&mut self, token: Token) {
        let Some(queue) = self.queues.remove(&token) else { return };
        let Entry::Occupied(mut count) = self.counts.entry(queue) else {
            unreachable!("every watch is counted")
        };
        *count.get_mut() -= 1;
        if *count.get() == 0 {
            count.remove();
        }
    }

    pub(super) fn count(&self, queue: &str) -> u64 {
        let query = Query::Available { queue: queue.to_owned() }.encode();
        self.counts.get(&xxh3_64(&query)).copied().unwrap_or(0)
    }
}
