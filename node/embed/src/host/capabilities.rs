//! The engine's unstable traits for a machine that has a worker, and perhaps a store.

use super::Hosted;
use super::build::{Build, Permits};
use super::capture::Captured;
use super::panic::catch;
use super::reply::DeferredReply;
use super::worker::Job;
use engine::access::{Denied, User};
use engine::ids::Term;
use engine::state_machine::MachineName;
use engine::state_machine::unstable::{Checkpointing, Detached};
use engine::time::Micros;
use std::sync::Arc;

/// How long after a failed trial of a migration the next begins, at least, and as a multiple of its duration. Commands may
/// have repaired the state meanwhile.
const TRIAL_RETRY_DELAY: Micros = Micros::from_secs(30);
const TRIAL_RETRY_FACTOR: u64 = 100;

impl Hosted {
    /// Any type from the agreed version on may be the one that runs the request, so each has to permit it.
    fn check_right(
        &self,
        user: &User,
        request: &[u8],
        permits: fn(Build) -> Permits,
    ) -> Result<(), Denied> {
        let mut types = self.build.types_since(self.context.version);
        if user.rights.administer
            || types.all(|it| catch(|| permits(it)(user, request)) == Ok(true))
        {
            return Ok(());
        }
        let missing = catch(|| (self.build.hooks?.missing_permission)(user, request));
        let (name, help) = (&user.name, "see `posthaste user set --help`");
        Err(Denied::new(match missing {
            Ok(Some(action)) => format!("user `{name}` may not {action}; {help}"),
            _ => format!(
                "the state machine denies this request to user `{name}`; for a map or list {help}"
            ),
        }))
    }
}

impl Detached<DeferredReply> for Hosted {
    fn name(&self) -> MachineName {
        self.build.machine_name()
    }

    fn version(&self) -> u8 {
        self.build.version
    }

    fn authorise_command(&self, user: &User, command: &[u8]) -> Result<(), Denied> {
        self.check_right(user, command, |it| it.permits)
    }

    fn authorise_query(&self, user: &User, query: &[u8]) -> Result<(), Denied> {
        self.check_right(user, query, |it| it.permits_query)
    }

    fn is_migratable(&self) -> bool {
        self.build.hooks.is_none()
    }

    fn can_migrate(&mut self, version: u8, is_settled: bool, now: Micros) -> Option<bool> {
        if self.build.at(version).version_min <= self.state_version {
            return Some(true);
        }
        match self.trial.as_ref().map(|(begun_at, result)| (now.since(*begun_at), result.get())) {
            Some((span, Some(false))) => {
                self.trial = None;
                self.next_trial_at =
                    now + TRIAL_RETRY_DELAY.max(Micros(span.0 * TRIAL_RETRY_FACTOR));
                Some(false)
            }
            None if now < self.next_trial_at => Some(false),
            Some((_, Some(true))) if is_settled => self.trial.take().map(|_| true),
            None if is_settled => {
                let (_, result) = self.trial.insert((now, Arc::default()));
                let job = Job::TryMigration(result.clone());
                self.push_read(job);
                None
            }
            Some(_) | None => None,
        }
    }

    fn unwatch(&mut self, key: u64) {
        self.push_read(Job::Unwatch(key));
    }

    fn is_waiting(&self) -> bool {
        self.blocked_at.is_some_and(|step| step == self.link.exchange().steps)
    }

    fn wait(&mut self) {
        self.link.step();
    }

    fn failure(&self) -> Option<String> {
        self.link.exchange().failure.clone()
    }

    fn admit_entry(&mut self, term: Term) -> bool {
        self.context.term = term;
        self.has_backlog_below(self.bounds.backlog_bytes)
    }

    fn submit(&mut self) {
        self.link.end_turn();
        self.flush();
    }

    fn is_pending(&self, reply: &DeferredReply) -> bool {
        reply.is_pending()
    }

    fn is_drained(&mut self) -> bool {
        self.has_backlog_below(1)
    }

    fn progress(&self) -> Option<u64> {
        // A slow trial is no stall: each next leader would begin one of its own.
        self.link.progress().filter(|_| self.trial.as_ref().is_none_or(|it| it.1.get().is_some()))
    }

    fn stall_timeout(&self) -> Micros {
        self.bounds.stall_timeout
    }

    fn abort_query(&mut self) {
        self.link.abort_query();
    }

    fn begin_digest(&mut self) {
        let number = self.link.exchange().capture.reset();
        self.push_read(Job::Digest(number));
    }

    fn poll_digest(&mut self) -> Option<(u64, u64)> {
        self.take_piece().filter(|(_, is_last)| *is_last)?;
        let Some(Captured::Digest(sum)) = self.link.exchange().capture.end else { return None };
        Some((sum.hash, sum.bytes))
    }

    fn snapshot_error(&self) -> Option<String> {
        match &self.link.exchange().capture.end {
            Some(Captured::Unrestorable(error)) => Some(error.clone()),
            _ => self.is_snapshot_ahead.then(|| {
                "the members do not yet agree on the first version of this build".to_owned()
            }),
        }
    }

    fn state_bytes(&self) -> Option<u64> {
        self.state_bytes
    }
}

impl Checkpointing for Hosted {
    fn checkpoint(&mut self, mut mark: Vec<u8>) {
        // The mark would name another version than the store has.
        if self.is_state_ahead() {
            mark.clear();
        }
        self.push_write(Job::Checkpoint(mark), 0);
        self.flush();
    }

    fn take_checkpoint(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.mark)
    }

    fn discard_checkpoint(&mut self) {
        self.push_write(Job::Clear(self.state_version), 0);
        self.flush();
    }
}
