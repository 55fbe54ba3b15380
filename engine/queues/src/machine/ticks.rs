//! The leader's commands, with which schedules advance and dropped messages yield disk space.
//! Next: `verbs::ticks`.

use crate::machine::Queues;
use crate::protocol::calendar::TimeZoneData;
use crate::protocol::dropped::TrimDropped;
use crate::protocol::schedule::TickError;
use crate::protocol::{operation_codec, tick};
use alloc::vec::Vec;
use core::ops::Range;
use engine::hlc::Hlc;
use engine::state_machine::unstable::LeaderCommands;
use engine::state_machine::{CommandContext, RestoreError, StateMachine};

impl Queues {
    /// Replaces the built-in time zone data, to simulate another build.
    #[doc(hidden)]
    #[must_use]
    pub fn with_time_zones(self, time_zones: TimeZoneData) -> Self {
        Self { time_zones, ..self }
    }

    /// The queue, the name and the error of each schedule whose next tick cannot be sent.
    #[doc(hidden)]
    pub fn blocked_schedules(&self) -> impl ExactSizeIterator<Item = (&str, &str, &TickError)> {
        let all = self.state.schedules.blocked();
        all.map(|it| (&*it.key.0, &*it.key.1, &it.retry.as_ref().expect("it is blocked").0))
    }
}

impl LeaderCommands for Queues {
    #[inline]
    fn next_command_due(&self) -> Option<Hlc> {
        Some(self.state.schedules.next_due()?.after_millis(self.state.timeline.ahead_millis()))
    }

    fn write_command(&self, log_time: Hlc, out: &mut Vec<u8>) {
        // An earlier time would not get the offset of a clock correction in the last entry.
        let now = log_time.max(self.state.now);
        self.state.with_calendars(self.time_zones, |it| self.state.write_due_steps(now, it, out));
    }

    #[inline]
    fn dispensable_bytes(&self) -> u64 {
        self.state.dropped.ledger.disk_bytes_target.unwrap_or(self.state.dropped.disk_bytes)
    }

    fn write_trim_command(&self, bytes_max: u64, out: &mut Vec<u8>) {
        TrimDropped(bytes_max).encode_into(out);
    }

    fn apply_command(
        &mut self,
        context: CommandContext,
        command: &[u8],
    ) -> Result<(), RestoreError> {
        if let Some(TrimDropped(bytes_max)) = TrimDropped::decode(command) {
            self.state.trim_dropped(bytes_max);
            return Ok(());
        }
        for (offset, step) in tick::decode(command)? {
            let context = CommandContext { offset: context.offset + offset as u32, ..context };
            self.state.apply_step(context, &step, operation_codec::decode(step.operation).as_ref());
            self.state.finish_request();
        }
        Ok(())
    }

    fn bodies_of_command(&self, command: &[u8]) -> Vec<Range<usize>> {
        let (mut all, mut own) = (Vec::new(), Vec::new());
        for (offset, step) in tick::decode(command).unwrap_or_default() {
            Self::bodies_of(step.operation, &mut own);
            all.extend(own.drain(..).map(|it| offset + it.start..offset + it.end));
        }
        all
    }
}
