//! Coverage of slow links, long event-loop turns and restores of old backups. The timing rules for these situations
//! test nothing unless some run contains them.

use super::Coverage;

/// A situation in which something takes unusually long, such as a frame that outlasts the election timeout.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SlowEvent {
    LongFrame,
    LongCall,
    LongTransfer,
    FailOver,
    LongTurn,
    LateRestore,
}

/// A description of each [`SlowEvent`], in the order of the variants.
const SLOW_EVENT_DESCRIPTIONS: [&str; 6] = [
    "a frame between nodes outlasts the election timeout",
    "a frame from or to a client outlasts the election timeout",
    "a snapshot outlasts the election timeout",
    "a leader is replaced over slow links",
    "a turn takes a tenth of the election timeout",
    "a backup with messages is restored days after it was made",
];

impl Coverage {
    pub(crate) const fn add_slow_event(&mut self, strain: SlowEvent) {
        self.strains |= 1 << strain as u8;
    }

    /// The description of each situation with an unusually long delay, and whether it occurred in a run.
    pub fn slow_events(&self) -> impl Iterator<Item = (&'static str, bool)> {
        SLOW_EVENT_DESCRIPTIONS
            .into_iter()
            .enumerate()
            .map(|(at, name)| (name, self.strains >> at & 1 == 1))
    }
}
