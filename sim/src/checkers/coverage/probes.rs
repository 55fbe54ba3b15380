//! Coverage as the search sees it: named probes that it has to reach, and features that steer it.

use super::Coverage;
use engine::limits::bound::{BoundDeclaration, lowered};
use engine::probes::Probe;
use xxhash_rust::xxh3::xxh3_64;

// The probes of the reference model.
pub(crate) const HOLD_AT_DEADLINE: Probe =
    Probe("a lease or delay ends exactly at an entry's timestamp");
pub(crate) const EXPIRED_AT_DEADLINE: Probe =
    Probe("a message expires exactly at an entry's timestamp");
pub(crate) const KEY_AT_DEADLINE: Probe =
    Probe("a key is sent again exactly at the end of its window");
pub(crate) const SETTLED_AT_DEADLINE: Probe = Probe("a lease is settled exactly at its deadline");
pub(crate) const SETTLED_OVERDUE: Probe = Probe("an overdue lease is settled before it is ended");
pub(crate) const SUBSCRIBER_ISOLATED: Probe = Probe("an isolating topic skips a full subscriber");
pub(crate) const ID_RANGE_UNEVEN: Probe = Probe("a range of ids has messages of different sizes");
pub(crate) const ID_RANGE_INTERRUPTED: Probe = Probe("a sequence of ids needs another range");
pub(crate) const ID_RANGE_RETRIED: Probe =
    Probe("an id of a range is sent again after its message has left");
const OF_MODEL: &[Probe] = &[
    HOLD_AT_DEADLINE,
    EXPIRED_AT_DEADLINE,
    KEY_AT_DEADLINE,
    SETTLED_AT_DEADLINE,
    SETTLED_OVERDUE,
    SUBSCRIBER_ISOLATED,
    ID_RANGE_UNEVEN,
    ID_RANGE_INTERRUPTED,
    ID_RANGE_RETRIED,
];

impl Coverage {
    #[doc(hidden)]
    #[must_use]
    pub fn has_hit(&self, probe: &str) -> bool {
        self.bounds.contains(probe)
    }

    /// The probes and bounds that were reached here, and not in `other`.
    pub(crate) fn hits_beyond<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'static str> {
        self.bounds.difference(&other.bounds).copied()
    }

    /// Adds the probes and bounds that the run on this thread has reached since the last call.
    pub(crate) fn add_new_hits(&mut self) {
        if lowered::reached_count() > self.bounds.len() {
            self.bounds.extend(lowered::reached_limit_names());
        }
    }

    /// The probes of the client and of embedded nodes, and whether each was reached.
    pub(crate) fn library_probes(&self) -> impl Iterator<Item = (String, bool)> {
        engine::probes::OF_LIBRARIES.iter().map(|it| (it.0.to_owned(), self.has_hit(it.0)))
    }

    /// The probes that the lockstep world has besides its bounds, and whether each was reached.
    pub(crate) fn lockstep_probes(&self) -> impl Iterator<Item = (String, bool)> {
        let of_code =
            engine::probes::OF_ENGINE.iter().chain(OF_MODEL).map(|it| (it.0, self.has_hit(it.0)));
        let all =
            of_code.chain(self.outcomes()).chain(self.topic_outcomes()).chain(self.slow_events());
        all.map(|(name, is_hit)| (name.to_owned(), is_hit)).chain(self.pairs.named())
    }

    pub(crate) fn bound_probes(
        &self,
        table: &[BoundDeclaration],
    ) -> impl Iterator<Item = (String, bool)> {
        table.iter().map(|it| (it.name.to_owned(), self.has_hit(it.name)))
    }

    /// A number for each probe, protocol state and combination of features that was reached.
    pub(crate) fn features(&self) -> impl Iterator<Item = u64> {
        let words = [self.outcomes, self.strains].into_iter().chain(self.words.iter().copied());
        let bits = (0..).zip(words).filter(|it| it.1 != 0).flat_map(|(at, word)| {
            (0..64).filter(move |bit| word >> bit & 1 == 1).map(move |bit| 64 * at + bit)
        });
        let pairs = self.pairs.numbers().map(|it| 1 << 32 | it as u64);
        bits.chain(pairs).chain(self.bounds.iter().map(|name| xxh3_64(name.as_bytes())))
    }
}
