//! The overdue ticks that changes of a schedule have given up. Only a leader can count them, so they are kept as
//! intervals until its next step. Since level 10. Next: `verbs::ticks`.

use crate::protocol::schedule::ScheduleSettings;
use crate::protocol::tick::Cursor;
use alloc::string::String;
use alloc::vec::Vec;
use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use engine::hlc::Hlc;

/// Further gaps are reported with their lower bound.
pub(crate) const UNCOUNTED_GAPS_MAX: usize = 8;
const GAP_OVERHEAD_BYTES: usize = 256;

/// The settings that determine a schedule's ticks.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub(crate) struct Timetable {
    pub(crate) cron: String,
    pub(crate) time_zone: String,
}

impl Timetable {
    pub(crate) fn of(settings: &ScheduleSettings) -> Self {
        Self { cron: settings.cron.clone(), time_zone: settings.time_zone.clone() }
    }
}

#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct Gap {
    pub(crate) timetable: Timetable,
    pub(crate) from: Cursor,
    pub(crate) up_to: Hlc,
    /// The ticks that this has too are still sent.
    pub(crate) replacement: Option<Timetable>,
}

impl Gap {
    /// The count that is certain without a calendar.
    pub(crate) fn skipped_min(&self) -> u64 {
        u64::from(matches!(self.from, Cursor::At(_)) && self.replacement.is_none())
    }

    pub(crate) fn state_bytes(&self) -> usize {
        let both = self.replacement.iter().chain([&self.timetable]);
        GAP_OVERHEAD_BYTES + both.map(|it| it.cron.len() + it.time_zone.len()).sum::<usize>()
    }
}

/// Part of the snapshot format: a byte of flags, with `is_open` in bit 0, and bit 1 if `uncounted` follows.
#[derive(Clone, Debug)]
pub(crate) struct Gaps {
    /// Whether the next tick begins a new range of sent ticks.
    pub(crate) is_open: bool,
    pub(crate) uncounted: Vec<Gap>,
}

impl Encode for Gaps {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let has_uncounted = !self.uncounted.is_empty();
        (u8::from(self.is_open) | u8::from(has_uncounted) << 1).encode(encoder)?;
        if has_uncounted { self.uncounted.encode(encoder) } else { Ok(()) }
    }
}

impl<Context> Decode<Context> for Gaps {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let flags = u8::decode(decoder)?;
        let uncounted = if flags & 2 == 0 { Vec::new() } else { Vec::decode(decoder)? };
        match (flags, uncounted.len()) {
            (0 | 1, _) | (2 | 3, 1..=UNCOUNTED_GAPS_MAX) => {
                Ok(Self { is_open: flags & 1 == 1, uncounted })
            }
            _ => Err(DecodeError::Other("invalid gaps")),
        }
    }
}

bincode::impl_borrow_decode!(Gaps);
