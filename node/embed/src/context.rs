//! What a machine is told about a command.

use engine::hlc::Hlc;
use engine::ids::{LogIndex, Term};
use engine::state_machine;

/// A command's position and time in the log. All members have the same.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CommandContext {
    /// The term of its entry.
    pub term: Term,
    /// The index of its entry.
    pub index: LogIndex,
    /// The entry's timestamp, which is the only clock that a machine may use.
    pub log_time: Hlc,
    /// The command's byte offset in the entry.
    pub offset: u32,
    /// The [version](crate::Machine::VERSION) that the members agree on at this entry.
    pub version: u8,
}

impl CommandContext {
    pub(crate) fn new(at: state_machine::CommandContext, version: u8) -> Self {
        let state_machine::CommandContext { term, index, log_time, offset } = at;
        Self { term, index, log_time, offset, version }
    }
}
