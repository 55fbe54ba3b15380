//! Replaces the generated ids of a block's messages with sequence ids, which a cluster remembers by the range.
//!
//! No caller has seen these ids yet. Each block draws its sequences anew, when its messages are already fixed, so the
//! copies of a process never give one id to different messages. Next: `queues::sequence_id`.

use crate::entropy::Entropy;
use queues::sequence_id::SequenceId;
use std::collections::{BTreeMap, BTreeSet};

/// The sequence of each queue or topic that gets several messages. A single message keeps its id, which costs less.
pub(super) struct BatchIds(BTreeMap<String, Sequence>);

struct Sequence {
    next: SequenceId,
    left: usize,
}

impl Sequence {
    fn new(entropy: &Entropy) -> Self {
        Self { next: entropy.sequence_id(), left: SequenceId::ORDINALS.into() }
    }
}

impl BatchIds {
    /// `destinations` has the queue or topic of each message with a generated id.
    pub(super) fn new<'a>(destinations: impl Iterator<Item = &'a str>, entropy: &Entropy) -> Self {
        let (mut sequences, mut destinations) = (BTreeMap::new(), destinations.peekable());
        let mut seen = BTreeSet::new();
        while let Some(to) = destinations.next() {
            let is_repeated = destinations.next_if_eq(&to).is_some() || seen.contains(to);
            while destinations.next_if_eq(&to).is_some() {}
            if is_repeated && !sequences.contains_key(to) {
                sequences.insert(to.to_owned(), Sequence::new(entropy));
            } else if destinations.peek().is_some() {
                seen.insert(to);
            }
        }
        Self(sequences)
    }

    /// The first of `count` consecutive ids; `None` if the messages keep theirs.
    pub(super) fn take(&mut self, to: &str, count: usize, entropy: &Entropy) -> Option<SequenceId> {
        let sequence = self.0.get_mut(to)?;
        if sequence.left < count {
            *sequence = Sequence::new(entropy);
        }
        let (first, left) = (sequence.next, sequence.left.checked_sub(count)?);
        *sequence = Sequence { next: first.plus(count), left };
        Some(first)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;

    #[test]
    fn only_destinations_with_several_messages_get_a_sequence() {
        let entropy = Entropy::new(Some(1)).unwrap();
        let ids = BatchIds::new("a b b c d a e".split(' '), &entropy);
        assert_eq!(Vec::from_iter(ids.0.keys()), ["a", "b"]);
    }

    #[test]
    fn a_sequence_is_replaced_before_it_would_repeat_an_id() {
        let entropy = Entropy::new(Some(1)).unwrap();
        let mut ids = BatchIds::new(["q", "q"].into_iter(), &entropy);
        let [first, second, third] = [4_000, 96, 1].map(|it| ids.take("q", it, &entropy).unwrap());
        assert_eq!(second, first.plus(4_000));
        assert_ne!(third.prefix, first.prefix);
        assert_eq!(ids.take("q", 4_097, &entropy), None);
    }
}
