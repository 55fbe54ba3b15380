//! Identifiers, each with its own type so that they cannot be mixed up.
//!
//! Defines only how they are incremented, looked up and printed. Next: `time` for instants, `record` for what these
//! numbers look like on disk.

pub mod fencing;
pub(crate) mod file_name;

use bincode::{Decode, Encode};
use core::fmt;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug, Encode, Decode,
        )]
        pub struct $name(pub $inner);

        impl $name {
            /// Zero, which is less than every id or counter value in use.
            pub const ZERO: Self = Self(0);

            /// The number after this one. These counters are 64 bits wide (32 for groups) and
            /// cannot run out within the life of a cluster.
            #[must_use]
            pub const fn next(self) -> Self {
                Self(self.0 + 1)
            }

            /// The number before this one, saturating at zero.
            #[must_use]
            pub const fn previous(self) -> Self {
                Self(self.0.saturating_sub(1))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
    };
}

number! {
    /// The id of a cluster member: 1 or more, and never reused within its cluster.
    NodeId(u64)
}
number! {
    /// A Raft term (§5.1). Each term has at most one leader; the term is 0 before the first election.
    Term(u64)
}
number! {
    /// The place of an entry in the log: the first entry is 1, and 0 means "before the log".
    LogIndex(u64)
}
number! {
    /// The id of a Raft group. Only group 0 exists, but network frames and log records include the id.
    GroupId(u32)
}
number! {
    /// The id of a client session, assigned when the entry that opens it is applied; 0 means no session.
    SessionId(u64)
}
number! {
    /// The id of a user of a secured cluster, assigned when the user is added; 0 is the administrator or an anonymous
    /// caller.
    UserId(u64)
}
number! {
    /// The number of a command within its session, from 1 without gaps.
    Sequence(u64)
}
number! {
    /// A fencing token: rises with every lease that the log grants, and is never reused. Since level 11 it is at least
    /// the lease's time in milliseconds.
    LeaseToken(u64)
}

/// The unique id of a cluster, generated when the cluster is created.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Encode, Decode)]
pub struct ClusterId(pub [u8; 16]);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&uuid::Uuid::from_bytes(self.0), f)
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterId({self})")
    }
}

/// The id of a message: a UUID of the sender's choice, or one that the client generates.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Encode, Decode)]
pub struct MessageId(pub [u8; 16]);

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&uuid::Uuid::from_bytes(self.0), f)
    }
}

impl fmt::Debug for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MessageId({self})")
    }
}

/// The place of a message in the one global order: its log entry, and the byte offset of the
/// message within that entry's payload. Positions of different messages are never equal, and they
/// compare in the order in which the log applied them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug, Encode, Decode)]
pub struct Position {
    /// The log entry that contains the message.
    pub index: LogIndex,
    /// Bytes from the start of the entry's payload to the start of the encoded message.
    pub offset: u32,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.index, self.offset)
    }
}

/// Term and index of an entry; both 0 before the first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug, Encode, Decode)]
pub struct LogPosition {
    /// The entry's term. Declared first, so that the derived ordering matches Raft's "more up to date" rule (§5.4.1).
    pub term: Term,
    /// The entry's index.
    pub index: LogIndex,
}

impl LogPosition {
    /// An upper bound of all entries up to `term`, which is below those of later terms.
    pub(crate) fn end_of_term(term: Term) -> Self {
        Self { term, index: LogIndex(u64::MAX) }
    }
}

/// The caller's id for a request; the engine only hands it back. Unique among pending requests.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Token(pub u64);

/// Looks up the term of entry `index`. `runs` holds the first index of each term, ascending. Returns 0 for an index
/// before the first of them.
#[inline]
pub fn term_in_runs(runs: &[(LogIndex, Term)], index: LogIndex) -> Term {
    if let Some((_, term)) = runs.last().filter(|(first, _)| *first <= index) {
        return *term;
    }
    let after = runs.partition_point(|(first, _)| *first <= index);
    after.checked_sub(1).map_or(Term::ZERO, |run| runs[run].1)
}
