//! Backups: everything that a cluster holds at one moment of its log, in one file that can be checked.
//!
//! A backup is a snapshot of one member and the records that the snapshot's state still refers to. The client pulls
//! both from any member ([`BackupRequest`](crate::api::BackupRequest)), with one chunk in flight at a time. So a slow
//! disk at the client slows the pull, and nothing piles up at the member. The client restores the state to learn which
//! records to pull, and erases removed messages from them. The state of a custom machine is verified by its checksum alone, and refers to no records.
//!
//! Defines the file format. Opens no file: bytes come from a function that the caller gives.
//! Next: `format` for the layout, `queues::backup` for what must be in a file, `engine::backups` for the member's side,
//! `restore` for making a cluster from a backup.

mod format;
mod restore;

pub use format::{
    CustomMachine, Encoder, FormatError, Header, ReadError, Reader, Section, SectionKind,
};
pub use restore::{RestoreFileError, restore, restore_after_term, restored_node};
