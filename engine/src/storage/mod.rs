//! The log store: segments of flushes of records in a directory of files, without doing any IO itself.
//!
//! Owns what is durable: the log, Raft's hard state and the directory's identity. Never performs an
//! operation: a [`Store`] makes jobs of a few disk operations, a driver performs them on a
//! [`disk::Disk`] and reports back; only making and opening a directory block.
//!
//! ```text
//!  persist -> queue -> next_write -> job -> (disk) -> write_done -> votes, acknowledgements, replies
//! ```
//!
//! The log is append-only. A record whose index is not above the last one replaces everything from there on, so Raft's
//! truncation costs no operation (Raft §5.3). Every flush holds the hard state, atomically with its entries; term and
//! vote are also kept in a separate file. Recovery distinguishes a torn tail, which it truncates, from damage to
//! durable data, which is repaired from other members.
//!
//! Each snapshot has its own file. A snapshot from a leader resets the log, with a specially marked segment (§7).
//! Entries that a snapshot covers leave the log; the live ones are archived. The oldest segment is deleted once its
//! live records have been rewritten at the end.
//!
//! Each closed segment has an index file, so that recovery need not read the segment.
//!
//! | module | owns |
//! |---|---|
//! | `store` | the door: composes the next four |
//! | `log` | the queue of persists, flushes and segments; `log::writer` plans the writes and syncs of term and vote, which `node::disk` performs |
//! | `archive` | live entries before the log, repairs, cleaning |
//! | `snapshots` | the snapshot files |
//! | `scrub` | the search for damage while the node runs |
//! | `directory`, `recovery` | making a directory, and opening it |
//! | `stranded` | the intact records that corruption has cut off from the log |
//! | `offline` | inspection and rescue of a stopped node's directory |
//! | [`mod@format`], `filler`, [`scan`], `read`, `excerpts` | the bytes, and their checks |
//!
//! Next: `store`.

mod archive;
pub mod backup;
mod directory;
pub mod disk;
mod error;
mod excerpts;
mod filler;
pub mod format;
mod identity;
mod log;
mod offline;
mod prefix;
mod read;
#[doc(hidden)]
pub mod read_ahead;
mod recovery;
pub mod scan;
mod scrub;
mod snapshots;
mod store;
mod stranded;

pub use crate::raft::{HardState, IoId, Persist, Recovered};
pub use crate::record::damage::{Damage, Damaged, SnapshotDamage};
pub use archive::CleaningPlan;
pub use error::{StorageError, Whose};
pub(crate) use excerpts::{ExcerptPlan, Pages};
pub use identity::{FoundersError, Identity};
pub use offline::LogWriter;
#[doc(hidden)]
pub use offline::Survey;
pub use offline::{
    Findings, Inspection, ListedRecord, Rescue, RescueError, SegmentFindings, SnapshotFindings,
    Standing, Start, list_records, read_agreement,
};
pub use read::ReadPlan;
pub(crate) use recovery::Load;
pub use scrub::{ScrubPlan, Scrubbed};
pub use store::{Store, Written};
pub(crate) use stranded::{Origin, Stranded};
