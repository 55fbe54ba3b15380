//! Drives a state machine directly, without Raft or a log.

use crate::hlc::Hlc;
use crate::ids::{LogIndex, Term};
use crate::state_machine::{CommandContext, StateMachine};

/// The payload offset given to the first command of each entry. The value is arbitrary.
const FIRST_COMMAND_OFFSET: u32 = 40;
/// The size of the length that precedes each command of a block.
const LENGTH_BYTES: u32 = 4;

/// Applies commands to a state machine as if they came from a log. Begin an entry before the first command.
#[derive(Debug)]
#[non_exhaustive]
pub struct Feeder<S> {
    /// The state machine.
    pub machine: S,
    /// The log position and log time that the next command gets.
    pub context: CommandContext,
}

impl<S: StateMachine> Feeder<S> {
    /// Wraps `machine`. The simulated log starts empty, in term 1, at a log time of one millisecond.
    pub fn new(machine: S) -> Self {
        let (term, index, log_time) = (Term(1), LogIndex::ZERO, Hlc::from_millis(1));
        Self {
            machine,
            context: CommandContext { term, index, log_time, offset: FIRST_COMMAND_OFFSET },
        }
    }

    /// Begins the next simulated log entry. `log_time` must be later than the previous entry's.
    pub fn begin_entry(&mut self, log_time: Hlc) {
        let index = self.context.index.next();
        self.context =
            CommandContext { index, log_time, offset: FIRST_COMMAND_OFFSET, ..self.context };
        self.machine.advance(index, log_time);
    }

    /// Applies the next command of the current entry.
    pub fn apply(&mut self, command: &[u8]) -> S::Reply {
        let reply = self.machine.apply(self.context, command);
        self.context.offset += LENGTH_BYTES + command.len() as u32;
        reply
    }
}
