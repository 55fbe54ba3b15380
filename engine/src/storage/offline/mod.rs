//! Tools for the directory of a stopped node. All calls block, and none changes the directory that it reads.
//!
//! Next: `inspect`, `listing` and `agreement` report on a directory; `rescue` copies one, with `new_cluster`;
//! `survey` finds what is readable in a corrupt one.

mod agreement;
mod inspect;
mod listing;
mod new_cluster;
mod read_only;
mod rescue;
mod survey;

pub use agreement::read_agreement;
pub use inspect::{Inspection, SegmentFindings, SnapshotFindings, Start};
pub use listing::{ListedRecord, Standing, list_records};
pub use new_cluster::LogWriter;
pub use rescue::{Findings, Rescue, RescueError};
pub use survey::Survey;
