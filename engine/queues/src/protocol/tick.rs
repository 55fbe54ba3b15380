//! The command with which a leader advances schedules. It has all times and messages, so applying it needs no calendar.
//!
//! ```text
//!  command   | step | step | ... |       each in bincode, ending with its send operation
//! ```

use super::calendar::Tick;
use alloc::vec::Vec;
use bincode::{BorrowDecode, Decode, Encode};
use engine::hlc::Hlc;
use engine::state_machine::{RestoreError, read_value};

/// How far a schedule has got. Part of the log and snapshot formats.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub(crate) enum Cursor {
    /// The leader has yet to compute the first tick after this UTC.
    After(Hlc),
    At(Tick),
}

impl Cursor {
    pub(crate) fn utc(self) -> Hlc {
        match self {
            Self::After(utc) | Self::At(Tick { utc, .. }) => utc,
        }
    }
}

/// What the leader has decided for one schedule.
#[derive(Clone, Copy, Debug, Encode, Decode)]
pub(crate) enum Decision {
    /// It cannot compute a tick.
    NoTick,
    Advance(Plan),
    /// The number of ticks in the first uncounted gap. Since level 10.
    Count(u64),
}

#[derive(Clone, Copy, Debug, Encode, Decode)]
pub(crate) struct Plan {
    /// The ticks that are too late, as far as they were counted.
    pub(crate) skipped: u64,
    /// The tick to send now, which follows those.
    pub(crate) send: Option<Tick>,
    pub(crate) next: Tick,
}

#[derive(Debug, Encode, BorrowDecode)]
pub(crate) struct Step<'a> {
    pub(crate) queue: &'a str,
    pub(crate) name: &'a str,
    /// The version of the schedule that the leader saw. The step has no effect on any other.
    pub(crate) version: u64,
    pub(crate) decision: Decision,
    /// The encoded send operation; empty if the plan sends nothing.
    pub(crate) operation: &'a [u8],
}

/// The steps of a command, each with the offset of its operation.
pub(crate) fn decode(command: &[u8]) -> Result<Vec<(usize, Step<'_>)>, RestoreError> {
    let (mut rest, mut steps) = (command, Vec::new());
    while !rest.is_empty() {
        let step: Step<'_> = read_value(&mut rest, "a schedule's step")?;
        steps.push((command.len() - rest.len() - step.operation.len(), step));
    }
    Ok(steps)
}
