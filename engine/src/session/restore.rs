//! Restores the sessions from a snapshot, a session or a reply at a time. Never panics on bad input.

use super::{COUNTER_MAX, SNAPSHOT_VERSION, SNAPSHOT_VERSION_WITH_OWNERS, Session, Sessions};
use crate::hlc::Hlc;
use crate::ids::{Sequence, SessionId, UserId};
use crate::limits::{self, Limits};
use crate::state_machine::{RestoreError, RestoreProgress, SnapshotReader};

/// Sessions that are partly restored.
#[derive(Debug)]
pub(crate) struct RestoringSessions<R> {
    sessions: Sessions<R>,
    /// The number of snapshot bytes read so far; 0 until the header is read.
    position: usize,
    is_owned: bool,
    sessions_left: u64,
    /// The number of replies still to read for the session that is being restored.
    replies_left: u64,
    active_at: Hlc,
}

impl<R: Clone> RestoringSessions<R> {
    pub(crate) fn new(limits: &Limits) -> Self {
        let (sessions, active_at) = (Sessions::new(limits), Hlc::ZERO);
        Self {
            sessions,
            position: 0,
            is_owned: false,
            sessions_left: 0,
            replies_left: 0,
            active_at,
        }
    }

    pub(crate) fn into_sessions(self) -> Sessions<R> {
        self.sessions
    }

    /// Works like [`restore_piece`](crate::state_machine::StateMachine::restore_piece). `note` is called with each
    /// restored reply.
    pub(crate) fn read(
        &mut self,
        bytes: &mut &[u8],
        is_end: bool,
        steps_max: usize,
        read_reply: impl Fn(&mut &[u8]) -> Result<R, RestoreError>,
        mut note: impl FnMut(&R),
    ) -> Result<RestoreProgress, RestoreError> {
        let mut reader = SnapshotReader::at_offset(bytes, self.position);
        let mut steps = 0;
        while steps < steps_max {
            let step = |reader: &mut SnapshotReader<'_>| match self.position {
                0 => self.read_header(reader),
                _ if self.replies_left > 0 => {
                    let reply = reader.with(&read_reply)?;
                    note(&reply);
                    let Sessions { slots, most_recent, .. } = &mut self.sessions;
                    slots[*most_recent as usize].replies.push_back(reply);
                    self.sessions.update_reply_total();
                    self.replies_left -= 1;
                    Ok(())
                }
                _ => self.read_session(reader),
            };
            if reader.try_read(is_end, step)?.is_none() {
                return Ok(RestoreProgress::NeedsBytes);
            }
            steps += reader.steps_since(self.position);
            (self.position, *bytes) = (reader.position(), reader.rest());
            if self.sessions_left == 0 && self.replies_left == 0 {
                return reader.finish_if_last_chunk(is_end).map(|()| RestoreProgress::Done);
            }
        }
        Ok(RestoreProgress::Paused)
    }

    fn read_header(&mut self, reader: &mut SnapshotReader<'_>) -> Result<(), RestoreError> {
        self.is_owned = match reader.array("its version")? {
            [SNAPSHOT_VERSION] => false,
            [SNAPSHOT_VERSION_WITH_OWNERS] => true,
            [version] => return Err(RestoreError::Version { version }),
        };
        self.sessions.id_last = SessionId(reader.number(COUNTER_MAX, "the last session's id")?);
        self.sessions_left =
            reader.number(limits::SESSIONS_MAX as u64, "the number of sessions")?;
        Ok(())
    }

    /// Reads a session without its replies. Changes nothing if it fails.
    fn read_session(&mut self, reader: &mut SnapshotReader<'_>) -> Result<(), RestoreError> {
        let id = SessionId(reader.number(self.sessions.id_last.0, "a session's id")?);
        reader.check(self.sessions.find(id).is_none(), "duplicate session id")?;
        let since = reader.number(u64::MAX - self.active_at.0, "a session's activity")?;
        let expected = Sequence(reader.number(COUNTER_MAX, "a session's sequence")?);
        let replies_max = expected.0.saturating_sub(1).min(limits::SESSION_WINDOW as u64);
        let count = reader.number(replies_max, "a session's number of replies")?;
        let owner =
            if self.is_owned { reader.number(COUNTER_MAX, "a session's owner")? } else { 0 };
        let is_numbered = id != SessionId::ZERO && expected != Sequence::ZERO;
        reader.check(is_numbered, "a session or its sequence is 0")?;
        self.active_at = Hlc(self.active_at.0 + since);
        self.sessions
            .insert(Session { expected, ..Session::new(id, UserId(owner), self.active_at) });
        (self.sessions_left, self.replies_left) = (self.sessions_left - 1, count);
        Ok(())
    }
}

impl<R> Sessions<R> {
    /// Frees about `steps_max` sessions and replies of a discarded session table. Returns whether all are freed.
    pub(crate) fn free_incrementally(&mut self, steps_max: usize) -> bool {
        let mut steps = 0;
        while steps < steps_max
            && let Some(session) = self.slots.pop()
        {
            steps += 1 + session.replies.len();
        }
        self.slots.is_empty()
    }
}
