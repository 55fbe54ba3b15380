//! Code probes: named rare branches. The simulator's search keeps the scenarios that reach them, and reports those that
//! none has reached. Without the feature `lowered-bounds` they compile to nothing.
//!
//! A probe that only a regression scenario has to reach is written inline, and is in no list. Next: `sim::coverage::probes`.

/// A situation that some simulated run should reach.
#[derive(Clone, Copy, Debug)]
pub struct Probe(pub &'static str);

impl Probe {
    #[inline]
    pub fn hit(self) {
        self.hit_if(true);
    }

    #[inline]
    pub fn hit_if(self, is_reached: bool) {
        #[cfg(feature = "lowered-bounds")]
        if is_reached {
            crate::limits::bound::lowered::note_probe(self.0);
        }
        let _ = is_reached;
    }
}

macro_rules! probes {
    ($list:ident: $($name:ident: $text:literal,)*) => {
        $(pub const $name: Probe = Probe($text);)*
        pub const $list: &[Probe] = &[$($name),*];
    };
}

probes! {
    OF_ENGINE:
    LOG_TRUNCATED: "a follower truncates a conflicting log",
    MATCH_LOST: "a follower has lost entries that it matched",
    OLD_TERM_ON_QUORUM: "an entry of an earlier term is on a quorum, and not committed",
    SNAPSHOT_NOT_NEEDED: "a follower's log holds the snapshot that it is sent",
    SNAPSHOT_REQUESTED: "a leader sends a snapshot at a follower's request",
    MEMBERSHIP_ROLLED_BACK: "a truncation rolls back a membership change",
    TERM_LEFT_FOR_TORN_WRITE: "a node leaves the term of its corrupt last write",
    LEADER_REMOVED: "a leader steps down because it is no longer a voter",
    CORRUPT_TAIL_CLOSED: "recovery starts a segment after a corrupt tail",
    FLUSHES_MISSING: "recovery resumes after a gap of unknown entries",
    SEGMENT_MISSING: "recovery misses a segment between two others",
    SEGMENT_DISCARDED: "recovery discards a last segment in which nothing is intact",
    SNAPSHOT_SKIPPED: "recovery finds a snapshot that the log does not continue",
    LOG_REPAIRED: "a corrupt log is repaired without a leader",
    LOG_ADOPTED: "an intact node takes over entries from corrupt ones",
    LOG_REPLACED_IN_NEW_TERM: "a repair replaces entries with those of a former leader",
    STRANDED_READ: "entries behind a hole are read for a repair",
    BODIES_RELOCATED: "compaction relocates message bodies",
    APPLIED_FROM_DISK: "entries are read from disk to be applied",
}

probes! {
    OF_LIBRARIES:
    BATCH_GROWN: "a client's batch grows under a backlog",
    RECEIVE_OFFERED: "a waiting receive joins the entry of a send",
    OFFER_CONFIRMED_LATE: "an offer is confirmed after its entry is applied",
    OFFER_UNDONE: "a leader undoes an offer that nobody has confirmed",
    WAIT_GIVEN_BACK: "a client gives back what a cancelled wait has leased",
    LOCK_CONTENDED: "a lock is refused because another holds it",
    LOCK_HANDED_OVER: "a lock passes to its next waiter",
    WAITER_LEFT: "a waiter for a lock is cancelled or expires",
    LEASE_EXPIRED: "a lease of a map expires",
    HOLDER_FENCED: "a map refuses a lease that has ended",
    WATCH_COMPACTED: "a watch has missed changes that were compacted",
    WATCH_SURVIVES_COMPACTION: "a watch resumes from before a compaction",
}
