//! Judges the copy of a stopped node's directory that a member offers for a restore. Next: `decision`, which compares them.

use bincode::{Decode, Encode};
use engine::hlc::Hlc;
use engine::ids::{LogIndex, LogPosition};
use engine::limits::Limits;
use engine::storage::disk::{Disk, FileName};
use engine::storage::{Rescue, StorageError};
use queues::backup::State;
use queues::salvage::{Salvage, Survey};

use crate::Failure;

/// The data that a node can restore.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Offer {
    /// The last entry that it has, or has had.
    pub last: LogPosition,
    /// Whether it has every entry and every body up to there.
    pub is_complete: bool,
}

/// What reading a whole copy has shown.
#[derive(Clone, Debug)]
pub struct ExaminedCopy {
    pub last: LogPosition,
    pub last_stamp: Hlc,
    pub committed: LogPosition,
    /// Why a restore from it would lose something.
    pub flaw: Option<String>,
}

impl ExaminedCopy {
    /// `limits` are those of the cluster's first start, and `acknowledged` is the node's saved position.
    pub fn of(
        disk: &mut impl Disk,
        limits: &Limits,
        acknowledged: LogPosition,
    ) -> Result<Self, StorageError> {
        let mut rescue = Rescue::open(disk)?;
        let (reached, last_stamp) = (rescue.reached(), rescue.findings().last_stamp);
        let committed = rescue.committed().max(acknowledged);
        let missing = keep_live_entries(&mut rescue);
        let missing = rescue.verify().map_err(Failure::from).and(missing);
        drop(rescue);
        let checked = missing.and_then(|missing| match acknowledged > reached {
            true => Err(format!(
                "its log ends at entry {}, but its node had acknowledged entry {}",
                reached.index, acknowledged.index
            )
            .into()),
            false => check_bodies(disk, limits, &missing),
        });
        let flaw = checked.err().map(|error| error.to_string());
        Ok(Self { last: reached.max(acknowledged), last_stamp, committed, flaw })
    }

    #[must_use]
    pub fn offer(&self) -> Offer {
        Offer { last: self.last, is_complete: self.flaw.is_none() }
    }
}

/// Limits a rescue of queues to the entries that its snapshot refers to. Returns those that it lacks.
pub fn keep_live_entries(rescue: &mut Rescue<'_, impl Disk>) -> Result<Vec<LogIndex>, Failure> {
    let Some(snapshot) = rescue.snapshot() else { return Ok(Vec::new()) };
    let file = FileName::Snapshot(snapshot.meta.last.index);
    let state = State::restore(&snapshot.meta, &snapshot.bytes);
    let state = state.map_err(|error| format!("{file} cannot be restored: {error}"))?;
    Ok(rescue.keep_only(&state.live_entries()))
}

/// Checks that no waiting message needs one of the `missing` entries. Only the log after the snapshot tells which
/// messages are still waiting.
pub fn check_bodies(
    disk: &mut impl Disk,
    limits: &Limits,
    missing: &[LogIndex],
) -> Result<(), Failure> {
    if missing.is_empty() {
        return Ok(());
    }
    let salvage = Salvage::of(vec![Survey::of(disk, |_, _| ())?], limits, 0, |_, _| ())?;
    // A salvage also reads the intact records of a corrupt write, and a restore does not.
    let doubtful = salvage.live_entries().find(|it| missing.binary_search(it).is_ok());
    match (salvage.report().losses.missing_bodies, doubtful) {
        (0, None) => Ok(()),
        (0, Some(index)) => {
            Err(format!("entry {index} has messages, and its write is corrupt").into())
        }
        (count, _) => {
            Err(format!("the bodies of {count} message(s) are corrupt or missing").into())
        }
    }
}
