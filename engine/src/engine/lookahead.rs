//! Prefetching: passes an entry's commands to the state machine shortly before it applies them, so that their cache
//! misses overlap.
//!
//! Looks across blocks, as each of many clients may have sent only one command. Next: `apply`, the caller.

use crate::limits::PREFETCH_MAX;
use crate::state_machine::StateMachine;

/// An iterator that runs ahead of the command being applied, so that upcoming commands can be prefetched.
pub(super) struct Lookahead<I> {
    upcoming: I,
    /// The number of commands that were prefetched and are not applied yet.
    shown: usize,
}

impl<'a, I: Iterator<Item = &'a [u8]>> Lookahead<I> {
    pub(super) fn new(commands: I) -> Self {
        Self { upcoming: commands, shown: 0 }
    }

    /// Prefetches the next group of commands once the previous group is used up. Call it before each command, even one
    /// that is skipped.
    #[inline]
    pub(super) fn before_command(&mut self, machine: &impl StateMachine) {
        if self.shown == 0 {
            self.prefetch_more(machine);
        }
        self.shown = self.shown.saturating_sub(1);
    }

    fn prefetch_more(&mut self, machine: &impl StateMachine) {
        // Skip prefetching for a single command: the gain comes only from overlapping the cache misses of several.
        let (Some(first), Some(second)) = (self.upcoming.next(), self.upcoming.next()) else {
            return;
        };
        let mut soon = [first; PREFETCH_MAX];
        (soon[1], self.shown) = (second, 2);
        for (slot, command) in soon[2..].iter_mut().zip(&mut self.upcoming) {
            *slot = command;
            self.shown += 1;
        }
        machine.foresee_all(&soon[..self.shown]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::Token;
    use crate::host::{Cluster, Session};
    use crate::ids::SessionId;
    use crate::limits::Limits;
    use crate::replica::driver::Input;
    use crate::state_machine::{CommandContext, RestoreError};
    use alloc::vec::Vec;
    use core::cell::RefCell;

    /// A test state machine that records, for each applied command, whether it was in the last prefetched group.
    #[derive(Default)]
    struct PrefetchRecorder {
        foreseen: RefCell<Vec<u8>>,
        applied: Vec<bool>,
    }

    impl StateMachine for PrefetchRecorder {
        type Reply = ();

        fn foresee_all(&self, commands: &[&[u8]]) {
            self.foreseen.replace(commands.concat());
        }

        fn apply(&mut self, _: CommandContext, command: &[u8]) {
            self.applied.push(self.foreseen.borrow().contains(&command[0]));
        }

        fn validate(&self, _: &[u8]) -> Result<(), ()> {
            Ok(())
        }

        fn query(&self, _: &[u8]) {}

        fn snapshot(&self, _: &mut Vec<u8>) {}

        fn restore(&mut self, _: &[u8]) -> Result<(), RestoreError> {
            Ok(())
        }

        fn write_reply((): &(), _: &mut Vec<u8>) {}

        fn read_reply(_: &mut &[u8]) -> Result<(), RestoreError> {
            Ok(())
        }
    }

    #[test]
    fn single_commands_of_many_clients_are_foreseen_even_behind_an_expired_session() {
        let clients = 2 * PREFETCH_MAX + 5;
        let mut cluster = Cluster::in_memory(1, &Limits::default(), PrefetchRecorder::default);
        let open = |_| Session::from_response(&cluster.ask_leader(&Session::open_request()));
        let mut sessions: Vec<Session> = (0..clients).map(open).collect();
        sessions[3].id = SessionId(1_000_000);
        let leader = cluster.elect();
        let host = cluster.host(leader);
        for (number, session) in (0..).zip(&mut sessions) {
            host.step(Input::Request {
                token: Token(number.into()),
                who: None,
                request: session.request(&[number]),
            });
        }
        host.run(Input::Turn);
        assert_eq!(host.replica.machine().applied, [true].repeat(clients - 1));
    }
}
