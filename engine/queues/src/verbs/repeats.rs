//! Idempotent calls, which take effect once however often they are retried, and `as_of` calls, which apply only to the
//! state up to a log index, so that a delayed duplicate cannot affect newer data.
//! Next: `state::calls` for what is remembered.

use crate::protocol::outcome::{Refusal, Settled};
use crate::protocol::request::{Request, RequestKind};
use crate::protocol::response::{Batch, Response};
use crate::state::State;
use crate::state::calls::{CallRecord, ReceiveRecord};
use crate::store::expiring::ScopedKeyHash;
use crate::store::holds::LeaseOrDelay;
use crate::store::message::QueueId;
use alloc::vec::Vec;
use engine::ids::{LeaseToken, LogIndex, Position};
use engine::limits;

impl State {
    pub(super) fn refuse_if_already_applied(&self, key: ScopedKeyHash) -> Result<(), Refusal> {
        let done = self.calls.done.find(key, self.retry_time());
        done.map_or(Ok(()), |done| Err(Refusal::Repeated { result: done.result }))
    }

    /// Refuses a request if, after its `as_of` entry, the queue may have been created or deleted, or another redrive
    /// began.
    pub(super) fn refuse_if_changed_since(
        &self,
        request: &Request<'_>,
        as_of: LogIndex,
    ) -> Result<(), Refusal> {
        let history = self.queues.find(request.queue).map(|queue| &self.queues[queue].history);
        let deleted = self.calls.deletions.last_deletion_index(request.queue);
        let changed = match request.verb {
            RequestKind::Delete => history.map_or(LogIndex::ZERO, |it| it.created),
            RequestKind::Create(_)
            | RequestKind::Update(_)
            | RequestKind::Schedule { .. }
            | RequestKind::LimitTenant(..)
            | RequestKind::EndSnooze(_) => history.map_or(deleted, |it| it.created),
            RequestKind::StartRedrive { .. } => {
                history.map_or(deleted, |it| it.created.max(it.redriven))
            }
            RequestKind::Send { .. }
            | RequestKind::Receive { .. }
            | RequestKind::ReceiveAs { .. }
            | RequestKind::Note(..)
            | RequestKind::Cancel(_)
            | RequestKind::Settle { .. }
            | RequestKind::Remove(_)
            | RequestKind::RemoveAt { .. }
            | RequestKind::Purge
            | RequestKind::Configure(_)
            | RequestKind::Touch
            | RequestKind::RestoreDropped { .. }
            | RequestKind::DiscardDropped(_)
            | RequestKind::Fail { .. }
            | RequestKind::RedriveMessage { .. }
            | RequestKind::CancelRedrive { .. } => LogIndex::ZERO,
        };
        if changed > as_of { Err(Refusal::Changed) } else { Ok(()) }
    }

    /// Stores the result of the call at the log position `position` for retries, if the call has taken effect.
    pub(super) fn remember_call(
        &mut self,
        key: ScopedKeyHash,
        position: Position,
        response: &Response,
    ) {
        let result = match response {
            Response::Removed(count) => *count,
            Response::Redrive(redrive) => redrive.id,
            Response::Dropped(progress) => progress.count,
            Response::Settled(all) if !all.contains(&Settled::Done) => return,
            Response::Settled(_) | Response::Cancelled(..) | Response::Done => 0,
            Response::SentOne(_)
            | Response::Sent(_)
            | Response::Received(_)
            | Response::Found(_) => {
                unreachable!("no such call is remembered")
            }
        };
        self.remember_result(key, position, result);
    }

    pub(super) fn remember_result(&mut self, key: ScopedKeyHash, position: Position, result: u64) {
        let end = (self.now.after_millis(self.dedup.window_millis()), position);
        self.calls.done.evict_for_insert(key, self.retry_time());
        self.calls.done.insert(CallRecord { key, end, result });
    }

    /// Stores the messages that the receive at the log position `position` has leased, if any, for retries.
    pub(super) fn remember_receive(
        &mut self,
        key: ScopedKeyHash,
        position: Position,
        batch: &Batch,
    ) {
        if batch.token != LeaseToken::ZERO {
            let end = (self.now.after_millis(limits::RECEIVE_RETRY_WINDOW_MILLIS), position);
            let positions = batch.deliveries.iter().map(|it| it.position).collect();
            let record = ReceiveRecord { key, end, token: batch.token, positions };
            self.calls.receives.evict_for_insert(key, self.now);
            self.calls.receives.insert(record);
        }
    }

    /// The leases of an earlier attempt of this receive, if all are still valid, none is cancelled, and the queue is not paused.
    pub(super) fn leases_of_earlier_attempt(
        &self,
        key: ScopedKeyHash,
        queue: QueueId,
    ) -> Option<Vec<LeaseOrDelay>> {
        let record = self.calls.receives.find(key, self.now)?;
        let is_paused = self.queues[queue].meta.is_paused();
        let is_held = |hold: &LeaseOrDelay| {
            let is_here =
                self.is_in_queue(hold.slot, Some(queue)) && !self.is_cancelling(hold.slot);
            hold.token == record.token && hold.until > self.now && is_here && !is_paused
        };
        record.positions.iter().map(|it| self.leases.find(*it).copied().filter(is_held)).collect()
    }
}
