//! Commands that the leader appends for its state machine, such as the ticks of schedules.
//!
//! Each is a control entry, and only one is in flight. They wait whenever a client's send would, except
//! that one which frees disk space does not wait for that.

use super::Engine;
use super::apply::ApplyError;
use crate::hlc::Hlc;
use crate::record::EntryKind;
use crate::record::control::Control;
use crate::state_machine::{CommandContext, StateMachine};
use crate::time::{Micros, Now};
use alloc::vec::Vec;
use core::ops::Range;

const PREFIX: [u8; 1] = [Control::LeaderCommand.tag()];

/// Applies the payload of a control entry, if it is a leader's command.
///
/// # Errors
/// The machine cannot decode it.
pub fn apply_leader_command(
    machine: &mut impl StateMachine,
    context: CommandContext,
    payload: &[u8],
) -> Result<(), ApplyError> {
    let Some(command) = payload.strip_prefix(&PREFIX) else { return Ok(()) };
    let machine =
        machine.leader_commands_mut().ok_or("this state machine has no leader commands")?;
    Ok(machine.apply_command(CommandContext { offset: PREFIX.len() as u32, ..context }, command)?)
}

/// The message bodies in the payload of a control entry.
pub(super) fn bodies_in(machine: &impl StateMachine, payload: &[u8]) -> Vec<Range<usize>> {
    let found = machine.leader_commands().zip(payload.strip_prefix(&PREFIX));
    let bodies =
        found.into_iter().flat_map(|(machine, command)| machine.bodies_of_command(command));
    bodies.map(|it| PREFIX.len() + it.start..PREFIX.len() + it.end).collect()
}

impl<S: StateMachine> Engine<S> {
    /// When the next command is due on the monotonic clock; `None` while this member cannot append one.
    #[inline]
    pub(super) fn leader_command_deadline(&self, now: Now) -> Option<Micros> {
        let machine = self.machine.leader_commands()?;
        if machine.dispensable_bytes() == 0 {
            machine.next_command_due()?;
        }
        self.deadline_of_pending_command(now)
    }

    #[inline(never)]
    fn deadline_of_pending_command(&self, now: Now) -> Option<Micros> {
        let trims = self.trim_target().is_some();
        let due =
            if trims { None } else { Some(self.machine.leader_commands()?.next_command_due()?) };
        let (term, index) = self.last_leader_command;
        let may_append = self.check_may_append().is_ok()
            && (term != self.raft.term() || index <= self.applied_index)
            && self.raft.term_at(self.applied_index) == Some(self.raft.term())
            && !self.is_waiting_for_cluster_time(now)
            && (trims || !self.is_quorum_low_on_space());
        may_append.then(|| due.map_or(now.monotonic, |due| self.monotonic_time_after(due, now)))
    }

    /// The size to which dispensable data has to shrink: a quarter below its budget, so that such commands are rare.
    #[inline]
    fn trim_target(&self) -> Option<u64> {
        let bytes = self.machine.leader_commands()?.dispensable_bytes();
        let max = (bytes > 0).then(|| self.dispensable_bytes_max())?;
        (bytes > max).then_some(max - max / 4)
    }

    #[inline]
    pub(super) fn append_leader_command(&mut self, now: Now) {
        if self.leader_command_deadline(now).is_none_or(|at| at > now.monotonic) {
            return;
        }
        let (mut payload, log_time) =
            (PREFIX.to_vec(), Hlc::from_millis(self.log_time(now).as_millis()));
        self.machine.leader_commands().into_iter().for_each(|it| match self.trim_target() {
            Some(bytes_max) => it.write_trim_command(bytes_max, &mut payload),
            None => it.write_command(log_time, &mut payload),
        });
        self.append_noop_before_batch(now);
        self.append_timestamp_error_bound(now);
        let index =
            self.append_entry_with_payload(now, EntryKind::Control, |it| it.append(&mut payload));
        self.last_leader_command = (self.raft.term(), index);
    }
}
