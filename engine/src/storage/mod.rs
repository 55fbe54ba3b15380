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
//! Next: [`format`] for the bytes, `store` for group commit, `clean` for what outlives the log, [`scan`]
//! for the recovery scan, `generation` for which snapshot a recovery takes.

mod agreed;
mod archive;
mod clean;
mod copy;
pub mod disk;
mod entries;
mod error;
mod flush;
pub mod format;
mod generation;
mod headers;
mod identity;
mod index;
mod inspect;
mod items;
mod listing;
mod read;
mod recovery;
mod replay;
mod rescue;
mod restore;
pub mod scan;
mod scrub;
mod segments;
mod snapshots;
mod store;
mod vote;

pub use crate::damage::{Damage, Damaged, SnapshotDamage};
pub use crate::raft::{HardState, IoId, Persist, Recovered};
pub use agreed::read_agreement;
pub use clean::CleaningPlan;
pub use error::{StorageError, Whose};
pub use identity::{FoundersError, Identity};
pub use inspect::{Inspection, SegmentFindings, SnapshotFindings, Start};
pub use listing::{ListedRecord, Standing, list_records};
pub use read::ReadPlan;
pub use rescue::{Findings, Rescue, RescueError};
pub use restore::{RestoreFileError, restore, restored_node};
pub use scrub::{ScrubPlan, Scrubbed};
pub use store::{Store, Written};
